package rewind

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm/cut"
	"kagami/messages"
	"kagami/messages/batch"
)

func (f *fixture) plan(at int64, topics ...string) messages.RewindPlan {
	return f.planWith(at, messages.RewindRequest{Topics: topics}, nil)
}

// planWith lets the leaders report the given counts, by topic.
func (f *fixture) planWith(at int64, q messages.RewindRequest, byTopic map[string]Count) messages.RewindPlan {
	planner, err := f.Plan(at, q, f.observe())
	require.NoError(f.t, err)
	counts := map[messages.TopicPartition]Count{}
	for tp := range f.now.Logs {
		counts[tp] = byTopic[tp.Topic]
	}
	return planner.Finish(counts)
}

func refused(plan messages.RewindPlan) (names []string) {
	for _, n := range plan.Refusals {
		names = append(append(names, n.Topics...), n.Groups...)
	}
	return names
}

func TestTimeOutsideTheWindowIsRefusedWithItsRange(t *testing.T) {
	f := newFixture(t, "t")
	_, err := f.Resolve(messages.RewindTime{}, f.now.EndedAt, true)
	require.ErrorContains(t, err, "no restore point yet")
	old := f.take()
	held := f.take()
	newest := f.take()
	now := newest + 5000
	f.Advance(now, time.Minute, nil, SpaceEnough)

	at, err := f.Resolve(messages.RewindTime{AgoMillis: 6000}, now, true)
	require.NoError(t, err)
	require.Equal(t, held, at)
	for _, asked := range []int64{held - 1, now + 1} {
		_, err = f.Resolve(messages.RewindTime{At: asked}, now, true)
		require.ErrorIs(t, err, messages.ErrInvalidRequest)
		require.ErrorContains(t, err, fmt.Sprintf("from %s to now (%s)", format(held), format(now)))
	}
	at, err = f.Resolve(messages.RewindTime{At: held - 1}, now, false)
	require.NoError(t, err)
	require.Equal(t, old, at, "group offsets need no window")
}

func TestThePresentIsWithinAWindowThatHasJustBegun(t *testing.T) {
	f := newFixture(t, "t")
	first := f.take()
	f.Advance(first, time.Minute, nil, SpaceEnough)
	at, err := f.Resolve(messages.RewindTime{}, first-500, true)
	require.NoError(t, err)
	require.Equal(t, first, at)
}

func TestOnlyATopicThatTheSourceHasCreatedSinceBecomesEmpty(t *testing.T) {
	f := newFixture(t, "old", "copying", "grown")
	copying := f.now.Topics["copying"]
	copying.Pending = true
	f.now.Topics["copying"] = copying
	at := f.take()
	f.addTopic("copying", 0)
	f.addTopic("started", 0)
	f.addTopic("created", at+1000)
	grown := f.now.Topics["grown"]
	grown.Appeared = []int64{0, 0}
	f.now.Topics["grown"] = grown
	f.now.Logs[messages.TopicPartition{Topic: "grown", Partition: 1}] = Log{}
	f.take()

	q := messages.RewindRequest{Topics: []string{"copying", "created", "grown", "old", "started"}}
	require.ElementsMatch(t, []string{"copying", "grown", "started"}, refused(f.planWith(at, q, nil)))
	q.Keep = []string{"copying", "grown", "started"}
	plan := f.planWith(at, q, nil)
	require.Empty(t, plan.Refusals)
	require.Equal(t, []bool{true, false}, []bool{plan.Topics[1].New, plan.Topics[3].New})
}

func TestSetRewindsAsAWholeAndKeepsOnlyItsInputs(t *testing.T) {
	f := newFixture(t, "in", "out", "state")
	for name := range f.now.Topics {
		f.now.Consistent[name] = cut.Topic{At: f.now.EndedAt, Set: "s", Inputs: []string{"in"}}
	}
	at := f.take()
	all := []string{"in", "out", "state"}
	require.Equal(t, []string{"state"}, refused(f.plan(at, "in", "out")))

	counts := map[string]Count{
		"in": {Writers: []int64{1}}, "out": {Writers: []int64{2}}, "state": {Writers: []int64{2}},
	}
	keep := func(topics ...string) []string {
		return refused(f.planWith(at, messages.RewindRequest{Topics: all, Keep: topics}, counts))
	}
	require.Empty(t, keep("in"))
	require.Equal(t, []string{"out"}, keep("in", "out"), "its transactions also wrote the state")
	require.Equal(t, []string{"out", "state"}, keep("out", "state"), "their transactions consumed the input")
}

func TestPlanSaysWhatReturns(t *testing.T) {
	f := newFixture(t, "t", "other")
	f.commit("g", "t", 4)
	f.commit("g", "other", 4)
	at := f.take()
	f.commit("g", "t", 10)
	f.commit("late", "t", 10)
	f.change("t", func(l *Log) { l.DueStart = 10 })
	f.now.Topics["t"] = Topic{
		Created: 1, Held: true, Appeared: []int64{0},
		Configs: map[string]string{"retention.ms": "1000", "segment.ms": "1"},
	}

	plan := f.planWith(at, messages.RewindRequest{Topics: []string{"t"}}, map[string]Count{"t": {Records: 3}})
	require.Equal(t, messages.RewindTopic{
		Name: "t", CompleteAt: f.now.EndedAt - 500, Removed: 3, Restored: 10,
		Configs: map[string]string{"retention.ms": "-1", "segment.ms": ""},
	}, plan.Topics[0])
	require.Equal(t, []messages.RewindGroup{
		{Name: "g", Moved: 1, ReadsOthers: true}, {Name: "late", Moved: 1},
	}, plan.Groups)

	point, err := f.Stopped(at, map[string]int64{"t": 1})
	require.NoError(t, err)
	require.Equal(t, map[string]map[string][]messages.PartitionOffset{
		"g": {"t": {{Offset: 4}}}, "late": {"t": {{Offset: messages.NoOffset}}},
	}, Moves(point, f.now.Groups))
	require.Equal(t, map[string]messages.RewoundGroups{"t": {"late"}}, RewoundGroups(point, f.now.Groups))
}

func TestPlanNamesTheGroupsThatCannotBeRemembered(t *testing.T) {
	f := newFixture(t, "t")
	at := f.take()
	f.commit("late", "t", 10)
	require.Empty(t, f.plan(at, "t").Warnings)

	topic := f.now.Topics["t"]
	topic.Rewound = messages.RewoundGroups{"early", strings.Repeat("x", 64<<10-len("early"))}
	f.now.Topics["t"] = topic
	warnings := f.plan(at, "t").Warnings
	require.Len(t, warnings, 1)
	require.Equal(t, []string{"early"}, warnings[0].Groups)
}

func TestLiveGroupsAndDamagedLogsRefuseARewind(t *testing.T) {
	f := newFixture(t, "t")
	f.commit("g", "t", 4)
	at := f.take()
	q := messages.RewindRequest{Topics: []string{"t"}}
	damaged := map[string]Count{"t": {Problem: "has a damaged log"}}
	require.Contains(t, f.planWith(at, q, damaged).Refusals[0].Text, "partition 0 has a damaged log")
	q.AcceptLoss = true
	accepted := f.planWith(at, q, damaged)
	require.Empty(t, accepted.Refusals)
	require.True(t, accepted.Topics[0].Incomplete)
	require.Zero(t, accepted.Topics[0].CompleteAt)

	f.now.Groups["g"] = Group{Offsets: f.now.Groups["g"].Offsets, Live: true}
	require.Equal(t, []string{"g"}, refused(f.plan(at, "t")))
}

func TestPlanWarnsOfAPointAtWhichProgressWasAhead(t *testing.T) {
	f := newFixture(t, "t")
	f.now.Topics["t"] = Topic{Created: 1, Held: true, Appeared: []int64{0}, Overtaken: true}
	require.Contains(t, f.plan(f.take(), "t").Warnings[0].Text, "may skip work")
}

func TestTallyCountsCommittedRecordsBeyondThePoint(t *testing.T) {
	inTransaction := func(producer int64) []byte {
		return batch.Append(nil, batch.Props{ProducerID: producer, Attributes: batch.AttrTransactional}, batch.Record{})
	}
	tally := NewTally(messages.RestorePartition{End: 3, Until: 5, Commit: []int64{2}})
	for offset, b := range [][]byte{
		inTransaction(1), inTransaction(2), inTransaction(3),
		batch.CommitMarker(1, 0, 0, 1), // counts, although its record is below the point
		batch.Single(0, nil, nil),      // stays
		batch.CommitMarker(2, 0, 0, 1), // is committed again
		batch.AbortMarker(3, 0, 0, 1),
		batch.Single(0, nil, nil),                        // counts
		inTransaction(2), batch.CommitMarker(2, 0, 0, 1), // counts
		inTransaction(4), // is still open
	} {
		batch.SetOffsetAndEpoch(b, int64(offset), 0)
		h, err := batch.ParseHeader(b)
		require.NoError(t, err)
		tally.Add(h, b)
	}
	require.EqualValues(t, 3, tally.Records)
	require.Equal(t, []int64{1, 2}, tally.Writers())
}

func TestRemovalOfMoreThanHalfIsNotedUntilItIsWaived(t *testing.T) {
	var n Notes
	now := 1000 * minute
	removed := func(at, offsets, left int64) []Remains {
		return []Remains{{Early: []Early{{At: at, Before: at, Offsets: offsets}}}, {Left: left}}
	}
	always := func(Removal) bool { return true }
	require.False(t, n.NoteRemoval(now, "t", 1, removed(now, 50, 50)), "it is only half")
	require.False(t, n.NoteRemoval(now, "t", 1, removed(now-11*minute, 51, 49)), "it is too long ago")
	require.True(t, n.NoteRemoval(now, "t", 1, removed(now, 51, 49)))
	require.True(t, n.NoteRemoval(now+minute, "u", 1, removed(now+minute, 5, 0)))
	require.Equal(t, n.Removals[0].Event, n.Removals[1].Event, "one waiver acknowledges both")

	require.False(t, n.Review(now+100*minute, always, func(Removal) bool { return false }), "time does not end it")
	require.True(t, n.Review(now+2*minute, always, always))
	require.False(t, n.NoteRemoval(now+3*minute, "t", 1, removed(now, 51, 49)), "it has been waived")
	require.True(t, n.NoteRemoval(now+3*minute, "t", 1, removed(now+3*minute, 49, 0)))
	require.NotEqual(t, n.Removals[0].Event, n.Removals[1].Event, "the waiver does not cover the next removal")
}
