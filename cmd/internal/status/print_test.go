package status

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/fsm/cycle"
	"kagami/fsm/protection"
)

func TestTopicThatWaitsForTheTargetHasNotFailedOver(t *testing.T) {
	stopped := client.Exposure{Status: protection.FailedOver, Lag: -1, RPOMillis: -1}
	m := client.MirrorStatus{
		Topics:   []client.TopicStatus{{Name: "moved", Exposure: stopped}, {Name: "refused", Exposure: stopped}},
		Findings: []protection.Finding{{Kind: protection.KindTargetPending, Risk: true, Topics: []string{"refused"}}},
	}
	var out strings.Builder
	require.NoError(t, Print(&out, m, Options{}))
	require.Regexp(t, `\nmoved .* failed over\nrefused .* stopped, not writable yet\n`, out.String())
}

func TestPartialReturnWithATopicOfNoMirror(t *testing.T) {
	m := client.MirrorStatus{
		Exposure:  client.Exposure{Status: protection.CatchingUp},
		Situation: protection.Situation{Name: protection.ReadyToSwitch},
		Topics:    []client.TopicStatus{{Name: "stays", Exposure: client.Exposure{Status: protection.Protected}}},
		Return:    &protection.Return{Topics: []string{"own", "unselected"}},
		Cycle:     cycle.Positions{"own": {State: cycle.ReturnReady}},
	}
	m.AddReturning()
	require.Len(t, m.Topics, 2)
	require.Equal(t, cycle.ReturnReady, m.Topics[0].State)
	var out strings.Builder
	require.NoError(t, Print(&out, m, Options{}))
	require.Contains(t, out.String(), "is partly failed over: ready to switch over.")
	require.Regexp(t, `\nown +- .* failed over\n`, out.String())
}
