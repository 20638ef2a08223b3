package failover

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestUnfinishedHandoverIsNotSaidToAcceptWrites(t *testing.T) {
	topics := []messages.TargetTopic{
		{Name: "moved", Stage: messages.TargetReleased}, {Name: "moving", Stage: messages.TargetReleasing},
	}
	require.Contains(t, explainTaken(topics, []string{"moved"}), "the target accepts writes")
	require.Contains(t, explainTaken(topics, []string{"moved", "moving"}), "may already have unlocked")
}
