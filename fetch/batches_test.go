package fetch_test

import (
	"bytes"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fetch"
	"kagami/test/kafka/stub"
)

// The batches exceed the configured fetch sizes, and responses end in a partial batch.
func TestBatchesLargerThanFetchSizeAreMirrored(t *testing.T) {
	c := startStubWithTopic(t, 2, func(st *stub.State, topic *stub.Topic) {
		st.PartialLastBatch = true
		for _, p := range topic.Partitions {
			p.Put(stub.Build(stub.Spec{Base: 0, Records: recordOfSize(3000000)}),
				stub.Build(stub.Spec{Base: 1, Records: recordOfSize(10)}),
				stub.Build(stub.Spec{Base: 2, Records: recordOfSize(9000000)}))
		}
	})
	a := newMemSink()
	b := newMemSink()
	w, _ := startMirroring(t, c, a, nil)
	require.NoError(t, w.Add(t.Context(), assignment(b, 1)))
	a.waitEnd(t, 3)
	b.waitEnd(t, 3)
	require.True(t, bytes.Equal(sourceBytes(c, 0), a.bytes()))
	require.True(t, bytes.Equal(sourceBytes(c, 1), b.bytes()))
	require.Zero(t, countEvents[fetch.Failed](a))
}

// The source sends only part of the first batch unless the requested fetch size is large enough for
// all of it. The worker must raise its fetch size.
func TestPartialFirstBatchRaisesFetchSize(t *testing.T) {
	largeBatch := stub.Build(stub.Spec{Base: 0, Records: recordOfSize(3000000)})
	c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) { topic.Partitions[0].Put(largeBatch) })
	c.Edit(keyFetch, func(req *stub.Request, resp kmsg.Response) {
		r := resp.(*kmsg.FetchResponse)
		for i := range r.Topics {
			for j := range r.Topics[i].Partitions {
				p := &r.Topics[i].Partitions[j]
				fetchReq := req.Body.(*kmsg.FetchRequest)
				if len(fetchReq.Topics) > 0 &&
					int(fetchReq.Topics[0].Partitions[0].PartitionMaxBytes) < len(p.RecordBatches) {
					p.RecordBatches = p.RecordBatches[:1<<20]
				}
			}
		}
	})
	s := newMemSink()
	startMirroring(t, c, s, nil)
	s.waitEnd(t, 1)
	require.True(t, bytes.Equal(largeBatch, s.bytes()))
}

// A corrupt length field looks like a partial batch. The partition must fail rather than retry
// forever.
func TestCorruptBatchLengthFailsPartition(t *testing.T) {
	b := stub.Build(stub.Spec{Base: 0, Records: recordOfSize(100)})
	b[9] = 0x10 // The length field now claims one megabyte.
	c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) { topic.Partitions[0].PutRaw(0, 0, 0, b) })
	s := newMemSink()
	startMirroring(t, c, s, nil)
	failed := waitEvent[fetch.Failed](t, s)
	require.ErrorIs(t, failed.Err, fetch.ErrCorrupt)
	require.True(t, fetch.Retriable(failed.Err))
}

// Batches are mirrored byte for byte. The compressed payloads are invalid on purpose, to prove
// that they are never decompressed.
func TestBatchesAreMirroredUnchanged(t *testing.T) {
	junk := []byte("this payload is not valid for any compression codec")
	c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) {
		p := topic.Partitions[0]
		p.Epoch = 9
		for codec := range int16(5) {
			spec := stub.Spec{Base: p.End(), Epoch: 9, Codec: codec, Payload: junk, Count: 3, LastOffsetDelta: 2}
			if codec == 0 {
				spec = stub.Spec{Base: p.End(), Epoch: 9, Records: []stub.Record{
					{Key: nil, Value: []byte{}}, {Key: []byte{}, Value: nil},
					{
						Key: []byte("k"), Value: []byte("v"), Headers: []stub.Header{
							{Key: "a", Value: []byte("1")}, {Key: "b"}, {Key: "a", Value: []byte{}},
						},
					},
				}}
			}
			p.Put(stub.Build(spec))
		}
		p.Put(stub.Build(stub.Spec{
			Base: p.End(), Epoch: 9, Producer: true, ProducerID: 4, ProducerEpoch: 1, BaseSequence: 17,
			Transactional: true, LogAppendTime: true, Timestamp: 99, Records: recordOfSize(5),
		}))
		p.Put(stub.EndMarker(p.End(), 9, 4, 1, true))
	})
	s := newMemSink()
	s.leaderEpoch = 20
	startMirroring(t, c, s, func(a *fetch.Assignment) { a.LeaderEpoch = 9 })
	s.waitEnd(t, 17)
	require.Equal(t, sourceBytes(c, 0), s.bytes())
	require.Equal(t, byte(9), s.bytes()[15])
}

func TestCorruptBatchFailsOnlyItsPartition(t *testing.T) {
	good := func(from, to int64) []byte {
		var rs []stub.Record
		for range to - from {
			rs = append(rs, stub.Record{Value: []byte("x")})
		}
		return stub.Build(stub.Spec{Base: from, Records: rs})
	}
	c := startStubWithTopic(t, 5, func(_ *stub.State, topic *stub.Topic) {
		flipped := good(5, 10)
		flipped[70] ^= 1
		topic.Partitions[0].Put(good(0, 5), flipped)
		topic.Partitions[1].Put(good(0, 5), good(5, 10))
		long := good(0, 5)
		short := good(0, 5)
		many := stub.Build(stub.Spec{LastOffsetDelta: 999999, Count: 1000000, Payload: make([]byte, 19)})
		copy(long[8:], []byte{0x7f, 0xff, 0xff, 0xff})
		copy(short[8:], []byte{0xff, 0xff, 0xff, 0xff})
		topic.Partitions[2].PutRaw(0, 4, 0, long)
		topic.Partitions[3].PutRaw(0, 4, 0, short)
		topic.Partitions[4].PutRaw(0, 4, 0, many)
	})
	w := newWorker(t, c.Address(), nil)
	sinks := make([]*memSink, 5)
	for i := range sinks {
		sinks[i] = newMemSink()
		require.NoError(t, w.Add(t.Context(), assignment(sinks[i], int32(i))))
	}
	sinks[1].waitEnd(t, 10)
	wantOffset := []int64{5, -1, 0, 0, 0}
	wantReason := []string{"CRC", "", "more than the", "batch length -1", "1000000 records in 19 bytes"}
	for i, s := range sinks {
		if wantOffset[i] < 0 {
			continue
		}
		failed := waitEvent[fetch.Failed](t, s)
		corrupt, ok := errors.AsType[*fetch.CorruptError](failed.Err)
		require.True(t, ok, "%v", failed.Err)
		require.Equal(t, wantOffset[i], corrupt.Offset)
		require.Contains(t, corrupt.Reason, wantReason[i])
		require.Equal(t, wantOffset[i], s.State().End)
	}
	require.Equal(t, 1, w.Len())
	// The source now serves a valid batch, and the partition is added again as in a retry.
	c.Update(func(st *stub.State) {
		p := st.Topics["t"].Partitions[0]
		p.Batches = p.Batches[:1]
		p.Put(good(5, 10))
	})
	require.NoError(t, w.Add(t.Context(), assignment(sinks[0], 0)))
	sinks[0].waitEnd(t, 10)
}

func TestBatchAboveTheResponseLimitFailsOnlyItsPartition(t *testing.T) {
	c := startStubWithTopic(t, 3, func(s *stub.State, topic *stub.Topic) {
		for _, p := range topic.Partitions {
			p.Fill(5)
		}
		// This size exceeds the fetch size limit of a partition, so the source returns the oversized
		// batch only when it is the first batch of a response.
		s.OversizedAboveBytes = 2 << 20
		topic.Partitions[1].PutRaw(5, 5, 0, make([]byte, s.OversizedAboveBytes))
	})
	w := newWorker(t, c.Address(), nil)
	sinks := []*memSink{newMemSink(), newMemSink(), newMemSink()}
	for i, s := range sinks {
		require.NoError(t, w.Add(t.Context(), assignment(s, int32(i))))
	}
	require.ErrorContains(t, waitEvent[fetch.Failed](t, sinks[1]).Err, "t-1 at offset 5 exceeds")
	c.Update(func(s *stub.State) { s.Topics["t"].Partitions[2].Fill(5) })
	sinks[2].waitEnd(t, 10)
	require.Equal(t, 2, w.Len())
}

func FuzzScan(f *testing.F) {
	b := stub.Build(stub.Spec{Base: 3, Epoch: 1, Records: recordOfSize(20)})
	f.Add(b, int64(0))
	f.Add(b[:40], int64(3))
	f.Add(append(append([]byte{}, b...), b...), int64(3))
	f.Fuzz(func(t *testing.T, b []byte, from int64) {
		// Scan must not panic, must accept only a prefix of its input, must not move the offset
		// backwards, and must not report both corruption and a partial batch.
		s := fetch.Scan(tp("t", 0), b, from, 1<<20)
		if len(s.Good) > len(b) || s.Next < from || (s.Err != nil && s.Partial != 0) {
			t.Fatalf("%+v", s)
		}
		if len(s.Good) > 0 {
			again := fetch.Scan(tp("t", 0), s.Good, from, 1<<20)
			if again.Err != nil || again.Batches != s.Batches || again.Next != s.Next {
				t.Fatalf("%+v then %+v", s, again)
			}
		}
	})
}
