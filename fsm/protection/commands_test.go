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
		"kagami quarantine show ID, or kagami audit --events": "kagami quarantine show " + here +
			" ID, or kagami audit " + here + " --mirror m --events",
		"by kagami failover --mirror old": "by kagami failover " + here + " --mirror old",
		"kagami kafka-configs " + ThisCluster + " --alter": "kagami kafka-configs --bootstrap-server b:9094 " +
			"--command-config 'my ops' --alter",
		"kagami status --wait 1m\nkagami failover --to kagami -b x": "kagami status " + here +
			" --mirror m --wait 1m\nkagami failover --to kagami -b x",
		"run: kagami acl add --bootstrap-server a:9092 --cluster":   "",
		"on the target, run: kagami group delete GROUP":             "",
		"kagami status names it; see kagami quarantine list":        "",
		"run kagami target promote, or kagami server --mirror-from": "",
	} {
		if want == "" {
			want = message
		}
		require.Equal(t, want, conn.Complete(message, "m"))
	}
}
