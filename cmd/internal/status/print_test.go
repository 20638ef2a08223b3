package status

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/internal/protection"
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
