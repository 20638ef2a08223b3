package handback

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fetch/target"
	"kagami/messages"
	"kagami/messages/batch"
)

func TestComparisonToleratesOnlyCompaction(t *testing.T) {
	at := func(offset int64, value string) []byte {
		b := batch.Single(0, []byte("key"), []byte(value))
		batch.SetOffsetAndEpoch(b, offset, 1)
		return b
	}
	ours := slices.Concat(at(0, "a"), at(1, "b"), at(2, "c"))
	const differs = -1
	for _, tc := range []struct {
		name                     string
		theirs                   []byte
		wantPlain, wantCompacted int64
	}{
		{"equal", ours, 3, 3},
		{"incomplete last batch", ours[:len(ours)-1], 2, 2},
		{"missing batch", slices.Concat(at(0, "a"), at(2, "c")), differs, 3},
		{"other record", slices.Concat(at(0, "a"), at(1, "x")), differs, differs},
		{"nothing yet", nil, 0, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			for compacted, want := range map[bool]int64{false: tc.wantPlain, true: tc.wantCompacted} {
				next, err := compareBatches(ours, tc.theirs, compacted)
				if err != nil {
					next = differs
				}
				require.Equal(t, want, next, "compacted: %t", compacted)
			}
		})
	}
}

func TestNoGroupSkipsCopiedRecords(t *testing.T) {
	kept, whole := messages.TopicPartition{Topic: "kept"}, messages.TopicPartition{Topic: "whole"}
	partitions := map[messages.TopicPartition]messages.HandbackPartition{
		kept:  {End: 200, Divergence: messages.Divergence{SaveFrom: 100, CopyFrom: 100}},
		whole: {End: 200, Divergence: messages.Divergence{SaveFrom: 100}},
	}
	group := func(name string, tp messages.TopicPartition, offset int64) groupOffsets {
		return groupOffsets{Name: name, Offsets: []target.GroupOffset{{TopicPartition: tp, Offset: offset}}}
	}
	running := groupOffsets{Name: "running", Active: true}
	theirs := map[string]groupOffsets{"running": running}
	for _, g := range []groupOffsets{group("below", kept, 50), group("in-tail", kept, 120), group("moved", kept, 130), group("old-epoch", whole, 50)} {
		theirs[g.Name] = g
	}
	local := []groupOffsets{group("moved", kept, 110), group("past-markers", kept, 201), group("running", kept, 5)}
	running.Offsets = local[2].Offsets
	require.Equal(t, []groupOffsets{
		group("in-tail", kept, 100), group("moved", kept, 110), group("old-epoch", whole, 50), group("past-markers", kept, 200), running,
	}, mergeGroups(local, theirs, partitions))
}

func TestShareGroupForgetsAcknowledgementsInTheTail(t *testing.T) {
	tp := messages.TopicPartition{Topic: "t"}
	group := groupOffsets{Name: "g", Share: true, Offsets: []target.GroupOffset{{TopicPartition: tp, Offset: 95}}}
	for end, want := range map[int64][]groupOffsets{100: nil, 120: {group}} {
		p := messages.HandbackPartition{Divergence: messages.Divergence{SaveFrom: 100, CopyFrom: 100, TargetEnd: end}}
		require.Equal(t, want, mergeGroups(nil, map[string]groupOffsets{"g": group}, map[messages.TopicPartition]messages.HandbackPartition{tp: p}))
	}
}
