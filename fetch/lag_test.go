package fetch

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func exchangeAt(second int64) exchange {
	return exchange{sent: time.Unix(second, 0), received: time.Unix(second, 5e8)}
}

func TestCompleteAtAdvancesWhileLagIsNeverZero(t *testing.T) {
	for _, behind := range []int64{1, 10, 5000} { // The source receives one record per second.
		l := NewLag()
		for second := int64(1); second < 4*behind; second++ {
			l.observeProcessed(exchangeAt(second), second, max(0, second-behind))
			if second <= behind {
				require.Zero(t, l.Snapshot().Progress.CompleteAt)
				continue
			}
			require.LessOrEqual(t, l.Snapshot().Progress.CompleteAt/1000, second-behind)
			require.GreaterOrEqual(t, l.Snapshot().Progress.CompleteAt/1000, second-behind-behind/10)
			require.Less(t, len(l.targets), 200)
		}
	}
}

func TestOmittedPartitionIsCompleteOnlyAfterItsRecordsAreAppended(t *testing.T) {
	l := NewLag()
	l.observeProcessed(exchangeAt(1), 10, 10)
	require.True(t, l.confirm(exchangeAt(2), 10))
	l.observeReceived(exchangeAt(3), 15)
	require.False(t, l.confirm(exchangeAt(4), 15))
	require.Equal(t, int64(5), l.Snapshot().Lag)
	require.Equal(t, int64(2), l.Snapshot().Progress.CompleteAt/1000)
	l.observeProcessed(exchangeAt(3), 15, 15)
	require.Equal(t, int64(3), l.Snapshot().Progress.CompleteAt/1000)
}
