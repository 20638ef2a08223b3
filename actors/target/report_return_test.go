package target

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm/feed"
	"kagami/fsm/plan"
	"kagami/messages"
	"kagami/persistence/metadata"
)

func TestReturnIsNotReadyAfterItsPasswordHasChanged(t *testing.T) {
	back := &metadata.Target{Target: messages.Target{
		Phase: messages.TargetFeeding, Topics: []messages.TargetTopic{{Name: "t"}},
		Return: &messages.Return{},
	}}
	reportAfter := func(login plan.Listener) (feed.Status, messages.TargetReport) {
		login.Role = plan.RunningBroker
		survey := &plan.Survey{Operation: plan.Feed, Fed: &back.Target, Listeners: []plan.Listener{login}}
		seen := observations{findings: plan.Judge(survey), doubt: survey.Doubt()}
		status := seen.addTo(feed.Status{Return: feed.ReturnStatus{Ready: true}}, back)
		var report messages.TargetReport
		addCopies(&report, status.Return, seen, back)
		return status, report
	}

	_, report := reportAfter(plan.Listener{})
	require.True(t, report.Ready)

	status, report := reportAfter(plan.Listener{Err: "wrong password", Refused: true})
	require.True(t, status.Return.Ready, "one failure raises no alarm")
	require.False(t, report.Ready, "but the switchover waits")
	require.Contains(t, report.Problem, "wrong password")

	status, _ = reportAfter(plan.Listener{Err: "wrong password", Refused: true, Lasted: time.Minute})
	require.False(t, status.Return.Ready)
	require.Contains(t, status.Problem, "give kagami reverse the new settings")
}
