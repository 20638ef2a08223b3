package partition

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/persistence/metadata"
)

func TestFormerSourceThatIsPromotedHasNotLostItsOwnRecords(t *testing.T) {
	id := messages.NewTopicID()
	target := metadata.Target{Target: messages.Target{
		Topics:  []messages.TargetTopic{{Name: "t", TargetID: id}},
		Adopted: []messages.AdoptedTopic{{Name: "t", TargetID: id, CopiedEnds: []messages.CopiedEnd{{Offset: 60}}}},
	}}
	local := &metadata.Topic{Name: "t", Partitions: make([]metadata.Partition, 1)}
	fed := target.StartAfterReversal(local, id, messages.Handover{}).Reversal.Fed[0]
	require.EqualValues(t, 60, unsentRemoval(fed, 0, 62).LostFrom)
	require.EqualValues(t, 50, unsentRemoval(fed, 0, 50).LostFrom, "it was restored from a backup")
	fed.Lineage = []messages.EpochStart{{}}
	require.Zero(t, unsentRemoval(fed, 0, 62).LostFrom, "the logs have been compared")
}
