package cli

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/fsm/protection"
)

func TestRollbackCountIsProvisionalUntilTheOutageIsKnown(t *testing.T) {
	var m client.MirrorStatus
	require.Contains(t, describeRollback(m), "0 copied records at the last count")
	m.Findings = []protection.Finding{{Kind: protection.KindSourceDown}}
	require.Equal(t, "0 copied records", describeRollback(m))
}
