package oldsource

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm/plan"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// fixture is an old source with one partition, of whose 100 offsets the mirror has seen 90.
type fixture struct {
	*Topic
	stored        messages.TopicStop
	log           Partition
	groups        Groups
	onlyMarkers   bool
	readErr       error
	now           time.Time
	reads, stores int
}

func newFixture() *fixture {
	f := &fixture{stored: messages.TopicStop{At: 1}, now: time.UnixMilli(1)}
	f.log = Partition{End: 100, Moved: true, Known: 90, DatedLater: messages.SourceOffsetMax}
	f.groups = Groups{Offsets: messages.TopicOffsets{"g": {0: 95, 1: 5}}, Complete: true}
	f.groups.Selected = func(group string) bool { return group != "excluded" }
	f.restart()
	return f
}

func (f *fixture) restart() { f.Topic = New(f.stored) }

func (f *fixture) read() messages.OldSource {
	f.now = f.now.Add(time.Second)
	grown := f.ObserveEnds([]Partition{f.log}, f.now)
	f.ObserveGroups(f.groups, grown, f.now)
	f.ObserveRecords(grown, func(Range) (bool, error) {
		f.reads++
		return !f.onlyMarkers, f.readErr
	}, f.now)
	if next, due := f.ToStore(f.stored.OldSource); due {
		f.stored.OldSource = &next
		f.stores++
	}
	return *f.stored.OldSource
}

func TestFirstReadingTellsTheTailFromLaterWrites(t *testing.T) {
	for name, c := range map[string]struct {
		change             func(*fixture)
		written, committed bool
	}{
		"a fixed tail":  {change: func(*fixture) {}},
		"later records": {change: func(f *fixture) { f.log.DatedLater = 95 }, written: true},
		"a group has read them": {
			change: func(f *fixture) { f.log.DatedLater = 94 }, written: true, committed: true,
		},
		"a clock that is ahead": {change: func(f *fixture) { f.log.DatedLater = 89 }},
		"unknown timestamps":    {change: func(f *fixture) { f.log.DatedLater = messages.NoOffset }},
		"a switchover has no tail": {
			change: func(f *fixture) { f.stop.Switchover = true }, written: true, committed: true,
		},
		"the stop is unfinished": {change: func(f *fixture) { f.log = Partition{End: 100} }},
		"an aborted return": {change: func(f *fixture) {
			f.Suspend()
			f.log.DatedLater = 90
		}},
	} {
		f := newFixture()
		c.change(f)
		got := f.read()
		require.Equal(t, c.written, got.Written, name)
		require.Equal(t, c.committed, len(got.Committers) > 0, name)
	}
}

func TestNewCoordinatorFindsWhatHappenedWithoutOne(t *testing.T) {
	f := newFixture()
	f.read()
	f.restart()
	f.log.End += 37
	f.groups.Offsets["g"][0]++
	f.read()
	f.restart()
	require.True(t, f.read().Written)
	require.Equal(t, []string{"g"}, f.read().Committers)
}

func TestMarkersOutagesAndLostRecordsAreNoWrites(t *testing.T) {
	f := newFixture()
	for _, end := range []int64{messages.NoOffset, 100, messages.NoOffset, 100, 80} {
		f.log.End = end
		require.False(t, f.read().Written, end)
	}
	f.onlyMarkers = true
	f.log.End++
	require.False(t, f.read().Written)
	f.onlyMarkers = false
	f.readErr = errors.New("no leader")
	f.log.End++
	require.False(t, f.read().Written)
	f.readErr = nil
	require.True(t, f.read().Written)
}

func TestExpiredExcludedAndLateListedGroupsHaveNotCommitted(t *testing.T) {
	f := newFixture()
	f.groups.Complete = false
	f.read()
	f.groups.Complete = true
	f.groups.Offsets["late"] = map[int32]int64{0: 1}
	f.read()
	delete(f.groups.Offsets["g"], 1)
	f.groups.Offsets["excluded"] = map[int32]int64{0: 1}
	f.groups.Offsets["new"] = map[int32]int64{0: 0}
	require.Equal(t, []string{"new"}, f.read().Committers)
}

func TestBusyTopicIsReadOnceAndStoredTwice(t *testing.T) {
	f := newFixture()
	for range 10 {
		f.read()
		f.log.End++
		f.groups.Offsets["g"][0]++
	}
	require.Equal(t, []int{1, 2}, []int{f.reads, f.stores})
}

func TestCommitDoesNotHideThePaceOfASlowWriter(t *testing.T) {
	f := newFixture()
	f.read()
	for range 2 {
		f.now = f.now.Add(59 * time.Second)
		f.log.End++
		f.read()
	}
	f.groups.Offsets["g"][0]++
	f.read()
	f.Miss()
	require.Equal(t, plan.Clients{MayReconnect: true, Active: true, Pause: 45 * time.Second}, f.Clients(f.now))
}

func TestRisksLastWhileNoClientBelongsOnTheOldSource(t *testing.T) {
	m := &metadata.Mirror{Configs: map[string]string{config.MirrorSourceClusterID: "A"}}
	for name, c := range map[string]struct {
		change func(*metadata.Topic)
		want   int
	}{
		"writable here":          {func(*metadata.Topic) {}, 2},
		"writable on the target": {func(t *metadata.Topic) { t.Move.ClusterID = "C" }, 2},
		"switched over": {func(t *metadata.Topic) {
			t.Stop.Retired = true
			t.Stop.Switchover = true
		}, 2},
		"retired":       {func(t *metadata.Topic) { t.Stop.Retired = true }, 0},
		"returning":     {func(t *metadata.Topic) { t.Returning = "m" }, 0},
		"returned":      {func(t *metadata.Topic) { t.Move.ClusterID = "A" }, 0},
		"switched back": {func(t *metadata.Topic) { t.Configs[config.MirrorWriteFence] = "switchover" }, 0},
	} {
		topic := &metadata.Topic{Name: "t", Desired: messages.DesiredStopped, Configs: map[string]string{}}
		topic.Stop.OldSource = &messages.OldSource{Written: true, Committers: []string{"g"}}
		c.change(topic)
		require.Len(t, Findings(m, []*metadata.Topic{topic}), c.want, name)
	}
}
