package metadata

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestSnapshotKeepsOnlyTheLatestHandback(t *testing.T) {
	kept := messages.HandbackPartition{TargetPartition: messages.TargetPartition{Topic: "b"}, End: 7}
	applied, err := EmptyImage().Apply(0, []Record{
		HandbackRecord("start", messages.Handback{Mirror: "m", ID: "1"}), HandbackPartitionRecord("m", "start", messages.HandbackPartition{TargetPartition: messages.TargetPartition{Topic: "a"}}),
		HandbackRecord("start", messages.Handback{Mirror: "m", ID: "2"}), HandbackPartitionRecord("m", "joined", kept),
		HandbackRecord("finish", messages.Handback{Mirror: "m", ID: "2", Phase: messages.HandbackVerifying}),
	})
	require.NoError(t, err)
	var snapshot []Record
	applied.New.emitRecords(func(r Record) { snapshot = append(snapshot, r) })
	restored, err := EmptyImage().Apply(0, snapshot)
	require.NoError(t, err)
	require.Equal(t, messages.HandbackVerifying, restored.New.Handback("m").Phase)
	require.Equal(t, []messages.HandbackPartition{kept}, restored.New.Handback("m").SortedPartitions())
}
