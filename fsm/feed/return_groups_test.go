package feed

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/targets"
)

func TestNoGroupSkipsCopiedRecords(t *testing.T) {
	kept := messages.TopicPartition{Topic: "kept"}
	whole := messages.TopicPartition{Topic: "whole"}
	partitions := map[messages.TopicPartition]messages.TargetPartition{
		kept: {
			Holding:    messages.Holding{End: 200, HasEnd: true},
			Divergence: messages.Divergence{DivergedAt: 100, SaveFrom: 100, CopyFrom: 100},
		},
		whole: {
			Holding:    messages.Holding{End: 200, HasEnd: true},
			Divergence: messages.Divergence{DivergedAt: 100, SaveFrom: 150},
		},
	}
	group := func(name string, tp messages.TopicPartition, offset int64) targets.Group {
		return targets.Group{Name: name, Offsets: []targets.GroupOffset{{TopicPartition: tp, Offset: offset}}}
	}
	running := targets.Group{Name: "running", Active: true}
	theirs := map[string]targets.Group{"running": running}
	for _, g := range []targets.Group{
		group("below", kept, 50), group("in-tail", kept, 120), group("moved", kept, 130), group("old-epoch", whole, 50),
	} {
		theirs[g.Name] = g
	}
	local := []targets.Group{group("moved", kept, 110), group("past-markers", kept, 201), group("running", kept, 5)}
	running.Offsets = local[2].Offsets
	commits, named := ReturnGroups{Local: local, Theirs: theirs}.Merge(partitions)
	require.Equal(t, []targets.Group{
		group("in-tail", kept, 100), group("moved", kept, 110), group("old-epoch", whole, 50),
		group("past-markers", kept, 200), running,
	}, commits)
	require.Equal(t, []string{"below", "in-tail", "old-epoch"}, named)
}

func TestOffsetsOnKagamiWin(t *testing.T) {
	first := messages.TopicPartition{Topic: "t"}
	second := messages.TopicPartition{Topic: "t", Partition: 1}
	other := messages.TopicPartition{Topic: "u"}
	// The logs diverge at 100, and the target's have expired up to 150.
	p := messages.TargetPartition{
		Holding:    messages.Holding{End: 300, HasEnd: true},
		Divergence: messages.Divergence{DivergedAt: 100, SaveFrom: 150},
	}
	partitions := map[messages.TopicPartition]messages.TargetPartition{first: p, second: p, other: p}
	type offsets = map[messages.TopicPartition]int64
	for _, tc := range []struct {
		name               string
		ours, theirs, want offsets
		share, named       bool
	}{
		{
			name: "only on the target, beyond the divergence", theirs: offsets{first: 150},
			want: offsets{first: 100}, named: true,
		},
		{
			name: "only on the target, before the divergence", theirs: offsets{first: 70},
			want: offsets{first: 70}, named: true,
		},
		{
			name: "continued on the target", ours: offsets{first: 20}, theirs: offsets{first: 70},
			want: offsets{first: 20},
		},
		{name: "rewound on the target", ours: offsets{first: 20}, theirs: offsets{first: 5}, want: offsets{first: 20}},
		{name: "expired on the target", ours: offsets{first: 20}, want: offsets{first: 20}},
		{
			name: "another partition on the target", ours: offsets{first: 20}, theirs: offsets{second: 70},
			want: offsets{first: 20, second: messages.NoOffset},
		},
		{
			name: "another topic on the target", ours: offsets{first: 20}, theirs: offsets{other: 70},
			want: offsets{first: 20, other: 70}, named: true,
		},
		{
			name: "share group", ours: offsets{first: 20}, theirs: offsets{first: 70, second: 70},
			want: offsets{first: 20, second: 70}, share: true, named: true,
		},
	} {
		group := func(in offsets) targets.Group {
			g := targets.Group{Name: "g", Share: tc.share}
			for _, tp := range []messages.TopicPartition{first, second, other} {
				if offset, ok := in[tp]; ok {
					g.Offsets = append(g.Offsets, targets.GroupOffset{TopicPartition: tp, Offset: offset})
				}
			}
			return g
		}
		commits, named := ReturnGroups{
			Local: []targets.Group{group(tc.ours)}, Theirs: map[string]targets.Group{"g": group(tc.theirs)},
		}.Merge(partitions)
		require.Equal(t, []targets.Group{group(tc.want)}, commits, tc.name)
		require.Equal(t, tc.named, len(named) > 0, tc.name)
	}
}

func TestGroupThatBeganAfterARestorePointLosesItsOffsets(t *testing.T) {
	tp := messages.TopicPartition{Topic: "t"}
	at := func(name string, offset int64) targets.Group {
		return targets.Group{Name: name, Offsets: []targets.GroupOffset{{TopicPartition: tp, Offset: offset}}}
	}
	both := ReturnGroups{
		Theirs:  map[string]targets.Group{"late": at("late", 99), "unmirrored": at("unmirrored", 99)},
		Rewound: map[string]bool{"t": true}, IsMirrored: func(group string) bool { return group == "late" },
	}
	p := messages.TargetPartition{Divergence: messages.Divergence{DivergedAt: 50}}
	commits, named := both.Merge(map[messages.TopicPartition]messages.TargetPartition{tp: p})
	require.Equal(t, []targets.Group{at("late", messages.NoOffset), at("unmirrored", 50)}, commits)
	require.Equal(t, []string{"unmirrored"}, named)
}

func TestReturnToAnotherClusterDeletesOnlyTheOffsetsThatARewindHasDeleted(t *testing.T) {
	tp := messages.TopicPartition{Topic: "t"}
	at := func(name string, offset int64) targets.Group {
		return targets.Group{Name: name, Offsets: []targets.GroupOffset{{TopicPartition: tp, Offset: offset}}}
	}
	both := ReturnGroups{
		Theirs:        map[string]targets.Group{"late": at("late", 40), "own": at("own", 40)},
		RewoundGroups: map[string]messages.RewoundGroups{"t": {"late"}, "u": {"own"}},
	}
	p := messages.TargetPartition{Divergence: messages.Divergence{DivergedAt: 50}}
	commits, _ := both.Merge(map[messages.TopicPartition]messages.TargetPartition{tp: p})
	require.Equal(t, []targets.Group{at("late", messages.NoOffset), at("own", 40)}, commits)
}

func TestShareGroupForgetsAcknowledgementsInTheTail(t *testing.T) {
	tp := messages.TopicPartition{Topic: "t"}
	group := targets.Group{Name: "g", Share: true, Offsets: []targets.GroupOffset{{TopicPartition: tp, Offset: 95}}}
	for end, want := range map[int64][]targets.Group{100: nil, 120: {group}} {
		p := messages.TargetPartition{Divergence: messages.Divergence{
			DivergedAt: 100, SaveFrom: 100, CopyFrom: 100, TargetEnd: end,
		}}
		commits, _ := ReturnGroups{Theirs: map[string]targets.Group{"g": group}}.Merge(
			map[messages.TopicPartition]messages.TargetPartition{tp: p})
		require.Equal(t, want, commits)
	}
}
