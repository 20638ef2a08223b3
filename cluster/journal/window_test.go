package journal

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

// Proposers share one limit on bytes in flight. Even if a stalled proposer has used up that limit,
// the others can still send one message at a time.
func TestProposersShareInFlightLimit(t *testing.T) {
	const size = 1000
	w := NewWindow(3 * size)
	add := func(p *Proposer, n int) {
		for i := range n {
			p.Add(Entry{
				Key: messages.PartitionKey{TopicID: messages.TopicID{1}, Partition: int32(i)},
				Op:  Operation{Kind: OpAppend, Batches: make([]byte, size-200)},
			})
		}
	}
	next := func(p *Proposer) (uint64, bool) {
		number, _, ok := p.Next()
		return number, ok
	}
	options := ProposerOptions{GatherBytesMax: 1, Window: w}
	stuck := NewProposer(Author{Node: 1}, options)
	other := NewProposer(Author{Node: 1}, options)
	add(stuck, 10)
	add(other, 10)
	sent := 0
	for _, ok := next(stuck); ok; _, ok = next(stuck) {
		sent++
	}
	require.Equal(t, 3, sent)
	require.Positive(t, stuck.Starved())
	require.False(t, w.Fits(stuck.Starved()))
	for range 3 {
		number, ok := next(other)
		require.True(t, ok, "a proposer with nothing in flight may always send")
		_, ok = next(other)
		require.False(t, ok)
		require.Positive(t, other.Starved())
		other.Acked(number, 1)
	}
	for number := uint64(1); number <= 3; number++ {
		stuck.Acked(number, number)
	}
	require.Zero(t, w.Used())
	_, ok := next(other)
	require.True(t, ok)
	require.Zero(t, other.Starved())
	_, ok = next(other)
	require.True(t, ok, "there is room again")
}
