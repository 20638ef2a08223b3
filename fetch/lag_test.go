package fetch

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func timingAt(second int64) fetchTiming {
	return fetchTiming{sent: time.Unix(second, 0), received: time.Unix(second, 5e8)}
}

func TestCompleteAtAdvancesWhileLagIsNeverZero(t *testing.T) {
	// The source gains one record per second, and the mirror trails by this many records.
	for _, behind := range []int64{1, 10, 5000} {
		l := NewLag()
		for second := int64(1); second < 4*behind; second++ {
			l.observeProcessed(timingAt(second), second, max(0, second-behind))
			if second <= behind {
				require.Zero(t, l.Snapshot().Progress.CompleteAt)
				continue
			}
			require.LessOrEqual(t, l.Snapshot().Progress.CompleteAt/1000, second-behind)
			require.GreaterOrEqual(t, l.Snapshot().Progress.CompleteAt/1000, second-behind-behind/10)
			require.Less(t, len(l.samples), 200)
		}
	}
}

func TestOmittedPartitionIsCompleteOnlyAfterItsRecordsAreAppended(t *testing.T) {
	l := NewLag()
	l.observeProcessed(timingAt(1), 10, 10)
	require.True(t, l.observeUnchanged(timingAt(2), 10))
	l.observeReceived(timingAt(3), 15)
	require.False(t, l.observeUnchanged(timingAt(4), 15))
	require.Equal(t, int64(5), l.Snapshot().Lag)
	require.Equal(t, int64(2), l.Snapshot().Progress.CompleteAt/1000)
	l.observeProcessed(timingAt(3), 15, 15)
	require.Equal(t, int64(3), l.Snapshot().Progress.CompleteAt/1000)
}
