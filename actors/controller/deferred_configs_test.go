package controller

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/internal/config"
	"kagami/messages"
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
