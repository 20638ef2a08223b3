package protection

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCompleteMakesCommandsWorkAsPrinted(t *testing.T) {
	const here = "-b b:9094 --command-config 'my ops'"
	conn := Connection{Bootstrap: "b:9094", CommandConfig: "my ops"}
	for message, want := range map[string]string{
		"run kagami target remove": "run kagami target remove " + here + " --mirror m",
		"with: kagami user create NAME. Or kagami audit --events": "with: kagami user create " + here +
			" NAME. Or kagami audit " + here + " --mirror m --events",
		"by kagami failover --mirror old": "by kagami failover " + here + " --mirror old",
		"kagami kafka-configs --alter": "kagami kafka-configs --bootstrap-server b:9094 " +
			"--command-config 'my ops' --alter",
		"kagami status --wait 1m\nkagami failover --to kagami -b x": "kagami status " + here +
			" --mirror m --wait 1m\nkagami failover --to kagami -b x",
		"run: kagami acl add --bootstrap-server a:9092 --cluster":   "",
		"kagami status names it; see kagami quarantine list":        "",
		"run kagami target promote, or kagami server --mirror-from": "",
	} {
		if want == "" {
			want = message
		}
		require.Equal(t, want, conn.Complete(message, "m"))
	}
}
