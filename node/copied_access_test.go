package node_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"kagami/client"
	"kagami/client/failover"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// accessSyncTime is enough for several syncs of ACLs, users and quotas.
const accessSyncTime = 10 * time.Second

// securedPair is a source, and a standby whose mirror "m" copies its users and the topics "t" and "u".
type securedPair struct {
	t        *testing.T
	dst      *nodetest.Node
	src, own *kgo.Client // of the super users of the source and of the standby
}

func startSecuredPair(t *testing.T, allowIfNone bool) *securedPair {
	t.Helper()
	start := func() *nodetest.Node {
		return nodetest.Start(t, t.TempDir(), "listeners=PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0",
			"sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256",
			"listener.name.sasl_plaintext.plain.sasl.jaas.config="+nodetest.PlainUsers, nodetest.EnableACLs,
			"super.users=User:admin",
			fmt.Sprint("allow.everyone.if.no.acl.found=", allowIfNone))
	}
	src := start()
	dst := start()
	p := &securedPair{t, dst, src.DialAs(t, "admin"), dst.DialAs(t, "admin")}
	nodetest.CreateTopic(t, p.src, "t", 1, 1, nil)
	nodetest.CreateTopic(t, p.src, "u", 1, 1, nil)
	configs := nodetest.PlainMirrorConfig(src, "admin", "admin-4711")
	configs[config.MirrorTopicsInclude], configs[config.MirrorUsersImport] = new("t,u"), new("true")
	require.NoError(t, client.Wrap(p.own).CreateClusterMirror(t.Context(), "m", configs))
	return p
}

func (p *securedPair) status(cl *kgo.Client) client.MirrorStatus {
	p.t.Helper()
	topics, err := messages.CompilePatterns([]string{".*"})
	require.NoError(p.t, err)
	mirrors, err := client.Wrap(cl).Status(p.t.Context(), "m", topics)
	require.NoError(p.t, err)
	return mirrors[0]
}

func (p *securedPair) failOver(cl *kgo.Client, topic string) error {
	ctx, cancel := context.WithTimeout(p.t.Context(), testkit.Timeout)
	defer cancel()
	_, err := failover.Failover(ctx, client.Wrap(cl), failover.Options{Topics: []string{topic}})
	return err
}

func denial(user string, kind messages.ACLResourceType, name string) kmsg.CreateACLsRequestCreation {
	a := nodetest.Allow(user, kind, name, messages.ACLAll)
	a.PermissionType = kmsg.ACLPermissionTypeDeny
	return a
}

func TestSourceUserCannotAdministerTheStandby(t *testing.T) {
	for _, allowIfNone := range []bool{false, true} {
		t.Run(fmt.Sprint("allowIfNone=", allowIfNone), func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				p := startSecuredPair(t, allowIfNone)
				onCluster := nodetest.Allow("eve", messages.ACLCluster, messages.ACLClusterName, messages.ACLAll)
				nodetest.SetSCRAM(t, p.src, "eve", "eve-4711")
				nodetest.CreateACLs(t, p.src, onCluster, nodetest.Allow("eve", messages.ACLTopic, "*", messages.ACLAll))
				time.Sleep(accessSyncTime)
				eve := kadm.NewClient(nodetest.Dial(t, p.dst.Addr("SASL_PLAINTEXT"),
					kgo.SASL(scram.Auth{User: "eve", Pass: "eve-4711"}.AsSha256Mechanism())))
				setPassword := func() error {
					results, err := eve.AlterUserSCRAMs(t.Context(), nil, []kadm.UpsertSCRAM{{
						User: "admin", Mechanism: kadm.ScramSha256, Iterations: 4096, Password: "mine",
					}})
					return errors.Join(err, results.Error())
				}
				require.ErrorIs(t, setPassword(), kerr.ClusterAuthorizationFailed)
				_, err := eve.DeleteTopic(t.Context(), "t")
				require.ErrorIs(t, err, kerr.TopicAuthorizationFailed)
				topics, err := eve.ListTopics(kadm.WithAuthorizedOps(t.Context()), "t")
				require.NoError(t, err)
				require.Contains(t, topics["t"].AuthorizedOperations, kadm.OpRead)
				require.NotContains(t, topics["t"].AuthorizedOperations, kadm.OpAlterConfigs)

				status := p.status(p.own)
				require.Equal(t, protection.Protected, status.Status)
				require.Contains(t, fmt.Sprint(status.Findings), "CLUSTER_ACTION on this cluster (User:eve)")
				require.Contains(t, fmt.Sprint(status.Findings), "on mirrored topics (User:eve)")

				require.NoError(t, p.failOver(p.own, ".*"))
				require.NotContains(t, fmt.Sprint(p.status(p.own).Findings), "on mirrored topics")
				_, err = eve.DeleteTopic(t.Context(), "t")
				require.NoError(t, err, "grants on a topic apply from its stop")
				require.NoError(t, client.Wrap(p.own).DeleteClusterMirror(t.Context(), "m"))
				require.ErrorIs(t, setPassword(), kerr.ClusterAuthorizationFailed, "deleting the mirror grants nothing")
				nodetest.CreateACLs(t, p.own, onCluster)
				require.NoError(t, setPassword())
			})
		})
	}
}

func TestCopiedDenialBlocksNeitherFailoverNorSwitchover(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := startSecuredPair(t, false)
		nodetest.CreateACLs(t, p.src, denial("*", messages.ACLTopic, "*"), denial("*", messages.ACLGroup, "*"),
			denial("*", messages.ACLCluster, messages.ACLClusterName))
		for _, user := range []string{"alice", "bob"} {
			nodetest.CreateACLs(t, p.own, nodetest.Allow(user, messages.ACLClusterMirror, "m", messages.ACLAlter),
				nodetest.Allow(user, messages.ACLTopic, "*", messages.ACLAlterConfigs))
		}
		nodetest.CreateACLs(t, p.own, denial("bob", messages.ACLTopic, "t"),
			nodetest.Allow("alice", messages.ACLClusterMirror, "m", messages.ACLDescribeConfigs),
			nodetest.Allow("alice", messages.ACLTopic, "*", messages.ACLDescribe))
		time.Sleep(accessSyncTime)
		alice := p.dst.DialAs(t, "alice")
		bob := p.dst.DialAs(t, "bob")
		status := p.status(bob)
		require.Equal(t, protection.AtRisk, status.Status)
		require.Contains(t, status.Reason, "an ACL denies everyone")
		require.ErrorContains(t, p.failOver(bob, "t"), `needs ALTER_CONFIGS on topic "t"`, "a local DENY applies")
		require.NoError(t, p.failOver(alice, "t"))

		ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
		defer cancel()
		report, err := failover.Switchover(ctx, client.Wrap(alice), failover.SwitchoverOptions{
			Options: failover.Options{Topics: []string{"u"}},
			ConnectSource: func(context.Context, string, map[string]string) (*kgo.Client, error) {
				return testkit.NewClient(p.src.OptValue(kgo.SeedBrokers).([]string)[0],
					nodetest.Plain("admin", "admin-4711"), client.MaxVersions())
			},
		})
		require.NoError(t, err)
		require.True(t, report.SourceFenced)
	})
}

func TestCopiedGrantsDoNotCloseAnOpenMirror(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := startSecuredPair(t, true)
		nodetest.CreateACLs(t, p.src, nodetest.Allow("eve", messages.ACLCluster, messages.ACLClusterName,
			messages.ACLAlter), nodetest.Allow("eve", messages.ACLTopic, "*", messages.ACLRead))
		time.Sleep(accessSyncTime)
		require.Len(t, p.dst.Store.Image().ACLs(), 2)
		require.NoError(t, p.failOver(p.dst.DialAs(t, "alice"), ".*"))
	})
}

func TestSwitchoverTakesTheLatestRevocations(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		open := []string{
			nodetest.EnableACLs, "super.users=User:ANONYMOUS", "mirror.metadata.refresh.interval.ms=3600000",
		}
		src := nodetest.Start(t, t.TempDir(), open...)
		dst := nodetest.Start(t, t.TempDir(), open...)
		_, admin, _ := nodetest.Connect(t, src.Kafka())
		mirrors, _, _ := nodetest.Connect(t, dst.Kafka())
		leak := nodetest.Allow("leak", messages.ACLTopic, "t", messages.ACLRead)
		nodetest.CreateTopic(t, admin, "t", 1, 1, nil)
		nodetest.CreateACLs(t, admin, leak, nodetest.Allow("app", messages.ACLTopic, "t", messages.ACLRead))
		nodetest.CreateMirror(t, mirrors, "m", map[string]*string{
			config.BootstrapServers: new(src.Kafka()), config.MirrorTopicsInclude: new("t"),
		})
		time.Sleep(time.Minute)
		require.Len(t, dst.Store.Image().ACLs(), 2)

		nodetest.DeleteACLs(t, admin, leak)
		ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
		defer cancel()
		_, err := failover.Switchover(ctx, mirrors,
			failover.SwitchoverOptions{Options: failover.Options{Topics: []string{"t"}}})
		require.NoError(t, err)
		require.Len(t, dst.Store.Image().ACLs(), 1)
	})
}
