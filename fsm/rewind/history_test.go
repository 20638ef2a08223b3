package rewind

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm/cut"
	"kagami/messages"
)

const minute = int64(time.Minute / time.Millisecond)

// fixture is a mirror with a window, its history, and the records that have been stored.
type fixture struct {
	*History
	t      *testing.T
	now    Observation
	stored map[int64][]byte
}

func first(topic string) messages.TopicPartition { return messages.TopicPartition{Topic: topic} }

// newFixture mirrors topics that the source had before, each with one partition of ten records.
func newFixture(t *testing.T, topics ...string) *fixture {
	t.Helper()
	f := &fixture{t: t, stored: map[int64][]byte{}}
	f.now = Observation{
		Groups: map[string]Group{}, Consistent: cut.Point{}, Logs: map[messages.TopicPartition]Log{},
		Topics: map[string]Topic{}, EndedAt: 1_000_000 * minute,
	}
	for _, name := range topics {
		f.addTopic(name, 0)
	}
	f.reload()
	return f
}

func (f *fixture) addTopic(name string, appeared int64) {
	f.now.Topics[name] = Topic{
		Created: 1, Held: true, Appeared: []int64{appeared}, Configs: map[string]string{"retention.ms": "-1"},
	}
	f.now.Logs[first(name)] = Log{End: 10, Stable: 10}
}

func (f *fixture) reload() {
	var err error
	f.History, err = Load(f.stored)
	require.NoError(f.t, err)
}

func (f *fixture) store(records ...Record) {
	for _, r := range records {
		f.stored[r.At] = r.Value
		if r.Value == nil {
			delete(f.stored, r.At)
		}
	}
}

func (f *fixture) change(topic string, change func(*Log)) {
	l := f.now.Logs[first(topic)]
	change(&l)
	f.now.Logs[first(topic)] = l
}

func (f *fixture) write(topic string, records int64) {
	f.change(topic, func(l *Log) { l.End, l.Stable = l.End+records, l.End+records })
}

func (f *fixture) commit(group, topic string, offset int64) {
	offsets := maps.Collect(maps.All(f.now.Groups[group].Offsets))
	offsets[topic] = []messages.PartitionOffset{{Offset: offset}}
	f.now.Groups[group] = Group{Offsets: offsets}
}

// observe returns the mirror with all of its partitions caught up.
func (f *fixture) observe() Observation {
	o := f.now
	o.Logs = maps.Clone(o.Logs)
	for tp, l := range o.Logs {
		l.CompleteAt = o.EndedAt - 500
		o.Logs[tp] = l
	}
	o.Earlier = o.Logs
	return o
}

// take lets a minute pass, and adds a point.
func (f *fixture) take() int64 {
	f.now.EndedAt += minute
	return f.add(f.observe())
}

func (f *fixture) add(o Observation) int64 {
	record, err := f.Add(f.Next(o))
	require.NoError(f.t, err)
	f.store(record)
	f.holdOf("")
	return record.At
}

func (f *fixture) holdOf(topic string) Hold {
	holds, _, err := f.Holds()
	require.NoError(f.t, err)
	return holds.Of(topic, 1, 0)
}

func (f *fixture) entry(at int64, topic string) Entry {
	p, err := f.Point(at)
	require.NoError(f.t, err)
	return p.Topics[topic]
}

func TestPointIsNeverBeforeItsLastRead(t *testing.T) {
	f := newFixture(t, "t")
	at := f.take()
	require.Greater(t, at, f.now.EndedAt)
	require.Zero(t, at%1000)
	require.Zero(t, f.Find(at-1))
	f.now.EndedAt -= 10 * minute
	require.Greater(t, f.take(), at, "the clock was set back")
}

func TestProgressComesFromTheEarlierRead(t *testing.T) {
	f := newFixture(t, "data", "positions")
	positions := f.now.Topics["positions"]
	positions.Progress = true
	f.now.Topics["positions"] = positions
	earlier := f.observe()
	for name := range f.now.Topics {
		f.write(name, 5)
		f.change(name, func(l *Log) { l.DueStart = 12 })
	}
	o := f.observe()
	o.Earlier = earlier.Logs
	at := f.add(o)
	require.Equal(t, messages.RestorePartition{Until: 15, End: 15, Stable: 15}, f.entry(at, "data").Partition(0))
	require.Equal(t, messages.RestorePartition{Until: 10, End: 10, Stable: 10}, f.entry(at, "positions").Partition(0))
}

func TestPointTakesTransactionsAndTheirOffsetsFromTheConsistentPoint(t *testing.T) {
	f := newFixture(t, "in", "other")
	f.commit("app", "in", 9)
	f.commit("plain", "in", 8)
	f.change("other", func(l *Log) { l.Transactional = true })
	f.now.Consistent["in"] = cut.Topic{At: f.now.EndedAt, Set: "s", Groups: []string{"app"},
		Partitions: map[int32]cut.Partition{
			0: {End: 6, Stable: 4, Commit: []int64{7}, Offsets: map[string]cut.Offset{"app": {Value: 5}}},
		}}
	at := f.take()
	in := f.entry(at, "in")
	require.Equal(t, messages.RestorePartition{Until: 10, End: 6, Stable: 4, Commit: []int64{7}}, in.Partition(0))
	require.Equal(t, map[string][]messages.PartitionOffset{"app": {{Offset: 5}}, "plain": {{Offset: 8}}}, in.Groups)
	require.False(t, in.Inexact)
	require.True(t, f.entry(at, "other").Inexact, "it has transactions and no consistent point")
}

func TestIdleTopicsAreNotStoredAgain(t *testing.T) {
	var names []string
	for i := range 500 {
		names = append(names, fmt.Sprint("topic", i))
	}
	f := newFixture(t, names...)
	full := f.take()
	f.write("topic7", 1)
	at := f.take()
	require.Less(t, len(f.stored[at]), len(f.stored[full])/5)
	require.Equal(t, f.now.EndedAt-500, f.entry(at, "topic8").CompleteAt)
}

// After any thinning and reloading, each remaining point is as it was taken.
func TestThinningNeverChangesAPoint(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	names := []string{"a", "b", "c", "d"}
	f := newFixture(t, names...)
	taken := map[int64]Point{}
	for i := range 600 {
		name := names[random.IntN(len(names))]
		switch _, mirrored := f.now.Topics[name]; {
		case !mirrored:
			f.addTopic(name, 0)
		case random.IntN(30) == 0:
			delete(f.now.Topics, name)
		default:
			f.write(name, 1)
			f.commit("g", name, int64(i))
		}
		f.now.EndedAt += 2 * minute
		at := f.take()
		taken[at], _ = f.Point(at)
		records, err := f.Thin(at, time.Hour, nil)
		require.NoError(t, err)
		f.store(records...)
		if i%100 == 0 {
			f.reload()
		}
	}
	f.reload()
	require.InDelta(t, Span.Milliseconds(), f.Newest()-f.Oldest(), float64(time.Hour.Milliseconds()))
	require.GreaterOrEqual(t, f.Newest()-f.Oldest(), Span.Milliseconds())
	require.Less(t, len(f.times), 200)
	for _, at := range f.times {
		p, err := f.Point(at)
		require.NoError(t, err)
		require.Equal(t, taken[at], p)
	}
}

func TestMissingOrCorruptRecordIsDetected(t *testing.T) {
	f := newFixture(t, "a", "b")
	f.take()
	f.write("a", 1)
	lost := f.take()
	at := f.take()
	f.stored[lost] = f.stored[lost][:20]
	_, err := Load(f.stored)
	require.ErrorIs(t, err, ErrDamaged)

	delete(f.stored, lost)
	f.reload()
	_, err = f.Point(at)
	require.ErrorIs(t, err, ErrDamaged)
}

func TestWindowHoldsWhatItsOldestPointNeeds(t *testing.T) {
	f := newFixture(t, "t")
	require.Equal(t, Hold{}, f.holdOf("t"), "everything is held until there is a point")
	var times []int64
	for i := range int64(10) {
		f.write("t", 10)
		f.change("t", func(l *Log) {
			l.DueStart = 10 * i
			l.Stable = l.End - 1
		})
		times = append(times, f.take())
	}
	require.Equal(t, Hold{Stable: 19}, f.holdOf("t"))

	f.Advance(f.Newest()+1, 3*time.Minute, []int64{times[2]}, SpaceEnough)
	require.Equal(t, Hold{Start: 20, Stable: 39}, f.holdOf("t"), "an operator has asked about this point")

	f.Advance(f.Newest()+1, 3*time.Minute, nil, SpaceEnough)
	require.Equal(t, times[6], f.Reach().Oldest)
	require.Equal(t, Hold{Start: 60, Stable: 79}, f.holdOf("t"))

	f.Advance(f.Newest()+1, time.Hour, nil, SpaceEnough)
	require.Equal(t, times[6], f.Reach().Oldest, "a longer window does not bring back what was released")
}

func TestWindowShrinksStepByStepWhileSpaceIsTight(t *testing.T) {
	f := newFixture(t, "t")
	for range 20 {
		f.take()
	}
	f.Advance(f.Newest(), 30*time.Minute, nil, SpaceTight)
	require.Equal(t, f.Oldest()+5*minute, f.Reach().Oldest)
	require.Equal(t, f.Newest(), f.ShrunkAt)
	f.Advance(f.Newest(), 30*time.Minute, nil, SpaceNone)
	require.Equal(t, f.Newest(), f.Reach().Oldest)

	for range 30 {
		require.NotZero(t, f.ShrunkAt)
		f.Advance(f.take(), 30*time.Minute, nil, SpaceEnough)
	}
	require.Zero(t, f.ShrunkAt, "it has its full length again")
}

func TestPointsAreVoidOnceTheirRecordsAreGone(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*Log)
		void   bool
	}{
		"truncated above": {func(l *Log) {
			l.Lineage = 1
			l.Cuts = []Cut{{After: 1, Offset: 10}}
		}, false},
		"truncated below and grown": {func(l *Log) {
			l.Lineage = 1
			l.Cuts = []Cut{{After: 1, Offset: 9}}
		}, true},
		"truncated by other leader": {func(l *Log) { l.Lineage = 1 }, true},
		"removed despite the hold":  {func(l *Log) { l.Start = 1 }, true},
	} {
		f := newFixture(t, "t", "other")
		at := f.take()
		f.change("t", tc.change)
		require.Equal(t, tc.void, len(f.plan(at, "t").Refusals) > 0, "%s, before the next point", name)
		next := f.take()
		require.Equal(t, tc.void, len(f.plan(at, "t").Refusals) > 0, name)
		require.Equal(t, tc.void, slices.Contains(f.Reach().Shorter[next], "t"), name)
		require.Empty(t, f.plan(at, "other").Refusals, name)
		require.Empty(t, f.plan(next, "t").Refusals, name)
	}
}

// A forced recovery has emptied the partition, but Topic.Appeared still has the time at which the copy was last
// complete.
func TestNewTopicIsIncompleteWhileItBecomesRedundant(t *testing.T) {
	f := newFixture(t)
	f.addTopic("t", f.now.EndedAt)
	f.take()
	for _, cuts := range [][]Cut{{{After: 1}}, nil} { // only the leader that has truncated the log reports that
		f.now.EndedAt += minute
		o := f.observe()
		o.Logs[first("t")] = Log{Lineage: 1, Cuts: cuts}
		require.NotEmpty(t, f.plan(f.add(o), "t").Refusals)
	}
}
