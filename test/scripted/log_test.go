package scripted

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

const (
	codeOffsetOutOfRange int16 = 1
	codeInvalidTopic     int16 = 17
	codeTooLarge         int16 = 10
	codePolicyViolation  int16 = 44

	keyMetadata = 3
)

// Mirroring preserves the effects of compaction: gaps between batches, batches without their last
// record, and empty batches.
func TestCompactionGapsAreMirrored(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		one := func(base int64) []byte {
			return stub.Build(stub.Spec{
				Base: base, Records: []stub.Record{{Key: []byte("k"), Value: fmt.Appendf(nil, "v%d", base)}},
			})
		}
		empty := stub.Build(stub.Spec{
			Base: 8, LastOffsetDelta: 4, Payload: []byte{}, Producer: true, ProducerID: 7, BaseSequence: 12,
		})
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) {
			tp.Configs["cleanup.policy"] = "compact"
			tp.Partitions[0].Put(one(0), one(2),
				stub.Build(stub.Spec{
					Base: 4, LastOffsetDelta: 3,
					Records: []stub.Record{{Value: []byte("a")}, {OffsetDelta: 1, Value: []byte("b")}},
				}), empty)
		})
		w.mirrorAndAwait(topic)
		check := func() {
			require.Equal(t, int64(13), w.endOffset(topic, 0))
			p := w.fetch(topic, 0, 0, 0)
			require.Equal(t, int64(13), p.HighWatermark)
			require.Equal(t, int64(2), parseHeaders(t, w.fetch(topic, 0, 1, 0).RecordBatches)[0].base)
			require.Contains(t, []int64{4, 8}, parseHeaders(t, w.fetch(topic, 0, 6, 0).RecordBatches)[0].base)
			require.Equal(t, empty, w.fetch(topic, 0, 8, 0).RecordBatches)
		}
		check()
		w.restart()
		w.awaitState("MIRRORING", topic)
		check()
		w.updateSource(topic, 0, func(p *stub.Partition) { p.Put(one(13)) })
		w.awaitEnd(topic, 0, 14)
		w.awaitEqual(topic)
		require.Equal(t, []int64{0, 2, 4, 5, 13}, offsets(w.consume(topic, 0, 5)))
		w.awaitPartition(topic, 0, func(p client.DescribedPartition) bool {
			return p.Lag == 0 && p.DestinationOffset == 14
		})
	})
}

// When the source's log start offset advances, the destination's must follow, even if the new
// offset is below the one at which fetching last resumed.
func TestLogStartFollowsSourceAfterResume(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(3382) })
		w.mirrorAndAwait(topic)
		w.pause(topic)
		w.resume(topic) // The new fetcher starts at offset 3382, above the log start that is set next.
		w.updateSource(topic, 0, func(p *stub.Partition) { p.Trim(1000) })
		testkit.Await(t, "the log start offset", func() error {
			if s := w.logStart(topic, 0); s != 1000 {
				return fmt.Errorf("start %d", s)
			}
			return nil
		})
		require.Equal(t, int64(3382), w.endOffset(topic, 0))
		require.Equal(t, int64(1000), parseHeaders(t, w.fetch(topic, 0, 1000, 0).RecordBatches)[0].base)
		require.Equal(t, codeOffsetOutOfRange, w.fetch(topic, 0, 999, 0).ErrorCode)
		require.Len(t, parseHeaders(t, w.logBytes(topic, 0)), 2382)
		require.NoError(t, w.compareWithSource(topic, 0))
	})
}

// When the source topic is recreated, the partition fails and copies no records or offsets from
// the new topic.
func TestRecreatedSourceTopicIsNotCopied(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		name string
		n    int
	}{{"more records", 15}, {"fewer records", 5}} {
		t.Run(row.name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				w := newFixture(t)
				topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(10) })
				other := w.createSourceTopic("other", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(3) })
				w.commitOnSource(topic, 0, 6)
				w.mirrorAndAwait(topic, other)
				w.awaitCommittedOffset(topic, 0, 6)
				var oldID, newID messages.TopicID
				w.src.Update(func(s *stub.State) {
					oldID = s.Topics[topic].ID
					delete(s.Topics, topic)
					n := s.NewTopic(topic, messages.NewTopicID(), 1)
					n.Partitions[0].Fill(row.n)
					newID = n.ID
				})
				w.commitOnSource(topic, 0, 12)
				w.commitOnSource(other, 0, 2)
				w.awaitFailed(topic, 0, oldID.String(), newID.String())
				before := len(w.src.Seen())
				time.Sleep(4 * time.Second)
				require.Less(t, len(w.src.Seen())-before, 100, "requests in four seconds")
				w.awaitRefreshes(3)
				w.awaitFailed(topic, 0, oldID.String(), newID.String())
				require.Equal(t, int64(10), w.endOffset(topic, 0))
				require.Equal(t, int64(2), w.committedOffset(other, 0), "the old copy holds nothing back")
				require.Equal(t, int64(6), w.committedOffset(topic, 0))
				list, err := w.newAdminClient().ListTopics(w.ctx, topic)
				require.NoError(t, err)
				require.Equal(t, oldID, messages.TopicID(list[topic].ID))
				require.NotZero(t, w.produce(topic, plainBatch("x")).ErrorCode, "still read-only")
				w.updateSource(other, 0, func(p *stub.Partition) { p.Fill(4) })
				w.awaitEnd(other, 0, 7)
			})
		})
	}
}

// awaitRefreshes waits until the node has begun and finished n more refreshes of its metadata about
// the source.
func (fix *fixture) awaitRefreshes(n int) {
	fix.t.Helper()
	count := func() int {
		return len(slices.DeleteFunc(fix.src.Seen(keyMetadata), func(s stub.Seen) bool {
			return strings.Contains(s.ClientID, "-rounds-mirror-")
		}))
	}
	before := count()
	time.Sleep(time.Duration(n+1) * refreshInterval)
	require.Greater(fix.t, count()-before, n, "Metadata requests")
}

// When source retention deletes records that a paused mirror has not copied, the mirror skips
// ahead and reports the missing offset range.
func TestRetentionGapIsSkippedAndReported(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(50) })
		w.commitOnSource(topic, 0, 30)
		w.mirrorAndAwait(topic)
		w.awaitCommittedOffset(topic, 0, 30)
		w.pause(topic)
		w.updateSource(topic, 0, func(p *stub.Partition) {
			p.Fill(100)
			p.Trim(100)
		})
		w.resume(topic)
		w.awaitEqual(topic)
		w.awaitCommittedOffset(topic, 0, 100)
		require.Equal(t, int64(100), w.logStart(topic, 0))
		require.Equal(t, int64(150), w.endOffset(topic, 0))
		require.Equal(t, codeOffsetOutOfRange, w.fetch(topic, 0, 20, 0).ErrorCode)
		require.Equal(t, codeOffsetOutOfRange, w.fetch(topic, 0, 70, 0).ErrorCode)
		p := w.awaitPartition(topic, 0, func(p client.DescribedPartition) bool { return p.GapTo >= 0 })
		require.Equal(t, int64(50), p.GapFrom)
		require.Contains(t, []int64{99, 100}, p.GapTo)
	})
}

// After two quick source elections, the log must be truncated to the end of the last epoch that
// both logs share (KIP-279).
func TestTwoFastElectionsTruncateToCommonEpoch(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		epoch := func(tp *stub.Partition, e int32, n int) {
			tp.Epoch = e
			tp.Fill(n)
		}
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) {
			tp.Configs["unclean.leader.election.enable"] = "true"
			epoch(tp.Partitions[0], 1, 20)
			epoch(tp.Partitions[0], 2, 5)
		})
		w.mirrorAndAwait(topic)
		require.Equal(t, int64(25), w.endOffset(topic, 0))
		w.pause(topic)
		w.updateSource(topic, 0, func(p *stub.Partition) {
			p.Truncate(18)
			epoch(p, 3, 12)
		})
		w.requireOK(w.adm.ResumeMirrorTopics(w.ctx, w.mirror, []string{topic}))
		w.recoverFromDivergence(topic, 25)
		w.awaitEqual(topic)
		for _, h := range parseHeaders(t, w.logBytes(topic, 0)) {
			want := int32(1)
			if h.base >= 18 {
				want = 3
			}
			require.Equal(t, want, h.epoch, "offset %d", h.base)
		}
		for _, row := range []struct {
			query, epoch int32
			end          int64
		}{{1, 1, 18}, {2, 1, 18}, {3, 3, 30}} {
			e, end := w.epochEnd(topic, 0, row.query)
			require.Equal(t, row.epoch, e, "epoch %d", row.query)
			require.Equal(t, row.end, end, "epoch %d", row.query)
		}
		p := w.describe(topic, 0)
		require.Equal(t, int64(7), p.TruncatedRecords)
		require.Equal(t, []int64{18, 25}, []int64{p.TruncatedFrom, p.TruncatedTo})
	})
}

// epochEnd sends OffsetForLeaderEpoch to the node, and returns the epoch and end offset from the
// response.
func (fix *fixture) epochEnd(topic string, partition, epoch int32) (int32, int64) {
	fix.t.Helper()
	req := kmsg.NewPtrOffsetForLeaderEpochRequest()
	req.ReplicaID = -1
	t := kmsg.NewOffsetForLeaderEpochRequestTopic()
	t.Topic = topic
	p := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
	p.Partition = partition
	p.LeaderEpoch = epoch
	p.CurrentLeaderEpoch = -1
	t.Partitions = append(t.Partitions, p)
	req.Topics = append(req.Topics, t)
	a := roundTrip[*kmsg.OffsetForLeaderEpochResponse](fix, req, 4).Topics[0].Partitions[0]
	require.Zero(fix.t, a.ErrorCode)
	return a.LeaderEpoch, a.EndOffset
}

// When offsets are truncated and rewritten, no stale index or epoch entries remain, even after a
// restart.
func TestRewrittenOffsetsLeaveNoStaleIndexes(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		fill := func(p *stub.Partition, epoch int32, to int64) {
			p.Epoch = epoch
			for p.End() < to {
				p.Put(stub.Build(stub.Spec{
					Base: p.End(), Epoch: epoch, Timestamp: int64(epoch)*1_000_000 + p.End(), Producer: true,
					ProducerID: int64(epoch), BaseSequence: int32(p.End()),
					Records: []stub.Record{{Value: fmt.Appendf(nil, "%d-%d", epoch, p.End())}},
				}))
			}
		}
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) { fill(tp.Partitions[0], 1, 25) })
		w.mirrorAndAwait(topic)
		refill := func(truncateTo int64, epoch int32, to int64) {
			w.pause(topic)
			w.updateSource(topic, 0, func(p *stub.Partition) {
				p.Truncate(truncateTo)
				fill(p, epoch, to)
			})
			end := w.endOffset(topic, 0)
			w.requireOK(w.adm.ResumeMirrorTopics(w.ctx, w.mirror, []string{topic}))
			w.recoverFromDivergence(topic, end)
			w.awaitEqual(topic)
			w.restart()
			w.awaitState("MIRRORING", topic)
			require.NoError(t, w.compareWithSource(topic, 0))
			for _, h := range parseHeaders(t, w.logBytes(topic, 0)) {
				p := w.fetch(topic, 0, h.base, 0)
				require.Equal(t, h.raw, parseHeaders(t, p.RecordBatches)[0].raw, "fetch at offset %d", h.base)
				o := w.listOffset(topic, 0, int64(h.epoch)*1_000_000+h.base, 0)
				require.Equal(t, h.base, o.Offset, "lookup by timestamp")
			}
			var want []int64
			for i := range to {
				want = append(want, i)
			}
			require.Equal(t, want, offsets(w.consume(topic, 0, int(to))))
		}
		refill(18, 2, 30)
		refill(5, 3, 12)
		require.Equal(t, int64(-1), w.listOffset(topic, 0, 2_000_000+29, 0).Offset-w.listOffset(topic, 0, 3_000_000+5,
			0).Offset-1, "timestamps of truncated records must not be found")
		e, end := w.epochEnd(topic, 0, 2)
		require.Equal(t, []int64{1, 5}, []int64{int64(e), end}, "nothing is left of epoch 2")
	})
}

// Source timestamps are preserved even if they are far in the past or future.
func TestSourceTimestampsArePreserved(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) {
			p := tp.Partitions[0]
			p.Put(logAppendTimeBatch(),
				stub.Build(stub.Spec{Base: 3, Timestamp: 1, Records: []stub.Record{{Value: []byte("1970")}}}),
				stub.Build(stub.Spec{
					Base: 4, Timestamp: 4102444800000, Records: []stub.Record{{Value: []byte("2100")}},
				}),
				stub.Build(stub.Spec{Base: 5, Timestamp: -1, Records: []stub.Record{{Value: []byte("none")}}}))
		})
		// Local timestamp limits must not apply to mirrored records.
		w.createMirror()
		w.start(topic)
		w.alterTopic(topic, "message.timestamp.before.max.ms", "3600000")
		w.alterTopic(topic, "message.timestamp.after.max.ms", "3600000")
		w.updateSource(topic, 0, func(p *stub.Partition) {
			p.Put(stub.Build(stub.Spec{Base: 6, Timestamp: 1, Records: []stub.Record{{Value: []byte("1970 again")}}}))
		})
		w.awaitEqual(topic)
		for _, row := range []struct {
			query, offset, time int64
		}{{1500, 0, 5000}, {5001, 4, 4102444800000}, {9999999999999, -1, -1}, {maxTime, 4, 4102444800000}} {
			o := w.listOffset(topic, 0, row.query, 0)
			require.Zero(t, o.ErrorCode)
			require.Equal(t, []int64{row.offset, row.time}, []int64{o.Offset, o.Timestamp}, "timestamp %d", row.query)
		}
		require.Zero(t, w.logStart(topic, 0))
	})
}

// logAppendTimeBatch returns a three-record LogAppendTime batch with base timestamp 1000 and broker
// timestamp 5000.
func logAppendTimeBatch() []byte {
	payload := []byte{}
	for i := range byte(3) {
		payload = append(payload, 14, 0, i*2, i*2, 1, 2, 'v', 0)
	}
	b := stub.Build(stub.Spec{Payload: payload, Count: 3, LastOffsetDelta: 2, LogAppendTime: true, Timestamp: 1000})
	copy(b[35:43], []byte{0, 0, 0, 0, 0, 0, 5000 >> 8, 5000 & 255})
	return stub.Seal(b)
}

func (fix *fixture) alterTopic(topic, key, value string) {
	fix.t.Helper()
	_, code, msg := fix.alterConfig(kmsg.ConfigResourceTypeTopic, topic, key, value)
	require.Zero(fix.t, code, msg)
}

// alterConfig sets one config with IncrementalAlterConfigs.
func (fix *fixture) alterConfig(
	kind kmsg.ConfigResourceType, name, key, value string,
) (*kmsg.IncrementalAlterConfigsResponse, int16, string) {
	fix.t.Helper()
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	r := kmsg.NewIncrementalAlterConfigsRequestResource()
	r.ResourceType = kind
	r.ResourceName = name
	c := kmsg.NewIncrementalAlterConfigsRequestResourceConfig()
	c.Name = key
	c.Op = kmsg.IncrementalAlterConfigOpSet
	c.Value = &value
	r.Configs = append(r.Configs, c)
	req.Resources = append(req.Resources, r)
	resp := roundTrip[*kmsg.IncrementalAlterConfigsResponse](fix, req, 1)
	msg := ""
	if m := resp.Resources[0].ErrorMessage; m != nil {
		msg = *m
	}
	return resp, resp.Resources[0].ErrorCode, msg
}

// Batches that exceed the fetch and message size limits are still mirrored and served.
func TestHugeBatchesAreMirrored(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t, "replica.fetch.max.bytes=1048576")
		random := func(n int) []byte {
			b := make([]byte, n)
			_, err := rand.Read(b)
			require.NoError(t, err)
			return b
		}
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) {
			for i, n := range []int{3_000_000, 10, 9_000_000} {
				tp.Partitions[0].Put(stub.Build(stub.Spec{Base: int64(i), Records: []stub.Record{{Value: random(n)}}}))
			}
		})
		w.src.Update(func(s *stub.State) { s.PartialLastBatch = true })
		w.mirrorAndAwait(topic)
		require.Equal(t, int64(3), w.endOffset(topic, 0))
		rs := w.consume(topic, 0, 3, kgo.FetchMaxBytes(1024), kgo.FetchMaxPartitionBytes(1024),
			kgo.BrokerMaxReadBytes(64<<20))
		require.Equal(t, []int64{0, 1, 2}, offsets(rs))
		require.Len(t, rs[2].Value, 9_000_000)

		testkit.CreateTopic(t, w.newClient(), "ordinary", 1, 1)
		require.Equal(t, codeTooLarge, w.produce("ordinary", plainBatch(string(random(3_000_000)))).ErrorCode)
		require.Zero(t, w.endOffset("ordinary", 0))
	})
}

// Topics whose names differ only in case, punctuation or the last character keep separate logs.
func TestSimilarTopicNamesDoNotCollide(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		long := strings.Repeat("n", 248)
		counts := map[string]int{"a.b": 2, "a_b": 1, "a-b": 1, "A.B": 1, "a..b": 1, long + "1": 1, long + "2": 1}
		var names []string
		for name, n := range counts {
			names = append(names, name)
			w.createSourceTopic(name, 1, func(tp *stub.Topic) {
				for i := range n {
					tp.Partitions[0].Put(stub.Build(stub.Spec{
						Base: int64(i), Records: []stub.Record{{Value: fmt.Appendf(nil, "%s %d", name, i)}},
					}))
				}
			})
		}
		w.mirrorAndAwait(names...)
		check := func() {
			t.Helper()
			list, err := w.newAdminClient().ListTopics(w.ctx)
			require.NoError(t, err)
			for name, n := range counts {
				require.True(t, list.Has(name), name)
				require.Equal(t, int64(n), w.endOffset(name, 0), name)
				require.NoError(t, w.compareWithSource(name, 0))
			}
		}
		check()
		_, err := w.newAdminClient().DeleteTopic(w.ctx, "a_b")
		require.NoError(t, err)
		w.src.Update(func(s *stub.State) { delete(s.Topics, "a_b") })
		delete(counts, "a_b")
		check()
		w.restart()
		check()
		for _, bad := range []string{".", "..", strings.Repeat("n", 250)} {
			req := kmsg.NewPtrCreateTopicsRequest()
			ct := kmsg.NewCreateTopicsRequestTopic()
			ct.Topic = bad
			ct.NumPartitions = 1
			ct.ReplicationFactor = 1
			req.Topics = append(req.Topics, ct)
			require.Equal(t, codeInvalidTopic,
				roundTrip[*kmsg.CreateTopicsResponse](w, req, 5).Topics[0].ErrorCode, bad)
			res, err := w.adm.StartMirrorTopics(w.ctx, w.mirror, []string{bad}, client.StartOptions{
				TopicMetadata: map[string]client.TopicMetadata{bad: {ID: messages.NewTopicID(), Partitions: 1}},
			})
			require.NoError(t, err)
			require.Error(t, res.Err(), bad)
		}
	})
}

func TestBatchesAreMirroredVerbatim(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		nulls := []stub.Record{
			{Key: nil, Value: []byte("v")}, {Key: []byte{}, Value: []byte("v")}, {Key: []byte("k"), Value: nil},
			{Key: []byte("k"), Value: []byte{}},
			{
				Value: []byte("h"), Headers: []stub.Header{
					{Key: "a", Value: nil}, {Key: "b", Value: []byte{}}, {Key: "a", Value: []byte("2")},
				},
			},
		}
		// The compressed payloads are invalid, which proves that the mirror does not decompress them.
		xerial := func(order []byte) []byte {
			b := append([]byte{0x82, 'S', 'N', 'A', 'P', 'P', 'Y', 0}, order...)
			return append(b, bytes.Repeat([]byte{7}, 40)...)
		}
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) {
			p := tp.Partitions[0]
			p.Epoch = 9
			add := func(s stub.Spec) {
				s.Base = p.End()
				s.Epoch = 9
				p.Put(stub.Build(s))
			}
			add(stub.Spec{Records: nulls})
			add(stub.Spec{Codec: 2, Payload: xerial([]byte{0, 0, 0, 1, 0, 0, 0, 1}), Count: 2, LastOffsetDelta: 1})
			add(stub.Spec{Codec: 2, Payload: xerial([]byte{1, 0, 0, 0, 1, 0, 0, 0}), Count: 2, LastOffsetDelta: 1})
			add(stub.Spec{Codec: 2, Payload: bytes.Repeat([]byte{3}, 30), Count: 1})
			for codec := range int16(5) {
				add(stub.Spec{
					Codec: codec, Payload: bytes.Repeat([]byte{byte(codec), 9, 200}, 30), Count: 3, LastOffsetDelta: 2,
				})
			}
		})
		w.mirrorAndAwait(topic)
		for _, h := range parseHeaders(t, w.logBytes(topic, 0)) {
			require.Equal(t, int32(9), h.epoch)
		}
		require.Equal(t, "MIRRORING", w.describe(topic, 0).State)
	})
}
