package e2e

import (
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/require"
)

func rawBatch(base int64, records int32, fill byte) []byte {
	b := make([]byte, headerSize+10)
	binary.BigEndian.PutUint64(b, uint64(base))
	binary.BigEndian.PutUint32(b[posLength:], uint32(len(b)-batchOverhead))
	binary.BigEndian.PutUint32(b[posLastDelta:], uint32(records-1))
	binary.BigEndian.PutUint32(b[posCount:], uint32(records))
	b[len(b)-1] = fill
	return b
}

func TestSplitBatchesReturnsOnlyCompleteBatches(t *testing.T) {
	two := append(rawBatch(5, 3, 1), rawBatch(8, 1, 1)...)
	rows := []struct {
		name string
		in   []byte
		want []int64 // base offsets of the batches that splitBatches should return
		err  string
	}{
		{name: "nothing"},
		{name: "two", in: two, want: []int64{5, 8}},
		{name: "partial last batch", in: two[:len(two)-1], want: []int64{5}},
		{name: "partial last header", in: two[:len(two)/2+8], want: []int64{5}},
		{name: "too small", in: make([]byte, 100), err: "batch of 12 bytes"},
	}
	for _, row := range rows {
		t.Run(row.name, func(t *testing.T) {
			batches, err := splitBatches(row.in)
			if row.err != "" {
				require.ErrorContains(t, err, row.err)
				return
			}
			require.NoError(t, err)
			var got []int64
			for _, b := range batches {
				got = append(got, b.Base)
			}
			require.Equal(t, row.want, got)
		})
	}
	one, err := splitBatches(rawBatch(5, 3, 1))
	require.NoError(t, err)
	other, err := splitBatches(rawBatch(5, 3, 2))
	require.NoError(t, err)
	require.NotEqual(t, one[0], other[0], "one different byte")
	require.Equal(t, int64(7), one[0].Last)
}
