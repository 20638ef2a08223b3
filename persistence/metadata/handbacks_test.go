package metadata

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/wire"
)

func TestHandbackOfAnEarlierBuildBecomesAReturnThatHasEnded(t *testing.T) {
	for phase, wantAbandoned := range map[string]bool{"FINISHED": false, "ABORTED": false, "RELEASING": true} {
		stored := `{"mirror":"m","id":"2","phase":"` + phase + `","target":"a:9092","released":true,` +
			`"topics":[{"name":"t","partitions":1,"adopt":{"retention.ms":"-1"},"restore":{"retention.ms":null}}]}`
		image := restoreFromSnapshot(t, func(messages.TopicID) []Record {
			return []Record{
				TargetRecord(messages.Target{Mirror: "m", ID: "1"}),
				&wire.HandbackRecord{MirrorName: "m", Handback: &stored},
				&wire.HandbackRecord{
					MirrorName: "m", Partition: new(`{"topic":"t","partition":0,"copyFrom":7,"end":-1}`),
				},
			}
		})
		converted := image.Return("m")
		require.False(t, converted.Runs(), phase)
		require.Equal(t, wantAbandoned, converted.Abandoned, phase)
		require.Equal(t, messages.ReturnReleasing, converted.Step(), phase)
		require.EqualValues(t, 7, converted.Partitions[messages.TopicPartition{Topic: "t"}].CopyFrom, phase)
		require.Equal(t, "1", image.Target("m").ID, phase)
	}
}
