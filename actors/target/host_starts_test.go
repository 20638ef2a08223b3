package target

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/persistence/metadata"
)

func TestEveryHostInSyncCountsWithItsOwnLogStart(t *testing.T) {
	for name, row := range map[string]struct {
		starts []int64 // by broker, of which 0 is out of sync
		copied int64
		want   HostStart
		heard  int
	}{
		"all have everything": {starts: []int64{7, 0, 0}, copied: 10, heard: 1},
		"one has deleted": {
			starts: []int64{7, 2, 5}, copied: 10, want: HostStart{Broker: 2, Offset: 5}, heard: 1,
		},
		"another fails":           {starts: []int64{0, 5, -1}, copied: 10, want: HostStart{Broker: 1, Offset: 5}},
		"logs are to be replaced": {starts: []int64{5, 5, 5}, heard: 1},
	} {
		t.Run(name, func(t *testing.T) {
			rows := []messages.TargetProgress{{Topic: "t", InSync: []int32{1, 2}, Copied: row.copied}}
			got := latestStarts(rows, &metadata.Target{}, func(host int32) map[messages.TopicPartition]int64 {
				return map[messages.TopicPartition]int64{{Topic: "t"}: row.starts[host]}
			})
			require.Equal(t, row.want, got["t"].Latest[0])
			require.Equal(t, row.heard, got["t"].Heard)
		})
	}
}
