package handback

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cluster/disk"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

func TestRecordsAreKeptForATargetUntilADiskIsNearlyFull(t *testing.T) {
	const nothing, reserve = math.MaxInt64, 100
	tp, id := messages.TopicPartition{Topic: "t"}, messages.NewTopicID()
	for name, row := range map[string]struct {
		phase           messages.HandbackPhase
		heardOf         string // the ID of the target whose status this node has
		free            int64
		retained, lacks int64
	}{
		"slow":                       {messages.HandbackCopying, "1", 3 * reserve, 7, 7},
		"only an earlier one's news": {messages.HandbackCopying, "0", 3 * reserve, 0, 0},
		"nearly full":                {messages.HandbackCopying, "1", 2 * reserve, nothing, 7},
		"being removed":              {messages.HandbackAborting, "1", 3 * reserve, nothing, nothing},
	} {
		t.Run(name, func(t *testing.T) {
			h := messages.Handback{Mirror: "m", ID: "1", Standing: true, Phase: row.phase, Topics: []messages.HandbackTopic{{Name: "t"}}}
			applied, err := metadata.EmptyImage().Apply(0, []metadata.Record{
				&wire.TopicRecord{Name: "t", TopicID: id, CreatedAt: -1}, metadata.PartitionRecord(id, 0, metadata.Partition{}), metadata.HandbackRecord("", h),
			})
			require.NoError(t, err)
			var targets Targets
			targets.byMirror.Store("m", seenTarget{targetStatus: targetStatus{ID: row.heardOf, Committed: map[string][]int64{"t": {7}}}})
			disks := func() []disk.Usage { return []disk.Usage{{Size: 10 * reserve, Free: row.free, MirrorReserve: reserve}} }

			require.Equal(t, row.retained, targets.RetainFrom(applied.New, tp, disks))
			require.Equal(t, row.lacks, targets.Lacks(applied.New, tp), "tombstones are kept even then")
		})
	}
}
