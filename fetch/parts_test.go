package fetch

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func idlePartition(n int32) *partition {
	return newPartition(Assignment{
		TopicPartition: messages.TopicPartition{Topic: "t", Partition: n}, Sink: idleSink{},
	}, 1<<20)
}

func TestPartitionSetReportsEachChangeOnce(t *testing.T) {
	wake := newWakeup()
	set := newPartitionSet(NewBudget(1), wake)
	first := idlePartition(0)
	second := idlePartition(1)
	third := idlePartition(2)
	require.NoError(t, set.add(first))
	require.NoError(t, set.add(second))
	order, _, _ := set.takeChanges(nil)
	require.ElementsMatch(t, []*partition{first, second}, order)

	wake.discard()
	set.evict(first, Failed{})
	require.Len(t, wake, 1, "an eviction wakes the fetch loop")
	require.NoError(t, set.add(third))
	order, removed, changed := set.takeChanges(order)
	require.True(t, changed)
	require.Equal(t, []*partition{second, third}, order)
	require.Equal(t, []messages.TopicPartition{first.tp}, removed)
	require.Equal(t, 2, set.len())

	_, removed, changed = set.takeChanges(order)
	require.False(t, changed)
	require.Empty(t, removed)

	require.True(t, set.close())
	require.False(t, set.close())
	require.Zero(t, set.len())
	require.ErrorIs(t, set.add(idlePartition(3)), ErrClosed)
}

func TestAppenderPoolLimitsItsGoroutinesAndReleasesMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const partitions, size = 5, 100
		budget := NewBudget(1 << 20)
		started := make(chan struct{}, partitions)
		finish := make(chan struct{})
		pool := newAppenderPool(WorkerConfig{Appenders: 1, AppendersMax: 2, Budget: budget}, newWakeup(),
			func(context.Context, *partition, queuedResponse) {
				started <- struct{}{}
				<-finish
			})
		for n := range int32(partitions) {
			p := idlePartition(n)
			taken, _ := p.enqueue(queuedResponse{
				offset: 1, refetchLast: true, response: PartitionResponse{Batches: make([]byte, size)},
			}, frameBytesMax)
			require.True(t, taken)
			budget.Take(size)
			pool.schedule(t.Context(), p)
		}
		synctest.Wait()
		require.Len(t, started, 2)
		require.Equal(t, 3*size, pool.waitingBytes())
		require.Equal(t, partitions*size, pool.backlog())

		close(finish)
		pool.wait()
		require.Len(t, started, partitions)
		require.Zero(t, pool.backlog())
		require.Zero(t, budget.Used())
	})
}
