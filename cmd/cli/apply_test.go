package cli

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// The source needs a password, which only the declaration has.
func TestDeclaredMirrorThroughRotationFailoverAndRestart(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		source := nodetest.StartWithUsers(t, t.TempDir())
		dir := t.TempDir()
		admin := source.DialAs(t, "admin")
		nodetest.CreateTopic(t, admin, "t", 1, 20, nil)
		nodetest.CreateTopic(t, admin, "u", 1, 0, nil)
		settings := nodetest.PlainMirrorConfig(source, "admin", "wrong")
		jaas := *settings[config.SASLJAAS]
		secret := nodetest.WriteFile(t, filepath.Join(dir, "jaas"), jaas+"\n")
		file := filepath.Join(dir, "mirrors.yaml")
		declare := func(topics string) {
			nodetest.WriteFile(t, file,
				fmt.Sprintf("mirrors:\n  m:\n    topics: [%s]\n    config:\n      bootstrap.servers: %s\n"+
					"      security.protocol: SASL_PLAINTEXT\n      sasl.jaas.config: {file: jaas}\n",
					topics, *settings[config.BootstrapServers]))
		}
		b := newSite(t)
		kagami := func(args string) string {
			t.Helper()
			out, err := b.runKagami(strings.Fields(args)...)
			require.NoError(t, err)
			require.NotContains(t, out, "password")
			return out
		}

		declare("t")
		require.Contains(t, kagami("apply --dry-run -f "+file), "mirror m: would be created\n+ bootstrap.servers: ")
		require.Equal(t, "[]\n", kagami("mirror list --json"))
		require.Contains(t, kagami("apply -f "+file), "mirror m: created\n")
		require.Equal(t, "mirror m: unchanged\n", kagami("apply -f "+file))
		nodetest.WriteFile(t, secret, strings.Replace(jaas, "wrong", "admin-4711", 1))
		require.Equal(t, "mirror m: updated\n- sasl.jaas.config: (secret)\n+ sasl.jaas.config: (secret)\n",
			kagami("apply -f "+file))
		awaitDesired(t, b.mirrors, "t", messages.DesiredActive)

		require.JSONEq(t, `{"mirror":"m","topics":["t"],"rejected":{}}`, kagami("mirror pause --topics t --json"))
		kagami("apply -f " + file)
		require.Equal(t, messages.DesiredPaused, b.node.Store.Image().Topic("t").Desired)
		kagami("mirror resume --topics t")
		testkit.Eventually(t, func() bool {
			return strings.Contains(kagami("mirror describe --json"), `"destinationOffset":20`)
		})
		kagami("failover --yes")
		for _, export := range []string{"mirror export", "mirror export --json"} {
			exported := nodetest.WriteFile(t, filepath.Join(dir, "exported"), kagami(export))
			require.Contains(t, kagami("apply -f "+exported), "mirror m: unchanged\n")
		}

		// The node now watches the file, which widens the patterns.
		nodetest.Stop(t, b.node)
		b.options = []string{config.MirrorsFile + "=" + file}
		b.start()
		declare("t, u")
		testkit.Eventually(t, func() bool {
			return strings.Contains(b.node.Store.Image().Mirror("m").Configs[config.MirrorTopicsInclude], "u")
		})
		require.Equal(t, messages.DesiredStopped, b.node.Store.Image().Topic("t").Desired)
		require.Contains(t, kagami("audit --mirror m"), "from the mirrors file")
		nodetest.WriteFile(t, file, "mirror: {}")
		b.awaitStatusText("cannot apply its mirrors file")
		require.Contains(t, kagami("mirror start --topics t --dry-run --json"), `"refused":false`)
		require.Contains(t, kagami("mirror start --topics t --wait"), "Started 1 mirror topic in mirror m: [t]")
		kagami("failover --yes")
		require.NoError(t, b.cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr())

		kagami("mirror alter --set mirror.groups.exclude=a,b --unset mirror.topics.include")
		require.Contains(t, kagami("mirror export"), "mirror.groups.exclude: a,b\n")
		require.JSONEq(t, `{"mirror":"m","deleted":true}`, kagami("mirror delete --mirror m --json"))
		require.Contains(t, kagami("mirror create --source "+b.address), "Created mirror dr\n")
	})
}

func TestMirrorThatIsRenamedInTheFile(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := newSite(t)
		b := newSite(t)
		file := filepath.Join(t.TempDir(), "mirrors.yaml")
		nodetest.CreateTopic(t, a.cl, "t", 1, 20, nil)
		apply := func(name, topics string) string {
			nodetest.WriteFile(t, file,
				fmt.Sprintf("mirrors:\n  %s:\n    topics: [%s]\n    config:\n      bootstrap.servers: %s\n",
					name, topics, a.address))
			return b.kagami(exitOK, "", "apply -f "+file)
		}
		require.NotContains(t, apply("old", "t"), "Note")
		b.kagami(exitOK, "", "status --mirror old --wait 1m")
		require.Contains(t, apply("new", "t, u, v"),
			"Note: mirror old has the same source and some of the same topics.")
		note := "topic t: copied by mirror old, which has the same source; " +
			"each topic fails over only with that mirror, " +
			"by kagami failover -b " + b.address + " --mirror old"
		b.awaitStatusText(note)
		_, status := b.tryKagami("", "status")
		t.Log(status)
		b.kagami(exitFailed, "", "failover --mirror new --yes", "nothing was changed", note)

		nodetest.CreateTopic(t, a.cl, "u", 1, 5, nil)
		awaitDesired(t, b.mirrors, "u", messages.DesiredActive)
		b.kagami(exitOK, "", "status --wait 1m")
		require.NotContains(t,
			b.kagami(exitOK, "", "failover --mirror new --dry-run", "Not part of this mirror: "+note), "Also lost")

		b.kagami(exitOK, "", "failover --mirror old --yes")
		b.awaitStatusText("topic t: stopped in mirror old")
		require.NotContains(t, b.kagami(exitOK, "", "failover --mirror new --dry-run",
			"Not part of this mirror: topic t: stopped in mirror old"), "Also lost")
		b.kagami(exitOK, "", "mirror start --mirror old --topics t --wait")
		b.awaitStatusText(note)
		b.kagami(exitOK, "", "switchover --mirror new --yes", "Not part of this mirror: "+note)
	})
}
