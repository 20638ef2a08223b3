package cli

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// runCheck runs kagami check and returns its warnings and failures as "status check: message" lines.
func runCheck(t *testing.T, n *nodetest.Node, args ...string) string {
	t.Helper()
	code, out, errs := runKagami(t, append([]string{"check", "--json", "-b", n.Kafka()}, args...)...)
	var report struct {
		Passed   bool
		Findings []client.Finding
	}
	require.NoError(t, json.Unmarshal([]byte(out), &report), errs)
	require.NotContains(t, out, "-4711", "a password")
	var problems strings.Builder
	for _, f := range report.Findings {
		if f.Status != messages.CheckOK {
			fmt.Fprintf(&problems, "%s %s: %s\n", f.Status, f.Check, f.Message)
		}
	}
	require.Equal(t, !regexp.MustCompile(`(?m)^(failed|not run)`).MatchString(problems.String()), report.Passed)
	require.Equal(t, report.Passed, code == exitOK)
	return problems.String()
}

func writeMirrorConfig(t *testing.T, configs map[string]*string) string {
	t.Helper()
	var text strings.Builder
	for key, value := range configs {
		fmt.Fprintf(&text, "%s=%s\n", key, *value)
	}
	return nodetest.WriteFile(t, filepath.Join(t.TempDir(), "mirror.properties"), text.String())
}

func TestCheckNamesEachMissingACL(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := nodetest.StartWithUsers(t, t.TempDir())
		dst := nodetest.Start(t, t.TempDir(), nodetest.EnableACLs, "super.users=User:ANONYMOUS")
		admin := src.DialAs(t, "admin")
		testkit.CreateTopic(t, admin, "t", 1, 1)
		mirrors, _, _ := nodetest.Connect(t, dst.Kafka())
		require.NoError(t,
			mirrors.CreateClusterMirror(t.Context(), "dr", nodetest.PlainMirrorConfig(src, "alice", "alice-4711")))
		require.Contains(t, runCheck(t, dst), "failed topics: no topic would be mirrored")
		for _, step := range []struct {
			problem string
			kind    messages.ACLResourceType
			name    string
			op      messages.ACLOperation
		}{
			{
				"failed topics: topic t: not mirrored, because the source denies access", messages.ACLTopic, "t",
				messages.ACLDescribe,
			},
			{
				"failed records: topic t: records cannot be copied, because READ is missing", messages.ACLTopic,
				"t", messages.ACLRead,
			},
			{
				"failed records: topic t: topic configs cannot be copied", messages.ACLTopic, "t",
				messages.ACLDescribeConfigs,
			},
			{"failed offsets: the source may hide groups", messages.ACLGroup, "*", messages.ACLDescribe},
			{
				"warning acls: ACLs cannot be copied: DESCRIBE is missing on the source cluster", messages.ACLCluster,
				messages.ACLClusterName, messages.ACLDescribe,
			},
			{
				"READ is missing on the source's __transaction_state", messages.ACLTopic,
				messages.TransactionStateTopic, messages.ACLRead,
			},
			{
				"READ is missing on the source's __consumer_offsets", messages.ACLTopic,
				messages.ConsumerOffsetsTopic, messages.ACLRead,
			},
			{
				"warning settings: client quotas are not copied", messages.ACLCluster, messages.ACLClusterName,
				messages.ACLDescribeConfigs,
			},
		} {
			require.Contains(t, runCheck(t, dst, "--topics", "t"), step.problem)
			nodetest.CreateACLs(t, admin, nodetest.Allow("alice", step.kind, step.name, step.op))
			require.NotContains(t, runCheck(t, dst, "--topics", "t"), step.problem)
		}
		require.Empty(t, runCheck(t, dst))
	})
}

func TestCheckExplainsConnectionFailures(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		ca := nodetest.NewAuthority(t)
		src := nodetest.Start(t, t.TempDir(), nodetest.AllListeners(t, ca)...)
		dst := nodetest.Start(t, t.TempDir())
		dead := nodetest.FreeAddr(t)
		misadvertised := nodetest.Start(t, t.TempDir(), "advertised.listeners=PLAINTEXT://"+dead)
		good := map[string]*string{
			"bootstrap.servers": new(src.Addr("BOTH")), "security.protocol": new("SASL_SSL"),
			"mirror.acl.include": new(""),
			"sasl.jaas.config": new(
				`org.apache.kafka.common.security.plain.PlainLoginModule required username="admin" password="admin-4711";`,
			),
			"ssl.truststore.type":     new("PEM"),
			"ssl.truststore.location": new(nodetest.WriteFile(t, filepath.Join(t.TempDir(), "ca.pem"), ca.PEM())),
		}
		with := func(key, value string) string {
			configs := maps.Clone(good)
			configs[key] = &value
			return writeMirrorConfig(t, configs)
		}
		wrongPassword := with("sasl.jaas.config",
			strings.Replace(*good["sasl.jaas.config"], "admin-4711", "wrong-4711", 1))
		otherCA := nodetest.WriteFile(t, filepath.Join(t.TempDir(), "ca.pem"), nodetest.NewAuthority(t).PEM())
		for _, tc := range []struct{ flag, value, want string }{
			{"--source", dead, "failed connection: bootstrap server " + dead},
			{"--source", misadvertised.Kafka(), "failed connection: broker 1 at " + dead},
			{"--source", dst.Kafka(), "failed source: the source is the destination cluster itself"},
			{"--mirror-config", wrongPassword, "failed credentials"},
			{"--mirror-config", with("ssl.truststore.location", otherCA), "failed tls"},
			{"--mirror-config", with("ssl.truststore.location", "/no/such/file"), "failed tls"},
			{"--mirror-config", with("security.protocol", "SASL_PLAINTEXT"), "failed connection"},
			{
				"--mirror-config", with("bootstrap.servers", dead+","+src.Addr("BOTH")),
				"warning connection: bootstrap server " + dead,
			},
		} {
			require.Contains(t, runCheck(t, dst, tc.flag, tc.value), tc.want)
		}
		testkit.CreateTopic(t, nodetest.Dial(t, src.Addr("CLEAR"), nodetest.Plain("admin", "admin-4711")), "t", 1, 1)
		require.NotContains(t, runCheck(t, dst, "--mirror-config", writeMirrorConfig(t, good)), "failed")

		code, out, errs := runMirrorsTool(t, dst, "--create", "--mirror-config", wrongPassword)
		require.Equal(t, exitOK, code)
		require.Equal(t, "Created mirror m\n", out)
		require.Contains(t, errs, "Check the user name and password in sasl.jaas.config")
		require.Contains(t, runCheck(t, dst, "--mirror", "m"), "failed credentials")
		require.NotContains(t, runCheck(t, dst, "--mirror", "m", "--source", src.Addr("CLEAR")), "credentials",
			"stored credentials are not sent to another address")
	})
}

func TestCheckFindsConflictsAndLoops(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		b.awaitStatus(exitOK, "is protected")
		require.Empty(t, runCheck(t, b.node, "--mirror", "m"))
		require.Contains(t, runCheck(t, a.node, "--source", b.address),
			"warning topics: topic t: the source mirrors each such topic from this cluster, so it cannot be mirrored "+
				"here\nfailed "+
				"topics: no topic would be")
		require.Contains(t, runCheck(t, b.node, "--mirror", "m", "--topics", "typo"),
			"warning topics: topic typo: selected by the mirror, but the source has no such topic")
		nodetest.CreateTopic(t, a.cl, "both", 1, 0, nil)
		nodetest.CreateTopic(t, b.cl, "both", 1, 0, nil)
		b.mustRunTool("--stop --topics t --wait")
		require.Contains(t, runCheck(t, b.node, "--mirror", "m"), "failed topics: topic t: mirroring is stopped")
		problems := runCheck(t, b.node, "--mirror", "m", "--topics", ".*")
		require.Regexp(t, `failed topics: topic both: not mirrored, because a local topic`, problems)
		require.Regexp(t, `warning topics: topic t: this cluster has a writable copy`, problems)
	})
}

func TestCheckAndStatusWarnAboutStreamsGroups(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src, err := stub.Start(stub.Options{Brokers: 1, ClusterID: "source"})
		require.NoError(t, err)
		stopSource := sync.OnceFunc(func() { require.NoError(t, src.Close()) })
		t.Cleanup(stopSource)
		src.Update(func(s *stub.State) {
			s.NewTopic("t", messages.TopicID{1}, 1).Partitions[0].Fill(3)
			for name, kind := range map[string]string{
				"app": "streams", "secret": "streams", "excluded": "streams", "reader": "consumer",
			} {
				s.Groups[name] = &stub.Group{Type: kind, State: "Stable"}
			}
		})
		b := newSite(t)
		require.NoError(t, b.mirrors.CreateClusterMirror(t.Context(), "m", map[string]*string{
			"bootstrap.servers": new(src.Address()), "mirror.groups.exclude": new("excluded"),
		}))
		b.mustRunTool("--start --topics t")
		require.Contains(t, runCheck(t, b.node, "--mirror", "m"),
			"warning offsets: groups app, secret: Kagami does not support group.protocol=streams")
		out, err := b.runKagami("status", "--wait", testkit.Timeout.String())
		require.NoError(t, err, "the warning must not change the exit code")
		require.Contains(t, out, "Note: groups app, secret: Kagami does not support group.protocol=streams; "+
			"after a failover, restart these Kafka Streams applications with group.protocol=classic.")
		resp, err := http.Get(b.node.AdminURL() + "/api/console/overview")
		require.NoError(t, err)
		overview, err := io.ReadAll(resp.Body)
		require.NoError(t, errors.Join(err, resp.Body.Close()))
		require.Contains(t, string(overview), "groups app, secret: ")

		// A group that uses the mirror's topics would not start.
		src.Update(func(s *stub.State) {
			s.Groups["user"] = &stub.Group{
				Type: "streams", State: "Stable",
				Offsets: map[messages.TopicPartition]stub.GroupOffset{{Topic: "t"}: {Offset: 1}},
			}
		})
		require.Contains(t, runCheck(t, b.node, "--mirror", "m"), "failed offsets: group user: Kagami does not support")
		b.kagami(exitOK, "", "waive groups-streams:user")
		b.awaitStatus(exitOK, "group.protocol=classic (waived)")

		// The warning outlasts the source, and omits groups that the user may not describe.
		stopSource()
		b.denyOperation(messages.ACLGroup, "secret", kmsg.ACLOperationDescribe)
		testkit.Await(t, "a failed offset sync", func() error {
			if b.node.SyncErrors(t, "consumer_group_offset") == 0 {
				return errors.New("none yet")
			}
			return nil
		})
		_, out, _ = runKagami(t, "status", "-b", b.address)
		require.Contains(t, out, "groups app and 1 more: ")
		b.mustRunTool("--stop --topics t --wait")
		_, out, _ = runKagami(t, "status", "-b", b.address)
		require.NotContains(t, out, "group.protocol")
	})
}

func TestAuthorizationErrorsNameTheMissingACL(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n := nodetest.StartWithUsers(t, t.TempDir())
		for want, args := range map[string]string{
			`User:ANONYMOUS needs ALTER on mirror "dr"`:  "check --mirror dr",
			`no mirror that this user may describe`:      "check",
			`User:ANONYMOUS needs CREATE on mirror "dr"`: "check --source localhost:1",
			`DESCRIBE on mirror "m"`:                     "kafka-cluster-mirrors --describe --mirror m",
			`User:ANONYMOUS needs DESCRIBE_CONFIGS on mirror "m"`: "kafka-cluster-mirrors --start --mirror " +
				"m --topics t",
			`User:ANONYMOUS needs ALTER_CONFIGS on topic "t"`: "kafka-configs --alter --topic t --add-config " +
				"retention.ms=1",
			`User:ANONYMOUS needs DESCRIBE on the cluster`:    "kafka-acls --list",
			`this user needs DESCRIBE on the cluster`:         "user list",
			`this user needs DESCRIBE_CONFIGS on the cluster`: "quota list",
			`this user lacks DESCRIBE on it`:                  "group lag g",
		} {
			code, _, errs := runKagami(t, append(strings.Fields(args), "--bootstrap-server", n.Kafka())...)
			require.Equal(t, exitFailed, code)
			require.Contains(t, errs, want)
		}
	})
}

func TestCommandsSayThatAClusterLacksMirroring(t *testing.T) {
	t.Parallel()
	kafka, err := kfake.NewCluster(kfake.NumBrokers(1))
	require.NoError(t, err)
	t.Cleanup(kafka.Close)
	for _, args := range []string{
		"check", "quarantine list", "verify --mirror m", "audit --mirror m", "kafka-cluster-mirrors --list",
		"kafka-cluster-mirrors --describe", "kafka-cluster-mirrors --start --mirror m --topics t",
		"kafka-cluster-mirrors --stop --mirror m --topics t",
		"kafka-configs --describe --entity-type cluster-mirrors --entity-name m",
	} {
		_, _, errs := runKagami(t, append(strings.Fields(args), "--bootstrap-server", kafka.ListenAddrs()[0])...)
		require.Contains(t, errs, "does not support Cluster Mirroring (KIP-1279)", args)
	}
}

// serve runs "kagami server" for this test cluster until the returned function is called.
func (s *site) serve(args ...string) (stop func()) {
	s.t.Helper()
	args = append([]string{"server"}, args...)
	for _, o := range nodetest.Settings(s.dir, "listeners=PLAINTEXT://"+s.address) {
		args = append(args, "--set", o)
	}
	ctx, cancel := context.WithCancel(s.t.Context())
	out, w := io.Pipe()
	var errs testkit.Output
	code := make(chan int, 1)
	go func() { code <- run(ctx, args, w, &errs); _ = w.Close() }()
	stop = sync.OnceFunc(func() {
		cancel()
		_, _ = io.Copy(io.Discard, out)
		require.Equal(s.t, exitOK, <-code, errs.String())
	})
	s.t.Cleanup(stop)
	for lines := bufio.NewScanner(out); !strings.Contains(lines.Text(), ": mirror "); {
		require.True(s.t, lines.Scan(), "the server exited")
	}
	s.mirrors, s.cl, s.adm = nodetest.Connect(s.t, s.address)
	return stop
}

func awaitDesired(t *testing.T, c *client.Client, topic string, want messages.Desired) {
	t.Helper()
	testkit.Await(t, fmt.Sprint(topic, " is ", want), func() error {
		members, err := c.MirrorTopics(t.Context())
		if members[topic].Desired != want {
			return errors.Join(err, fmt.Errorf("it is %v", members[topic].Desired))
		}
		return err
	})
}

func TestMirrorFromNeverUndoesAFailover(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := newSite(t)
		b := &site{t: t, dir: t.TempDir(), address: nodetest.FreeAddr(t)}
		nodetest.CreateTopic(t, a.cl, "t", 1, 20, nil)
		nodetest.CreateTopic(t, a.cl, "other", 1, 0, nil)
		mirrorsTool := func(args string) {
			_, err := b.runKagami(strings.Fields("kafka-cluster-mirrors --mirror dr " + args)...)
			require.NoError(t, err)
		}
		requireWritable := func() {
			testkit.Await(t, "a write", func() error {
				return b.cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr()
			})
		}

		// The node must start even with a wrong source address, at which nothing listens.
		b.serve("--mirror-from", nodetest.FreeAddr(t), "--topics", "t")()
		// A restart with the correct address replaces the wrong one in the mirror's settings.
		stop := b.serve("--mirror-from", a.address, "--topics", "t")
		awaitDesired(t, b.mirrors, "t", messages.DesiredActive)
		testkit.Await(t, "the copy", func() error { _, err := b.runKagami("verify", "--mirror", "dr"); return err })
		members, err := b.mirrors.MirrorTopics(t.Context())
		require.NoError(t, err)
		require.NotContains(t, members, "other")
		mirrorsTool("--stop --topics t --wait")
		stop()

		stop = b.serve("--mirror-from", a.address, "--topics", "t,.*")
		awaitDesired(t, b.mirrors, "other", messages.DesiredActive)
		awaitDesired(t, b.mirrors, "t", messages.DesiredStopped)
		requireWritable()
		mirrorsTool("--stop --topics other --wait")
		stop()

		// The node serves its topics whatever is wrong with the options, and the mirror is unchanged.
		for _, args := range [][]string{
			{"--mirror-from", "elsewhere:9092"},
			{"--mirror-config", filepath.Join(t.TempDir(), "missing")},
			{"--mirror-from", a.address, "--topics", "("},
		} {
			stop = b.serve(args...)
			requireWritable()
			listed, err := b.mirrors.ListClusterMirrors(t.Context())
			require.NoError(t, err)
			require.Equal(t, a.address, listed[0].SourceBootstrap)
			stop()
		}

		stop = b.serve("--mirror-from", a.address)
		testkit.Await(t, "the deletion", func() error { return b.mirrors.DeleteClusterMirror(t.Context(), "dr") })
		stop()
		b.serve("--mirror-from", a.address)
		listed, err := b.mirrors.ListClusterMirrors(t.Context())
		require.NoError(t, err)
		require.Empty(t, listed)
		requireWritable()
	})
}

func TestMistypedConfigKeysGetASuggestion(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		s := newSite(t)
		nodetest.CreateTopic(t, s.cl, "t", 1, 0, nil)
		_, err := s.runKagami("kafka-configs", "--alter", "--topic", "t", "--add-config", "retension.ms=1")
		require.EqualError(t, err,
			`invalid config: unknown topic config "retension.ms"; did you mean retention.ms?`+"\n")
		file := writeMirrorConfig(t, map[string]*string{"bootstrap.server": new("a:9092")})
		for _, errs := range []string{s.runTool(exitFailed, "--create --mirror-config "+file), func() string {
			_, _, errs := runKagami(t, "server", "--mirror-config", file)
			return errs
		}()} {
			require.Regexp(t, `^[^\n]*did you mean bootstrap.servers\?\n$`, errs)
		}
	})
}
