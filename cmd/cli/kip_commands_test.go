package cli

import (
	"errors"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// kipShell runs the command lines of KIP-1279, in which port 9091 is cluster a and port 9094 is
// cluster b.
type kipShell struct {
	t        *testing.T
	a, b     *site
	dir      string
	replacer *strings.Replacer
}

func newKIPShell(t *testing.T) *kipShell {
	t.Helper()
	sh := &kipShell{t: t, a: newSite(t), dir: t.TempDir()}
	sh.b = &site{t: t, dir: t.TempDir(), address: nodetest.FreeAddr(t), options: []string{"node.id=4"}}
	sh.b.start()
	port := func(s *site) string {
		_, port, err := net.SplitHostPort(s.address)
		require.NoError(t, err)
		return ":" + port
	}
	sh.replacer = strings.NewReplacer(":9091", port(sh.a), ":9094", port(sh.b), "/tmp/", sh.dir+"/", "'", "")
	nodetest.CreateTopic(t, sh.a.cl, "my-topic", 1, 5, nil)
	sh.createMirror(":9094", "localhost:9091")
	sh.run("kafka-cluster-mirrors.sh --bootstrap-server :9094 --start --topics my-topic --mirror my-mirror",
		"Started 1 mirror topic(s) in mirror my-mirror: [my-topic]\n")
	sh.await(":9094", "MIRRORING")
	return sh
}

// run requires that a command line succeeds and prints want. It returns standard output.
func (sh *kipShell) run(line, want string) string {
	sh.t.Helper()
	args := strings.Fields(sh.replacer.Replace(line))
	args[0] = strings.TrimSuffix(args[0], ".sh")
	code, out, errs := runKagami(sh.t, args...)
	require.Equal(sh.t, exitOK, code, "%s: %s%s", line, out, errs)
	require.Contains(sh.t, out, sh.replacer.Replace(want), line)
	return out
}

func (sh *kipShell) createMirror(on, source string) {
	sh.t.Helper()
	nodetest.WriteFile(sh.t, filepath.Join(sh.dir, "my-mirror.properties"),
		sh.replacer.Replace("bootstrap.servers="+source+"\n"))
	sh.run("kafka-cluster-mirrors.sh --bootstrap-server "+on+
		" --create --mirror my-mirror --mirror-config /tmp/my-mirror.properties", "Created mirror my-mirror\n")
}

func (sh *kipShell) await(on, state string) {
	sh.t.Helper()
	testkit.Await(sh.t, state, func() error {
		if out := sh.run("kafka-cluster-mirrors.sh --bootstrap-server "+on+" --describe --mirror my-mirror",
			""); !strings.Contains(out, state) {
			return errors.New(out)
		}
		return nil
	})
}

func TestKIPCommandLinesFailOverAndBack(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		sh := newKIPShell(t)
		const onA, onB = "kafka-cluster-mirrors.sh --bootstrap-server :9091 ", "kafka-cluster-mirrors.sh " +
			"--bootstrap-server :9094 "
		sh.run(onB+"--start --topics orders-.*,payments --exclude orders-internal --mirror my-mirror",
			"No matching topics found yet. Patterns saved to mirror my-mirror for auto-discovery.\n")
		sh.run(onB+"--list", "localhost:9091")
		sh.run(onB+"--describe --json", `"lastMirrorEpoch"`)
		sh.run(onB+"--describe --failed", "No failed mirror partitions found\n")
		sh.run(onB+"--pause --topics my-topic --mirror my-mirror",
			"Paused mirroring for 1 topic(s) in mirror my-mirror: [my-topic]\n")
		sh.await(":9094", "PAUSED")
		sh.run(onB+"--resume --topics my-topic --mirror my-mirror",
			"Resumed mirroring for 1 topic(s) in mirror my-mirror: [my-topic]\n")
		sh.await(":9094", "MIRRORING")
		sh.run("status -b :9094 --wait "+testkit.Timeout.String(), "is protected")
		sh.run(onB+"--stop --dry-run --topics '.*' --mirror my-mirror", "my-topic")
		// The KIP's failover samples abbreviate --topics.
		sh.run(onB+"--stop --topic '.*' --mirror my-mirror",
			"Stopped mirroring for 1 topic(s) in mirror my-mirror: [my-topic]\n")
		sh.await(":9094", "STOPPED")

		sh.createMirror(":9091", "localhost:9094")
		sh.run(onA+"--start --dry-run --topics '.*' --mirror my-mirror", "my-topic")
		sh.run(onA+"--start --topics '.*' --mirror my-mirror",
			"Started 1 mirror topic(s) in mirror my-mirror: [my-topic]\n")
		sh.await(":9091", "MIRRORING")
		sh.run(onB+"--delete --mirror my-mirror", "Deleted mirror my-mirror\n")
		sh.run(onB+"--list", "No mirrors found\n")
	})
}

func TestKIPCommandLinesSetConfigsAndACLs(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		sh := newKIPShell(t)
		const configs, acls = "kafka-configs.sh --bootstrap-server :9094 ", "kafka-acls.sh --bootstrap-server :9094 "
		for _, step := range [][2]string{
			{
				configs + "--entity-type cluster-mirrors --entity-name my-mirror --alter --add-config " +
					"'bootstrap.servers=127.0.0.1:9091'", "Completed updating config for mirror my-mirror.\n",
			},
			{
				configs + "--entity-type cluster-mirrors --entity-name my-mirror --describe",
				"bootstrap.servers=127.0.0.1:9091",
			},
			{
				configs + "--entity-type brokers --entity-name 4 --alter --add-config " +
					"mirror.replication.throttled.rate=100000000", "Completed updating config for broker 4.\n",
			},
			{
				configs + "--entity-type topics --entity-name my-topic --alter --add-config " +
					"mirror.replication.throttled.replicas=[0:4]", "Completed updating config for topic my-topic.\n",
			},
			{
				"kafka-configs.sh --bootstrap-server :9091 --alter --add-config 'consumer_byte_rate=1024' " +
					"--entity-type clients --entity-name broker-4-fetcher-0-mirror-my-mirror",
				"Completed updating config for client broker-4-fetcher-0-mirror-my-mirror.\n",
			},
			{
				acls + "--add --cluster-mirror my-mirror --operation Create --operation Alter --operation Describe " +
					"--operation Delete --operation AlterConfigs --operation DescribeConfigs --allow-principal " +
					"User:mirror-admin",
				"Adding ACLs for resource `ResourcePattern(resourceType=CLUSTER_MIRROR, name=my-mirror, " +
					"patternType=LITERAL)`:\n" +
					`      (principal=User:mirror-admin, host=*, operation=CREATE, permissionType=ALLOW)
      (principal=User:mirror-admin, host=*, operation=ALTER, permissionType=ALLOW)
      (principal=User:mirror-admin, host=*, operation=DESCRIBE, permissionType=ALLOW)
      (principal=User:mirror-admin, host=*, operation=DELETE, permissionType=ALLOW)
      (principal=User:mirror-admin, host=*, operation=ALTER_CONFIGS, permissionType=ALLOW)
      (principal=User:mirror-admin, host=*, operation=DESCRIBE_CONFIGS, permissionType=ALLOW)
`,
			},
			{
				acls + "--add --cluster-mirror '*' --operation Describe --operation DescribeConfigs " +
					"--allow-principal User:monitor", "name=*, patternType=LITERAL",
			},
			{
				acls + "--add --cluster-mirror my- --resource-pattern-type prefixed --operation Describe " +
					"--allow-principal User:monitor", "name=my-, patternType=PREFIXED",
			},
			{
				acls + "--list --cluster-mirror my-mirror",
				"Current ACLs for resource `ResourcePattern(resourceType=CLUSTER_MIRROR, name=my-mirror, " +
					"patternType=LITERAL)`:\n",
			},
		} {
			sh.run(step[0], step[1])
		}
	})
}

func TestKIPCommandLinesDumpMirrorStates(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		sh := newKIPShell(t)
		sh.run("kafka-dump-log.sh --bootstrap-server :9094 --format json-lines",
			`{"key":{"type":2,"data":{"mirrorName":"my-mirror"}},"value":{"version":0,"data":{"topicName":"my-topic"`)
		nodetest.Stop(t, sh.b.node)
		segments, err := filepath.Glob(filepath.Join(sh.b.dir, "__mirror_state-*", "*.log"))
		require.NoError(t, err)
		require.Greater(t, len(segments), 1)
		// Do not use sh.run, which would rewrite the paths.
		for _, args := range [][]string{
			append([]string{"kafka-dump-log", "--mirror-state-decoder", "--files"}, segments...),
			append(append([]string{"kafka-dump-log", "--files"}, segments...), "--mirror-state-decoder"),
		} {
			code, out, errs := runKagami(t, args...)
			require.Equal(t, exitOK, code, errs)
			require.Equal(t, len(segments), strings.Count(out, "Dumping "))
			require.Contains(
				t,
				out,
				`key: {"type":"2","data":{"mirrorName":"my-mirror"}} payload: {"version":"0","data":{"topicName":"my-topic"`,
			)
		}
		code, _, errs := runKagami(t, "kafka-dump-log", "--bootstrap-server", sh.a.address, segments[0])
		require.Equal(t, exitFailed, code)
		require.Contains(t, errs, "is not an option")
	})
}
