package target

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/cluster/disk"
	"kagami/fsm/feed"
	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

func TestRecordsAreKeptForATargetUntilADiskIsNearlyFull(t *testing.T) {
	const nothing, reserve = math.MaxInt64, 100
	tp := messages.TopicPartition{Topic: "t"}
	id := messages.NewTopicID()
	for name, row := range map[string]struct {
		phase           messages.TargetPhase
		heardOf         string // the ID of the target whose status this node has
		free            int64
		retained, lacks int64
	}{
		"slow":                       {messages.TargetFeeding, "1", 3 * reserve, 7, 7},
		"only an earlier one's news": {messages.TargetFeeding, "0", 3 * reserve, 0, 0},
		"nearly full":                {messages.TargetFeeding, "1", 2 * reserve, nothing, 7},
		"being removed":              {messages.TargetRemoving, "1", 3 * reserve, nothing, nothing},
	} {
		t.Run(name, func(t *testing.T) {
			h := messages.Target{Mirror: "m", ID: "1", Phase: row.phase, Topics: []messages.TargetTopic{{Name: "t"}}}
			applied, err := metadata.EmptyImage().Apply(0, []metadata.Record{
				&wire.TopicRecord{Name: "t", TopicID: id, CreatedAt: -1},
				metadata.PartitionRecord(id, 0, metadata.Partition{}),
				metadata.ConfigRecord(messages.ResourceTopic, "t", messages.MirrorNameConfig, new("m")),
				metadata.TargetRecord(h),
			})
			require.NoError(t, err)
			var targets Targets
			targets.byID.Store(row.heardOf, &heard{news: news{
				ID: row.heardOf, Status: feed.Status{Topics: map[string]feed.TopicStatus{"t": {Committed: []int64{7}}}},
			}})
			disks := func() []disk.Usage {
				return []disk.Usage{{Size: 10 * reserve, Free: row.free, MirrorReserve: reserve}}
			}

			require.Equal(t, row.retained, targets.RetainFrom(applied.New, tp, disks))
			require.Equal(t, row.lacks, targets.Lacks(applied.New, tp), "tombstones are kept even then")
		})
	}
}

func TestTargetCannotTakeOverBeforeThisClusterHasCaughtUp(t *testing.T) {
	id := messages.NewTopicID()
	target := messages.Target{
		Mirror: "m", ID: "1", Phase: messages.TargetFeeding, Topics: []messages.TargetTopic{{Name: "t", TargetID: id}},
		Adopted: []messages.AdoptedTopic{{Name: "t", TargetID: id, Partitions: 1}},
	}
	records := []metadata.Record{
		&wire.TopicRecord{Name: "t", TopicID: id, CreatedAt: -1}, metadata.PartitionRecord(id, 0, metadata.Partition{}),
		metadata.ConfigRecord(messages.ResourceTopic, "t", messages.MirrorNameConfig, new("m")),
		metadata.TargetRecord(target),
	}
	target.CaughtUp = true
	records = append(records, metadata.TargetRecord(target))
	for n, stuck := range map[int]bool{len(records) - 1: true, len(records): false} {
		applied, err := metadata.EmptyImage().Apply(0, records[:n])
		require.NoError(t, err)
		var r protection.Report
		new(Targets).AddToReport(&r, applied.New, "m", time.Now(), time.Minute)
		require.Equal(t, stuck, r.Target.IsStuck() &&
			strings.Contains(r.Target.Obstacle(), "promote --accept-data-loss"))
	}
}

func TestCheckOfUsersDescribesTheTarget(t *testing.T) {
	target := messages.Target{Mirror: "m", ID: "1", Phase: messages.TargetFeeding}
	applied, err := metadata.EmptyImage().Apply(0, []metadata.Record{metadata.TargetRecord(target)})
	require.NoError(t, err)
	missing := []protection.Finding{{Kind: protection.KindTargetUsers, Risk: true}}
	for name, row := range map[string]struct {
		status feed.Status
		want   messages.CheckStatus
	}{
		"not examined yet":  {feed.Status{}, messages.CheckNotRun},
		"has all users":     {feed.Status{Checked: true}, messages.CheckOK},
		"users are missing": {feed.Status{Checked: true, Findings: missing}, messages.CheckFailed},
	} {
		t.Run(name, func(t *testing.T) {
			var targets Targets
			targets.byID.Store(target.ID, &heard{news: news{ID: target.ID, Status: row.status}})
			r := protection.Report{Findings: []protection.Finding{{Kind: protection.KindUsersMissing, Risk: true}}}
			targets.AddToReport(&r, applied.New, "m", time.Now(), time.Minute)

			var got []messages.CheckStatus
			for _, result := range protection.Results(r.Findings, r.Pending) {
				if result.Check == string(protection.CheckUsers) {
					got = append(got, result.Status)
				}
			}
			require.Equal(t, []messages.CheckStatus{row.want}, got)
		})
	}
}

func TestUndoIsNotOfferedForATopicThatHasGrown(t *testing.T) {
	var targets Targets
	targets.unwritten.Store(&map[stopID]bool{{topic: "same"}: true, {topic: "grown"}: true})
	stop := messages.TopicStop{Partitions: 1}
	unwritten, _ := targets.Unwritten([]*metadata.Topic{
		{Name: "same", Stop: stop, Partitions: make([]metadata.Partition, 1)},
		{Name: "grown", Stop: stop, Partitions: make([]metadata.Partition, 2)},
	})
	require.Equal(t, []string{"same"}, unwritten)
}

func TestStopIsUnexaminedUntilItHasAResult(t *testing.T) {
	var targets Targets
	targets.unwritten.Store(&map[stopID]bool{{topic: "written"}: false, {topic: "stopped again"}: true})
	unwritten, unexamined := targets.Unwritten([]*metadata.Topic{
		{Name: "written"}, {Name: "stopped again", Stop: messages.TopicStop{At: 1}},
	})
	require.Empty(t, unwritten)
	require.Equal(t, []string{"stopped again"}, unexamined)
}

func TestReclaimedTopicIsNotCalledLockedOnATargetThatWasUnlocked(t *testing.T) {
	for stage, want := range map[messages.TargetStage]protection.Kind{
		messages.TargetReleased:  protection.KindTargetUnlocked,
		messages.TargetReleasing: protection.KindTargetUnlocked,
		messages.TargetFed:       protection.KindTargetLeftOut, // it was reclaimed from a return
	} {
		id := messages.NewTopicID()
		applied, err := metadata.EmptyImage().Apply(0, []metadata.Record{
			&wire.TopicRecord{Name: "t", TopicID: id, CreatedAt: -1},
			metadata.ConfigRecord(messages.ResourceTopic, "t", messages.MirrorNameConfig, new("m.stopped")),
			metadata.TopicStopRecord(id, messages.TopicStop{Reclaimed: true}),
			metadata.TargetRecord(messages.Target{
				Mirror: "m", ID: "1", Phase: messages.TargetFeeding,
				Topics: []messages.TargetTopic{{Name: "t", Stage: stage, Taken: true}},
			}),
		})
		require.NoError(t, err)
		var r protection.Report
		var targets Targets
		targets.down.Store(&map[string]bool{"1": true})
		targets.byID.Store("1", &heard{news: news{ID: "1", Status: feed.Status{Stuck: []string{"t"}}}})
		targets.AddToReport(&r, applied.New, "m", time.Now(), time.Minute)
		require.Empty(t, r.Target.Stuck, "it waits for no handover")
		require.Len(t, r.Findings, 1)
		require.Equal(t, want, r.Findings[0].Kind)
		require.True(t, r.TargetDown, "it is fed again, and the other topics may still have to be taken back")
	}
}
