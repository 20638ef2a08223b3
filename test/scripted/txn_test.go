package scripted

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// idempotentBatch builds a one-record batch from an idempotent producer.
func idempotentBatch(base, pid int64, seq int32, value string) []byte {
	return stub.Build(stub.Spec{
		Base: base, Producer: true, ProducerID: pid, BaseSequence: seq, Records: []stub.Record{{Value: []byte(value)}},
	})
}

// After a failover, a producer of the source can retry a batch, and continue after batches that were not copied.
func TestSourceProducerContinuesAfterFailover(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		name string
		prep func(w *fixture, topic string) // stops the mirrored topic before the test writes to it
	}{
		{"plain", func(w *fixture, topic string) { w.stop(topic) }},
		{"killed between stop and produce", func(w *fixture, topic string) {
			w.stop(topic)
			w.killAndRestart()
		}},
		{"source down before the node started", func(w *fixture, topic string) {
			w.src.Broker(0).Down()
			w.restart()
			w.stop(topic)
		}},
		{"during the stop", func(w *fixture, topic string) {
			w.requireOK(w.adm.StopMirrorTopics(w.ctx, w.mirror, []string{topic}))
		}},
	} {
		t.Run(row.name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				w := newFixture(t)
				topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) {
					for i := range int64(4) {
						tp.Partitions[0].Put(idempotentBatch(i, 0, int32(i), fmt.Sprint(i)))
					}
				})
				w.mirrorAndAwait(topic)
				row.prep(w, topic)
				testkit.Await(w.t, "the stop", func() error { // Writes are rejected until the partition is STOPPED.
					p := w.produce(topic, idempotentBatch(0, 0, 9, "new"))
					if p.ErrorCode == codePolicyViolation {
						return fmt.Errorf("still read-only")
					}
					require.Zero(t, p.ErrorCode)
					require.Equal(t, int64(5), p.BaseOffset)
					return nil
				})
				require.Equal(t, int64(2), w.produce(topic, idempotentBatch(0, 0, 2, "2")).BaseOffset)
				cl := w.newClient(kgo.DefaultProduceTopic(topic), kgo.RecordPartitioner(kgo.ManualPartitioner()))
				r, err := cl.ProduceSync(w.ctx, kgo.StringRecord("fresh")).First()
				require.NoError(t, err)
				require.Equal(t, int64(6), r.Offset)
				require.Equal(t, int64(7), w.endOffset(topic, 0))
				rs := w.consume(topic, 5, 2)
				require.Equal(t, []int64{5, 6}, offsets(rs))
				require.Equal(t, []string{"new", "fresh"}, []string{string(rs[0].Value), string(rs[1].Value)})
				require.True(t, parseHeaders(t, w.fetch(topic, 0, 4, 0).RecordBatches)[0].isControl(),
					"the reset record")
			})
		})
	}
}

// appendTransactions appends a transactional record of producer 1, a plain record, a record of
// producer 2, an ABORT for producer 1 and a COMMIT for producer 2. It then appends the given
// number of open transactions.
func appendTransactions(p *stub.Partition, open int) {
	in := func(base, pid int64) []byte {
		return stub.Build(stub.Spec{
			Base: base, Producer: true, ProducerID: pid, Transactional: true,
			Records: []stub.Record{{Value: fmt.Appendf(nil, "pid%d", pid)}},
		})
	}
	p.Put(in(0, 1), stub.Build(stub.Spec{Base: 1, Records: []stub.Record{{Value: []byte("plain")}}}), in(2, 2),
		stub.EndMarker(3, 0, 1, 0, false), stub.EndMarker(4, 0, 2, 0, true))
	for i := range open {
		p.Put(in(int64(5+i), int64(3+i)))
	}
}

// A failover bumps the leader epoch, even if that epoch is already above those of all mirrored
// batches. In the new epoch it writes an ABORT for each open transaction and then MIRROR_PID_RESET.
func TestStopAbortsTransactionsInNewEpoch(t *testing.T) {
	t.Parallel()
	for open := range 3 {
		t.Run(fmt.Sprintf("%d open", open), func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				w := newFixture(t)
				topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) {
					appendTransactions(tp.Partitions[0], open)
				})
				w.mirrorAndAwait(topic)
				require.Equal(t, int64(5), w.listOffset(topic, 0, latest, 1).Offset, "last stable offset")
				before := w.describe(topic, 0).LeaderEpoch
				require.Positive(t, before, "the leader epoch must already exceed the last mirror epoch")
				w.stop(topic)
				p := w.describe(topic, 0)
				require.Zero(t, p.LastMirrorEpoch)
				require.Greater(t, p.LeaderEpoch, before)
				mirrored := int64(5 + open)
				end := mirrored + int64(open) + 1
				require.Equal(t, end, w.endOffset(topic, 0))
				w.write(topic, "after", end)
				require.Equal(t, end+1, w.listOffset(topic, 0, latest, 1).Offset, "last stable offset")
				require.Equal(t, []int64{1, 2, end}, offsets(w.consume(topic, 0, 3, readCommitted())))
				hs := parseHeaders(t, w.logBytes(topic, 0))
				aborted := map[int64]bool{}
				for _, h := range hs {
					if h.base < mirrored || h.base == end {
						continue
					}
					require.True(t, h.isControl())
					require.Equal(t, p.LeaderEpoch, h.epoch, "offset %d", h.base)
					if h.base < end-1 {
						aborted[h.pid] = true
					}
				}
				require.Len(t, aborted, open)
				require.Equal(t, p.LeaderEpoch, hs[len(hs)-1].epoch)
				require.Equal(t, w.sourceBytes(topic, 0), w.logBytes(topic, 0)[:len(w.sourceBytes(topic, 0))])
			})
		})
	}
}

func (fix *fixture) sourceBytes(topic string, partition int32) (b []byte) {
	fix.src.Read(func(s *stub.State) { b = s.Topics[topic].Partitions[partition].Bytes() })
	return b
}

// The node builds its transaction index from mirrored batches, so read_committed works across
// restarts and log start offset changes.
func TestReadCommittedOnMirrorTopic(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) { appendTransactions(tp.Partitions[0], 1) })
		w.mirrorAndAwait(topic)
		aborted := []kmsg.FetchResponseTopicPartitionAbortedTransaction{{ProducerID: 1, FirstOffset: 0}}
		check := func(from []int64) {
			t.Helper()
			require.Equal(t, int64(5), w.listOffset(topic, 0, latest, 1).Offset)
			require.Equal(t, int64(6), w.listOffset(topic, 0, latest, 0).Offset)
			for _, at := range from {
				p := w.fetch(topic, 0, at, 1)
				require.Equal(t, []int64{6, 5}, []int64{p.HighWatermark, p.LastStableOffset})
				require.Len(t, p.AbortedTransactions, 1, "from %d", at)
				require.Equal(t, aborted[0].ProducerID, p.AbortedTransactions[0].ProducerID)
				require.Equal(t, aborted[0].FirstOffset, p.AbortedTransactions[0].FirstOffset)
				hs := parseHeaders(t, p.RecordBatches)
				require.Less(t, hs[len(hs)-1].lastOffset(), int64(5))
				require.Equal(t, []int64{1, 2}, offsets(w.consume(topic, at, 2, readCommitted())))

				p = w.fetch(topic, 0, at, 0)
				require.Empty(t, p.AbortedTransactions)
				var data []int64
				for _, h := range parseHeaders(t, p.RecordBatches) {
					if !h.isControl() {
						data = append(data, h.base)
					}
				}
				require.Equal(t, []int64{0, 1, 2, 5}[at:], data)
				require.Equal(t, []int64{0, 1, 2, 5}[at:], offsets(w.consume(topic, at, 4-int(at))))
			}
		}
		check([]int64{0, 1})
		w.restart()
		w.awaitState("MIRRORING", topic)
		check([]int64{0, 1})
		w.updateSource(topic, 0, func(p *stub.Partition) { p.LogStart = 1 })
		testkit.Await(t, "the log start offset", func() error {
			if s := w.logStart(topic, 0); s != 1 {
				return fmt.Errorf("start %d", s)
			}
			return nil
		})
		check([]int64{1})
		w.restart()
		w.awaitState("MIRRORING", topic)
		check([]int64{1})
	})
}

// A failback truncates the records that never reached the other cluster, even though their leader
// epoch exists on both clusters. The node plays A, the original source. The stub plays B, the
// cluster that A's clients failed over to.
func TestFailbackTruncatesUnmirroredTail(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		id := messages.NewTopicID()
		// The node plays the original cluster of a failback. Fill its log with offsets 0 to 9 in leader
		// epoch 3 by mirroring them from a stub.
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) {
			tp.ID = id
			tp.Partitions[0].Epoch = 3
			tp.Partitions[0].Fill(10)
		})
		w.mirrorAndAwait(topic)
		w.stop(topic)
		require.Equal(t, int64(11), w.endOffset(topic, 0))
		require.NoError(t, w.adm.DeleteClusterMirror(w.ctx, w.mirror))

		// The stub b plays the cluster that took over in a failover. It mirrored only offsets 0 to 7,
		// and then appended MIRROR_PID_RESET at offset 8 and two records of its own.
		b := startSource(t, stub.Options{ClusterID: "B-of-" + w.mirror})
		tp0 := messages.TopicPartition{Topic: topic}
		b.Update(func(s *stub.State) {
			s.Versions = stub.VersionsWithMirrors()
			s.Mirrors[0] = append(s.Mirrors[0],
				stub.Mirror(w.mirror, messages.StateStopped, map[messages.TopicPartition]int32{tp0: 3}))
			p := s.NewTopic(topic, id, 1).Partitions[0]
			p.Epoch = 3
			p.Fill(8)
			p.Epoch = 14
			p.Put(stub.Build(stub.Spec{
				Base: 8, Epoch: 14, Control: true,
				Records: []stub.Record{{Key: []byte{0, 0, 0, 6}, Value: []byte{0, 0, 1, 'x', 0}}},
			}))
			p.Fill(2)
		})
		w.src = b
		w.createMirror()
		require.ErrorContains(t, w.tryStart(topic), "would remove 2 records",
			"equal last mirror epochs do not show who took over")
		w.forceStart(topic)
		w.awaitEqual(topic)
		w.awaitState("MIRRORING", topic)
		require.Equal(t, int64(11), w.endOffset(topic, 0))
		p := w.describe(topic, 0)
		require.Equal(t, []int64{8, 11}, []int64{p.TruncatedFrom, p.TruncatedTo}, "the last truncation")
		require.Equal(t, int64(3), p.TruncatedRecords, "A's own reset record, and 8 and 9")
		require.NotZero(t, w.produce(topic, plainBatch("x")).ErrorCode)

		// After another failover, a second failback truncates only that failover's control record.
		w.stop(topic)
		end := w.endOffset(topic, 0)
		b.Update(func(s *stub.State) {
			s.Mirrors[0][0] = stub.Mirror(w.mirror, messages.StateStopped, map[messages.TopicPartition]int32{tp0: 14})
		})
		w.start(topic)
		w.awaitEqual(topic)
		again := w.awaitPartition(topic, 0, func(p client.DescribedPartition) bool { return p.Lag == 0 })
		require.Equal(t, end-11, again.TruncatedRecords-p.TruncatedRecords, "only what the stop itself wrote")
	})
}
