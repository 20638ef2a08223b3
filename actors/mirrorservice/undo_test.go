package mirrorservice

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/persistence/metadata"
)

func TestRefusedUndoDoesNotClaimThatTheSourceLacksReturnedRecords(t *testing.T) {
	row := messages.PlannedStart{Topic: "t", TruncateTo: 5, Reason: "the source lacks 3 records"}
	topic := &metadata.Topic{}
	require.ErrorContains(t, refuseUndo(topic, row), row.Reason)

	topic.Start.AfterReturn = true
	err := refuseUndo(topic, row)
	require.ErrorContains(t, err, "from offset 5, or has them with other leader epochs")
	require.ErrorContains(t, err, "kagami mirror start --force")
}
