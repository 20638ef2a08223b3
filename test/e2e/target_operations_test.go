//go:build integration

package e2e

import (
	"errors"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// setDefault changes a default of all brokers of the fixture's Kafka cluster.
func (fix *fixture) setDefault(key, value string) {
	fix.t.Helper()
	results, err := fix.a.Admin.AlterBrokerConfigs(fix.ctx, []kadm.AlterConfig{{Name: key, Value: &value}})
	require.NoError(fix.t, err)
	require.NoError(fix.t, results[0].Err)
}

// requireEventTimeKept writes a record from an hour ago to the target, and reads it back.
func (w *fedTarget) requireEventTimeKept(topic string) {
	w.t.Helper()
	address := w.onTarget.source.Bootstrap()
	eventTime := time.Now().Add(-time.Hour)
	written, err := w.dial(address).ProduceSync(w.ctx, &kgo.Record{Topic: topic, Timestamp: eventTime}).First()
	require.NoError(w.t, err)
	from := map[string]map[int32]kgo.Offset{topic: {written.Partition: kgo.NewOffset().At(written.Offset)}}
	read := w.dial(address, kgo.ConsumePartitions(from)).PollRecords(w.ctx, 1)
	require.NoError(w.t, read.Err())
	require.Equal(w.t, eventTime.UnixMilli(), read.Records()[0].Timestamp.UnixMilli())
}

func TestRoundTripDespiteTheStandbysDefaultsAndDenials(t *testing.T) {
	t.Parallel()
	const topic, timestampType = "own-orders", "message.timestamp.type"
	open := func(more ...string) map[string]string {
		return settings(append(more, "authorizer.class.name="+standardAuthorizer,
			"allow.everyone.if.no.acl.found=true")...)
	}
	a := kafka.Start(t, kafka.Options{Properties: open()})
	c := kafka.Start(t, kafka.Options{
		ClusterID:  kafka.OtherClusterID,
		Properties: open("log.message.timestamp.type=LogAppendTime", "unclean.leader.election.enable=true"),
	})
	fix := newFixtureFor(t, a, NodeOptions{Properties: open()})
	createACL := func(on *kadm.Client, acl *kadm.ACLBuilder) {
		results, err := on.CreateACLs(fix.ctx, acl)
		require.NoError(t, errors.Join(err, results[0].Err))
	}
	fix.createTopic(topic, 1, 1)
	fix.produceToSource(topic, Records{Count: 5})
	grant := literalACLs().Topics(topic).Allow("User:ANONYMOUS").Operations(kadm.OpAll)
	createACL(fix.a.Admin, grant)
	createACL(fix.b.Admin, grant)
	fix.createMirror("m")
	toC := fix.addTarget(c, "own-", acceptAnyRisk)
	toA := toC.reversed()
	toC.awaitOutput("would differ on the target after a failover: unclean.leader.election.enable=true instead of false",
		0, "check")

	// Later changes of the defaults follow.
	toC.onTarget.setDefault("compression.type", "zstd")
	toC.onTarget.setDefault("log.message.timestamp.before.max.ms", "1000")
	toC.awaitOverride(topic, "message.timestamp.before.max.ms", "9223372036854775807")
	for _, value := range []string{"LogAppendTime", "CreateTime"} {
		fix.setDefault("log."+timestampType, value)
		toC.awaitOverride(topic, timestampType, value)
	}

	// A user who may not stop the topic learns that from the dry runs, and cannot remove the target by trying.
	noStop := literalACLs().Topics(topic).Deny("User:ANONYMOUS").DenyHosts("*").Operations(kadm.OpAlterConfigs)
	createACL(fix.b.Admin, noStop)
	for _, line := range []string{"failover --dry-run", "switchover --dry-run", "failover --yes --to kagami"} {
		require.Contains(t, toC.kagami(1, strings.Fields(line)...), "needs ALTER_CONFIGS on topic")
	}
	_, err := fix.b.Admin.DeleteACLs(fix.ctx, noStop)
	require.NoError(t, err)
	require.Contains(t, toC.kagami(0, "switchover", "--dry-run", "--quiet-period", "0s"),
		"writable on the target "+c.Bootstrap())
	toC.kagami(0, "failover", "--yes")
	toC.requireEventTimeKept(topic)
	toC.awaitOverride(topic, "compression.type", "producer")

	// A is fenced with an ACL, and its topic gets a timestamp type of its own.
	createACL(fix.a.Admin, literalACLs().Topics(topic).Deny("User:ANONYMOUS").Operations(kadm.OpWrite))
	altered, err := fix.a.Admin.AlterTopicConfigs(fix.ctx,
		[]kadm.AlterConfig{{Name: timestampType, Value: new("LogAppendTime")}}, topic)
	require.NoError(t, errors.Join(err, altered[0].Err))
	toC.kagami(0, "reverse", "--yes", acceptAnyRisk, "--target", a.Bootstrap())
	const risk = "an ACL that only the target has denies what the source allows"
	toA.awaitOutput(risk, 1, "status")
	require.Contains(t, toA.kagami(1, "switchover", "--dry-run", "--quiet-period", "0s"), risk)
	printed := regexp.MustCompile(`kafka-acls.sh (--bootstrap-server .*')`).FindStringSubmatch(toA.kagami(1, "check"))
	require.NotNil(t, printed)
	args := append(strings.Fields(strings.ReplaceAll(printed[1], "'", "")), "--force")
	removed, err := kafka.Tool(fix.ctx, kafka.ACLs, args...)
	require.NoError(t, err)
	require.Zero(t, removed.Code, removed.Stdout+removed.Stderr)
	toA.awaitProtected()
	toA.kagami(0, "switchover", "--yes", "--quiet-period", "1s")
	toA.requireEventTimeKept(topic)
}

func TestRestartsOfTheTargetsBrokersCanBeAwaited(t *testing.T) {
	t.Parallel()
	const topic = "rolled-orders"
	fix := newFixture(t, NodeOptions{})
	fix.createTopic(topic, 2, 1)
	fix.createMirror("m")
	c := startTargetCluster(t, kafka.Latest)
	w := fix.addTarget(c, "rolled-")
	awaitUnderReplicated := func(want string) {
		testkit.Await(t, "the metric", func() error {
			page, err := fix.node.Get(fix.ctx, "/metrics")
			if err == nil &&
				!strings.Contains(string(page), `kagami_mirror_target_under_replicated_partitions{mirror="m"} `+want) {
				err = errors.New("it is not " + want)
			}
			return err
		})
	}
	w.kagami(0, "target", "wait")
	awaitUnderReplicated("0")

	// The broker stays in the ISR until its session expires.
	require.NoError(t, c.Kill(3))
	require.Contains(t, w.kagami(1, "target", "wait", "--timeout", "6s"), "restart no other broker")
	fix.produceToSource(topic, Records{Count: 100})
	w.awaitOutput("out of sync: broker 3)", 0, "status")
	awaitUnderReplicated("2")
	w.awaitOutput("Nothing was changed", 0, "switchover", "--dry-run", "--quiet-period", "0s")

	// If the topic needs that broker, not even a waiver lets a switchover stop it. A failover can, and finishes after
	// the repair.
	altered, err := fix.b.Admin.AlterTopicConfigs(fix.ctx,
		[]kadm.AlterConfig{{Name: "min.insync.replicas", Value: new("3")}}, topic)
	require.NoError(t, errors.Join(err, altered[0].Err))
	w.awaitOutput("Repair the target", 1, "failover", "--dry-run")
	w.kagami(0, "waive", "target-isr")
	require.Contains(t, w.kagami(1, "switchover", "--dry-run", "--quiet-period", "0s"), "cannot take over")
	require.Regexp(t, "(?s)the mirror keeps running.*cannot take over",
		w.kagami(1, "switchover", "--yes", "--quiet-period", "0s", "--timeout", "5s"))
	require.NoError(t, c.Restart(fix.ctx, 3))
	require.Contains(t, w.kagami(0, "target", "wait"), "are in sync")
	awaitUnderReplicated("0")

	require.NoError(t, c.Stop(2))
	w.awaitOutput("Repair the target", 1, "failover", "--dry-run")
	require.NotContains(t, w.kagami(0, "failover", "--dry-run", "--to", "kagami"), "would not finish")
	require.Regexp(t, "Warning: a failover would not finish.*Repair the target.*--to kagami",
		w.kagami(1, "failover", "--yes", "--timeout", "10s"))
	require.NoError(t, c.Restart(fix.ctx, 2))
	w.kagami(0, "failover", "--yes")
	w.requireEventTimeKept(topic)
}
