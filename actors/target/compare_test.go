package target

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages/batch"
)

func TestProbeCacheReturnsWhatTheBrokerWould(t *testing.T) {
	fetches := 0
	onBroker := func(offset int64) []byte { // a compacted log, which has every tenth offset
		b := batch.Single(0, nil, []byte("value"))
		batch.SetOffsetAndEpoch(b, (offset+9)/10*10, 1)
		return b
	}
	cache := probeCache{fetch: func(offset int64, _ int32) ([]byte, error) {
		fetches++
		return onBroker(offset), nil
	}}
	for _, offset := range []int64{15, 20, 17, 21, 10, 15, 30} {
		read, err := cache.read(offset, 1)
		require.NoError(t, err)
		require.Equal(t, onBroker(offset), read, offset)
		clear(read) // as a rewrite changes it
	}
	require.Equal(t, 3, fetches)

	_, err := cache.read(15, 1024)
	require.NoError(t, err)
	require.Equal(t, 4, fetches, "a longer read needs the later batches too")
}

func TestProbeCacheReadsSmallBatchesTogether(t *testing.T) {
	var log [][]byte
	for offset := range int64(5) {
		log = append(log, batch.Single(0, nil, []byte("value")))
		batch.SetOffsetAndEpoch(log[offset], offset, 1)
	}
	var fetched []int64
	cache := probeCache{fetch: func(offset int64, _ int32) ([]byte, error) {
		fetched = append(fetched, offset)
		read := slices.Concat(log[offset:]...)
		return read[:min(len(read), 3*len(log[0])-1)], nil // the third batch is incomplete
	}}
	for _, offset := range []int64{0, 1, 2, 3, 1} {
		read, err := cache.read(offset, 1)
		require.NoError(t, err)
		require.Equal(t, log[offset], read)
	}
	require.Equal(t, []int64{0, 2}, fetched)
}
