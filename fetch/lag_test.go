package fetch

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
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

func TestWindowAdvancesWhileLagIsNeverZero(t *testing.T) {
	for _, behind := range []int64{1, 10, 5000} {
		l := NewLag()
		for second := int64(1); second < 4*behind; second++ {
			l.Cover(time.Unix(second, 0), RoundEnd{Round: second * 1000, ValidAt: second * 1000, Offset: second}, nil)
			l.observeProcessed(timingAt(second), second, max(0, second-behind))
			covered := l.Snapshot().Progress.CoveredAt / 1000
			require.LessOrEqual(t, covered, max(0, second-behind))
			require.GreaterOrEqual(t, covered, second-behind-behind/5)
		}
		require.Less(t, len(l.coverage.pending), 300)
	}
}

func TestFormerLeaderDoesNotCoverARound(t *testing.T) {
	l := NewLag()
	l.observeProcessed(timingAt(2), 10, 10)
	require.Zero(t, l.Cover(time.Unix(2, 0), RoundEnd{Round: 1000, ValidAt: 1000, Offset: 10, Epoch: 1}, nil))
	l.observeProcessed(timingAt(3), 10, 10)
	require.Zero(t, l.Snapshot().Progress.CoveredAt)
	current := timingAt(4)
	current.epoch = 1
	l.observeProcessed(current, 10, 10)
	require.Equal(t, int64(1000), l.Snapshot().Progress.CoveredAt)
}

func TestReplacementEndsWhenTheCopyHasCaughtUp(t *testing.T) {
	for name, lastHW := range map[string]int64{"idle source": 20, "busy source": 30} {
		lag := NewLag()
		now := time.Now()
		timing := fetchTiming{sent: now, received: now}
		replacement := messages.Replacement{Since: 1, End: 10}
		lag.Update(now, func(p *messages.Progress) { p.Replacement = replacement })
		lag.observeProcessed(timing, 20, 15)
		require.Equal(t, replacement, lag.Snapshot().Progress.Replacement, name)
		lag.observeProcessed(timing, lastHW, 20)
		require.Zero(t, lag.Snapshot().Progress.Replacement, name)
	}
}
