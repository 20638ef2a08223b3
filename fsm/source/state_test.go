package source

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/sources"
)

func roundAt(second int64) Round {
	return Round{Began: time.Unix(second, 0), Refresh: 30 * time.Second}
}

// observe runs a confirmed round of a mirror that has the topics "a" and "b". epochs has the leader epochs
// of each source topic.
func observe(t *testing.T, s *State, second int64, epochs map[string][]int32) {
	t.Helper()
	l := localOf(t, ".*", "", imageTopic{name: "a", id: idA, mirror: "m", epochs: []int32{0}}, imageTopic{
		name: "b", id: idB, mirror: "m", epochs: []int32{0},
	})
	topics := byName()
	for name, list := range epochs {
		topics[name] = newSourceTopic(name, messages.TopicID{}, list...)
	}
	read, _ := s.Observe(l, roundAt(second), listed(topics), nil)
	s.Record(l.Image, read, nil, nil)
}

func listed(topics map[string]sources.Topic) Observation {
	return Observation{Cluster: sources.Cluster{Topics: topics}, Listed: true, Confirmed: true}
}

func TestRoundVouchesForNothingThatIsMissingHere(t *testing.T) {
	o := &State{}
	for _, step := range []struct {
		name         string
		second       int64
		source       map[string][]int32
		wantA, wantB int64
	}{
		{"all present", 1, map[string][]int32{"a": {0}, "b": {0}}, 1, 1},
		{"a new partition holds back its topic", 2, map[string][]int32{"a": {0, 0}, "b": {0}}, 1, 2},
		{"a new topic holds back the mirror", 3, map[string][]int32{"a": {0, 0}, "b": {0}, "c": {0}}, 1, 2},
		{"both are still missing", 10, map[string][]int32{"a": {0, 0}, "b": {0}, "c": {0}}, 1, 2},
		{"the topic cannot be started", 20, map[string][]int32{"a": {0, 0}, "b": {0}, "c": {0}}, 1, 20},
	} {
		observe(t, o, step.second, step.source)
		got := []int64{
			o.observed[messages.TopicPartition{Topic: "a"}].ValidAt,
			o.observed[messages.TopicPartition{Topic: "b"}].ValidAt,
		}
		require.Equal(t, []int64{step.wantA * 1000, step.wantB * 1000}, got, step.name)
	}
}

func TestRoundAcceptsALowerLeaderEpochOnlyIfItLasts(t *testing.T) {
	o := &State{}
	for _, step := range []struct {
		second         int64
		reported, want int32
	}{
		{1, 5, 5}, {2, 4, messages.NoEpoch}, {20, 5, 5}, {21, 4, messages.NoEpoch},
		{50, 4, messages.NoEpoch}, {51, 4, 4},
	} {
		observe(t, o, step.second, map[string][]int32{"a": {step.reported}})
		require.Equal(t, step.want, o.observed[messages.TopicPartition{Topic: "a"}].Epoch, "second %d", step.second)
	}
}

func TestRoundAsksForAPlanOnlyIfThereIsSomethingToDo(t *testing.T) {
	l := localOf(t, "a,new,own,other", "", imageTopic{name: "a", id: idA, mirror: "m", epochs: []int32{20}},
		imageTopic{name: "own", id: idB, epochs: []int32{0}}, imageTopic{
			name: "other", id: messages.TopicID{3}, epochs: []int32{0},
		})
	a := newSourceTopic("a", idA, 0)
	added := newSourceTopic("new", messages.TopicID{9}, 0)
	own := newSourceTopic("own", idB, 0)
	done := &Checks{listed: true}
	var s State
	for _, step := range []struct {
		name   string
		second int64
		source map[string]sources.Topic // nil if the round fails
		checks *Checks
		want   bool
	}{
		{"no plan yet", 1, byName(a), nil, true},
		{"a plan without a listing", 2, byName(a), &Checks{}, true},
		{"idle", 3, byName(a), done, false},
		{
			"an unselected topic and a plain conflict", 4,
			byName(a, newSourceTopic("x", idB, 0), newSourceTopic("other", idB, 0)), done, false,
		},
		{"a conflict that may be a copy of ours", 5, byName(a, own), done, true},
		{
			"the same, once it is checked", 6, byName(a, own),
			&Checks{listed: true, outcome: Outcome{Reversed: map[string]bool{"own": false}}}, false,
		},
		{"a new topic", 7, byName(a, added), done, true},
		{"no plan has tried to start it", 30, byName(a, added), done, true},
		{
			"it cannot be started", 31, byName(a, added),
			&Checks{listed: true, notStarted: map[string]bool{"new": true}}, false,
		},
		{"down", 32, nil, done, false},
		{"back", 33, byName(a), done, true},
		{"a topic is lost", 34, byName(unknownTopic("a")), done, true},
		{"its deletion is not stored yet", 35, byName(unknownTopic("a")), done, true},
		{
			"it is back after its deletion was confirmed", 36, byName(a),
			&Checks{listed: true, deleted: []string{"a"}}, true,
		},
		{
			"a topic that cannot be started is no longer listed", 37, byName(a),
			&Checks{listed: true, notStarted: map[string]bool{"new": true}}, true,
		},
	} {
		if step.source == nil {
			s.Fail(roundAt(step.second), messages.ErrTimedOut, messages.OutageDown)
			require.NotNil(t, s.Listing, "a failover reports from the last listing")
			continue
		}
		_, act := s.Observe(l, roundAt(step.second), listed(step.source), step.checks)
		require.Equal(t, step.want, act, step.name)
	}
}

func TestMirrorWithoutIncludePatternsListsOnlyToReportSkippedTopics(t *testing.T) {
	l := localOf(t, "", "", imageTopic{name: "a", id: idA, mirror: "m", epochs: []int32{0}})
	var s State
	require.Equal(t, []string{"a"}, s.Query(l, roundAt(1)))

	l.discovers = true
	require.Nil(t, s.Query(l, roundAt(1)))
	s.Observe(l, roundAt(1), listed(byName(newSourceTopic("a", idA, 0), newSourceTopic("x", idB, 0))), nil)
	require.Len(t, s.Listing.Topics, 2)
	require.Len(t, s.Topics, 1)
	require.Equal(t, []string{"a"}, s.Query(l, roundAt(30)))
	require.Nil(t, s.Query(l, roundAt(31)))
}

func TestOnlyALastingOutageAndItsEndAreStored(t *testing.T) {
	down := &Rounds{Err: messages.ErrTimedOut, UnreachableSince: time.Unix(10, 0)}
	stored := messages.SourceOutage{Since: 10_000, Error: "down"}
	for _, tc := range []struct {
		name   string
		rounds *Rounds
		stored messages.SourceOutage
		second int64
		want   bool
	}{
		{name: "up", rounds: &Rounds{}, second: 20},
		{name: "briefly down", rounds: down, second: 14},
		{name: "lost", rounds: down, second: 15, want: true},
		{name: "already stored", rounds: down, stored: stored, second: 20},
		{name: "regained", rounds: &Rounds{}, stored: stored, second: 20, want: true},
	} {
		outage, due := tc.rounds.OutageToStore(tc.stored, time.Unix(tc.second, 0))
		require.Equal(t, tc.want, due, tc.name)
		require.Equal(t, tc.rounds.Err != nil, outage.Down(), tc.name)
	}
}
