package controller

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
	"kagami/test/sample"
)

func TestStopAppliesSourceTimestampConfigs(t *testing.T) {
	const kind, before, after = config.MessageTimestampType, config.MessageTimestampBefore, config.MessageTimestampAfter
	w := newFixture(t, 1)
	w.createMirror("m")
	w.startTopics("m", "t")
	sync := func(values map[string]string) {
		c := messages.AlterConfigs{
			Resources: []messages.ResourceChange{{Type: messages.ResourceTopic, Name: "t", Deferred: values}},
		}
		require.Empty(t, decide(w.img, c, w.env).records, "a client cannot store deferred configs")
		c.Internal = true
		w.mustRun(c)
	}
	stop := func() { w.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{"t"}}) }
	start := func() {
		w.mustRun(messages.StartMirrorTopics{
			Mirror: "m", Include: []string{"t"}, Topics: []messages.MirrorTopic{{Name: "t", ID: w.img.Topic("t").ID}},
		})
	}
	current := func() []string {
		return []string{w.topicConfig("t", kind), w.topicConfig("t", before), w.topicConfig("t", after)}
	}

	sync(map[string]string{kind: "LogAppendTime", before: "5000", after: "6000"})
	w.mustRun(alter(messages.ResourceTopic, "t", set(after, "7000")...))
	w.mustRun(messages.PauseMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "t")})
	w.mustRun(messages.ResumeMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "t")})
	require.Equal(t, []string{"", "", "7000"}, current(), "the source's values wait for the stop")
	stop()
	require.Equal(t, []string{"LogAppendTime", "5000", "7000"}, current(), "the operator's value wins")

	start()
	stop()
	require.Equal(t, []string{"LogAppendTime", "5000", "7000"}, current(), "the source was not read again")

	start()
	sync(map[string]string{kind: "CreateTime", before: "8000", after: "3600000"})
	stop()
	require.Equal(t, []string{"", "8000", ""}, current(), "values from an earlier stop are replaced")

	start()
	sync(map[string]string{kind: "CreateTime"})
	w.mustRun(alter(messages.ResourceBroker, "", set("log.message.timestamp.type", "LogAppendTime")...))
	stop()
	require.Equal(t, []string{"CreateTime", "", ""}, current(), "this cluster has another default")
}

// stopManyTopics stops a mirror of that many topics at the consistent point, and returns their names.
func stopManyTopics(t *testing.T, topics, nameLength int) (*fixture, []string) {
	t.Helper()
	w := newFixture(t, 1)
	w.createMirror("m")
	deferred := map[string]string{
		config.MessageTimestampType: "LogAppendTime", config.MessageTimestampBefore: "5",
		config.MessageTimestampAfter: "6",
	}
	var records []metadata.Record
	for i := range topics {
		name := fmt.Sprintf("%0*d", nameLength, i)
		id := messages.TopicID{1, byte(i >> 8), byte(i)}
		records = append(records, &wire.TopicRecord{Name: name, TopicID: id, CreatedAt: -1},
			metadata.PartitionRecord(id, 0, metadata.Partition{}),
			metadata.ConfigRecord(messages.ResourceTopic, name, config.MirrorName, new("m")),
			metadata.ConfigSyncRecord(id, metadata.ConfigSync{Deferred: deferred}))
	}
	w.apply(records)
	d := decide(w.img, messages.StopMirrorTopics{
		Mirror: "m", Patterns: []string{".*"}, AtMillis: 1, Consistent: true,
	}, w.env)
	require.NoError(t, d.outcome.Err)
	require.NoError(t, checkRecordBytes(d.records))
	w.apply(d.records)
	stopped, _ := w.img.FailedOver()
	require.Len(t, stopped, topics)
	return w, stopped
}

func TestTimestampConfigsNeverMakeAStopTooLarge(t *testing.T) {
	w, stopped := stopManyTopics(t, 16_000, 249) // all their configs would exceed commandBytesMax
	require.Equal(t, "LogAppendTime", w.topicConfig(stopped[0], config.MessageTimestampType))
}

func TestLargeStopRollsBackAllTopicsOrNone(t *testing.T) {
	for _, tc := range sample.Values([]struct {
		topics, nameLength int
		want               bool
	}{{30_000, 50, true}, {58_000, 249, false}}) {
		w, stopped := stopManyTopics(t, tc.topics, tc.nameLength)
		for _, topic := range stopped {
			require.Equal(t, tc.want, w.img.Topic(topic).Stop.Consistent)
		}
		require.Equal(t, tc.want,
			w.topicConfig(stopped[len(stopped)-1], config.MessageTimestampType) == "LogAppendTime")
	}
}
