package logtest

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages/batch"
	"kagami/persistence"
)

func withOffsetAndEpoch(b []byte, base int64, epoch int32) []byte {
	batch.SetOffsetAndEpoch(b, base, epoch)
	return b
}

func buildHeader(tb testing.TB, s Spec) batch.Header {
	tb.Helper()
	h, err := batch.ParseHeader(Build(s))
	require.NoError(tb, err)
	return h
}

func testAbortedTxns(t *testing.T, h Harness) {
	t.Helper()
	b := newFixture(t, h, small)
	b.append(
		Build(Spec{Base: 0, Count: 1, Producer: 1, Txn: true}),
		Build(Spec{Base: 1, Count: 1}),
		Build(Spec{Base: 2, Count: 1, Producer: 2, Txn: true}),
		withOffsetAndEpoch(batch.AbortMarker(1, 0, 3, 9), 3, 0),
		withOffsetAndEpoch(batch.CommitMarker(2, 0, 3, 9), 4, 0),
		Build(Spec{Base: 5, Count: 1, Producer: 3, Txn: true, ProducerEpoch: 4}),
	)
	want := []persistence.AbortedTxn{{ProducerID: 1, FirstOffset: 0, LastOffset: 3, LastStableOffset: 2}}
	check := func() {
		t.Helper()
		off, ok := b.log.FirstUnstable()
		require.True(t, ok)
		require.EqualValues(t, 5, off)
		require.Equal(t, []persistence.OpenTransaction{{ProducerID: 3, ProducerEpoch: 4, FirstOffset: 5}},
			b.log.OpenTransactions())
		for from := b.log.LogStart(); from <= 3; from++ {
			got, err := b.log.AbortedTxns(from, 6)
			require.NoError(t, err)
			require.Equal(t, want, got)
		}
		got, err := b.log.AbortedTxns(4, 6)
		require.NoError(t, err)
		require.Empty(t, got)
	}
	for _, restart := range []func(){func() {}, b.crash, b.reopen} {
		restart()
		check()
	}
	require.NoError(t, b.log.RaiseLogStart(1))
	check()
	b.crash()
	check()
	_, err := b.log.Truncate(3) // removing the markers reopens both transactions
	require.NoError(t, err)
	require.Len(t, b.log.OpenTransactions(), 2)
	off, _ := b.log.FirstUnstable()
	require.EqualValues(t, 1, off, "at least the log start")
	got, err := b.log.AbortedTxns(1, 3)
	require.NoError(t, err)
	require.Empty(t, got)
}

func testProducerSequenceValidation(t *testing.T, h Harness) {
	t.Helper()
	b := newFixture(t, h, small)
	for i := range int32(7) {
		b.append(Build(Spec{Base: int64(i) * 2, Count: 2, Producer: 5, ProducerEpoch: 1, Seq: i * 2}))
	}
	b.append(Build(Spec{Base: 14, Count: 3, Producer: 6, Seq: math.MaxInt32 - 1}))
	b.append(Build(Spec{Base: 17, Count: 1, Producer: 8, Txn: true}))
	var dup *persistence.DuplicateError
	for _, c := range []struct {
		name string
		spec Spec
		want error
		dup  int64 // offset of the expected duplicate, or -1
	}{
		{"next", Spec{Count: 1, Producer: 5, ProducerEpoch: 1, Seq: 14}, nil, -1},
		{"no producer", Spec{Count: 1}, nil, -1},
		{"unknown producer, any sequence", Spec{Count: 1, Producer: 99, Seq: 50}, nil, -1},
		{"duplicate of the last batch", Spec{Count: 2, Producer: 5, ProducerEpoch: 1, Seq: 12}, nil, 12},
		{"duplicate of the fifth last batch", Spec{Count: 2, Producer: 5, ProducerEpoch: 1, Seq: 4}, nil, 4},
		{
			"sixth last is forgotten", Spec{Count: 2, Producer: 5, ProducerEpoch: 1, Seq: 2},
			persistence.ErrOutOfOrderSequence, -1,
		},
		{
			"same first sequence with another length", Spec{Count: 1, Producer: 5, ProducerEpoch: 1, Seq: 12},
			persistence.ErrOutOfOrderSequence, -1,
		},
		{"hole", Spec{Count: 1, Producer: 5, ProducerEpoch: 1, Seq: 15}, persistence.ErrOutOfOrderSequence, -1},
		{"old epoch", Spec{Count: 1, Producer: 5, ProducerEpoch: 0, Seq: 14}, persistence.ErrInvalidProducerEpoch, -1},
		{"new epoch from 0", Spec{Count: 1, Producer: 5, ProducerEpoch: 2, Seq: 0}, nil, -1},
		{
			"new epoch from 14", Spec{Count: 1, Producer: 5, ProducerEpoch: 2, Seq: 14},
			persistence.ErrOutOfOrderSequence, -1,
		},
		{"wrapped around", Spec{Count: 1, Producer: 6, Seq: 1}, nil, -1},
		{"duplicate across the wraparound", Spec{Count: 3, Producer: 6, Seq: math.MaxInt32 - 1}, nil, 14},
		{"outside its transaction", Spec{Count: 1, Producer: 8, Seq: 1}, persistence.ErrInvalidTxnState, -1},
	} {
		t.Run(c.name, func(t *testing.T) {
			err := b.log.CheckProducer(buildHeader(t, c.spec))
			switch {
			case c.dup >= 0:
				require.ErrorAs(t, err, &dup)
				require.Equal(t, c.dup, dup.FirstOffset)
			case c.want == nil:
				require.NoError(t, err)
			default:
				require.ErrorIs(t, err, c.want)
			}
		})
	}
	for _, restart := range []func(){b.crash, b.reopen} {
		restart()
		require.ErrorAs(t, b.log.CheckProducer(buildHeader(t, Spec{Count: 2, Producer: 5, ProducerEpoch: 1, Seq: 12})),
			&dup)
		require.NoError(t, b.log.CheckProducer(buildHeader(t, Spec{Count: 2, Producer: 5, ProducerEpoch: 1, Seq: 14})))
	}
}

func testPIDReset(t *testing.T, h Harness) {
	t.Helper()
	b := newFixture(t, h, small)
	for i := range int64(4) {
		b.append(Build(Spec{Base: i, Count: 1, Producer: 10, Seq: int32(i)}))
	}
	b.append(withOffsetAndEpoch(batch.MirrorPIDReset(7, 1, "src"), 4, 7))
	first := buildHeader(t, Spec{Count: 1, Producer: 10, Seq: 9})
	for _, restart := range []func(){func() {}, b.crash, b.reopen} {
		restart()
		require.EqualValues(t, 5, b.log.End())
		require.Empty(t, b.log.Producers())
		require.NoError(t, b.log.CheckProducer(first))
		require.EqualValues(t, 7, b.log.LatestEpoch())
	}
	_, err := b.log.Truncate(4)
	require.NoError(t, err)
	require.Len(t, b.log.Producers(), 1, "truncating the reset restores the producers")
	b.append(Build(Spec{Base: 4, Count: 1, Producer: 11, Txn: true}))
	b.append(withOffsetAndEpoch(batch.MirrorPIDReset(7, 1, "src"), 5, 7))
	b.crash()
	require.Empty(t, b.log.OpenTransactions(), "a reset aborts open transactions")
	got, err := b.log.AbortedTxns(0, 6)
	require.NoError(t, err)
	require.Equal(t, []persistence.AbortedTxn{{ProducerID: 11, FirstOffset: 4, LastOffset: 5, LastStableOffset: 6}},
		got)
}

// requireRetries checks that the batches of producer 10 with these sequences are duplicates at these offsets,
// also after restarts.
func requireRetries(t *testing.T, b *fixture, offsets map[int32]int64) {
	t.Helper()
	for _, restart := range []func(){func() {}, b.crash, b.reopen, b.crash} {
		restart()
		for sequence, offset := range offsets {
			var dup *persistence.DuplicateError
			require.ErrorAs(t, b.log.CheckProducer(buildHeader(t, Spec{Count: 1, Producer: 10, Seq: sequence})), &dup,
				"sequence %d", sequence)
			require.Equal(t, offset, dup.FirstOffset, "sequence %d", sequence)
		}
	}
}

func testRetriesAcrossPIDReset(t *testing.T, h Harness) {
	t.Helper()
	b := newFixture(t, h, small)
	write := func(sequence int32) { b.append(Build(Spec{Base: b.log.End(), Count: 1, Producer: 10, Seq: sequence})) }
	reset := func() { b.append(withOffsetAndEpoch(batch.MirrorPIDReset(0, 1, "src"), b.log.End(), 0)) }
	check := func(s Spec) error { return b.log.CheckProducer(buildHeader(t, s)) }
	for sequence := range int32(6) {
		write(sequence)
	}
	requireRetries(t, b, map[int32]int64{1: 1, 2: 2, 3: 3, 4: 4, 5: 5})

	b.append(Build(Spec{Base: 6, Count: 1, Producer: 11, Txn: true}))
	reset()
	requireRetries(t, b, map[int32]int64{1: 1, 2: 2, 3: 3, 4: 4, 5: 5})
	require.NoError(t, check(Spec{Count: 1, Producer: 11}), "a transactional producer is forgotten")
	require.NoError(t, check(Spec{Count: 1, Producer: 10, Seq: 5, Txn: true}))
	require.NoError(t, check(Spec{Count: 1, Producer: 10, Seq: 5, ProducerEpoch: 1}))
	require.NoError(t, check(Spec{Count: 1, Producer: 10, Seq: 0}), "a batch that is not remembered is never rejected")

	b.append(batch.WithRetiredProducer(Build(Spec{Base: 8, Count: 1, Producer: 10, Seq: 6})))
	requireRetries(t, b, map[int32]int64{5: 5, 6: 8})
	require.Empty(t, b.log.Producers(), "a repeated stop must find no reason for another marker")
	require.NoError(t, check(Spec{Count: 1, Producer: 10, Seq: 20}), "the batches before it were not copied")

	write(20)
	requireRetries(t, b, map[int32]int64{5: 5, 6: 8, 20: 9})
	require.ErrorIs(t, check(Spec{Count: 1, Producer: 10, Seq: 22}), persistence.ErrOutOfOrderSequence)

	_, err := b.log.Truncate(5)
	require.NoError(t, err)
	reset()
	requireRetries(t, b, map[int32]int64{4: 4})
	require.NoError(t, check(Spec{Count: 1, Producer: 10, Seq: 5}), "a batch that was removed must be written again")

	write(0) // in a chain, the cluster that wrote the marker has issued the ID again
	require.NoError(t, check(Spec{Count: 1, Producer: 10, Seq: 1}))
	reset()
	requireRetries(t, b, map[int32]int64{0: 6})
	reset()
	require.NoError(t, check(Spec{Count: 1, Producer: 10, Seq: 0}), "a producer outlasts only one marker")
}
