package fetch_test

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fetch"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

// history is the list of record batches in a log.
type history [][]byte

// with adds a batch of one record for each offset in [from, to).
func (h history) with(from, to int64, epoch int32, text string) history {
	for o := from; o < to; o++ {
		h = h.withBatch(stub.Spec{Base: o, Epoch: epoch, Records: []stub.Record{{Value: []byte(text)}}})
	}
	return h
}

func (h history) withBatch(s stub.Spec) history { return append(slices.Clip(h), stub.Build(s)) }

func (h history) toSink(t *testing.T) *memSink {
	t.Helper()
	s := newMemSink()
	_, err := s.AppendMirror(t.Context(), 0, slices.Concat(h...))
	require.NoError(t, err)
	return s
}

func (h history) replaceSourceLog(st *stub.State) *stub.Partition {
	p := st.Topics["t"].Partitions[0]
	p.Batches = nil
	p.Put(h...)
	return p
}

func sharedHistory(n int64) history { return history{}.with(0, n, 1, "shared") }

// requireHold waits until the partition fails with a HoldError of the kind want, which means that
// removing records needs an operator's approval. It then allows the local log to remove records, as
// the operator's --force would.
func requireHold(t *testing.T, s *memSink, want messages.Hold, detail string) {
	t.Helper()
	err := waitEvent[fetch.Failed](t, s).Err
	var hold *messages.HoldError
	require.ErrorAs(t, err, &hold)
	require.Equal(t, want, hold.Hold)
	require.Contains(t, hold.Detail, detail)
	require.False(t, fetch.Retriable(err))
	s.mu.Lock()
	defer s.mu.Unlock()
	s.refuseRemoval = false
	s.events = nil
}

func anyEpoch(a *fetch.Assignment) { a.LeaderEpoch = messages.NoEpoch }

func TestCommonPrefixEndsWhereLogsDiverge(t *testing.T) {
	pair := stub.Spec{Base: 10, Epoch: 1, Records: make([]stub.Record, 2)}
	cleaned := stub.Spec{Base: 10, Epoch: 1, LastOffsetDelta: 1, Records: make([]stub.Record, 1)}
	for name, tc := range map[string]struct {
		local, source history
		start, limit  int64
		want          int64
		proven        bool
	}{
		"both empty":   {},
		"local empty":  {source: sharedHistory(5)},
		"source empty": {local: sharedHistory(5)},
		"source ahead": {
			local: sharedHistory(5), source: sharedHistory(9), want: 5, proven: true,
		},
		"local ahead": {
			local: sharedHistory(9), source: sharedHistory(5), want: 5, proven: true,
		},
		"limit": {
			local: sharedHistory(9), source: sharedHistory(9), limit: 4, want: 4, proven: true,
		},
		"unrelated": {local: sharedHistory(50), source: history{}.with(0, 60, 1, "other")},
		"stop markers": {
			local: sharedHistory(5).with(5, 7, 11, "marker"), source: sharedHistory(9), want: 5, proven: true,
		},
		"same epoch on both sides": {
			local: sharedHistory(5).with(5, 90, 2, "a"), source: sharedHistory(5).with(5, 99, 2, "b"),
			want: 5, proven: true,
		},
		"interleaved epochs": {
			local: sharedHistory(7).with(7, 9, 3, "a"), source: sharedHistory(5).with(5, 8, 2, "b").with(8, 12, 4, "b"),
			want: 5, proven: true,
		},
		"rewritten on the source": {
			local: sharedHistory(10).withBatch(pair), source: sharedHistory(10).withBatch(cleaned),
			want: 12, proven: true,
		},
		"rewritten locally": {
			local: sharedHistory(10).withBatch(cleaned), source: sharedHistory(10).withBatch(pair),
			want: 12, proven: true,
		},
		"compacted away": {local: sharedHistory(50), source: sharedHistory(60)[55:], want: 50},
		"removed by retention": {
			local: sharedHistory(50), source: sharedHistory(60)[55:], start: 55, want: 50,
		},
		"difference above a compacted range": {
			local: sharedHistory(90), source: sharedHistory(3).with(80, 90, 1, "b"), want: 3, proven: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			want := fetch.Prefix{End: tc.want, Proven: tc.proven, SourceStart: tc.start}
			c := startStubWithTopic(t, 1, func(st *stub.State, _ *stub.Topic) {
				p := tc.source.replaceSourceLog(st)
				p.LogStart, want.SourceEnd = tc.start, p.End()
			})
			if tc.limit == 0 {
				tc.limit = math.MaxInt64
			}
			got, err := newSource(t, c.Address()).CommonPrefix(t.Context(), tp("t", 0), tc.local.toSink(t), tc.limit)
			require.NoError(t, err)
			require.Equal(t, want, got)
		})
	}
}

func TestCommonPrefixNeedsFewRequests(t *testing.T) {
	const n = 1000
	padding := string(make([]byte, 30_000))
	ours := history{}.with(0, n, 1, "a"+padding)
	theirs := history{}.with(0, n, 1, "b"+padding)
	c := startStubWithTopic(t, 1, nil)
	local := ours.toSink(t)
	source := newSource(t, c.Address())
	for _, at := range append(rand.New(rand.NewPCG(1, 1)).Perm(n)[:20], 0, 1, n-1, n) {
		c.Update(func(st *stub.State) { slices.Concat(ours[:at], theirs[at:]).replaceSourceLog(st) })
		before := len(c.Seen(keyFetch))
		got, err := source.CommonPrefix(t.Context(), tp("t", 0), local, n)
		require.NoError(t, err)
		require.Equal(t, fetch.Prefix{End: int64(at), Proven: at > 0, SourceEnd: n}, got)
		require.LessOrEqual(t, len(c.Seen(keyFetch))-before, 15)
	}
}

func TestSourceDataLossTruncatesMirrorOnlyWhenForced(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		source history
		at     int64
	}{
		"everything lost":        {nil, 0},
		"tail lost":              {sharedHistory(20), 20},
		"one record lost":        {sharedHistory(24), 24},
		"regrown in a new epoch": {sharedHistory(20).with(20, 27, 2, "new"), 20},
		"regrown past our end":   {sharedHistory(20).with(20, 27, 1, "new"), 20},
		"regrown to our end":     {sharedHistory(20).with(20, 25, 1, "new"), 20},
		"regrown in part":        {sharedHistory(10).with(10, 15, 1, "new"), 10},
		"regrown and compacted":  {sharedHistory(20).with(20, 21, 2, "new").with(26, 27, 2, "new"), 20},
		"regrown in one batch": {
			sharedHistory(20).withBatch(stub.Spec{Base: 20, Epoch: 1, Records: make([]stub.Record, 9)}), 20,
		},
		"epoch went back": {history{}.with(0, 30, 0, "new"), 0},
	} {
		for _, version := range []int16{11, 18} {
			t.Run(fmt.Sprintf("%s, Fetch v%d", name, version), func(t *testing.T) {
				c := startStubWithTopic(t, 1, func(st *stub.State, _ *stub.Topic) {
					st.Versions[keyFetch] = stub.Range{Min: 4, Max: version}
					sharedHistory(25).replaceSourceLog(st)
				})
				s := newMemSink()
				s.refuseRemoval = true
				startMirroring(t, c, s, anyEpoch)
				s.waitEnd(t, 25)
				c.Broker(0).Down()
				var end int64
				c.Update(func(st *stub.State) { end = tc.source.replaceSourceLog(st).End() })
				require.NoError(t, c.Broker(0).Up())
				requireHold(t, s, messages.HoldSourceDiverged, fmt.Sprintf("at offset %d ", tc.at))
				require.Equal(t, slices.Concat(sharedHistory(25)...), s.bytes())

				startMirroring(t, c, s, anyEpoch)
				require.Equal(t, tc.at, waitEvent[fetch.Truncated](t, s).Truncation.From)
				waitEvent[fetch.FirstSuccess](t, s)
				s.waitEnd(t, end)
				require.Equal(t, sourceBytes(c, 0), s.bytes())
			})
		}
	}
}

func TestDivergenceIsDetectedAfterSourceLeaderReelection(t *testing.T) {
	c := startStubWithTopic(t, 1, func(st *stub.State, _ *stub.Topic) {
		sharedHistory(25).replaceSourceLog(st).Epoch = 1
	})
	s := newMemSink()
	s.refuseRemoval = true
	startMirroring(t, c, s, nil)
	s.waitEnd(t, 25)
	c.Update(func(st *stub.State) { sharedHistory(20).with(20, 27, 1, "new").replaceSourceLog(st).Epoch = 2 })
	requireHold(t, s, messages.HoldSourceDiverged, "at offset 20 ")
}

func TestHealthySourceIsNotMistakenForDiverged(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		change      func(*stub.Partition)
		empty       bool
		listOffsets int16
	}{
		"trailing high watermark": {change: func(p *stub.Partition) { p.HWLag = 5 }},
		"OFFSET_NOT_AVAILABLE":    {change: func(p *stub.Partition) { p.Code = kerr.OffsetNotAvailable.Code }},
		"out of range while the high watermark trails": {change: func(p *stub.Partition) {
			p.Code = kerr.OffsetOutOfRange.Code
			p.HWLag = 5
		}},
		"out of range and no offsets": {
			change:      func(p *stub.Partition) { p.Code = kerr.OffsetOutOfRange.Code },
			listOffsets: kerr.OffsetNotAvailable.Code,
		},
		"empty responses":    {change: func(*stub.Partition) {}, empty: true},
		"last batch expired": {change: func(p *stub.Partition) { p.Fill(1); p.Trim(25) }},
		"last batch compacted": {change: func(p *stub.Partition) {
			p.Fill(1)
			p.Batches = slices.Delete(p.Batches, 20, 25)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			c := startStubWithTopic(t, 1, func(st *stub.State, _ *stub.Topic) {
				p := sharedHistory(25).replaceSourceLog(st)
				p.Epoch = 2
				tc.change(p)
			})
			var healed atomic.Bool
			c.Edit(keyFetch, func(_ *stub.Request, resp kmsg.Response) {
				topics := resp.(*kmsg.FetchResponse).Topics
				if tc.empty && !healed.Load() {
					topics[0].Partitions[0].RecordBatches = nil
				}
			})
			c.Edit(keyListOffsets, func(_ *stub.Request, resp kmsg.Response) {
				resp.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0].ErrorCode = tc.listOffsets
			})
			s := sharedHistory(25).toSink(t)
			s.refuseRemoval = true
			startMirroring(t, c, s, anyEpoch)
			require.NoError(t, c.Wait(timeoutContext(t, testkit.Timeout), func(_ *stub.State, seen []stub.Seen) bool {
				return len(fetchRequests(seen)) > 5
			}))
			healed.Store(true)
			c.Update(func(st *stub.State) {
				p := st.Topics["t"].Partitions[0]
				p.Code = 0
				p.HWLag = 0
				p.Fill(int(30 - p.End()))
			})
			s.waitEnd(t, 30)
			require.Zero(t, countEvents[fetch.Failed](s))
		})
	}
}

func TestDivergenceCheckNeedsNoRequestPerPartition(t *testing.T) {
	sinks := make([]*memSink, 2000)
	c := startStubWithTopic(t, len(sinks), func(_ *stub.State, topic *stub.Topic) {
		for _, p := range topic.Partitions {
			p.Put(sharedHistory(2)...)
		}
	})
	c.Broker(0).Down()
	w := newWorker(t, c.Address(), nil)
	for i := range sinks {
		sinks[i] = sharedHistory(2).toSink(t)
		require.NoError(t, w.Add(t.Context(), assignment(sinks[i], int32(i))))
	}
	require.NoError(t, c.Broker(0).Up())
	for _, s := range sinks {
		waitEvent[fetch.FirstSuccess](t, s)
	}
	require.Less(t, len(c.Seen(keyFetch)), len(sinks)/10)
	require.Empty(t, slices.Concat(c.Seen(keyEpochEnd), c.Seen(keyListOffsets)))
}

// After two quick leader elections on the source, the local log contains an epoch that the new
// leader never had. Those records must be truncated too (KIP-279).
func TestTruncatesAfterTwoQuickElections(t *testing.T) {
	c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) {
		p := topic.Partitions[0]
		p.Epoch = 1
		p.Fill(18)
		p.Epoch = 3
		p.Fill(12)
	})
	s := newMemSink()
	local := stub.Partition{Epoch: 1}
	local.Fill(20)
	local.Epoch = 2
	local.Fill(5)
	for offset, b := range local.Batches {
		_, err := s.AppendMirror(t.Context(), int64(offset), b.Bytes)
		require.NoError(t, err)
	}
	startMirroring(t, c, s, func(a *fetch.Assignment) { a.LeaderEpoch = 3 })
	truncation := waitEvent[fetch.Truncated](t, s)
	require.Equal(t, fetch.Truncation{From: 18, To: 25, Records: 7, Bytes: truncation.Truncation.Bytes},
		truncation.Truncation)
	s.waitEnd(t, 30)
	for _, b := range s.batches {
		if b.h.BaseOffset >= 18 {
			require.Equal(t, int32(3), b.h.LeaderEpoch)
		}
	}
	require.Equal(t, sourceBytes(c, 0)[len(sourceBytes(c, 0))-100:], s.bytes()[len(s.bytes())-100:])
	for _, r := range fetchRequests(c.Seen(keyFetch)) {
		require.Equal(t, int32(-1), r.ReplicaID)
		require.Equal(t, int8(0), r.IsolationLevel)
	}
}

// retainingSink has a log start of 22 until its truncation, and retains the records below.
type retainingSink struct {
	*memSink
	removal atomic.Pointer[messages.Removal]
}

func (s *retainingSink) State() fetch.LocalState {
	state := s.memSink.State()
	if s.removal.Load() == nil {
		state.LogStart = 22
		state.Retained = 22
	}
	return state
}

func (s *retainingSink) Truncate(ctx context.Context, offset int64, why messages.Removal) (fetch.Truncation, error) {
	s.removal.Store(&why)
	return s.memSink.Truncate(ctx, offset, why)
}

func TestRetainedRecordsThatTheSourceHasAgainAreNoLoss(t *testing.T) {
	for name, tc := range map[string]struct {
		source       history
		wantLostFrom int64
	}{
		"the same records": {sharedHistory(20).with(20, 27, 2, "new"), 20},
		"other records":    {history{}.with(0, 20, 1, "other").with(20, 27, 2, "new"), 0},
	} {
		t.Run(name, func(t *testing.T) {
			c := startStubWithTopic(t, 1, func(st *stub.State, _ *stub.Topic) { tc.source.replaceSourceLog(st) })
			s := &retainingSink{memSink: sharedHistory(25).toSink(t)}
			startMirroring(t, c, s.memSink, func(a *fetch.Assignment) {
				anyEpoch(a)
				a.Sink = s
			})
			require.Zero(t, waitEvent[fetch.Truncated](t, s.memSink).Truncation.From)
			require.Equal(t, tc.wantLostFrom, s.removal.Load().LostFrom)
		})
	}
}
