package broker

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
)

func produceOne(tb testing.TB, c *rawConn, req *kmsg.ProduceRequest) kmsg.ProduceResponseTopicPartition {
	tb.Helper()
	resp := c.call(req).(*kmsg.ProduceResponse)
	require.Len(tb, resp.Topics, 1)
	return resp.Topics[0].Partitions[0]
}

func idempotentBatch(pid int64, epoch int16, sequence int32, attributes int16, values ...string) []byte {
	props := batch.Plain()
	props.ProducerID = pid
	props.ProducerEpoch = epoch
	props.BaseSequence = sequence
	props.Attributes = attributes
	var records []batch.Record
	for _, v := range values {
		records = append(records, batch.Record{Timestamp: time.Now().UnixMilli(), Value: []byte(v)})
	}
	return batch.Append(nil, props, records...)
}

func modifyBatch(b []byte, f func(b []byte)) []byte { f(b); return b }

func modifyBatchAndCRC(b []byte, f func(b []byte)) []byte { f(b); recomputeCRC(b); return b }

func TestProduceRejectsInvalidBatches(t *testing.T) {
	w := newFakeNode(t)
	w.createTopic("t", 1, nil)
	w.createTopic("compact", 1, map[string]string{"cleanup.policy": "compact"})
	w.createTopic("strict", 1, map[string]string{
		"message.timestamp.before.max.ms": "1000", "message.timestamp.after.max.ms": "1000",
	})
	w.createTopic("safe", 1, map[string]string{"min.insync.replicas": "2"})
	w.createTopic("broker time", 1, map[string]string{
		"message.timestamp.before.max.ms": "1000", "message.timestamp.type": "LogAppendTime",
	})
	w.createTopic("small", 1, map[string]string{"max.message.bytes": "2000"})
	w.createTopic("small, opened", 1, map[string]string{
		"max.message.bytes": "2000", "compression.type": "uncompressed",
	})
	w.createTopic("both", 1, map[string]string{"cleanup.policy": "compact,delete"})
	w.createTopic(messages.MirrorStateTopic, 1, nil)
	w.createTopic("denied", 1, nil)
	w.deny = func(_ messages.Requester, op Operation, on Resource) bool {
		return op == OpWrite && on.Name == "denied"
	}
	c := w.dial()
	noKey := batch.Append(nil, batch.Plain(), batch.Record{Timestamp: time.Now().UnixMilli(), Value: []byte("v")})
	old := batch.Append(nil, batch.Plain(), batch.Record{Timestamp: 1, Value: []byte("v")})
	early := batch.Append(nil, batch.Plain(), batch.Record{
		Timestamp: time.Now().Add(2 * time.Hour).UnixMilli(), Value: []byte("v"),
	})
	large := oneBatch(strings.Repeat("large ", 1000))
	h, err := batch.ParseHeader(large)
	require.NoError(t, err)
	packed, err := recompress(large, h, compression{codec: batch.CodecGzip, level: 9})
	require.NoError(t, err)
	require.Less(t, len(packed), 500)
	for _, row := range []struct {
		name    string
		version int16
		acks    int16
		topic   string
		records []byte
		want    int16
	}{
		{"good", 9, 1, "t", oneBatch("v"), 0},
		{"good, all", 9, -1, "t", oneBatch("v", "w"), 0},
		{"bad acks", 9, 2, "t", oneBatch("v"), 21},
		{"not enough replicas", 9, -1, "safe", oneBatch("v"), 19},
		{"enough for acks 1", 9, 1, "safe", oneBatch("v"), 0},
		{"no batch", 9, 1, "t", []byte{}, 87},
		{"truncated", 9, 1, "t", oneBatch("value")[:70], 87},
		{"CRC", 9, 1, "t", modifyBatch(oneBatch("v"), func(b []byte) { b[len(b)-1] ^= 1 }), 2},
		{"magic 1", 9, 1, "t", modifyBatch(oneBatch("v"), func(b []byte) { b[16] = 1 }), 87},
		{"two batches", 9, 1, "t", append(oneBatch("v"), oneBatch("w")...), 87},
		{"negative length", 9, 1, "t", modifyBatch(oneBatch("v"), func(b []byte) { b[8] = 0x80 }), 2},
		{
			"count is not delta + 1", 9, 1, "t",
			modifyBatchAndCRC(oneBatch("v"), func(b []byte) { setLastOffsetDelta(b, 5) }), 87,
		},
		{
			"more records than bytes", 9, 1, "t", modifyBatchAndCRC(oneBatch("v"), func(b []byte) {
				setLastOffsetDelta(b, 999)
				copy(b[57:], []byte{0, 0, 3, 0xe8})
			}), 2,
		},
		{"no records", 9, 1, "t", modifyBatch(oneBatch("v")[:61], func(b []byte) { makeBatchEmpty(b, 0) }), 87},
		{"garbage records", 9, 1, "t", modifyBatchAndCRC(oneBatch("v"), func(b []byte) { b[61] = 0x7f }), 2},
		{"invalid gzip data", 9, 1, "t", modifyBatchAndCRC(oneBatch("v"), func(b []byte) { b[22] |= 1 }), 2},
		{"unknown codec", 9, 1, "t", modifyBatchAndCRC(oneBatch("v"), func(b []byte) { b[22] |= 7 }), 76},
		{"zstd below v7", 6, 1, "t", modifyBatchAndCRC(oneBatch("v"), func(b []byte) { b[22] |= 4 }), 76},
		{"control batch", 9, 1, "t", batch.AbortMarker(1, 0, 0, 1), 87},
		{"transactional batch without an id", 9, 1, "t", idempotentBatch(1, 0, 0, batch.AttrTransactional, "v"), 53},
		{"producer without sequence", 9, 1, "t", idempotentBatch(1, 0, -1, 0, "v"), 87},
		{
			"log append time by client", 9, 1, "t",
			modifyBatchAndCRC(oneBatch("v"), func(b []byte) { b[22] |= batch.AttrLogAppendTime }), 32,
		},
		{"3 MB exceeds the default limit", 9, 1, "t", oneBatch(string(make([]byte, 3_000_000))), 10},
		{"no key on compacted topic", 9, 1, "compact", noKey, 87},
		{"key on compacted topic", 9, 1, "compact", oneBatch("v"), 0},
		{"too old", 9, 1, "strict", old, 32},
		{"old is fine by default", 9, 1, "t", old, 0},
		{"old is fine with the broker's time", 9, 1, "broker time", old, 0},
		{"two hours in the future", 9, 1, "t", early, 32},
		{"max.message.bytes of the topic", 9, 1, "small", large, 10},
		{"within the limit when compressed", 9, 1, "small", packed, 0},
		{"over the limit after recompression", 9, 1, "small, opened", packed, 10},
		{"no key, compacted and deleted", 9, 1, "both", noKey, 87},
		{"internal topic", 9, 1, messages.MirrorStateTopic, oneBatch("v"), 17},
		{"unknown topic", 9, 1, "nope", oneBatch("v"), 3},
		{"unauthorized", 9, 1, "denied", oneBatch("v"), 29},
		{"v2 and older", 2, 1, "t", oneBatch("v"), 43},
		{"unknown id", 13, 1, "t", oneBatch("v"), 100},
	} {
		t.Run(row.name, func(t *testing.T) {
			got := produceOne(t, c,
				produceRequest(row.version, row.acks, row.topic, messages.NewTopicID(), 0, row.records))
			require.Equal(t, row.want, got.ErrorCode)
			if row.want != 0 {
				require.Equal(t, int64(-1), got.BaseOffset)
			}
		})
	}
}

func TestProduceNamesEveryInvalidRecord(t *testing.T) {
	w := newFakeNode(t)
	w.createTopic("t", 1, map[string]string{"cleanup.policy": "compact"})
	c := w.dial()
	produce := func(records ...batch.Record) (code int16, named []int32) {
		got := produceOne(t, c,
			produceRequest(9, -1, "t", messages.TopicID{}, 0, batch.Append(nil, batch.Plain(), records...)))
		for _, r := range got.ErrorRecords {
			named = append(named, r.RelativeOffset)
		}
		return got.ErrorCode, named
	}
	good := batch.Record{Key: []byte("k")}
	noKey := batch.Record{}
	future := batch.Record{Key: []byte("k"), Timestamp: 1 << 50}
	code, named := produce(good, noKey, good, noKey)
	require.EqualValues(t, 87, code)
	require.Equal(t, []int32{1, 3}, named)
	code, named = produce(noKey, future, noKey)
	require.EqualValues(t, 32, code)
	require.Equal(t, []int32{0, 1, 2}, named)
	_, named = produce(make([]batch.Record, 2*invalidRecordsMax)...)
	require.Len(t, named, invalidRecordsMax)
}

func TestTopicLimitAllowsLargeBatch(t *testing.T) {
	w := newFakeNode(t, onDisk)
	w.createTopic("t", 1, map[string]string{"max.message.bytes": "20000000"})
	c := w.dial()
	b := oneBatch(string(make([]byte, 17_000_000)))
	require.Zero(t, produceOne(t, c, produceRequest(9, -1, "t", messages.TopicID{}, 0, b)).ErrorCode)
	got := onlyPartition(t, c.call(fetchRequest(12, fetchPart{"t", messages.TopicID{}, 0, 0}))).RecordBatches
	require.Equal(t, b, got)
}

// A retried batch must return its original offset, and a sequence gap must be rejected.
func TestIdempotentProduceDeduplicatesAndChecksSequence(t *testing.T) {
	w := newFakeNode(t)
	w.createTopic("t", 1, nil)
	c := w.dial()
	for _, row := range []struct {
		name     string
		epoch    int16
		sequence int32
		values   []string
		want     int16
		offset   int64
	}{
		{"first", 0, 0, []string{"a", "b"}, 0, 0},
		{"second", 0, 2, []string{"c"}, 0, 2},
		{"second again", 0, 2, []string{"c"}, 0, 2},
		{"gap", 0, 9, []string{"d"}, 45, -1},
		{"third", 0, 3, []string{"d"}, 0, 3},
		{"old epoch", -1, 4, []string{"e"}, 87, -1},
	} {
		t.Run(row.name, func(t *testing.T) {
			got := produceOne(t, c, produceRequest(9, -1, "t", messages.TopicID{}, 0,
				idempotentBatch(77, row.epoch, row.sequence, 0, row.values...)))
			require.Equal(t, row.want, got.ErrorCode)
			require.Equal(t, row.offset, got.BaseOffset)
		})
	}
	require.Equal(t, int64(4), w.partition("t", 0).log.End())
}

func TestProduceSetsLogAppendTime(t *testing.T) {
	w := newFakeNode(t)
	w.createTopic("t", 1, map[string]string{"message.timestamp.type": "LogAppendTime"})
	c := w.dial()
	before := time.Now().UnixMilli()
	got := produceOne(t, c, produceRequest(9, -1, "t", messages.TopicID{}, 0, storedBatch(0, 0, "v")))
	require.Zero(t, got.ErrorCode)
	require.GreaterOrEqual(t, got.LogAppendTime, before)
	read := onlyPartition(t, c.call(fetchRequest(11, fetchPart{"t", messages.TopicID{}, 0, 0}))).RecordBatches
	require.NoError(t, batch.CheckCRC(read))
	h, err := batch.ParseHeader(read)
	require.NoError(t, err)
	require.Equal(t, got.LogAppendTime, h.MaxTimestamp)
}

func TestMirrorTopicRejectsProduce(t *testing.T) {
	w := newFakeNode(t)
	w.createTopic("t", 1, map[string]string{"mirror.name": "m"})
	w.createTopic("u", 1, nil)
	w.states[messages.TopicPartition{Topic: "t"}] = messages.StateMirroring
	for i := range int64(10) {
		w.partition("t", 0).appendMirrored(t, storedBatch(i, 0, "v"))
	}
	w.partition("t", 0).updateState(func(s *persistence.ReplicaState) { s.ReadOnly = true })
	c := w.dial()
	for v := int16(3); v <= 12; v++ {
		for _, acks := range []int16{1, -1} {
			got := produceOne(t, c, produceRequest(v, acks, "t", messages.TopicID{}, 0, oneBatch("v")))
			require.Equal(t, int16(44), got.ErrorCode)
			if v >= 8 {
				require.Regexp(t, `^READ_ONLY_TOPIC: .*topic t .*mirror m .*MIRRORING`, *got.ErrorMessage)
			}
		}
	}
	mixed := produceRequest(9, -1, "t", messages.TopicID{}, 0, oneBatch("v"))
	mixed.Topics = append(mixed.Topics, produceRequest(9, -1, "u", messages.TopicID{}, 0, oneBatch("v")).Topics...)
	resp := c.call(mixed).(*kmsg.ProduceResponse)
	require.Equal(t, []int16{44, 0}, []int16{
		resp.Topics[0].Partitions[0].ErrorCode, resp.Topics[1].Partitions[0].ErrorCode,
	})
	require.Equal(t, int64(1), w.partition("u", 0).log.End())

	// The error must be the same if the partition becomes read-only between the broker's check and
	// the append.
	w.partition("t", 0).updateState(func(s *persistence.ReplicaState) { s.ReadOnly = false })
	w.partition("t", 0).appendErr = messages.ErrReadOnlyTopic
	require.Equal(t, int16(44),
		produceOne(t, c, produceRequest(9, -1, "t", messages.TopicID{}, 0, oneBatch("v"))).ErrorCode)

	c.send(produceRequest(9, 0, "t", messages.TopicID{}, 0, oneBatch("v")))
	c.requireClosed()
	require.Equal(t, int64(10), w.partition("t", 0).log.End())

	// Check the error that a real client reports.
	cl := w.client(kgo.DefaultProduceTopic("t"))
	err := cl.ProduceSync(t.Context(), &kgo.Record{Value: []byte("v")}).FirstErr()
	require.ErrorContains(t, err, "POLICY_VIOLATION")

	w.partition("t", 0).appendErr = nil
	require.Zero(t, produceOne(t, w.dial(), produceRequest(9, -1, "t", messages.TopicID{}, 0, oneBatch("v"))).ErrorCode,
		"a writable partition accepts records")
}

func TestProduceWithAcksZeroStoresRecordsWithoutResponding(t *testing.T) {
	w := newFakeNode(t)
	w.createTopic("t", 1, nil)
	c := w.dial()
	for range 5 {
		c.send(produceRequest(9, 0, "t", messages.TopicID{}, 0, oneBatch("v")))
	}
	require.Zero(t, c.call(sampleRequest(w, keyAPIVersions, 3, 0)).(*kmsg.ApiVersionsResponse).ErrorCode)
	require.Equal(t, int64(5), w.partition("t", 0).log.End())

	// The record must be stored even if the client disconnects immediately.
	c.send(produceRequest(9, 0, "t", messages.TopicID{}, 0, oneBatch("v")))
	require.NoError(t, c.Close())
	testkit.Eventually(t, func() bool { return w.partition("t", 0).log.End() == 6 })
}

func TestProducerIDsAreUnique(t *testing.T) {
	w := newFakeNode(t)
	c := w.dial()
	seen := map[int64]bool{}
	for range producerIDBlock + 10 {
		r := c.call(sampleRequest(w, 22, 4, 0)).(*kmsg.InitProducerIDResponse)
		require.Zero(t, r.ErrorCode)
		require.False(t, seen[r.ProducerID])
		seen[r.ProducerID] = true
	}
	require.Equal(t, int64(5000+2*producerIDBlock), w.nextPID, "two blocks")
}

func TestProducerRetriesItsIDWhileTheControllerIsUnavailable(t *testing.T) {
	for _, err := range []error{messages.ErrTimedOut, messages.ErrNotController} {
		w := newFakeNode(t)
		w.mu.Lock()
		w.allocateErr = err
		w.mu.Unlock()
		r := w.dial().call(sampleRequest(w, 22, 4, 0)).(*kmsg.InitProducerIDResponse)
		require.Equal(t, kerr.CoordinatorLoadInProgress.Code, r.ErrorCode, err)
	}
}

func TestProduceMapsReplicaErrors(t *testing.T) {
	w := newFakeNode(t)
	w.createTopic("t", 1, nil)
	c := w.dial()
	for _, row := range []struct {
		err  error
		want int16
	}{
		{messages.ErrNotLeader, 6},
		{messages.ErrFencedLeaderEpoch, 74},
		{persistence.ErrStorage, 56},
		{persistence.ErrClosed, 6},
		{persistence.ErrInvalidProducerEpoch, 47},
		{messages.ErrTimedOut, 7},
		{errFake, -1},
	} {
		t.Run(row.err.Error(), func(t *testing.T) {
			w.partition("t", 0).appendErr = fmt.Errorf("append: %w", row.err)
			got := produceOne(t, c, produceRequest(9, -1, "t", messages.TopicID{}, 0, oneBatch("v")))
			require.Equal(t, row.want, got.ErrorCode)
			if row.want == -1 {
				require.NotContains(t, *got.ErrorMessage, "fake", "an unknown error's text stays in the log")
			}
		})
	}
}

// The topic's compression.type overrides the producer's codec without changing the records.
func TestProduceRecompressesToTopicCodec(t *testing.T) {
	codecs := map[string]batch.Codec{"uncompressed": 0, "gzip": 1, "snappy": 2, "lz4": 3, "zstd": 4}
	values := []string{strings.Repeat("compress me ", 5000), "b", ""}
	plain := oneBatch(values...)
	h, err := batch.ParseHeader(plain)
	require.NoError(t, err)
	w := newFakeNode(t)
	c := w.dial()
	for to, want := range codecs {
		w.createTopic("to-"+to, 1, map[string]string{"compression.type": to})
		for from, codec := range codecs {
			t.Run(from+" to "+to, func(t *testing.T) {
				sent, err := recompress(plain, h, compression{codec: codec, level: 3})
				require.NoError(t, err)
				require.NoError(t, batch.CheckCRC(sent))
				got := produceOne(t, c, produceRequest(9, -1, "to-"+to, messages.TopicID{}, 0, sent))
				require.Zero(t, got.ErrorCode)
				stored := onlyPartition(t, c.call(fetchRequest(12, fetchPart{
					"to-" + to, messages.TopicID{}, 0, got.BaseOffset,
				}))).RecordBatches
				require.NoError(t, batch.CheckCRC(stored))
				sh, err := batch.ParseHeader(stored)
				require.NoError(t, err)
				require.Equal(t, want, sh.Codec())
				require.Equal(t, h.MaxTimestamp, sh.MaxTimestamp)
				var read []string
				for r, err := range batch.DecompressRecords(stored, 1<<20) {
					require.NoError(t, err)
					read = append(read, string(r.Value))
				}
				require.Equal(t, values, read)
			})
		}
	}
}

// During a leadership change, a stopped mirror partition must delay writes or fail them with a
// retriable error.
func TestProduceWaitsForMirrorStateDuringLeaderChange(t *testing.T) {
	w := newFakeNode(t)
	w.createTopic("t", 1, map[string]string{"mirror.name": "m.stopped"})
	p := w.partition("t", 0)
	p.updateState(func(s *persistence.ReplicaState) { s.ReadOnly = true })
	c := w.dial()
	shortTimeout := produceRequest(9, -1, "t", messages.TopicID{}, 0, oneBatch("v"))
	shortTimeout.TimeoutMillis = 10
	require.Equal(t, int16(7), produceOne(t, c, shortTimeout).ErrorCode, "the timeout is retriable")
	req := produceRequest(9, -1, "t", messages.TopicID{}, 0, oneBatch("v"))
	req.TimeoutMillis = 60_000
	correlation := c.send(req)
	testkit.Eventually(t, func() bool { return p.watcherCount() > 0 })
	p.updateState(func(s *persistence.ReplicaState) { s.ReadOnly = false })
	got := c.receive(req, correlation).(*kmsg.ProduceResponse)
	require.Zero(t, got.Topics[0].Partitions[0].ErrorCode)
	// A partition that is STOPPED but still read-only is one whose leadership this node is losing.
	w.states[messages.TopicPartition{Topic: "t"}] = messages.StateStopped
	p.updateState(func(s *persistence.ReplicaState) { s.ReadOnly = true })
	require.Equal(t, int16(7), produceOne(t, c, shortTimeout).ErrorCode)
	p.updateState(func(s *persistence.ReplicaState) { s.ReadOnly = false })
	p.appendErr = messages.ErrReadOnlyTopic
	require.Equal(t, int16(6), produceOne(t, c, req).ErrorCode, "the partition became read-only just before the append")
	p.appendErr = nil
	w.states[messages.TopicPartition{Topic: "t"}] = messages.StateStopping
	p.updateState(func(s *persistence.ReplicaState) { s.ReadOnly = true })
	require.Equal(t, int16(44), produceOne(t, c, req).ErrorCode)
}

func TestProduceAppendsPartitionsConcurrentlyOnSeveralNodes(t *testing.T) {
	const partitions, repeats = 4, 8
	w := newFakeNode(t)
	w.apply(metadata.NodeRecord(messages.Node{ID: 2}))
	w.createTopic("t", partitions, nil)
	onAppend := func(partition int32, f func()) {
		p := w.parts[messages.TopicPartition{Topic: "t", Partition: partition}]
		p.updateState(func(*persistence.ReplicaState) { p.onAppend = f })
	}
	var started sync.WaitGroup
	started.Add(partitions)
	for p := range int32(partitions) {
		onAppend(p, sync.OnceFunc(func() { started.Done(); started.Wait() }))
	}
	req := produceRequest(9, acksAll, "unknown", messages.TopicID{}, 0, oneBatch("v"))
	for i := range int32(partitions * repeats) {
		req.Topics = append(req.Topics,
			produceRequest(9, acksAll, "t", messages.TopicID{}, i%partitions, oneBatch("v")).Topics...)
	}
	c := w.dial()
	resp := c.call(req).(*kmsg.ProduceResponse)
	require.EqualValues(t, 3, resp.Topics[0].Partitions[0].ErrorCode)
	for i, topic := range resp.Topics[1:] {
		require.EqualValues(t, i%partitions, topic.Partitions[0].Partition)
		require.EqualValues(t, i/partitions, topic.Partitions[0].BaseOffset,
			"batches for the same partition keep their order")
	}

	onAppend(0, func() { panic("append") })
	c.send(req)
	c.requireClosed()
	require.Zero(t,
		produceOne(t, w.dial(), produceRequest(9, acksAll, "t", messages.TopicID{}, 1, oneBatch("v"))).ErrorCode)
}
