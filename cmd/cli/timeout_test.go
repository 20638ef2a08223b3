package cli

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"kagami/internal/network"
	"kagami/test/nodetest"
	"kagami/test/virtual"
)

// silentServer returns the address of a port that accepts connections and never answers.
func silentServer(t *testing.T) string {
	t.Helper()
	l, err := network.Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, l.Close()) })
	return l.Addr().String()
}

// The commands are taken from the command tree, so that a new one is tested too. The test runs on the wall
// clock, because a drill handles signals, which virtual time does not allow.
func TestEveryCommandTimesOutAndNamesTheSilentServer(t *testing.T) {
	virtual.Run(t, checkEveryCommandTimesOut)
}

func checkEveryCommandTimesOut(t *testing.T) {
	t.Helper()
	required := map[string]string{
		"audit": "--mirror m", "verify": "--mirror m", "switchover": "--quiet-period 0s", "retire": "--topics t",
		"waive": "x", "cluster drain": "1", "query": "nodes",
		"quarantine export": "--topic t", "quarantine drop": "--topic t",
		"quarantine restore": "--topic t --to-topic u",
		"apply": "-f " + nodetest.WriteFile(t, filepath.Join(t.TempDir(), "m.yaml"),
			"mirrors: {m: {topics: [t], config: {bootstrap.servers: 'a:1'}}}"), "mirror delete": "--mirror m",
		"mirror create": "--source a:1", "mirror alter": "--unset k", "mirror start": "--topics t",
		"mirror pause": "--topics t", "mirror resume": "--topics t", "mirror recover": "--topics t",
		"topic create": "t", "topic delete": "t", "topic describe": "t", "topic produce": "t", "topic consume": "t",
		"kafka-cluster-mirrors": "--stop --mirror m --topics t --wait", "kafka-acls": "--list",
		"group reset": "g --to earliest", "group delete": "g --yes", "user create": "u", "user update": "u",
		"user delete": "u", "quota set": "--user u k=1", "quota delete": "--user u",
		"acl add": "--cluster --allow-principal User:u", "acl remove": "--cluster", "acl grant": "mirror User:u",
		"transaction list": "t", "transaction abort": "t --partition 0 --start-offset 0",
		"cluster move": "t --partition 0 --cancel", "cluster unregister": "1 --yes", "cluster mirroring": "enable",
		"kafka-configs": "--describe --entity-type topics --entity-name t", "kafka-dump-log": "--mirror-state-decoder",
	}
	lines := []string{"status --wait 6s --bootstrap-server"}
	var collect func(cmd *cobra.Command)
	collect = func(cmd *cobra.Command) {
		for _, child := range cmd.Commands() {
			collect(child)
		}
		name := strings.TrimPrefix(cmd.CommandPath(), "kagami ")
		line := name + " " + required[name] + " --timeout 6s"
		switch {
		case cmd.HasSubCommands():
		case name == "mirror convert": // it inherits the connection options, but never connects
		case cmd.Flag("admin") != nil:
			lines = append(lines, line+" --admin")
		case cmd.Flag("bootstrap-server") != nil, kafkaTools[name].run != nil:
			lines = append(lines, line+" --bootstrap-server")
		}
	}
	collect(rootCommand())
	require.Greater(t, len(lines), len(required))

	type result struct {
		line, address, output string
		code                  int
	}
	results := make(chan result, len(lines))
	for _, line := range lines {
		address := silentServer(t)
		go func() {
			code, _, errs := runKagami(t, append(strings.Fields(line), address)...)
			results <- result{line, address, errs, code}
		}()
	}
	for range lines {
		r := <-results
		if r.code == exitOK || !strings.Contains(r.output, "timed out after 6s") ||
			!strings.Contains(r.output, r.address) {
			t.Errorf("%s: exit code %d: %s", r.line, r.code, r.output)
		}
	}
}

func TestFailoverSkipsASilentBootstrapServer(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		_, b := mirroredSites(t)
		// The timeout is shorter than that of one request.
		code, out, errs := runKagami(t, "failover", "--yes", "--timeout", "29s",
			"--bootstrap-server", silentServer(t)+","+b.address)
		require.Equal(t, exitOK, code, out+errs)
	})
}
