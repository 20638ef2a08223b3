package controller

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

func TestStopAppliesSourceTimestampConfigs(t *testing.T) {
	const kind, before, after = config.MessageTimestampType, config.MessageTimestampBefore, config.MessageTimestampAfter
	w := newFixture(t, 1)
	w.createMirror("m")
	w.startTopics("m", "t")
	sync := func(values map[string]string) {
		c := alter(messages.ResourceTopic, "t", set(config.MirrorDeferredConfigs, config.FormatDeferred(values))...)
		requireItemErrors(t, w.run(c), messages.ErrInvalidConfig)
		c.Internal = true
		w.mustRun(c)
	}
	stop := func() { w.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{"t"}}) }
	start := func() {
		w.mustRun(messages.StartMirrorTopics{Mirror: "m", Include: []string{"t"}, Topics: []messages.MirrorTopic{{Name: "t", ID: w.img.Topic("t").ID}}})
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

func TestTimestampConfigsNeverMakeAStopTooLarge(t *testing.T) {
	const topics = 16_000 // with names of 249 characters, all their configs would exceed commandBytesMax
	w := newFixture(t, 1)
	w.createMirror("m")
	deferred := config.FormatDeferred(map[string]string{config.MessageTimestampType: "LogAppendTime", config.MessageTimestampBefore: "5", config.MessageTimestampAfter: "6"})
	var records []metadata.Record
	for i := range topics {
		name, id := fmt.Sprintf("%0249d", i), messages.TopicID{1, byte(i >> 8), byte(i)}
		records = append(records, &wire.TopicRecord{Name: name, TopicID: id, CreatedAt: -1}, metadata.PartitionRecord(id, 0, metadata.Partition{}),
			metadata.ConfigRecord(messages.ResourceTopic, name, config.MirrorName, new("m")),
			metadata.ConfigRecord(messages.ResourceTopic, name, config.MirrorDeferredConfigs, &deferred))
	}
	w.apply(records)
	d := decide(w.img, messages.StopMirrorTopics{Mirror: "m", Patterns: []string{".*"}, AtMillis: 1}, w.env)
	require.NoError(t, d.outcome.Err)
	require.NoError(t, checkRecordBytes(d.records))
	w.apply(d.records)
	stopped, _ := w.img.FailedOver()
	require.Len(t, stopped, topics)
	require.Equal(t, "LogAppendTime", w.topicConfig(stopped[0], config.MessageTimestampType))
}
