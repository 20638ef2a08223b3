//go:build integration

package node_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/actors/placement"
	"kagami/messages"
	"kagami/persistence/metadata"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

// During a rolling restart each node hands over its leaderships, and a producer neither loses nor
// duplicates records. The longest produce latency is only logged.
func TestRollingRestartHandsOverLeadership(t *testing.T) {
	t.Parallel()
	c := nodetest.StartCluster(t)
	_, cl, _ := c.Connect(1)
	const partitions = 3
	testkit.CreateTopic(t, cl, "t", partitions, 3)
	addresses := c.Addrs()
	p := startProducer(t, addresses, partitions)
	for _, id := range []messages.NodeID{1, 2, 3} {
		led := placement.TransferableLeaders(c.Nodes[id].Store.Image(), id, []messages.NodeID{1, 2, 3},
			func(messages.NodeID, messages.PartitionKey) bool { return true })
		c.Stop(id)
		var other *nodetest.Node
		for _, n := range c.Nodes {
			other = n
		}
		testkit.Await(t, "leadership has moved", func() error {
			for _, topic := range other.Store.Image().Topics() {
				for i, part := range topic.Partitions {
					if part.Leader == id {
						return fmt.Errorf("%s-%d is still led by stopped node %d", topic.Name, i, id)
					}
				}
			}
			return nil
		})
		t.Logf("node %d led %d partitions; longest gap so far %s", id, led, p.maxLatency())
		c.Start(id)
		testkit.Await(t, "preferred leaders are restored", func() error {
			img := other.Store.Image()
			for i, part := range img.Topic("t").Partitions {
				if part.Leader != part.Replicas[0] {
					return fmt.Errorf("t-%d is led by %d, not %d", i, part.Leader, part.Replicas[0])
				}
			}
			return nil
		})
	}
	require.NotEmpty(t, c.Logs.FilterMessage("handed over leadership to other nodes").All())
	acked := p.stop()
	t.Logf("%d records acknowledged, longest gap %s", len(acked), p.maxLatency())
	cl = testkit.Client(t, c.Nodes[1].Kafka(), kgo.ConsumeTopics("t"),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	count := map[string]int{}
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	for len(count) < len(acked) {
		fetches := cl.PollFetches(ctx)
		require.NoError(t, errors.Join(ctx.Err()), "%d of %d records", len(count), len(acked))
		fetches.EachRecord(func(r *kgo.Record) { count[string(r.Value)]++ })
	}
	for _, v := range acked {
		require.Equal(t, 1, count[v], v)
	}
}

func TestClientsAreSentToANodeWithStaleDNSOnlyIfNoOtherCanLead(t *testing.T) {
	t.Parallel()
	c := nodetest.StartCluster(t)
	_, cl, adm := c.Connect(1)
	testkit.CreateTopic(t, cl, "t", 3, 3)
	restarted := messages.NodeID(2)
	if c.Nodes[1].Store.Image().Controller() == restarted {
		restarted = 3
	}
	requireLeaders := func(topic string, brokers int) {
		t.Helper()
		testkit.Await(t, "the leaders of "+topic, func() error {
			m, err := adm.Metadata(t.Context(), topic)
			if err == nil && (len(m.Brokers) != brokers || len(m.Topics[topic].Partitions) == 0) {
				err = fmt.Errorf("the brokers are %v", m.Brokers.NodeIDs())
			}
			for _, p := range m.Topics[topic].Partitions {
				if len(p.ISR) != len(p.Replicas) || p.Leader < 0 ||
					(p.Leader == int32(restarted) && len(p.Replicas) > 1) {
					err = fmt.Errorf("%+v", p)
				}
			}
			return err
		})
	}
	c.Stop(restarted)
	require.NoError(t, c.TryStart(restarted, "kagami.dns.cache.ms=3600000"))
	testkit.Await(t, "a node that waits only for DNS", func() error {
		if err := c.Nodes[restarted].Queries().Ready(t.Context()); err == nil ||
			!strings.Contains(err.Error(), "earlier address") {
			return fmt.Errorf("the readiness check returns: %w", err)
		}
		return nil
	})
	requireLeaders("t", 2)
	_, err := adm.CreateTopic(t.Context(), 3, 3, nil, "new")
	require.NoError(t, err)
	requireLeaders("new", 2)
	_, err = adm.CreateTopic(t.Context(), 3, 1, nil, "unreplicated")
	require.NoError(t, err)
	requireLeaders("unreplicated", 3)

	c.Stop(restarted)
	require.NoError(t, c.TryStart(restarted, "kagami.dns.cache.ms=3000"))
	testkit.Await(t, "a ready node", func() error { return c.Nodes[restarted].Queries().Ready(t.Context()) })
	testkit.Eventually(t, func() bool {
		return !slices.ContainsFunc(c.Nodes[1].Store.Image().Topic("t").Partitions, func(p metadata.Partition) bool {
			return p.Leader != p.Replicas[0]
		})
	}, "the preferred leaders")
}

// steadyProducer continuously produces to every partition, one record at a time.
type steadyProducer struct {
	cl             *kgo.Client
	cancel         context.CancelFunc
	work           sync.WaitGroup
	mu             sync.Mutex
	acked          []string
	slowestProduce time.Duration
	failed         error
}

func startProducer(t *testing.T, addresses []string, partitions int) *steadyProducer {
	t.Helper()
	slices.Sort(addresses)
	cl := testkit.Client(t, strings.Join(addresses, ","), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.RetryBackoffFn(func(int) time.Duration { return 20 * time.Millisecond }))
	p := &steadyProducer{cl: cl}
	ctx, cancel := context.WithCancel(t.Context())
	p.cancel = cancel
	for n := range partitions {
		p.work.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				value := fmt.Sprintf("%d/%d", n, i)
				began := time.Now()
				err := cl.ProduceSync(context.WithoutCancel(ctx), &kgo.Record{
					Topic: "t", Partition: int32(n), Value: []byte(value),
				}).FirstErr()
				p.mu.Lock()
				if err != nil {
					p.failed = errors.Join(p.failed, fmt.Errorf("%s: %w", value, err))
				} else {
					p.acked = append(p.acked, value)
				}
				p.slowestProduce = max(p.slowestProduce, time.Since(began))
				p.mu.Unlock()
			}
		})
	}
	t.Cleanup(func() {
		cancel()
		p.work.Wait()
		cl.Close()
		if p.failed != nil {
			t.Error(p.failed)
		}
	})
	return p
}

func (p *steadyProducer) maxLatency() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.slowestProduce
}

func (p *steadyProducer) stop() []string {
	p.cancel()
	p.work.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.acked)
}
