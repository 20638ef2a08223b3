package failover

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/fsm/cycle"
	"kagami/fsm/protection"
	"kagami/messages"
)

func TestTopicsMoveOnlyToTheNamedCluster(t *testing.T) {
	m := client.MirrorStatus{
		Source: "a:1",
		Target: &protection.Target{Address: "c:1,c:2", Phase: messages.TargetFeeding},
		Return: &protection.Return{Address: "a:1", Phase: messages.TargetFeeding, Topics: []string{"returning"}},
		Topics: []client.TopicStatus{{Name: "fed", State: cycle.Fed}},
	}
	for _, state := range []cycle.State{cycle.Moving, cycle.OnKagami, cycle.OnTarget, cycle.Returning} {
		stopped := client.Exposure{Status: protection.FailedOver}
		m.Topics = append(m.Topics, client.TopicStatus{Name: string(state), State: state, Exposure: stopped})
	}
	list := messages.ParseList
	all := route{moves: list("fed,moving,on-kagami,on-target"), arrived: list("returning")}
	for to, want := range map[string]route{
		"":    all,
		"c:2": {moves: list("fed,moving,on-target"), stay: list("on-kagami,returning")},
		"a:1": {arrived: list("fed"), stay: list("moving,on-kagami,on-target,returning")},
		thisCluster: {
			refused: list("fed"), moves: list("on-kagami"), arrived: all.arrived, stay: list("moving,on-target"),
		},
	} {
		require.Equal(t, want, planRoute(m, to, false), to)
	}
	require.Equal(t, all, planRoute(m, thisCluster, true))
	m.Topics[len(m.Topics)-1].State = cycle.SwitchingBack
	require.Equal(t, list("returning"), planRoute(m, "", false).stay, "it is no longer writable here")
}

func TestLateFailoverHasNothingToDoUnlessThatWouldMislead(t *testing.T) {
	find := func(o Options, state cycle.State, facts cycle.Facts) *Report {
		m := client.MirrorStatus{Source: "a:1", Cycle: cycle.Positions{
			"t": {State: state, Facts: facts}, "old": {State: cycle.OnTarget, Facts: cycle.Retired},
		}}
		for name, p := range m.Cycle {
			stopped := client.Exposure{Status: protection.FailedOver}
			m.Topics = append(m.Topics, client.TopicStatus{Name: name, State: p.State, Exposure: stopped})
		}
		return (&operation{Options: o, selected: m}).findLateRepetition()
	}
	require.Equal(t, "a:1", find(Options{}, cycle.Returned, 0).Target)
	require.Equal(t, []string{"t"}, find(Options{ToKagami: true}, cycle.ReturnReady, 0).Unchanged)
	require.Nil(t, find(Options{}, cycle.Returned, cycle.SourceDown))
	require.Nil(t, find(Options{ToKagami: true}, cycle.Returned, 0))
	require.Nil(t, find(Options{}, cycle.SwitchingBack, 0))
	require.Nil(t, find(Options{}, cycle.Moving, 0))
}
