package fetch_test

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fetch"
	"kagami/messages"
	"kagami/test/kafka/stub"
)

// history is the list of record batches in a log.
type history [][]byte

// with adds a batch of one record for each offset in [from, to).
func (h history) with(from, to int64, epoch int32, text string) history {
	for o := from; o < to; o++ {
		h = h.batch(stub.Spec{Base: o, Epoch: epoch, Records: []stub.Record{{Value: []byte(text)}}})
	}
	return h
}

func (h history) batch(s stub.Spec) history { return append(slices.Clip(h), stub.Build(s)) }

func (h history) sink(t *testing.T) *memSink {
	t.Helper()
	s := newMemSink()
	_, err := s.AppendMirror(t.Context(), 0, slices.Concat(h...))
	require.NoError(t, err)
	return s
}

func (h history) replace(st *stub.State) *stub.Partition {
	p := st.Topics["t"].Partitions[0]
	p.Batches = nil
	p.Put(h...)
	return p
}

func shared(n int64) history { return history{}.with(0, n, 1, "shared") }

// requireHold waits for the hold, and then lets the sink allow removals, as --force does.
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
	s.holds, s.events = false, nil
}

func anyEpoch(a *fetch.Assignment) { a.LeaderEpoch = messages.NoEpoch }

func TestCommonPrefix(t *testing.T) {
	pair := stub.Spec{Base: 10, Epoch: 1, Records: make([]stub.Record, 2)}
	cleaned := stub.Spec{Base: 10, Epoch: 1, LastOffsetDelta: 1, Records: make([]stub.Record, 1)}
	for name, tc := range map[string]struct {
		local, source history
		start, limit  int64
		want          int64
		proven        bool
	}{
		"both empty":                         {},
		"local empty":                        {source: shared(5)},
		"source empty":                       {local: shared(5)},
		"source ahead":                       {local: shared(5), source: shared(9), want: 5, proven: true},
		"local ahead":                        {local: shared(9), source: shared(5), want: 5, proven: true},
		"limit":                              {local: shared(9), source: shared(9), limit: 4, want: 4, proven: true},
		"unrelated":                          {local: shared(50), source: history{}.with(0, 60, 1, "other")},
		"stop markers":                       {local: shared(5).with(5, 7, 11, "marker"), source: shared(9), want: 5, proven: true},
		"same epoch on both sides":           {local: shared(5).with(5, 90, 2, "a"), source: shared(5).with(5, 99, 2, "b"), want: 5, proven: true},
		"interleaved epochs":                 {local: shared(7).with(7, 9, 3, "a"), source: shared(5).with(5, 8, 2, "b").with(8, 12, 4, "b"), want: 5, proven: true},
		"rewritten on the source":            {local: shared(10).batch(pair), source: shared(10).batch(cleaned), want: 12, proven: true},
		"rewritten locally":                  {local: shared(10).batch(cleaned), source: shared(10).batch(pair), want: 12, proven: true},
		"compacted away":                     {local: shared(50), source: shared(60)[55:], want: 50},
		"removed by retention":               {local: shared(50), source: shared(60)[55:], start: 55, want: 50},
		"difference above a compacted range": {local: shared(90), source: shared(3).with(80, 90, 1, "b"), want: 3, proven: true},
	} {
		t.Run(name, func(t *testing.T) {
			want := fetch.Prefix{End: tc.want, Proven: tc.proven, SourceStart: tc.start}
			c := oneTopic(t, 1, func(st *stub.State, _ *stub.Topic) {
				p := tc.source.replace(st)
				p.LogStart, want.SourceEnd = tc.start, p.End()
			})
			if tc.limit == 0 {
				tc.limit = math.MaxInt64
			}
			got, err := newSource(t, c.Address()).CommonPrefix(t.Context(), tp("t", 0), tc.local.sink(t), tc.limit)
			require.NoError(t, err)
			require.Equal(t, want, got)
		})
	}
}

func TestCommonPrefixNeedsFewRequests(t *testing.T) {
	const n = 1000
	padding := string(make([]byte, 30_000))
	ours, theirs := history{}.with(0, n, 1, "a"+padding), history{}.with(0, n, 1, "b"+padding)
	c, local := oneTopic(t, 1, nil), ours.sink(t)
	source := newSource(t, c.Address())
	for _, at := range append(rand.New(rand.NewPCG(1, 1)).Perm(n)[:20], 0, 1, n-1, n) {
		c.Update(func(st *stub.State) { slices.Concat(ours[:at], theirs[at:]).replace(st) })
		before := len(c.Seen(keyFetch))
		got, err := source.CommonPrefix(t.Context(), tp("t", 0), local, n)
		require.NoError(t, err)
		require.Equal(t, fetch.Prefix{End: int64(at), Proven: at > 0, SourceEnd: n}, got)
		require.LessOrEqual(t, len(c.Seen(keyFetch))-before, 15)
	}
}

func TestSourceDataLossIsHeldUntilForced(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		source history
		at     int64
	}{
		"everything lost":        {nil, 0},
		"tail lost":              {shared(20), 20},
		"one record lost":        {shared(24), 24},
		"regrown in a new epoch": {shared(20).with(20, 27, 2, "new"), 20},
		"regrown past our end":   {shared(20).with(20, 27, 1, "new"), 20},
		"regrown to our end":     {shared(20).with(20, 25, 1, "new"), 20},
		"regrown in part":        {shared(10).with(10, 15, 1, "new"), 10},
		"regrown and compacted":  {shared(20).with(20, 21, 2, "new").with(26, 27, 2, "new"), 20},
		"regrown in one batch":   {shared(20).batch(stub.Spec{Base: 20, Epoch: 1, Records: make([]stub.Record, 9)}), 20},
		"epoch went back":        {history{}.with(0, 30, 0, "new"), 0},
	} {
		for _, version := range []int16{11, 18} {
			t.Run(fmt.Sprintf("%s, Fetch v%d", name, version), func(t *testing.T) {
				c := oneTopic(t, 1, func(st *stub.State, _ *stub.Topic) {
					st.Versions[keyFetch] = stub.Range{Min: 4, Max: version}
					shared(25).replace(st)
				})
				s := newMemSink()
				s.holds = true
				startMirroring(t, c, s, anyEpoch)
				s.waitEnd(t, 25)
				c.Broker(0).Down()
				var end int64
				c.Update(func(st *stub.State) { end = tc.source.replace(st).End() })
				require.NoError(t, c.Broker(0).Up())
				requireHold(t, s, messages.HoldSourceDiverged, fmt.Sprintf("at offset %d ", tc.at))
				require.Equal(t, slices.Concat(shared(25)...), s.bytes())

				startMirroring(t, c, s, anyEpoch)
				require.Equal(t, tc.at, waitEvent[fetch.Truncated](t, s).Truncation.From)
				waitEvent[fetch.FirstSuccess](t, s)
				s.waitEnd(t, end)
				require.Equal(t, sourceBytes(c, 0), s.bytes())
			})
		}
	}
}

func TestReelectedLeaderIsCompared(t *testing.T) {
	c := oneTopic(t, 1, func(st *stub.State, _ *stub.Topic) { shared(25).replace(st).Epoch = 1 })
	s := newMemSink()
	s.holds = true
	startMirroring(t, c, s, nil)
	s.waitEnd(t, 25)
	c.Update(func(st *stub.State) { shared(20).with(20, 27, 1, "new").replace(st).Epoch = 2 })
	requireHold(t, s, messages.HoldSourceDiverged, "at offset 20 ")
}

func TestHealthySourceCausesNoHold(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		change      func(*stub.Partition)
		empty       bool
		listOffsets int16
	}{
		"trailing high watermark":                      {change: func(p *stub.Partition) { p.HWLag = 5 }},
		"OFFSET_NOT_AVAILABLE":                         {change: func(p *stub.Partition) { p.Code = kerr.OffsetNotAvailable.Code }},
		"out of range while the high watermark trails": {change: func(p *stub.Partition) { p.Code, p.HWLag = kerr.OffsetOutOfRange.Code, 5 }},
		"out of range and no offsets":                  {change: func(p *stub.Partition) { p.Code = kerr.OffsetOutOfRange.Code }, listOffsets: kerr.OffsetNotAvailable.Code},
		"empty responses":                              {change: func(*stub.Partition) {}, empty: true},
		"last batch expired":                           {change: func(p *stub.Partition) { p.Fill(1); p.Trim(25) }},
		"last batch compacted":                         {change: func(p *stub.Partition) { p.Fill(1); p.Batches = slices.Delete(p.Batches, 20, 25) }},
	} {
		t.Run(name, func(t *testing.T) {
			c := oneTopic(t, 1, func(st *stub.State, _ *stub.Topic) {
				p := shared(25).replace(st)
				p.Epoch = 2
				tc.change(p)
			})
			var healed atomic.Bool
			c.Edit(keyFetch, func(_ *stub.Request, resp kmsg.Response) {
				if topics := resp.(*kmsg.FetchResponse).Topics; tc.empty && !healed.Load() {
					topics[0].Partitions[0].RecordBatches = nil
				}
			})
			c.Edit(keyListOffsets, func(_ *stub.Request, resp kmsg.Response) {
				resp.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0].ErrorCode = tc.listOffsets
			})
			s := shared(25).sink(t)
			s.holds = true
			startMirroring(t, c, s, anyEpoch)
			require.NoError(t, c.Wait(timeoutContext(t, 20*time.Second), func(_ *stub.State, seen []stub.Seen) bool { return len(fetches(seen)) > 5 }))
			healed.Store(true)
			c.Update(func(st *stub.State) {
				p := st.Topics["t"].Partitions[0]
				p.Code, p.HWLag = 0, 0
				p.Fill(int(30 - p.End()))
			})
			s.waitEnd(t, 30)
			require.Zero(t, countEvents[fetch.Failed](s))
		})
	}
}

func TestComparisonNeedsNoRequestPerPartition(t *testing.T) {
	sinks := make([]*memSink, 2000)
	c := oneTopic(t, len(sinks), func(_ *stub.State, topic *stub.Topic) {
		for _, p := range topic.Partitions {
			p.Put(shared(2)...)
		}
	})
	c.Broker(0).Down()
	w := newWorker(t, c.Address(), nil)
	for i := range sinks {
		sinks[i] = shared(2).sink(t)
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
	c := oneTopic(t, 1, func(_ *stub.State, topic *stub.Topic) {
		p := topic.Partitions[0]
		p.Epoch = 1
		p.Fill(18)
		p.Epoch = 3
		p.Fill(12)
	})
	s := newMemSink()
	fill := func(from, to int64, epoch int32) {
		for o := from; o < to; o++ {
			_, err := s.AppendMirror(t.Context(), o, stub.Build(stub.Spec{Base: o, Epoch: epoch, Records: []stub.Record{{Value: []byte("value")}}}))
			require.NoError(t, err)
		}
	}
	fill(0, 20, 1)
	fill(20, 25, 2)
	startMirroring(t, c, s, func(a *fetch.Assignment) { a.LeaderEpoch = 3 })
	truncation := waitEvent[fetch.Truncated](t, s)
	require.Equal(t, fetch.Truncation{From: 18, To: 25, Records: 7, Bytes: truncation.Truncation.Bytes}, truncation.Truncation)
	s.waitEnd(t, 30)
	for _, b := range s.batches {
		if b.h.BaseOffset >= 18 {
			require.Equal(t, int32(3), b.h.LeaderEpoch)
		}
	}
	require.Equal(t, sourceBytes(c, 0)[len(sourceBytes(c, 0))-100:], s.bytes()[len(s.bytes())-100:])
	for _, r := range fetches(c.Seen(keyFetch)) {
		require.Equal(t, int32(-1), r.ReplicaID)
		require.Equal(t, int8(0), r.IsolationLevel)
	}
}
