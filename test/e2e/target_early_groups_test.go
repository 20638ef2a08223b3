//go:build integration

package e2e

import (
	"fmt"
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// joinEveryGroupType gives four groups a member that subscribes to a topic on a target with one broker. It returns
// their names, as a report lists them.
func (w *fedTarget) joinEveryGroupType(prefix, topic string) string {
	w.t.Helper()
	testkit.Client(w.t, w.onTarget.source.Bootstrap(), kgo.ConsumerGroup(prefix+"classic"), kgo.ConsumeTopics(topic))
	testkit.Eventually(w.t, func() bool {
		described, _ := w.onTarget.a.Admin.DescribeGroups(w.ctx, prefix+"classic")
		return described[prefix+"classic"].State == "Stable"
	}, "a classic group")
	member := messages.NewTopicID().String()
	topics := []string{topic}
	for _, join := range []kmsg.Request{
		&kmsg.ConsumerGroupHeartbeatRequest{
			Group: prefix + "consumer", MemberID: member, RebalanceTimeoutMillis: 600_000, SubscribedTopicNames: topics,
			Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{},
		},
		&kmsg.ShareGroupHeartbeatRequest{GroupID: prefix + "share", MemberID: member, SubscribedTopicNames: topics},
		streamsJoin(prefix+"streams", topic),
	} {
		testkit.Await(w.t, kmsg.NameForKey(join.Key()), func() error {
			resp, err := w.onTarget.a.cl.Broker(1).Request(w.ctx, join)
			if err != nil {
				return err
			}
			return kerr.ErrorForCode(int16(reflect.ValueOf(resp).Elem().FieldByName("ErrorCode").Int()))
		})
	}
	return fmt.Sprintf("%[1]sclassic, %[1]sconsumer, %[1]sshare, %[1]sstreams", prefix)
}

func TestEarlyGroupsAndOnlyCopiesAreNamed(t *testing.T) {
	t.Parallel()
	const first, second = "early-first", "early-second"
	properties := settings("broker.session.timeout.ms=9000", "auto.create.topics.enable=false")
	for _, groupType := range []string{"consumer", "share", "streams"} { // the members send only one heartbeat
		properties["group."+groupType+".session.timeout.ms"] = "600000"
		properties["group."+groupType+".max.session.timeout.ms"] = "600000"
	}
	a := kafka.Start(t, kafka.Options{Properties: properties})
	c := kafka.Start(t, kafka.Options{ClusterID: kafka.OtherClusterID, Properties: properties})
	fix := newFixtureFor(t, a, NodeOptions{})
	for _, topic := range []string{first, second} {
		fix.createTopic(topic, 1, 1)
		fix.produceToSource(topic, Records{Count: 100})
	}
	fix.createMirror("m")
	toC := fix.addTarget(c, "early-")
	toA := toC.reversed()
	toA.createTopic("own", 1, 1)
	toC.joinEveryGroupType("unrelated-", "own")
	onFirst := toC.joinEveryGroupType("one-", first)
	onSecond := toC.joinEveryGroupType("two-", second)
	toC.awaitOutput("Warning: groups "+onSecond+": members are running", 0, "failover", "--dry-run")
	require.NotContains(t, toC.kagami(0, "failover", "--dry-run", "--topics", first), "two-")
	require.Contains(t, toC.kagami(0, "switchover", "--yes", "--quiet-period", "1s", "--topics", first),
		"groups "+onFirst+": members ran")
	toC.joinEveryGroupType("late-", first)
	report := toC.kagami(0, "failover", "--yes")
	t.Log(report, toC.kagami(1, "check"))
	require.Regexp(t, onSecond+": members ran .* may have skipped work", report)
	require.NotRegexp(t, "(late|unrelated)-classic", report)

	fix.produceToSource(second, Records{Count: 1, From: 100})
	require.Contains(t, toC.kagami(1, "reverse", "--yes", "--target", "127.0.0.1:1"), "--no-target")
	toC.kagami(0, "reverse", "--yes", "--target", a.Bootstrap())
	toA.awaitProtected()
	toA.awaitStatus("topic " + second + ": 1 quarantine entry may be the only copy")
	refused := fix.runQuarantineTool(fix.bootstrap(), 1, "drop", "--topic", second)
	require.Regexp(t, `reversal .* no\n.* 100-100 .* target-tail .* maybe\n`, refused.Stdout)
	require.Contains(t, refused.Stderr, "no terminal")
	require.Contains(t, fix.runQuarantineTool(fix.bootstrap(), 0, "drop", "--topic", second, "--yes").Stdout,
		"Dropped 2 entries")

	require.NoError(t, fix.node.Kill9())
	onA := toA.joinEveryGroupType("three-", first)
	require.Contains(t, toA.promote(0), "may have skipped work: "+onA+".")
}
