package client

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/wire"
)

func TestReplacedLogsAreFoundWhateverTheReasonSays(t *testing.T) {
	all, err := messages.CompilePatterns([]string{".*"})
	require.NoError(t, err)
	for sent, want := range map[string]protection.Kind{
		"incomplete": protection.KindReplaced,
		"restorable": protection.KindRecopying,
	} {
		p := toDescribedPartition(1, "orders", &wire.DescribeClusterMirrorsResponsePartitionDetail{
			Protection: "at risk", ProtectionReason: "in the words of another release", Replacement: sent,
		})
		found := findReplaced([]DescribedPartition{p}, all)
		require.Len(t, found, 1)
		require.Equal(t, want, found[0].Kind)
		require.Equal(t, []string{"orders"}, found[0].Topics)
	}
}
