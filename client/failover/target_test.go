package failover

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/fsm/cycle"
	"kagami/fsm/protection"
	"kagami/messages"
)

func stuckTarget() *protection.Target {
	return &protection.Target{
		Address: "c:9092", Phase: messages.TargetFeeding, Stuck: []string{"t"}, Problem: "it is down",
	}
}

func TestWaiverDoesNotLetASwitchoverStopForAStuckTarget(t *testing.T) {
	m := client.MirrorStatus{
		Target: stuckTarget(), Findings: []protection.Finding{{Kind: protection.KindTargetISR, Waived: true}},
	}
	require.Equal(t, []string{"the target c:9092 cannot take over t: it is down"}, standbyBlockers(m))
	m.Target.Stuck = nil
	require.Empty(t, standbyBlockers(m))
}

func TestSwitchoverDoesNotStopWithoutTheCoordinatorsReport(t *testing.T) {
	require.NotEmpty(t,
		standbyBlockers(client.MirrorStatus{Situation: protection.Situation{Name: protection.StatusUnknown}}))
}

func TestStallIsDescribedWithBothChoices(t *testing.T) {
	require.Regexp(t, "it is down. Repair the target.* --to kagami",
		DescribeStall(client.MirrorStatus{Target: stuckTarget()}))
}

func TestStallAfterTheUnlockDoesNotOfferThisCluster(t *testing.T) {
	m := client.MirrorStatus{Target: stuckTarget(), Cycle: cycle.Positions{"t": {State: cycle.Releasing}}}
	require.NotContains(t, DescribeStall(m), "--to kagami")
}

func TestOnlyALastingStallIsAnnouncedAndOnlyOnce(t *testing.T) {
	var watch stallWatch
	var due []bool
	now := time.Unix(1, 0)
	for _, target := range []*protection.Target{stuckTarget(), nil, stuckTarget(), stuckTarget(), stuckTarget()} {
		now = now.Add(stallPatience)
		due = append(due, watch.isDue(target, now))
	}
	require.Equal(t, []bool{false, false, false, true, false}, due)
}

func TestSwitchoverDoesNotStopAfterOneFailedLogin(t *testing.T) {
	m := client.MirrorStatus{Target: &protection.Target{Phase: messages.TargetFeeding, Doubt: "a login has failed"}}
	require.Equal(t, []string{"a login has failed"}, standbyBlockers(m))
}

func TestFailoverDoesNotWaitForATopicThatAnEarlierMoveTookToTheTarget(t *testing.T) {
	for _, state := range []cycle.State{cycle.Elsewhere, cycle.Returned, cycle.Relocated} {
		m := client.MirrorStatus{Topics: []client.TopicStatus{{Name: "t"}}}
		m.Target = stuckTarget()
		m.Cycle = cycle.Positions{"t": {State: state}}
		require.Empty(t, new(operation).findMoving(t.Context(), m, m), state)
	}
}
