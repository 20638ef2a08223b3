package handback

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/actors/guest"
	"kagami/fetch/kraft"
	"kagami/fsm/feed"
	"kagami/fsm/plan"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

func TestNoGroupSkipsCopiedRecords(t *testing.T) {
	kept, whole := messages.TopicPartition{Topic: "kept"}, messages.TopicPartition{Topic: "whole"}
	partitions := map[messages.TopicPartition]messages.HandbackPartition{
		kept:  {End: 200, TargetPartition: messages.TargetPartition{Divergence: messages.Divergence{DivergedAt: 100, SaveFrom: 100, CopyFrom: 100}}},
		whole: {End: 200, TargetPartition: messages.TargetPartition{Divergence: messages.Divergence{DivergedAt: 100, SaveFrom: 150}}},
	}
	group := func(name string, tp messages.TopicPartition, offset int64) kraft.Group {
		return kraft.Group{Name: name, Offsets: []kraft.GroupOffset{{TopicPartition: tp, Offset: offset}}}
	}
	running := kraft.Group{Name: "running", Active: true}
	theirs := map[string]kraft.Group{"running": running}
	for _, g := range []kraft.Group{group("below", kept, 50), group("in-tail", kept, 120), group("moved", kept, 130), group("old-epoch", whole, 50)} {
		theirs[g.Name] = g
	}
	local := []kraft.Group{group("moved", kept, 110), group("past-markers", kept, 201), group("running", kept, 5)}
	running.Offsets = local[2].Offsets
	commits, named := bothGroups{local: local, theirs: theirs}.merge(partitions)
	require.Equal(t, []kraft.Group{
		group("in-tail", kept, 100), group("moved", kept, 110), group("old-epoch", whole, 50), group("past-markers", kept, 200), running,
	}, commits)
	require.Equal(t, []string{"below", "in-tail", "old-epoch"}, named)
}

func TestOffsetsOnKagamiWin(t *testing.T) {
	first, second, other := messages.TopicPartition{Topic: "t"}, messages.TopicPartition{Topic: "t", Partition: 1}, messages.TopicPartition{Topic: "u"}
	// The logs diverge at 100, and the target's have expired up to 150.
	p := messages.HandbackPartition{End: 300, TargetPartition: messages.TargetPartition{Divergence: messages.Divergence{DivergedAt: 100, SaveFrom: 150}}}
	partitions := map[messages.TopicPartition]messages.HandbackPartition{first: p, second: p, other: p}
	type offsets = map[messages.TopicPartition]int64
	for _, tc := range []struct {
		name               string
		ours, theirs, want offsets
		share, named       bool
	}{
		{name: "only on the target, beyond the divergence", theirs: offsets{first: 150}, want: offsets{first: 100}, named: true},
		{name: "only on the target, before the divergence", theirs: offsets{first: 70}, want: offsets{first: 70}, named: true},
		{name: "continued on the target", ours: offsets{first: 20}, theirs: offsets{first: 70}, want: offsets{first: 20}},
		{name: "rewound on the target", ours: offsets{first: 20}, theirs: offsets{first: 5}, want: offsets{first: 20}},
		{name: "expired on the target", ours: offsets{first: 20}, want: offsets{first: 20}},
		{name: "another partition on the target", ours: offsets{first: 20}, theirs: offsets{second: 70}, want: offsets{first: 20, second: messages.NoOffset}},
		{name: "another topic on the target", ours: offsets{first: 20}, theirs: offsets{other: 70}, want: offsets{first: 20, other: 70}, named: true},
		{name: "share group", ours: offsets{first: 20}, theirs: offsets{first: 70, second: 70}, want: offsets{first: 20, second: 70}, share: true, named: true},
	} {
		group := func(in offsets) kraft.Group {
			g := kraft.Group{Name: "g", Share: tc.share}
			for _, tp := range []messages.TopicPartition{first, second, other} {
				if offset, ok := in[tp]; ok {
					g.Offsets = append(g.Offsets, kraft.GroupOffset{TopicPartition: tp, Offset: offset})
				}
			}
			return g
		}
		commits, named := bothGroups{local: []kraft.Group{group(tc.ours)}, theirs: map[string]kraft.Group{"g": group(tc.theirs)}}.merge(partitions)
		require.Equal(t, []kraft.Group{group(tc.want)}, commits, tc.name)
		require.Equal(t, tc.named, len(named) > 0, tc.name)
	}
}

func TestGroupThatBeganAfterARestorePointLosesItsOffsets(t *testing.T) {
	tp := messages.TopicPartition{Topic: "t"}
	at := func(name string, offset int64) kraft.Group {
		return kraft.Group{Name: name, Offsets: []kraft.GroupOffset{{TopicPartition: tp, Offset: offset}}}
	}
	both := bothGroups{
		theirs:  map[string]kraft.Group{"late": at("late", 99), "unmirrored": at("unmirrored", 99)},
		rewound: map[string]bool{"t": true}, isMirrored: func(group string) bool { return group == "late" },
	}
	p := messages.HandbackPartition{TargetPartition: messages.TargetPartition{Divergence: messages.Divergence{DivergedAt: 50}}}
	commits, named := both.merge(map[messages.TopicPartition]messages.HandbackPartition{tp: p})
	require.Equal(t, []kraft.Group{at("late", messages.NoOffset), at("unmirrored", 50)}, commits)
	require.Equal(t, []string{"unmirrored"}, named)
}

func TestShareGroupForgetsAcknowledgementsInTheTail(t *testing.T) {
	tp := messages.TopicPartition{Topic: "t"}
	group := kraft.Group{Name: "g", Share: true, Offsets: []kraft.GroupOffset{{TopicPartition: tp, Offset: 95}}}
	for end, want := range map[int64][]kraft.Group{100: nil, 120: {group}} {
		p := messages.HandbackPartition{TargetPartition: messages.TargetPartition{Divergence: messages.Divergence{DivergedAt: 100, SaveFrom: 100, CopyFrom: 100, TargetEnd: end}}}
		commits, _ := bothGroups{theirs: map[string]kraft.Group{"g": group}}.merge(map[messages.TopicPartition]messages.HandbackPartition{tp: p})
		require.Equal(t, want, commits)
	}
}

func TestPlanWarnsBeforeForgettingLockedTopics(t *testing.T) {
	for _, tc := range []struct {
		name                        string
		locked, abandoned, wantRisk bool
	}{{"restored", false, false, false}, {"left locked", true, false, true}, {"forced abort", false, true, true}} {
		h := messages.Handback{Mirror: "m", Phase: messages.HandbackAborted, Abandoned: tc.abandoned, Topics: []messages.HandbackTopic{{Name: "t", LeftLocked: tc.locked}}}
		applied, err := metadata.EmptyImage().Apply(0, []metadata.Record{metadata.HandbackRecord("", h)})
		require.NoError(t, err)
		p := planner{Plan: &guest.Plan{Survey: &plan.Survey{Operation: plan.Handback}}, req: messages.HandbackRequest{Mirror: "m"}, image: applied.New}
		p.checkLeftLocked(nil)
		verdict, _ := plan.Report(p.Survey)
		require.Equal(t, tc.wantRisk, len(verdict.Risks) > 0, tc.name)
	}
}

func TestTopicsThatStayBehindAreARiskUnlessTheOperatorSelects(t *testing.T) {
	var records []metadata.Record
	for i, name := range []string{"orders", "created-since", messages.ConsumerOffsetsTopic} {
		id := messages.TopicID{byte(i + 1), 1}
		records = append(records, &wire.TopicRecord{Name: name, TopicID: id, CreatedAt: -1}, metadata.PartitionRecord(id, 0, metadata.Partition{}))
	}
	applied, err := metadata.EmptyImage().Apply(0, records)
	require.NoError(t, err)
	report := func(req messages.HandbackRequest) (r messages.HandbackReport) {
		p := planner{Plan: &guest.Plan{Survey: &plan.Survey{Operation: plan.Handback}}, req: req, image: applied.New}
		p.checkLocalTopics([]*metadata.Topic{applied.New.Topic("orders")})
		r.Verdict, r.Notes = plan.Report(p.Survey)
		return r
	}
	want := []string{"these topics belong to no mirror and stay on this cluster unless --topics selects them: created-since"}

	byDefault := report(messages.HandbackRequest{})
	require.Equal(t, []messages.PlanRisk{{Kind: "unselected-topics", Text: want[0]}}, byDefault.Risks)
	require.Empty(t, byDefault.Notes)

	selected := report(messages.HandbackRequest{Topics: []string{"orders"}})
	require.Empty(t, selected.Risks)
	require.Equal(t, want, selected.Notes)
}

func TestOlderRecordsAreALossIfTheStandbyLackedThem(t *testing.T) {
	for name, tc := range map[string]struct {
		topic       plan.Topic
		replaced    string
		start, want int64
	}{
		"deleted by the applications":  {replaced: "x"},
		"before the start position":    {replaced: "x", start: 30, want: 20},
		"lost by the standby":          {topic: plan.Topic{Lacked: messages.LossHere}, replaced: "x", want: 40},
		"lower limit here":             {topic: plan.Topic{ShorterLimit: "retention.ms"}, replaced: "x", want: 40},
		"lost, but kept on the target": {topic: plan.Topic{Lacked: messages.LossHere}},
		"kept under a new retention":   {topic: plan.Topic{Lacked: messages.LossHere, DeletingConfig: "retention.ms"}, want: 40},
	} {
		a := &feed.Adoption{Divergence: feed.Divergence{Start: 10, End: 100, Replaced: tc.replaced}}
		a.Log.Start = 50
		require.Equal(t, tc.want, countLeaving(&tc.topic, a, tc.start).Older, name)
	}
}
