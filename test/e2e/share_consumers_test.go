//go:build integration

package e2e

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

const (
	shareShortLock = time.Second
	shareHold      = 2 * shareShortLock
)

// shareDelivery is one delivery of a record to a share consumer.
type shareDelivery struct{ offset, count int64 }

// shareConsumers holds a Java and a franz-go share consumer for each of some topics. Each consumer has
// its own group. A record's value tells them what to do; see share in test/kafka/java/Client.java.
type shareConsumers struct {
	fix     *fixture
	java    *kafka.Java
	clients []*kgo.Client
	polling sync.WaitGroup

	mu    sync.Mutex
	franz map[string][]shareDelivery // by group
}

// shareGroupsOf returns the groups of a topic's Java consumer and franz-go consumer.
func shareGroupsOf(topic string) []string { return []string{topic + "-java", topic + "-franz"} }

func (fix *fixture) newShareClient(bootstrap, group, topic string) *kgo.Client {
	fix.t.Helper()
	return testkit.Client(fix.t, bootstrap, kgo.ShareGroup(group), kgo.ConsumeTopics(topic),
		kgo.FetchMaxWait(200*time.Millisecond), kgo.MetadataMinAge(200*time.Millisecond))
}

func (fix *fixture) startShareConsumers(bootstrap string, topics ...string) *shareConsumers {
	fix.t.Helper()
	c := &shareConsumers{fix: fix, franz: map[string][]shareDelivery{}}
	fix.t.Cleanup(c.polling.Wait)
	var jobs []kafka.JavaJob
	for _, topic := range topics {
		groups := shareGroupsOf(topic)
		jobs = append(jobs, kafka.JavaJob{
			Kind: kafka.JavaShare, Name: groups[0], Bootstrap: bootstrap, Topic: topic,
			Settings: settings(fmt.Sprint("hold=", shareHold.Milliseconds())),
			Client:   settings("group.id=" + groups[0]),
		})
		cl := fix.newShareClient(bootstrap, groups[1], topic)
		c.clients = append(c.clients, cl)
		c.polling.Go(func() { c.poll(cl, groups[1]) })
	}
	c.java = fix.startJavaJobs(jobs...)
	return c
}

// poll runs a franz-go consumer until its client is closed.
func (c *shareConsumers) poll(cl *kgo.Client, group string) {
	statuses := map[string]kgo.AckStatus{
		"accept": kgo.AckAccept, "hold": kgo.AckAccept, "release": kgo.AckRelease, "reject": kgo.AckReject,
	}
	for {
		fetches := cl.PollFetches(c.fix.ctx)
		if fetches.IsClientClosed() || c.fix.ctx.Err() != nil {
			return
		}
		var got []shareDelivery
		for _, r := range fetches.Records() {
			actions := strings.Split(string(r.Value), ",")
			action := actions[min(int(r.DeliveryCount()), len(actions))-1]
			if action == "hold" {
				time.Sleep(shareHold)
			}
			r.Ack(statuses[action])
			got = append(got, shareDelivery{r.Offset, int64(r.DeliveryCount())})
		}
		if cl.FlushAcks(c.fix.ctx) != nil {
			return
		}
		c.mu.Lock()
		c.franz[group] = append(c.franz[group], got...)
		c.mu.Unlock()
	}
}

func (c *shareConsumers) stop() {
	c.fix.t.Helper()
	for _, cl := range c.clients {
		cl.Close()
	}
	require.NoError(c.fix.t, c.java.Stop(testkit.Timeout))
}

// await waits until a group's consumer has acknowledged the wanted deliveries, and returns all of its
// deliveries.
func (c *shareConsumers) await(group string, want ...shareDelivery) (got []shareDelivery) {
	c.fix.t.Helper()
	testkit.Await(c.fix.t, "deliveries to "+group, func() error {
		require.Empty(c.fix.t, c.java.Events(group, "error"))
		c.mu.Lock()
		got = slices.Clone(c.franz[group])
		c.mu.Unlock()
		for _, e := range c.java.Events(group, "record") {
			got = append(got, shareDelivery{e.Int(0), e.Int(1)})
		}
		if slices.ContainsFunc(want, func(d shareDelivery) bool { return !slices.Contains(got, d) }) {
			return fmt.Errorf("got %v, want %v", got, want)
		}
		return nil
	})
	return got
}

// configureShareGroups sets key=value configs for the groups of a topic's consumers.
func (fix *fixture) configureShareGroups(side *Side, topic string, configs ...string) {
	fix.t.Helper()
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	for _, group := range shareGroupsOf(topic) {
		resource := kmsg.IncrementalAlterConfigsRequestResource{
			ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: group,
		}
		for name, value := range settings(configs...) {
			resource.Configs = append(resource.Configs,
				kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: name, Value: &value})
		}
		req.Resources = append(req.Resources, resource)
	}
	resp, err := req.RequestWith(fix.ctx, side.cl)
	require.NoError(fix.t, err)
	for _, r := range resp.Resources {
		require.Zero(fix.t, r.ErrorCode, r.ResourceName)
	}
}

// enqueue produces one record and returns its offset.
func (fix *fixture) enqueue(side *Side, topic, actions string) int64 {
	fix.t.Helper()
	r, err := side.cl.ProduceSync(fix.ctx, &kgo.Record{Topic: topic, Value: []byte(actions)}).First()
	require.NoError(fix.t, err)
	return r.Offset
}

// shareSourceRecords is the number of records that the share consumers accept on Kafka.
const shareSourceRecords = 5

// consumeSharesOnKafka creates a source topic whose records both share groups have accepted. It returns
// the groups' start offsets. Kafka stores a start offset with the next acknowledgement, so they can be
// below the end of the topic.
func (fix *fixture) consumeSharesOnKafka(topic string) map[string]int64 {
	fix.t.Helper()
	fix.createTopic(topic, 1, 1)
	for _, group := range shareGroupsOf(topic) {
		fix.setShareOffsets(fix.a, group, topic, 0)
	}
	consumers := fix.startShareConsumers(fix.source.Bootstrap(), topic)
	for range shareSourceRecords {
		offset := fix.enqueue(fix.a, topic, "accept")
		for _, group := range shareGroupsOf(topic) {
			consumers.await(group, shareDelivery{offset, 1})
		}
	}
	consumers.stop()
	starts := map[string]int64{}
	for _, group := range shareGroupsOf(topic) {
		offsets, err := shareStartOffsets(fix.ctx, fix.a, group)
		require.NoError(fix.t, err)
		starts[group] = offsets[topic+"-0"]
		require.Positive(fix.t, starts[group])
	}
	fix.t.Logf("start offsets on Kafka after %d accepted records: %v", shareSourceRecords, starts)
	return starts
}

// Java and franz-go share consumers begin on Kafka and continue on Kagami after a failover. Their
// acknowledgements survive a crash of the partition's leader.
func TestShareConsumersContinueAfterFailover(t *testing.T) {
	t.Parallel()
	const topic = "jobs"
	kafka.RequireJava(t)
	source := &fixture{t: t, ctx: t.Context(), source: sharedKafka(t)}
	source.a = connectSide(t, "A", source.source.Bootstrap())
	starts := source.consumeSharesOnKafka(topic)
	var want []shareDelivery
	for _, actions := range []struct {
		value      string
		deliveries int64
	}{{"accept", 1}, {"release,accept", 2}, {"reject", 1}, {"release", 3}, {"release,reject", 2}} {
		offset := source.enqueue(source.a, topic, actions.value)
		for n := range actions.deliveries {
			want = append(want, shareDelivery{offset, n + 1})
		}
	}
	properties := fastRebalanceProperties(settings(
		"share.coordinator.state.topic.num.partitions=3", "group.share.heartbeat.interval.ms=500",
		"group.share.delivery.count.limit=3",
		"group.share.record.lock.duration.ms=60000", "group.share.min.record.lock.duration.ms=1000",
	))
	t.Run("one node", func(t *testing.T) {
		t.Parallel()
		w := newFixture(t, NodeOptions{Properties: properties})
		w.continueShares(topic, starts, want, func() {
			require.NoError(t, w.node.Kill9())
			require.NoError(t, w.node.Start(w.ctx))
		})
	})
	t.Run("three nodes", func(t *testing.T) {
		t.Parallel()
		w := newClusterFixture(t, ClusterOptions{Properties: properties, Direct: true})
		w.continueShares(topic, starts, want, func() {
			w.awaitReplicas(3, topic)
			leader := int(w.awaitLeaders([]string{topic}, w.nodes.IDs()...)[topic][0])
			require.NoError(t, w.nodes.Node(leader).Kill9())
			w.awaitLeaders([]string{topic}, w.nodes.Others(leader)...)
		})
	})
}

// acquireOneRecord acquires the next record of partition 0 for a member that never acknowledges it, and returns its
// offset. It sends the request itself, because a franz-go consumer can begin a second fetch before its poll returns.
func (fix *fixture) acquireOneRecord(group, topic string) (offset int64) {
	fix.t.Helper()
	cl := testkit.Client(fix.t, fix.bootstrap())
	testkit.Await(fix.t, "a record for "+group, func() error {
		topics, err := kadm.NewClient(cl).ListTopics(fix.ctx, topic)
		if err = cmp.Or(err, topics.Error()); err != nil {
			return err
		}
		req := kmsg.NewPtrShareFetchRequest()
		req.GroupID = &group
		req.MemberID = new("AAAAAAAAAAAAAAAAAAAAAg")
		req.MaxWaitMillis = 200
		req.MinBytes = 1
		req.MaxRecords = 1
		req.BatchSize = 1
		req.ShareAcquireMode = 1 // MaxRecords is strict
		req.Topics = []kmsg.ShareFetchRequestTopic{{
			TopicID: topics[topic].ID, Partitions: []kmsg.ShareFetchRequestTopicPartition{{}},
		}}
		resp, err := req.RequestWith(fix.ctx, cl.Broker(int(topics[topic].Partitions[0].Leader)))
		if err != nil {
			return err
		}
		if len(resp.Topics) == 0 || len(resp.Topics[0].Partitions[0].AcquiredRecords) == 0 {
			return fmt.Errorf("the response has none: %+v", resp)
		}
		offset = resp.Topics[0].Partitions[0].AcquiredRecords[0].FirstOffset
		return nil
	})
	return offset
}

// continueShares fails the topic over and consumes it. unconsumed lists the expected deliveries of the
// records that nobody has consumed on Kafka.
func (fix *fixture) continueShares(
	topic string, starts map[string]int64, unconsumed []shareDelivery, crashLeader func(),
) {
	t := fix.t
	slow := topic + "-slow"
	fix.configureShareGroups(fix.b, slow, "share.auto.offset.reset=earliest",
		fmt.Sprint("share.record.lock.duration.ms=", shareShortLock.Milliseconds()))
	testkit.CreateTopic(t, fix.b.cl, slow, 1, -1)
	fix.createMirror("m", "mirror.groups.include="+topic+"-.*")
	fix.start("m", topic)
	fix.awaitEqual(topic)
	for group, start := range starts {
		fix.awaitShareOffsets(group, map[string]int64{topic + "-0": start})
	}
	fix.stop("m", topic)

	// An idle member holds each group's first record. That keeps the start offset in place, so only the
	// stored acknowledgements can prevent a second delivery of the other records after the crash.
	for group, start := range starts {
		require.Equal(t, start, fix.acquireOneRecord(group, topic))
	}
	local := fix.enqueue(fix.b, topic, "accept") // follows the failover's control record
	late := fix.enqueue(fix.b, slow, "hold,accept")
	consumers := fix.startShareConsumers(fix.bootstrap(), topic, slow)
	before := map[string]int{}
	for group, start := range starts {
		want := append(slices.Clone(unconsumed), shareDelivery{local, 1})
		for offset := start + 1; offset < shareSourceRecords; offset++ {
			want = append(want, shareDelivery{offset, 1})
		}
		want = slices.DeleteFunc(want, func(d shareDelivery) bool { return d.offset == start })
		require.ElementsMatch(t, want, consumers.await(group, want...), group)
		before[group] = len(want)
	}
	for _, group := range shareGroupsOf(slow) {
		consumers.await(group, shareDelivery{late, 2}) // the lock of the first delivery has expired
	}

	crashLeader()
	last := fix.enqueue(fix.b, topic, "accept")
	for group, start := range starts {
		fix.awaitShareOffsets(group, map[string]int64{topic + "-0": last + 1})
		testkit.Await(fix.t, "deliveries after the crash", func() error {
			missing := map[int64]bool{start: true, last: true}
			for _, d := range consumers.await(group)[before[group]:] {
				require.Contains(t, []int64{start, last}, d.offset, "%s got an acknowledged record again", group)
				delete(missing, d.offset)
			}
			if len(missing) > 0 {
				return fmt.Errorf("%s did not get %v", group, missing)
			}
			return nil
		})
	}
}
