package logtest

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages/batch"
	"kagami/persistence"
)

// view is a log's content as a read_committed consumer sees it.
type view struct {
	records []batch.Record // committed and non-transactional records, in offset order
	aborted []batch.Record
	last    map[string]batch.Record
}

// readCommittedView classifies the records of batches, given the aborted and open transactions.
func readCommittedView(
	tb testing.TB, batches [][]byte, aborted []persistence.AbortedTxn, open []persistence.OpenTransaction,
) view {
	tb.Helper()
	v := view{last: map[string]batch.Record{}}
	for _, b := range batches {
		h, err := batch.ParseHeader(b)
		require.NoError(tb, err)
		if h.IsControl() {
			continue
		}
		gone := h.IsTransactional() && slices.ContainsFunc(aborted, func(t persistence.AbortedTxn) bool {
			return t.ProducerID == h.ProducerID && t.FirstOffset <= h.BaseOffset && h.BaseOffset <= t.LastOffset
		})
		pending := h.IsTransactional() && slices.ContainsFunc(open, func(t persistence.OpenTransaction) bool {
			return t.ProducerID == h.ProducerID && t.FirstOffset <= h.BaseOffset
		})
		for r, err := range batch.DecompressRecords(b, 1<<20) {
			require.NoError(tb, err)
			r.Size = 0
			r.Key = bytes.Clone(r.Key)
			r.Value = bytes.Clone(r.Value)
			switch {
			case gone:
				v.aborted = append(v.aborted, r)
			case !pending:
				v.records = append(v.records, r)
				v.last[string(r.Key)] = r
			}
		}
	}
	return v
}

// Compacted compares a compacted log with an uncompacted log that received the same batches.
// Cleaned is the offset up to which the log was compacted. Below it, superseded records, aborted
// records and tombstones may be missing; with Strict, superseded and aborted records must be
// missing. The rest of the two logs must be identical.
type Compacted struct {
	Cleaned int64
	Strict  bool
}

// Check fails the test unless got is a valid compaction of want.
func (c Compacted) Check(tb testing.TB, want, got persistence.Log) {
	tb.Helper()
	require.Equal(tb, want.End(), got.End(), "end")
	require.Equal(tb, want.LogStart(), got.LogStart(), "log start")
	requireEqualSlices(tb, "epochs", want.Epochs(), got.Epochs())
	requireEqualSlices(tb, "open transactions", want.OpenTransactions(), got.OpenTransactions())
	all := Split(Contents(tb, want, 1<<20))
	left := Split(Contents(tb, got, 300))
	c.checkUncompactedTail(tb, all, left)
	start := want.LogStart()
	end := want.End()
	wa, err := want.AbortedTxns(start, end)
	require.NoError(tb, err)
	ga, err := got.AbortedTxns(start, end)
	require.NoError(tb, err)
	w := readCommittedView(tb, all, wa, want.OpenTransactions())
	g := readCommittedView(tb, left, ga, got.OpenTransactions())
	c.checkRecordsUnchanged(tb, w, g)
	c.checkLatestRecordPerKey(tb, w, g)
	c.checkFullyCompacted(tb, g)
	checkTimestampLookups(tb, left, got)
}

func (c Compacted) checkUncompactedTail(tb testing.TB, want, got [][]byte) {
	tb.Helper()
	above := func(all [][]byte) (out []byte) {
		for _, b := range all {
			if h, _ := batch.ParseHeader(b); h.BaseOffset >= c.Cleaned {
				out = append(out, b...)
			}
		}
		return out
	}
	require.True(tb, bytes.Equal(above(want), above(got)), "batches from %d on", c.Cleaned)
}

// checkRecordsUnchanged checks that every retained record is unchanged and has its original offset.
func (c Compacted) checkRecordsUnchanged(tb testing.TB, want, got view) {
	tb.Helper()
	was := map[int64]batch.Record{}
	for _, r := range want.records {
		was[r.Offset] = r
	}
	for _, r := range got.records {
		o, ok := was[r.Offset]
		require.True(tb, ok, "record at %d was never committed: %s", r.Offset, r.Key)
		require.Equal(tb, o, r, "record at %d", r.Offset)
	}
}

// checkLatestRecordPerKey checks that every key has the same latest record, unless that record is a
// tombstone that compaction may have removed.
func (c Compacted) checkLatestRecordPerKey(tb testing.TB, want, got view) {
	tb.Helper()
	for key, r := range want.last {
		g, ok := got.last[key]
		if r.Value == nil && r.Offset < c.Cleaned && !ok {
			continue
		}
		require.True(tb, ok, "%s at %d is gone", key, r.Offset)
		require.Equal(tb, r.Offset, g.Offset, "latest record of %s", key)
	}
	require.LessOrEqual(tb, len(got.last), len(want.last))
}

func (c Compacted) checkFullyCompacted(tb testing.TB, got view) {
	tb.Helper()
	if !c.Strict {
		return
	}
	seen := map[string]int64{}
	for _, r := range got.records {
		before, ok := seen[string(r.Key)]
		require.False(tb, ok && r.Offset < c.Cleaned, "%s at %d and at %d, cleaned to %d",
			r.Key, before, r.Offset, c.Cleaned)
		seen[string(r.Key)] = r.Offset
	}
	for _, r := range got.aborted {
		require.GreaterOrEqual(tb, r.Offset, c.Cleaned, "aborted record %s", r.Key)
	}
}

// checkTimestampLookups compares OffsetForTimestamp with a linear search of the records.
func checkTimestampLookups(tb testing.TB, batches [][]byte, l persistence.Log) {
	tb.Helper()
	var all []batch.Record
	top := int64(-1)
	for _, b := range batches {
		for r, err := range batch.DecompressRecords(b, 1<<20) {
			require.NoError(tb, err)
			all = append(all, r)
			if r.Offset >= l.LogStart() {
				top = max(top, r.Timestamp)
			}
		}
	}
	for ts := int64(1000); ts <= top+1; ts += max((top-1000)/15, 1) {
		i := slices.IndexFunc(all, func(r batch.Record) bool { return r.Timestamp >= ts && r.Offset >= l.LogStart() })
		got, ok, err := l.OffsetForTimestamp(ts)
		require.NoError(tb, err)
		if ok && i >= 0 {
			require.Equal(tb, all[i].Offset, got.Offset, "offset for timestamp %d", ts)
		}
		require.Equal(tb, i >= 0, ok, fmt.Sprintf("timestamp %d: %+v", ts, got))
	}
}

// Split divides b into its batches. It panics if b is malformed.
func Split(b []byte) (out [][]byte) {
	for len(b) > 0 {
		_, encoded, rest, err := batch.Next(b)
		if err != nil {
			panic(err)
		}
		out = append(out, encoded)
		b = rest
	}
	return out
}
