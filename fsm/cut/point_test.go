package cut_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fsm/cut"
)

// topicAt returns an entry whose only partition ends at the same number as its time.
func topicAt(set string, at int64) cut.Topic {
	return cut.Topic{Created: 1, Set: set, At: at, Partitions: map[int32]cut.Partition{0: {End: at, Stable: at}}}
}

func stopped(t cut.Topic, at int64) cut.Topic {
	t.StoppedAt = at
	return t
}

func TestNextChoosesThePointToStore(t *testing.T) {
	old, fresh, other := topicAt("a", 10), topicAt("a", 20), topicAt("c", 20)
	stored, computed := cut.Point{"a": old, "b": old}, cut.Point{"a": fresh, "b": fresh}
	stop := cut.TopicFacts{Created: 1, Stopped: true, StoppedAt: 30}
	tests := []struct {
		name                   string
		stored, computed, want cut.Point
		earliest, released     int64
		a                      cut.TopicFacts // the default is a topic that is being mirrored
	}{
		{name: "first point", computed: computed, want: computed},
		{name: "newer point", stored: stored, computed: computed, want: computed},
		{name: "no result", stored: stored, want: stored},
		{name: "result lacks a stored topic", stored: stored, computed: cut.Point{"a": fresh, "c": other}, want: stored},
		{name: "result is too early", stored: stored, computed: computed, earliest: 21, want: stored},
		{name: "new topic precedes released work", computed: computed, released: 21, want: cut.Point{}},
		{name: "new topic follows released work", computed: computed, released: 20, want: computed},
		{name: "topic has left the mirror", computed: cut.Point{"a": fresh, "gone": fresh}, want: cut.Point{"a": fresh}},
		{name: "recreated topic voids its set", stored: stored, a: cut.TopicFacts{Created: 2}, want: cut.Point{}},
		{
			name: "trailing set is dropped", stored: cut.Point{"a": old, "b": old, "c": other},
			a: cut.TopicFacts{Created: 1, CopiedAt: 11 + cut.TrailMax.Milliseconds()}, want: cut.Point{"c": other},
		},
		{name: "shortened log voids its set", stored: stored, a: cut.TopicFacts{Created: 1, Ends: map[int32]int64{0: 9}}, want: cut.Point{}},
		{name: "stop takes the result", stored: stored, computed: computed, a: stop, want: cut.Point{"a": stopped(fresh, 30), "b": fresh}},
		{name: "stop takes the stored point", stored: stored, a: stop, want: cut.Point{"a": stopped(old, 30), "b": old}},
		{name: "stop takes no first point", computed: computed, a: stop, want: cut.Point{}},
		{name: "stop without the point", stored: stored, a: cut.TopicFacts{Created: 1, Stopped: true}, want: cut.Point{"b": old}},
		{
			name: "stopped entry never changes", stored: cut.Point{"a": stopped(old, 30)}, computed: cut.Point{"a": fresh},
			a: stop, want: cut.Point{"a": stopped(old, 30)},
		},
		{name: "entry of an earlier stop is dropped", stored: cut.Point{"a": stopped(old, 25)}, a: stop, want: cut.Point{}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			topics := map[string]cut.TopicFacts{"a": {Created: 1}, "b": {Created: 1}, "c": {Created: 1}}
			if tt.a.Created != 0 {
				topics["a"] = tt.a
			}
			require.Equal(t, tt.want, tt.stored.Next(tt.computed, cut.Facts{Topics: topics, Earliest: tt.earliest, Released: tt.released}))
		})
	}
}
