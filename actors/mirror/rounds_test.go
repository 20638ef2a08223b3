package mirror

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fetch"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// imageHost is a Host that has only an image.
type imageHost struct {
	Host
	image *metadata.Image
}

func (h imageHost) Image() *metadata.Image { return h.image }

// observe runs the part of a confirmed round that follows the source's answers. epochs has the leader
// epochs of each source topic.
func observe(t *testing.T, o *observer, second int64, epochs map[string][]int32) {
	t.Helper()
	selector, err := messages.TopicPatterns{Include: []string{".*"}}.Compile()
	require.NoError(t, err)
	o.Newest, o.Topics = time.Unix(second, 0), map[string]fetch.SourceTopic{}
	for name, list := range epochs {
		topic := fetch.SourceTopic{Name: name}
		for _, epoch := range list {
			topic.Partitions = append(topic.Partitions, fetch.SourcePartition{Leader: fetch.Leader{ID: 1, Epoch: epoch}})
		}
		o.Topics[name] = topic
	}
	o.findMissing(o.Host.Image(), selector)
	o.record(o.currentTopics(o.Host.Image()), nil, nil)
	o.confirmed = o.Newest
}

func newTestObserver(t *testing.T) *observer {
	t.Helper()
	image := imageOf(t, imageTopic{name: "a", id: idA, mirror: "m", epochs: []int32{0}}, imageTopic{name: "b", id: idB, mirror: "m", epochs: []int32{0}})
	return &observer{mirror: "m", refresh: func() {}, Config: Config{
		Host: imageHost{image: image}, Settings: func() Settings { return Settings{Refresh: 30 * time.Second} },
	}}
}

func TestRoundVouchesForNothingThatIsMissingHere(t *testing.T) {
	o := newTestObserver(t)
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
		got := []int64{o.observed[messages.TopicPartition{Topic: "a"}].ValidAt, o.observed[messages.TopicPartition{Topic: "b"}].ValidAt}
		require.Equal(t, []int64{step.wantA * 1000, step.wantB * 1000}, got, step.name)
	}
}

func TestRoundAcceptsALowerLeaderEpochOnlyIfItLasts(t *testing.T) {
	o := newTestObserver(t)
	for _, step := range []struct {
		second         int64
		reported, want int32
	}{{1, 5, 5}, {2, 4, messages.NoEpoch}, {20, 5, 5}, {21, 4, messages.NoEpoch}, {50, 4, messages.NoEpoch}, {51, 4, 4}} {
		observe(t, o, step.second, map[string][]int32{"a": {step.reported}})
		require.Equal(t, step.want, o.observed[messages.TopicPartition{Topic: "a"}].Epoch, "second %d", step.second)
	}
}
