package logtest

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/faultfs"
)

// NewLog returns an empty log on an in-memory file system. It is closed when the test ends.
func NewLog(tb testing.TB) persistence.Log {
	tb.Helper()
	m, err := persistence.Open(tb.Context(), "/data", persistence.Options{FS: faultfs.New(), FlushInterval: -1})
	require.NoError(tb, err)
	tb.Cleanup(func() { _ = m.Close() })
	l, err := m.Create(tb.Context(), persistence.Info{TopicPartition: messages.TopicPartition{Topic: "t"}},
		persistence.Config{})
	require.NoError(tb, err)
	return l
}

// Harness connects the suite to a file system. NewModel returns an empty reference model. Open
// opens the same data directory on every call. Crash, which is optional, simulates a process crash
// without data loss.
type Harness struct {
	NewModel func(persistence.Config) persistence.Log
	Open     func(t testing.TB) *persistence.Manager
	Crash    func(t testing.TB, s *persistence.Manager)
}

// fixture is a log under test that can be closed and reopened.
type fixture struct {
	t   testing.TB
	h   Harness
	s   *persistence.Manager
	cfg persistence.Config
	log persistence.Log
	tp  messages.TopicPartition
}

var small = persistence.Config{SegmentBytes: 1500, IndexIntervalBytes: 150}

func newFixture(tb testing.TB, h Harness, cfg persistence.Config) *fixture {
	tb.Helper()
	b := &fixture{t: tb, h: h, s: h.Open(tb), cfg: cfg, tp: messages.TopicPartition{Topic: "t", Partition: 0}}
	tb.Cleanup(func() { _ = b.s.Close() })
	info := persistence.Info{
		TopicPartition: b.tp,
		Key:            messages.PartitionKey{TopicID: messages.TopicID{1}, CreatedAt: 5},
	}
	l, err := b.s.Create(tb.Context(), info, cfg)
	require.NoError(tb, err)
	b.log = l
	return b
}

// reopen shuts the manager down cleanly and opens the log again.
func (f *fixture) reopen() {
	f.t.Helper()
	require.NoError(f.t, f.s.Close())
	f.open()
}

// crash reopens the log after a process crash, or cleanly if the harness cannot crash.
func (f *fixture) crash() {
	f.t.Helper()
	if f.h.Crash == nil {
		f.reopen()
		return
	}
	f.h.Crash(f.t, f.s)
	f.open()
}

func (f *fixture) open() {
	f.t.Helper()
	f.s = f.h.Open(f.t)
	l, err := f.s.Open(f.t.Context(), f.tp, f.cfg)
	require.NoError(f.t, err)
	f.log = l
}

func (f *fixture) append(batches ...[]byte) persistence.AppendInfo {
	f.t.Helper()
	var all []byte
	for _, x := range batches {
		all = append(all, x...)
	}
	info, err := f.log.Append(all, persistence.AppendOptions{CheckCRC: true})
	require.NoError(f.t, err)
	return info
}

// Spec describes a batch for [Build].
type Spec struct {
	Base          int64
	Count         int // number of records
	Delta         int // last offset delta; 0 = Count-1
	Epoch         int32
	Time          int64 // timestamp of the first record; each further one adds 1 ms
	Producer      int64 // producer ID; 0 for none
	ProducerEpoch int16
	Seq           int32
	Txn           bool
	Value         string
}

// Build encodes the batch that s describes.
func Build(s Spec) []byte {
	p := batch.Plain()
	p.BaseOffset = s.Base
	p.LeaderEpoch = s.Epoch
	if s.Producer != 0 {
		p.ProducerID = s.Producer
		p.ProducerEpoch = s.ProducerEpoch
		p.BaseSequence = s.Seq
	}
	if s.Txn {
		p.Attributes |= batch.AttrTransactional
	}
	recs := make([]batch.Record, s.Count)
	for i := range recs {
		recs[i] = batch.Record{Timestamp: s.Time + int64(i), Key: []byte("key"), Value: []byte(s.Value)}
	}
	b := batch.Append(nil, p, recs...)
	if s.Delta > 0 {
		setLastOffsetDelta(b, int32(s.Delta))
	}
	return b
}

// Contents returns all batches of a log, read in chunks of maxBytes. It verifies their CRCs and
// order.
func Contents(tb testing.TB, l persistence.Log, maxBytes int) []byte {
	tb.Helper()
	var out []byte
	for off := l.LogStart(); off < l.End(); {
		b, next := readChunk(tb, l, off, maxBytes, l.End(), true)
		if len(b) == 0 {
			break
		}
		require.Greater(tb, next, off)
		out = append(out, b...)
		off = next
	}
	return out
}

func readChunk(tb testing.TB, l persistence.Log, off int64, maxBytes int, upTo int64, minOne bool) ([]byte, int64) {
	tb.Helper()
	b, next, err := checkedRead(l, off, maxBytes, upTo, minOne)
	require.NoError(tb, err, "read at %d", off)
	return b, next
}

// checkedRead reads and validates one chunk. It takes no testing.TB, because the crash tests
// call it so often that the stack walks of Helper would dominate their run time.
func checkedRead(l persistence.Log, off int64, maxBytes int, upTo int64, minOne bool) ([]byte, int64, error) {
	c, err := l.Read(off, maxBytes, upTo, minOne)
	if err != nil {
		return nil, 0, err
	}
	defer c.Release()
	b, err := c.ReadAll()
	if err != nil {
		return nil, 0, err
	}
	next := off
	for rest := b; len(rest) > 0; {
		h, _, tail, err := batch.Next(rest)
		if err = errors.Join(err, batch.CheckCRC(rest)); err != nil {
			return nil, 0, err
		}
		if h.LastOffset() >= upTo || (len(rest) == len(b) && h.BaseOffset != c.FirstOffset) {
			return nil, 0, fmt.Errorf("chunk for [%d, %d) holds batch %+v", c.FirstOffset, upTo, h)
		}
		next = h.LastOffset() + 1
		rest = tail
	}
	if len(b) != c.Len || c.NextOffset < next {
		return nil, 0, fmt.Errorf("chunk has Len %d and NextOffset %d, but holds %d bytes up to %d",
			c.Len, c.NextOffset, len(b), next)
	}
	return b, next, nil
}

// Compare fails the test unless both logs return the same results for all queries. It compares
// only the last batch of each producer, which is all that a snapshot stores.
func Compare(tb testing.TB, want, got persistence.Log) {
	tb.Helper()
	require.Equal(tb, want.LogStart(), got.LogStart(), "log start")
	require.Equal(tb, want.End(), got.End(), "end")
	require.Equal(tb, want.LatestEpoch(), got.LatestEpoch(), "latest epoch")
	requireEqualSlices(tb, "epochs", want.Epochs(), got.Epochs())
	requireEqualSlices(tb, "producers", storedProducers(want), storedProducers(got))
	requireEqualSlices(tb, "open transactions", want.OpenTransactions(), got.OpenTransactions())
	wu, wok := want.FirstUnstable()
	gu, gok := got.FirstUnstable()
	require.Equal(tb, wok, gok)
	require.Equal(tb, wu, gu, "first unstable")
	start := want.LogStart()
	end := want.End()
	step := max((end-start)/40, 1)
	for off := start; off <= end; off += step {
		for _, limit := range []int{1, 400, 1 << 20} {
			err := errors.Join(compareReads(want, got, off, limit, end, true),
				compareReads(want, got, off, limit, off+(end-off)/2, limit > 1))
			if err != nil {
				tb.Fatalf("read at %d: %v", off, err)
			}
		}
		we, wend, wok := want.EpochEndOffset(want.EpochForOffset(off))
		ge, gend, gok := got.EpochEndOffset(got.EpochForOffset(off))
		require.Equal(tb, []any{we, wend, wok}, []any{ge, gend, gok}, "epoch at %d", off)
		wa, err := want.AbortedTxns(off, end)
		require.NoError(tb, err)
		ga, err := got.AbortedTxns(off, end)
		require.NoError(tb, err)
		requireEqualSlices(tb, "aborted transactions", wa, ga)
	}
	compareTimestampLookups(tb, want, got)
}

func compareTimestampLookups(tb testing.TB, want, got persistence.Log) {
	tb.Helper()
	wm, wok, err := want.MaxTimestamp()
	require.NoError(tb, err)
	gm, gok, err := got.MaxTimestamp()
	require.NoError(tb, err)
	require.Equal(tb, []any{wm, wok}, []any{gm, gok}, "max timestamp")
	for ts := int64(-2); ts <= wm.Timestamp+1; ts += max(wm.Timestamp/40, 1) {
		w, wok, err := want.OffsetForTimestamp(ts)
		require.NoError(tb, err)
		g, gok, err := got.OffsetForTimestamp(ts)
		require.NoError(tb, err)
		require.Equal(tb, []any{w, wok}, []any{g, gok}, "offset for timestamp %d", ts)
	}
}

// compareReads does the same read on both logs and compares the results up to the length of the
// shorter one, because a read may stop early at a segment boundary.
func compareReads(want, got persistence.Log, off int64, limit int, upTo int64, minOne bool) error {
	w, _, wantErr := checkedRead(want, off, limit, upTo, minOne)
	g, _, gotErr := checkedRead(got, off, limit, upTo, minOne)
	if err := errors.Join(wantErr, gotErr); err != nil {
		return err
	}
	if n := min(len(w), len(g)); (len(w) == 0) != (len(g) == 0) || !bytes.Equal(w[:n], g[:n]) {
		return fmt.Errorf("read of %d bytes up to %d returned %x, want %x", limit, upTo, g, w)
	}
	return nil
}

func requireEqualSlices[T any](tb testing.TB, what string, want, got []T) {
	tb.Helper()
	if (len(want) == 0 && len(got) == 0) || reflect.DeepEqual(want, got) {
		return
	}
	if d := cmp.Diff(want, got); d != "" {
		tb.Fatalf("%s differ (-want +got):\n%s", what, d)
	}
}

// storedProducers returns the producer state without what a reload may change: if a marker follows a producer's
// last batch, a snapshot has the marker's timestamp instead of the batch's.
func storedProducers(l persistence.Log) []persistence.ProducerEntry {
	out := l.Producers()
	for _, p := range out {
		for i := range p.Batches {
			if p.CoordinatorEpoch >= 0 {
				p.Batches[i].Timestamp = 0
			}
		}
	}
	return out
}
