package mirrorservice

import (
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/actors/actortest"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

func (n *testNode) awaitHold(hold messages.Hold, tp messages.TopicPartition) {
	n.t.Helper()
	testkit.Await(n.t, "hold", func() error { return n.checkOnHold(tp, "") })
	require.Equal(n.t, hold, n.Partitions.Get(tp).Status().Hold)
}

// write appends one record as a client.
func (n *testNode) write(tp messages.TopicPartition) error {
	r, err := n.replicas.Get(tp)
	if err == nil {
		b := batch.Append(nil, batch.Plain(), batch.Record{Value: []byte("local")})
		a := persistence.ClientAppend{Batches: b, LeaderEpoch: messages.NoEpoch}
		r.AppendClient(n.t.Context(), &a)
		err = a.Err
	}
	return err
}

// requireFailover stops topic "t" and checks that tp is writable, also after further leader epochs and a
// restart.
func (n *testNode) requireFailover(tp messages.TopicPartition) {
	n.t.Helper()
	n.stopTopics("t")
	testkit.Await(n.t, "writable", func() error { return n.write(tp) })
	bump := messages.EpochBump{
		TopicID: n.store.Image().Topic("t").ID, Partition: tp.Partition, MinLeaderEpoch: messages.NoEpoch,
	}
	n.submit(messages.BumpLeaderEpochs{Bumps: slices.Repeat([]messages.EpochBump{bump}, 1000)})
	require.NoError(n.t, n.stop())
	n = startNode(n.t, n.dir)
	testkit.Await(n.t, "writable after a restart", func() error { return n.write(tp) })
}

func TestInvalidSourceValueHoldsOnlyItsPartition(t *testing.T) {
	t.Parallel()
	const epoch = math.MaxInt32 - 11
	partition := func(change func(*stub.Partition)) func(*stub.Cluster) {
		return func(c *stub.Cluster) { c.Update(func(s *stub.State) { change(s.Topics["t"].Partitions[0]) }) }
	}
	put := func(spec stub.Spec) func(*stub.Cluster) {
		spec.Records = []stub.Record{{}}
		return partition(func(p *stub.Partition) { p.PutRaw(20, 20, 0, stub.Build(spec)) })
	}
	fetched := func(change func(*kmsg.FetchResponseTopicPartition)) func(*stub.Cluster) {
		return func(c *stub.Cluster) {
			c.Edit(kmsg.Fetch.Int16(), func(_ *stub.Request, resp kmsg.Response) {
				for _, topic := range resp.(*kmsg.FetchResponse).Topics {
					for i := range topic.Partitions {
						if topic.Partitions[i].Partition == 0 {
							change(&topic.Partitions[i])
						}
					}
				}
			})
		}
	}
	outOfRange := fetched(func(p *kmsg.FetchResponseTopicPartition) { p.ErrorCode = kerr.OffsetOutOfRange.Code })
	for name, misbehave := range map[string]func(*stub.Cluster){
		"new leader epoch": partition(func(p *stub.Partition) { p.Epoch = epoch }),
		"epoch in metadata only": func(c *stub.Cluster) {
			c.Edit(kmsg.Metadata.Int16(), func(_ *stub.Request, resp kmsg.Response) {
				for _, topic := range resp.(*kmsg.MetadataResponse).Topics {
					if len(topic.Partitions) > 0 {
						topic.Partitions[0].LeaderEpoch = epoch
					}
				}
			})
		},
		"batch epoch":          put(stub.Spec{Base: 20, Epoch: epoch}),
		"negative batch epoch": put(stub.Spec{Base: 20, Epoch: math.MinInt32}),
		"batch offset":         put(stub.Spec{Base: math.MaxInt64 - 1}),
		"last offset of batch": put(stub.Spec{Base: messages.SourceOffsetMax - 1, LastOffsetDelta: math.MaxInt32}),
		"high watermark":       fetched(func(p *kmsg.FetchResponseTopicPartition) { p.HighWatermark = math.MinInt64 }),
		"log start":            fetched(func(p *kmsg.FetchResponseTopicPartition) { p.LogStartOffset = math.MaxInt64 }),
		"diverging epoch":      fetched(func(p *kmsg.FetchResponseTopicPartition) { p.DivergingEpoch.Epoch = epoch }),
		"listed offset": func(c *stub.Cluster) {
			c.Edit(kmsg.ListOffsets.Int16(), func(_ *stub.Request, resp kmsg.Response) {
				resp.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0].Offset = math.MaxInt64
			})
			outOfRange(c)
		},
		"epoch end": func(c *stub.Cluster) {
			c.Edit(kmsg.OffsetForLeaderEpoch.Int16(), func(_ *stub.Request, resp kmsg.Response) {
				resp.(*kmsg.OffsetForLeaderEpochResponse).Topics[0].Partitions[0].LeaderEpoch = epoch
			})
			outOfRange(c)
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				src := stubSource(t, 1, 2)
				tp := actortest.TP("t", 0)
				n := startNode(t, t.TempDir())
				n.createMirror(src)
				n.startTopics(src, "t")
				misbehave(src)
				appendToSource(src, 1)
				n.awaitHold(messages.HoldSourceInvalid, tp)
				r, err := n.replicas.Get(tp)
				require.NoError(t, err)
				require.Zero(t, r.State().LogStart, "no record is removed")
				require.NoError(t, n.inState(messages.StateMirroring, actortest.TP("t", 1)))
				n.requireFailover(tp)
			})
		})
	}
}

func TestPartitionWithInvalidEpochRecoversOnceTheSourceIsValid(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		tp := actortest.TP("t", 0)
		src.Update(func(s *stub.State) { s.Topics["t"].Partitions[0].Epoch = math.MaxInt32 })
		n := startNode(t, t.TempDir())
		n.createMirror(src, config.MirrorTopicsInclude+"=t")
		n.awaitHold(messages.HoldSourceInvalid, tp)
		src.Update(func(s *stub.State) { s.Topics["t"].Partitions[0].Epoch = 1 })
		require.NoError(t, n.refresh())
		require.NoError(t,
			n.Recover(t.Context(), messages.RecoverMirrorTopics{Mirror: "m", Topics: []string{"t"}})[0].Err)
		testkit.Await(t, "mirroring", func() error { return n.matchesSource(src, "t") })
	})
}

func TestLargestValidSourceValuesAllowAFailover(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		const transactions = 1200
		src := stubSource(t, 1, 1)
		src.Update(func(s *stub.State) {
			p := s.Topics["t"].Partitions[0]
			records := []stub.Record{{}}
			p.Epoch = messages.SourceEpochMax
			p.Put(stub.Build(stub.Spec{Base: 21, Epoch: p.Epoch, Records: records, LastOffsetDelta: math.MaxInt32}))
			for i := range int64(transactions) {
				p.Put(stub.Build(stub.Spec{
					Base: messages.SourceOffsetMax - transactions + i, Epoch: p.Epoch, Records: records,
					Timestamp:     math.MaxInt64,
					Transactional: true, Producer: true, ProducerID: math.MaxInt64 - i, ProducerEpoch: math.MaxInt16,
					BaseSequence: math.MaxInt32,
				}))
			}
		})
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		n.stopTopics("t")
		n.awaitState(messages.StateStopped, actortest.TP("t", 0))
		r, err := n.replicas.Get(actortest.TP("t", 0))
		require.NoError(t, err)
		require.Equal(t, messages.SourceOffsetMax+transactions+1, r.State().End,
			"one ABORT marker each, and MIRROR_PID_RESET")
		n.requireFailover(actortest.TP("t", 0))
	})
}
