package txn

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages/txns"
)

func TestEvictTakesTheOldestIDsOfTheLongestSeries(t *testing.T) {
	record := func(id string, status txns.Status, updated int64) txns.Record {
		r := stateRecord(status, txns.V2, 0)
		r.ID = id
		r.State.UpdatedMillis = updated
		return r
	}
	records := []txns.Record{
		record("quiet", txns.CompleteCommit, 1), record("sink-0-0", txns.Ongoing, 2),
		record("job2-0-8", txns.CompleteCommit, 3), record("job2-0-9", txns.CompleteCommit, 4),
	}
	for i := range int64(5) {
		records = append(records, record(fmt.Sprint("sink-0-", 1+i), txns.CompleteCommit, 10+i))
	}
	f := newFixture(t, records...)
	evict := func(now int64, times int) []string {
		for range times {
			f.applyEffects(f.c.Evict(now))
		}
		return slices.Sorted(maps.Keys(f.c.ids))
	}
	require.Len(t, evict(evictIdleMillis, 9), len(records), "all were used a moment ago")
	require.Equal(t, []string{"job2-0-8", "job2-0-9", "quiet", "sink-0-0", "sink-0-4", "sink-0-5"}, evict(60_000, 3))
	require.Equal(t, []string{"job2-0-9", "quiet", "sink-0-0", "sink-0-5"}, evict(60_000, 9))
	require.Equal(t, []string{"job2-0-9", "sink-0-0", "sink-0-5"}, evict(2*evictNewestIdleMillis, 1))
}

func TestSeriesOf(t *testing.T) {
	for id, want := range map[string]string{
		"sink-3-1042": "sink", "job2-0-1": "job2", "app-0e8f7c1a-3b2d-4abc-beef-0123456789ab-1": "app",
		"orders": "orders",
	} {
		require.Equal(t, want, seriesOf(id))
	}
}
