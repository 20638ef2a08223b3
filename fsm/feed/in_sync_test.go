package feed

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm/protection"
)

func (s *simulation) inSyncAt() int64 {
	var times []int64
	for _, row := range s.feed.Progress(guestID) {
		times = append(times, row.InSyncAt)
	}
	return slices.Min(times)
}

func TestHostThatIsDownIsOnlyANoteWhileTheHandoverCouldFinish(t *testing.T) {
	s := fed(t)
	require.Zero(t, *s.decision.Status.UnderReplicated)
	s.kafka.setFenced(3, true)
	s.run(2 * StalledAfter)
	status := s.decision.Status
	note, _ := protection.Find(status.Findings, protection.KindTargetOutOfSync)
	require.Contains(t, note.Text, "out of sync: broker 3)")
	require.False(t, slices.ContainsFunc(status.Findings, func(f protection.Finding) bool { return f.Risk }))
	require.Empty(t, status.Stuck)
	require.Equal(t, len(s.feed.Progress(guestID)), *status.UnderReplicated)
	require.Zero(t, s.inSyncAt())
	s.startHost(3)
	s.await("all hosts in sync", func() bool { return s.inSyncAt() > 0 })
	require.Zero(t, *s.decision.Status.UnderReplicated)
}

func TestSilentHostInTheISRIsNotConfirmedAsInSync(t *testing.T) {
	s := fed(t)
	s.slowDown(results, 3)
	silentSince := s.now
	s.run(5 * time.Second)
	require.Zero(t, *s.decision.Status.UnderReplicated)
	require.LessOrEqual(t, s.inSyncAt(), silentSince.UnixMilli())
}

func TestNothingIsKnownAboutTheHostsWithoutAFreshView(t *testing.T) {
	s := fed(t)
	s.cutOff = true
	s.run(2 * ViewAgeMax)
	require.Nil(t, s.decision.Status.UnderReplicated)
	require.Zero(t, s.inSyncAt())
}
