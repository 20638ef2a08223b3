//go:build integration

package e2e

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka"
	"kagami/test/kafka/proc"
)

func TestQuickStartRunsAsWritten(t *testing.T) {
	t.Parallel()
	kafka.RequireProgram(t, "curl")
	a := kafka.Start(t, kafka.Options{})
	c := kafka.Start(t, kafka.Options{ClusterID: kafka.OtherClusterID})
	ctx, cancel := context.WithTimeout(t.Context(), clusterTestTimeout)
	defer cancel()
	ports, err := proc.Ports(2)
	require.NoError(t, err)
	b := proc.Addr(ports[0])

	commands := strings.Split(strings.TrimSpace(readSteps(t, "../README.md", "Quick start")[0].commands), "\n")
	require.Len(t, commands, 3)
	steps := []step{
		{commands: `
			kagami topic create orders -b a:9092 -p 3
			seq 100 | kagami topic produce orders -b a:9092
			kagami topic consume orders -b a:9092 --group orders-app --count 40 > /dev/null`},
		{commands: "{ " + commands[0] + "\n} &\nuntil kagami status --wait 3m; do sleep 0.2; done"},
		{`kagami target add --target a:9092 > refused 2>&1 # exits with 1
			grep -i adopt refused # exits with 1
			cat refused`, "the cluster ID of the mirror's source"},
		{commands: commands[1]},
		// A repetition must not drop the settings that a file has added since.
		{
			`kagami target add --target c:9092 --target-config <(echo guest.listener=PLAINTEXT)`,
			"settings have been replaced",
		},
		{commands[1], "Nothing was changed, because the mirror has this target already"},
		// A reversal before the failover leaves both clusters in their roles.
		{"kagami status --wait 5m\nkagami reverse --target a:9092 2>&1 # exits with 1", "has nothing to reverse"},
		{"kagami reverse", "copies a:9092 and feeds c:9092\nNothing was changed"},
		{commands: "lose-a"},
		{commands: commands[2]},
		{`echo new | kagami topic produce orders -b c:9092
			echo "$(kagami topic consume orders -b c:9092 --group orders-app | wc -l) records left."`,
			"61 records left."},
		// The advice gains --no-target once A counts as down, which may or may not have happened by now.
		{"kagami status # exits with 1", "You have no standby\nkagami reverse"},
		{"restore-a\nkagami reverse --target a:9092\nkagami status --wait 5m", "is protected"},
	}
	shell{
		replace: []string{"bin/kagami", "kagami", "a:9092", a.Bootstrap(), "c:9092", c.Bootstrap()},
		env: []string{
			"KAGAMI_LISTENERS=PLAINTEXT://" + b, "KAGAMI_BOOTSTRAP_SERVER=" + b,
			"KAGAMI_ADMIN_LISTEN=" + proc.Addr(ports[1]),
		},
		programs: map[string]func([]string) (string, error){
			"lose-a":    func([]string) (string, error) { return "", a.Kill(1) },
			"restore-a": func([]string) (string, error) { return "", a.Restart(ctx, 1) },
		},
	}.run(&fixture{t: t, ctx: ctx}, steps)
}
