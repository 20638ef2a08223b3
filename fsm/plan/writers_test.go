package plan

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func clients(c Clients) change { return topic(func(t *Topic) { t.Clients = c }) }
func lockOut(s *Survey)        { s.LockOutWriters = true }

func TestSurveyWatchesLongerTheMoreItDoubts(t *testing.T) {
	began := time.UnixMilli(1_000_000)
	justBack := clients(Clients{MayReconnect: true})
	for name, c := range map[string]struct {
		change change
		want   time.Duration // after WatchMin
	}{
		"after a switchover":       {clients(Clients{}), 0},
		"long after a failover":    {clients(Clients{MayReconnect: true, ReachableFor: time.Minute}), 0},
		"the cluster is just back": {justBack, 12 * time.Second},
		"writers have stopped":     {clients(Clients{Active: true, IdleFor: 10 * time.Second}), 20 * time.Second},
		"too slow to wait for":     {clients(Clients{Active: true, Pause: time.Minute}), 0},
		"a recent record":          {log(Log{NewestAt: began.UnixMilli() - 5000}), 7 * time.Second},
		"a record from the future": {log(Log{NewestAt: began.UnixMilli() * 2}), 12 * time.Second},
		"a writer was found":       {both(justBack, log(Log{Written: true})), 0},
		"writers are locked out":   {both(justBack, lockOut), 0},
		"the topic is locked":      {both(justBack, topic(func(t *Topic) { t.Locked = true })), 0},
	} {
		s := healthy(Reverse)
		c.change(s)
		require.GreaterOrEqual(t, s.WatchLeft(began, began), WatchMin, name)
		require.Equal(t, c.want, s.WatchLeft(began, began.Add(WatchMin)), name)
		require.Zero(t, s.WatchLeft(began, began.Add(watchMax)), name)
	}
}

func TestOnlyItsOwnOptionOverridesTheRefusalOfWriters(t *testing.T) {
	s := healthy(Reverse)
	s.Topics[0].Log.Written = true
	verdict, _ := Report(s)
	require.True(t, verdict.Writers)
	require.False(t, verdict.Allows(RiskKinds(), true))
	lockOut(s)
	verdict, _ = Report(s)
	require.True(t, verdict.Allows(nil, false))
}
