package guest

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
)

func TestTailHasOnlyBatchesThatThisClusterLacks(t *testing.T) {
	const hostEpoch, localEpoch, copyEpoch, producer = 1, 2, 3, 5
	place := func(b []byte, offset int64, epoch int32) []byte {
		batch.SetOffsetAndEpoch(b, offset, epoch)
		return b
	}
	record := func(offset int64, epoch int32, value string) []byte {
		return place(batch.Append(nil, batch.Props{ProducerID: producer, Attributes: batch.AttrTransactional},
			batch.Record{Value: []byte(value)}), offset, epoch)
	}
	copied := func(b []byte) []byte {
		h, _ := batch.ParseHeader(b)
		b = place(slices.Clone(b), h.BaseOffset, copyEpoch)
		batch.SetProducerID(b, producer^messages.ProducerMask(messages.TopicID{1}, messages.TopicID{2}))
		return b
	}
	// Retention has removed offset 9 here, and compaction offset 12.
	local := map[int64][]byte{
		10: record(10, localEpoch, "a"), 11: place(batch.CommitMarker(producer, 0, 0, 0), 11, localEpoch),
		13: record(13, localEpoch, "b"),
	}
	expired := copied(record(9, localEpoch, "old"))
	compacted := copied(record(12, localEpoch, "old"))
	for _, tc := range []struct {
		name         string
		theirs, want [][]byte
		epochs       []int32
	}{
		{"copies", [][]byte{copied(local[10]), copied(local[11]), copied(local[13])}, nil, nil},
		{
			"own records after a copy",
			[][]byte{copied(local[10]), record(13, hostEpoch, "x"), record(14, hostEpoch, "y")},
			[][]byte{record(13, hostEpoch, "x"), record(14, hostEpoch, "y")}, nil,
		},
		{
			"expired copy keeps its marker", [][]byte{expired, copied(local[10]), copied(local[11]), copied(local[13])},
			[][]byte{expired, copied(local[11])}, nil,
		},
		{"copy that compaction has replaced", [][]byte{compacted, copied(local[13])}, nil, []int32{copyEpoch}},
		{
			"own record in a gap", [][]byte{record(12, hostEpoch, "x")}, [][]byte{record(12, hostEpoch, "x")},
			[]int32{copyEpoch},
		},
		{
			"copy of a record that was lost here", [][]byte{record(13, copyEpoch, "x")},
			[][]byte{record(13, copyEpoch, "x")}, []int32{copyEpoch},
		},
	} {
		filter := tailFilter{Tail: Tail{To: 15, LocalStart: 10, LocalEnd: 14, CompactedEpochs: tc.epochs},
			open: map[int64]int64{}, read: func(offset int64) ([]byte, error) {
				for local[offset] == nil {
					offset++
				}
				return local[offset], nil
			}}
		missing, _, err := filter.missing(slices.Concat(tc.theirs...))
		require.NoError(t, err)
		require.Equal(t, string(slices.Concat(tc.want...)), string(missing), tc.name)
	}
}

// A failover has aborted the transaction that began at offset 1, and the target has committed it afterwards.
func TestTailHasTheWholeTransactionThatOnlyTheTargetCommitted(t *testing.T) {
	var theirs [][]byte
	for offset, producer := range []int64{5, 5, 6, 5} {
		theirs = append(theirs, batch.Append(nil,
			batch.Props{ProducerID: producer, Attributes: batch.AttrTransactional}, batch.Record{Value: []byte("v")}))
		batch.SetOffsetAndEpoch(theirs[offset], int64(offset), 1)
	}
	commit := batch.CommitMarker(5, 0, 0, 0)
	batch.SetOffsetAndEpoch(commit, 4, 1)
	tail := Tail{From: 4, To: 5, DivergedAt: 4, LocalEnd: 4, Aborted: map[int64]int64{5: 1}}
	require.EqualValues(t, 1, tail.start())
	filter := tailFilter{
		Tail: tail, open: map[int64]int64{}, read: func(offset int64) ([]byte, error) { return theirs[offset], nil },
	}
	missing, _, err := filter.missing(append(slices.Concat(theirs...), commit...))
	require.NoError(t, err)
	require.Equal(t, slices.Concat(theirs[1], theirs[3], commit), missing)
}

// The local log has deleted everything. It began at offset 1, and the failover was at offset 4, inside a transaction.
func TestTailOmitsWhatWasCopiedAndRemovedSince(t *testing.T) {
	plain := batch.Props{ProducerID: -1}
	transactional := batch.Props{ProducerID: 5, Attributes: batch.AttrTransactional}
	var theirs [][]byte
	for _, props := range []batch.Props{plain, plain, transactional, plain, plain} {
		theirs = append(theirs, batch.Append(nil, props, batch.Record{Value: []byte("v")}))
	}
	theirs = append(theirs, batch.CommitMarker(5, 0, 0, 0))
	for offset, b := range theirs {
		batch.SetOffsetAndEpoch(b, int64(offset), 1)
	}
	saved := map[messages.RemovalReason][]byte{}
	tail := Tail{To: 6, CopiedFrom: 1, DivergedAt: 4, LocalStart: 100, LocalEnd: 100}
	require.NoError(t, tail.split(func(f *tailFilter, r messages.Removal) (err error) {
		saved[r.Reason], _, err = f.missing(slices.Concat(theirs[f.start():]...))
		return err
	}))
	require.Equal(t, slices.Concat(theirs[1:4]...), saved[messages.RemovalTargetRecopy])
	require.Equal(t, slices.Concat(theirs[0], theirs[2], theirs[4], theirs[5]), saved[messages.RemovalTargetTail])
}

func TestTailHasTheBatchInWhichTheLogOfTheTargetStarts(t *testing.T) {
	theirs := batch.Append(nil, batch.Props{ProducerID: -1}, batch.Record{}, batch.Record{})
	filter := tailFilter{Tail: Tail{From: 1, To: 2, HostStart: 1, DivergedAt: 1}, open: map[int64]int64{}}
	missing, _, err := filter.missing(theirs)
	require.NoError(t, err)
	require.Equal(t, theirs, missing)
}
