package cut_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fsm/cut"
)

// topicAt returns an entry whose only partition ends at the same number as its time.
func topicAt(set string, at int64) cut.Topic {
	return cut.Topic{
		Created: 1, Set: set, At: at, Observed: true, Partitions: map[int32]cut.Partition{0: {End: at, Stable: at}},
	}
}

func stopped(t cut.Topic, at int64) cut.Topic {
	t.StoppedAt = at
	return t
}

func unobservedAt(set string, at int64) cut.Topic {
	t := topicAt(set, at)
	t.Observed = false
	return t
}

func overtaken(t cut.Topic) cut.Topic {
	t.Overtaken = true
	return t
}

func copyOfA(c cut.Copy) cut.TopicFacts {
	return cut.TopicFacts{Created: 1, Copies: map[int32]cut.Copy{0: c}}
}

func TestNextChoosesThePointToStore(t *testing.T) {
	old := topicAt("a", 10)
	fresh := topicAt("a", 20)
	oldOther := topicAt("c", 10)
	other := topicAt("c", 20)
	stored := cut.Point{"a": old, "b": old}
	computed := cut.Point{"a": fresh, "b": fresh}
	late := cut.Point{"a": overtaken(old), "b": overtaken(old)}
	stop := cut.TopicFacts{Created: 1, Stopped: true, StoppedAt: 30}
	spanning := func(millis int64) cut.TopicFacts {
		return copyOfA(cut.Copy{End: 30, Undo: &cut.Undo{Records: 2, FirstCommit: 10, LastCommit: 10 + millis}})
	}
	unread := topicAt("a", 10)
	unread.Partitions[0] = cut.Partition{End: 10, Stable: 10, Offsets: map[string]cut.Offset{"g": {Value: 5}}}
	idle := cut.Point{"a": unobservedAt("a", 10), "b": unobservedAt("b", 10)}
	tests := []struct {
		name                   string
		stored, computed, want cut.Point
		released, overdue      int64
		a                      cut.TopicFacts // the default is a topic that is being mirrored
	}{
		{name: "first point", computed: computed, want: computed},
		{name: "newer point", stored: stored, computed: computed, want: computed},
		{name: "no result", stored: stored, want: stored},
		{
			name:     "only the set that the result lacks a topic of stays",
			stored:   cut.Point{"a": old, "b": old, "c": oldOther},
			computed: cut.Point{"a": fresh, "c": other}, want: cut.Point{"a": old, "b": old, "c": other},
		},
		{
			name: "merged set waits for all of its stored sets", stored: cut.Point{"a": old, "b": old, "c": oldOther},
			computed: cut.Point{"a": fresh, "c": fresh}, want: cut.Point{"a": old, "b": old, "c": oldOther},
		},
		{
			name: "unobserved set waits for another", stored: idle,
			computed: cut.Point{"a": unobservedAt("a", 60_010)}, want: idle,
		},
		{
			name: "unobserved set that stays behind expires", stored: idle,
			computed: cut.Point{"a": unobservedAt("a", 60_011)}, want: cut.Point{"a": unobservedAt("a", 60_011)},
		},
		{name: "unobserved sets undo too much together", stored: idle, a: spanning(60_001), want: cut.Point{}},
		{
			name: "observed set does not wait for an unobserved one", stored: cut.Point{"b": idle["b"], "c": oldOther},
			computed: cut.Point{"c": topicAt("c", 70_000)}, want: cut.Point{"b": idle["b"], "c": topicAt("c", 70_000)},
		},
		{name: "new topic precedes released work", computed: computed, released: 21, want: cut.Point{}},
		{name: "new topic follows released work", computed: computed, released: 20, want: computed},
		{
			name: "topic has left the mirror", computed: cut.Point{"a": fresh, "gone": fresh},
			want: cut.Point{"a": fresh},
		},
		{name: "recreated topic voids its set", stored: stored, a: cut.TopicFacts{Created: 2}, want: cut.Point{}},
		{name: "set that undoes a minute stays", stored: stored, a: spanning(60_000), want: stored},
		{
			name: "set that undoes more expires", stored: cut.Point{"a": old, "b": old, "c": other},
			a: spanning(60_001), want: cut.Point{"c": other},
		},
		{
			name: "newer point replaces an expired one", stored: stored, computed: computed, a: spanning(60_001),
			released: 21, want: computed,
		},
		{name: "overdue set is overtaken", stored: stored, overdue: 11, want: late},
		{
			name: "overtaken set stays so until it has caught up", stored: late, computed: stored,
			released: 11, want: late,
		},
		{name: "overtaken set has caught up", stored: late, computed: computed, released: 20, want: computed},
		{name: "shortened log voids its set", stored: stored, a: copyOfA(cut.Copy{End: 9}), want: cut.Point{}},
		{
			name: "log that has grown again voids its set", stored: stored,
			a: copyOfA(cut.Copy{End: 30, Truncated: true}), want: cut.Point{},
		},
		{
			name: "input of undone results is gone", stored: cut.Point{"a": unread},
			a: copyOfA(cut.Copy{Start: 6, End: 30, Undo: &cut.Undo{Records: 1}}), want: cut.Point{},
		},
		{
			name: "processed input is gone", stored: cut.Point{"a": unread},
			a: copyOfA(cut.Copy{Start: 5, End: 30, Undo: &cut.Undo{Records: 1}}), want: cut.Point{"a": unread},
		},
		{
			name: "stop takes the result", stored: stored, computed: computed, a: stop,
			want: cut.Point{"a": stopped(fresh, 30), "b": fresh},
		},
		{
			name: "stop takes the stored point", stored: stored, a: stop,
			want: cut.Point{"a": stopped(old, 30), "b": old},
		},
		{name: "stop takes no first point", computed: computed, a: stop, want: cut.Point{}},
		{
			name: "stop without the point", stored: stored, a: cut.TopicFacts{Created: 1, Stopped: true},
			want: cut.Point{"b": old},
		},
		{
			name: "stopped entry never changes", stored: cut.Point{"a": stopped(old, 30)},
			computed: cut.Point{"a": fresh},
			a:        stop, want: cut.Point{"a": stopped(old, 30)},
		},
		{
			name: "entry of an earlier stop is dropped", stored: cut.Point{"a": stopped(old, 25)}, a: stop,
			want: cut.Point{},
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			topics := map[string]cut.TopicFacts{"a": {Created: 1}, "b": {Created: 1}, "c": {Created: 1}}
			if tt.a.Created != 0 {
				topics["a"] = tt.a
			}
			require.Equal(t, tt.want,
				tt.stored.Next(tt.computed, cut.Facts{Topics: topics, Released: tt.released, Overdue: tt.overdue}))
		})
	}
}
