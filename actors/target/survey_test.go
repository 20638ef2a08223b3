package target

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fetch"
	"kagami/fetch/kraft"
	"kagami/fsm/feed"
	"kagami/fsm/plan"
	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/persistence/metadata"
)

func TestOnlyRunningHostsMustAcceptLogins(t *testing.T) {
	up := []kraft.Endpoint{{}}
	listed := []fetch.Broker{{ID: 1, Host: "c", Port: 1}, {ID: 2, Host: "c", Port: 2}, {ID: 1000, Host: "b", Port: 3}}
	registered := map[int32]kraft.Broker{
		1: {Endpoints: up}, 2: {Endpoints: up, ShuttingDown: true}, 1000: {Endpoints: up, Guest: true},
	}
	want := []plan.Listener{{Address: "c:1", Role: plan.RunningBroker}, {Address: "c:2", Role: plan.DegradedBootstrap}}
	require.Equal(t, want, brokerListeners([]string{"c:2"}, listed, registered))

	delete(registered, 2)
	want[1].Role = plan.Bootstrap
	require.Equal(t, want, brokerListeners([]string{"c:2"}, listed, registered))
}

func TestRefusedLoginMakesTheFedTopicsStuck(t *testing.T) {
	stored := &metadata.Target{Target: messages.Target{
		Topics: []messages.TargetTopic{{Name: "fed"}, {Name: "moved", Stage: messages.TargetReleased}},
	}}
	require.False(t, new(observations).addTo(feed.Status{Checked: true}, stored).Checked)

	refused := plan.Listener{Role: plan.RunningBroker, Err: "wrong password", Refused: true, Lasted: surveyInterval}
	findings := plan.Judge(&plan.Survey{Operation: plan.Feed, Listeners: []plan.Listener{refused}})
	status := (&observations{findings: findings, surveyed: true}).addTo(feed.Status{Checked: true}, stored)
	require.True(t, status.Checked)
	require.Equal(t, []string{"fed"}, status.Stuck)
	require.Contains(t, status.Problem, "wrong password")
	require.Equal(t, protection.KindTargetLoginFails, status.Findings[0].Kind)
}

func TestOnlyAnAdditionWithConsentProceeds(t *testing.T) {
	found := messages.Verdict{Risks: []messages.PlanRisk{{Kind: "r"}}, Losses: []string{"l"}}
	risks := found.RiskKinds()
	for req, want := range map[*messages.TargetRequest]bool{
		{Action: messages.TargetAdd, AcceptRisks: risks, AcceptDataLoss: true}:  true,
		{Action: messages.TargetPlan, AcceptRisks: risks, AcceptDataLoss: true}: false,
		{Action: messages.TargetAdd, AcceptRisks: risks}:                        false,
		{Action: messages.TargetAdd, AcceptDataLoss: true}:                      false,
	} {
		require.Equal(t, want, mayProceed(*req, found), *req)
	}
}

func TestEachClusterKeepsItsLatestDedication(t *testing.T) {
	stored := map[string]string{kraft.KeptDedicated: "C"}
	fed := func(id string, dedicated bool) *metadata.Target {
		return &metadata.Target{Target: messages.Target{ClusterID: id, Dedicated: dedicated}}
	}
	require.Equal(t, []string{"C"}, dedicatedClusters(stored, fed("A", false)))
	require.Equal(t, []string{"C", "A"}, dedicatedClusters(stored, fed("A", true)))
	require.Empty(t, dedicatedClusters(stored, fed("C", false)))
}
