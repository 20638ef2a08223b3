package groupsync

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/actors/actortest"
	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/fsm/source"
	"kagami/messages"
)

func second(n int) time.Time { return time.Unix(1_000_000+int64(n), 0) }

// roundAt returns the round of the given second. covered has the newest covered round by topic.
func roundAt(now int, covered map[string]int) *source.Rounds {
	r := &source.Rounds{
		Newest: second(now), Topics: map[string]fetch.SourceTopic{},
		Partitions: map[messages.TopicPartition]source.Coverage{},
	}
	for topic, round := range covered {
		r.Topics[topic], r.Partitions[actortest.TP(topic, 0)] = fetch.SourceTopic{},
			source.Coverage{Round: second(round)}
	}
	return r
}

func except(topics ...string) func(string) bool {
	return func(topic string) bool { return !slices.Contains(topics, topic) }
}

func TestHorizonIsTheOldestCoveredRoundOfTheOrdinaryPartitions(t *testing.T) {
	slow := actortest.TP("slow", 0)
	for name, row := range map[string]struct {
		change   func(*source.Rounds)
		excepted string
		want     time.Time
	}{
		"lagging":        {change: func(*source.Rounds) {}, want: second(4)},
		"not reported":   {change: func(r *source.Rounds) { r.Partitions[slow] = source.Coverage{} }},
		"source is down": {change: func(r *source.Rounds) { r.Err = errors.New("down") }},
		"first copy": {
			change: func(r *source.Rounds) { r.Partitions[slow] = source.Coverage{FirstCopy: true} }, want: second(9),
		},
		"not listed":     {change: func(r *source.Rounds) { delete(r.Topics, "slow") }, want: second(4)},
		"deleted":        {change: func(r *source.Rounds) { r.Gone = map[string]bool{"slow": true} }, want: second(9)},
		"progress topic": {change: func(*source.Rounds) {}, excepted: "slow", want: second(9)},
	} {
		r := roundAt(10, map[string]int{"fast": 9, "slow": 4})
		h := horizon{}
		row.change(r)
		h.advance(r, except(row.excepted))
		require.Equal(t, row.want, h.at, name)
	}
}

func TestPartitionHoldsProgressForFiveMinutesOfAReachableSource(t *testing.T) {
	var h horizon
	var r *source.Rounds
	run := func(from, to int, slow func(now int) int) {
		for now := from; now <= to; now++ {
			r = roundAt(now, map[string]int{"fast": now, "slow": slow(now)})
			h.advance(r, except())
		}
	}
	stuck := func(int) int { return 0 }
	run(0, 3, stuck)
	require.Empty(t, h.describe(r, false, []string{"g"}), "ordinary lag")
	require.Len(t, h.describe(r, true, []string{"g"}), 2, "a paused partition is named at once")

	run(4, 100, stuck)
	h.advance(&source.Rounds{Newest: second(100), Err: errors.New("down")}, except())
	run(5000, 5200, stuck)
	require.Equal(t, second(0), h.at, "the outage does not count")
	found := h.describe(r, false, nil)
	require.Equal(t, []any{protection.KindProgressHeld, []string{"slow"}, false}, []any{
		found[0].Kind, found[0].Topics, found[0].Risk,
	})

	run(5201, 5300, stuck)
	require.Equal(t, second(5300), h.at)
	found = h.describe(r, false, nil)
	require.Len(t, found, 1)
	require.Equal(t, []any{[]string{"slow"}, true, second(5201)}, []any{found[0].Topics, found[0].Risk, found[0].Since})
	require.LessOrEqual(t, len(h.marks), 302)

	run(5301, 5310, func(int) int { return 5250 })
	require.Equal(t, second(5300), h.at, "it holds progress again, which never moves back")
	require.NotEmpty(t, h.overtaken, "progress is still ahead of it")
	run(5311, 5311, func(now int) int { return now })
	require.Empty(t, h.describe(r, false, nil))

	r = roundAt(5312, map[string]int{"fast": 5312, "slow": 5312, "restarted": 0})
	h.advance(r, except())
	require.Equal(t, second(5311), h.at, "a topic that is started again has its own five minutes")
	require.Empty(t, h.describe(r, false, nil))
}

func TestStopOfALaggingTopicDoesNotReleaseProgressAtOnce(t *testing.T) {
	var h horizon
	h.advance(roundAt(10, map[string]int{"fast": 10, "slow": 4}), except())
	h.advance(roundAt(11, map[string]int{"fast": 11}), except("slow"))
	require.Equal(t, second(4), h.at)
	h.advance(roundAt(30, map[string]int{"fast": 30}), except("slow"))
	require.Equal(t, second(30), h.at)
}

// A group commits every second, and the copy is always 100 seconds behind.
func TestHeldOffsetsAreBoundedAndNeverEarly(t *testing.T) {
	const lag = 100
	var held heldOffsets
	at := actortest.TP("t", 0)
	inEffect := 0
	for now := 1; now <= 1000; now++ {
		held.add(offsetRead{
			ended:  second(now),
			groups: map[string]groupOffsets{"g": {offsets: committedOffsets{at: {Offset: int64(now)}}}},
		})
		if g, ok := held.release(second(now - lag)).groups["g"]; ok {
			inEffect = int(g.offsets[at].Offset)
		}
		require.LessOrEqual(t, len(held), heldReadsMax)
		require.LessOrEqual(t, inEffect, max(0, now-lag))
		require.Greater(t, inEffect, now-lag-lag/4)
	}
	require.Empty(t, held.takeNewest(map[string]bool{"other": true}).groups)
	require.EqualValues(t, 1000, held.takeNewest(map[string]bool{"t": true}).groups["g"].offsets[at].Offset)
	require.Empty(t, held.release(second(2000)).groups, "older offsets must not follow the newest")
}

// groupSource simulates one offset sync per second on a source with many abandoned groups.
type groupSource struct {
	schedule  *groupSchedule
	listed    []fetch.SourceGroup
	offsets   map[string]int64
	shardEnds []int64
	now       int
}

func newGroupSource(abandoned int) *groupSource {
	s := &groupSource{schedule: newGroupSchedule(), offsets: map[string]int64{}, shardEnds: make([]int64, 50)}
	for i := range abandoned {
		s.listed = append(s.listed, fetch.SourceGroup{Name: fmt.Sprint("abandoned-", i), State: "Empty"})
	}
	return s
}

func (s *groupSource) list() { s.schedule.list(s.listed, len(s.listed), true, second(s.now)) }

func (s *groupSource) sync() (read map[string]bool, complete bool) {
	s.now++
	picked, complete := s.schedule.pick(second(s.now), s.shardEnds, 1)
	read = map[string]bool{}
	for _, g := range picked {
		read[g.name] = true
		s.schedule.observe(g, committedOffsets{actortest.TP("t", 0): {Offset: s.offsets[g.name]}},
			s.shardEnds, second(s.now))
	}
	return read, complete
}

// syncsUntilRead commits an offset for a group, and counts the syncs until it is read.
func (s *groupSource) syncsUntilRead(group string) (syncs int) {
	s.offsets[group]++
	if s.shardEnds != nil {
		s.shardEnds[messages.CoordinatorShard(group, int32(len(s.shardEnds)))]++
	}
	for read := map[string]bool{}; !read[group] && syncs < 1000; syncs++ {
		read, _ = s.sync()
	}
	return syncs
}

func TestGroupsThatCommitAreReadMoreOftenThanAbandonedOnes(t *testing.T) {
	s := newGroupSource(65_000)
	s.listed = append(s.listed, fetch.SourceGroup{Name: "with-members", State: "Stable"})
	s.list()
	for complete := false; !complete; {
		var read map[string]bool
		read, complete = s.sync()
		require.True(t, read["with-members"], "the first read of the others does not delay it")
	}
	require.LessOrEqual(t, s.now, 7)
	read, _ := s.sync()
	require.Len(t, read, sweepBudget+1)

	require.LessOrEqual(t, s.syncsUntilRead("abandoned-64000"), 2, "a consumer that uses assign()")
	s.listed = append(s.listed, fetch.SourceGroup{Name: "new", State: "Empty"})
	s.list()
	s.shardEnds = nil // the source hides __consumer_offsets
	for _, group := range []string{"new", "new", "abandoned-64000", "with-members"} {
		require.Equal(t, 1, s.syncsUntilRead(group), group)
	}
	require.LessOrEqual(t, s.syncsUntilRead("abandoned-63999"), 65_000/(suspectBudget+sweepBudget)+1)

	s.schedule.restart(map[string]bool{"t": true})
	_, complete := s.sync()
	require.False(t, complete, "the offsets of a restarted topic must all be read again")
}

func TestReplacedLogHoldsProgressUntilItHasCaughtUp(t *testing.T) {
	var h horizon
	for now := 0; now < 1000; now += 100 {
		r := roundAt(now, map[string]int{"fast": now})
		r.Partitions[actortest.TP("slow", 0)] = source.Coverage{FirstCopy: true, Replaced: true}
		h.advance(r, except())
	}
	require.Zero(t, h.at)
	h.advance(roundAt(1000, map[string]int{"fast": 1000, "slow": 1000}), except())
	require.Equal(t, second(1000), h.at)
}
