package targetcli

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestConsentIsOfferedOnlyIfItSuffices(t *testing.T) {
	v := messages.Verdict{
		Risks:    []messages.PlanRisk{{Kind: "group-members"}},
		Refusals: []string{"orders is unrelated"}, Replaceable: []string{"orders"},
	}
	require.Equal(t, []string{"--accept-risks", "group-members", "--replace", "orders"}, ConsentOptions(v))
	v.Refusals = append(v.Refusals, "producers are writing")
	require.Empty(t, ConsentOptions(v))
}
