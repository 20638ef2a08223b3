package controller

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/internal/config"
	"kagami/messages"
)

func replacing(c messages.AlterConfigs) messages.AlterConfigs {
	c.Replace = true
	return c
}

func deletion(key string) messages.ConfigChange {
	return messages.ConfigChange{Name: key, Op: messages.ConfigDelete}
}

func TestOnlyAStopEndsMirroring(t *testing.T) {
	const topic, mirror = messages.ResourceTopic, messages.ResourceClusterMirror
	for name, cmd := range map[string]messages.Command{
		"start with an exclude": messages.StartMirrorTopics{
			Mirror: "m", Include: []string{".*"}, Exclude: []string{"pay.*"},
		},
		"exclude config":         alter(mirror, "m", set(config.MirrorTopicsExclude, ".*")...),
		"include config":         alter(mirror, "m", deletion(config.MirrorTopicsInclude)),
		"replace mirror configs": replacing(alter(mirror, "m", set(config.BootstrapServers, "other:1")...)),
		"set mirror.name":        alter(topic, "payments", set(config.MirrorName, "m.stopped")...),
		"delete mirror.name":     alter(topic, "payments", deletion(config.MirrorName)),
		"replace topic configs":  replacing(alter(topic, "payments", set(config.RetentionMs, "1")...)),
		"delete the mirror":      messages.DeleteMirror{Name: "m"},
		"stop another pattern":   messages.StopMirrorTopics{Mirror: "m", Patterns: []string{"pay"}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.createMirror("m")
			f.mustRun(messages.StartMirrorTopics{
				Mirror: "m", Topics: mirrorTopics(1, "payments"), Include: []string{".*"},
			})
			f.run(cmd)
			require.Equal(t, messages.DesiredActive, f.img.Topic("payments").Desired)
		})
	}
}

func TestWriteFenceIsOnlyRemovedByName(t *testing.T) {
	f := failedOver(t)
	f.mustRun(f.startOfReturn("b"))
	fence := alter(messages.ResourceTopic, "b", set(config.MirrorWriteFence, "moved")...)
	unfence := alter(messages.ResourceTopic, "b", deletion(config.MirrorWriteFence))
	requireItemErrors(t, f.run(fence), messages.ErrInvalidRequest)

	f.advanceReturn("REMOVED")
	f.mustRun(fence)
	f.mustRun(replacing(alter(messages.ResourceTopic, "b", set(config.RetentionMs, "1")...)))
	require.NotEmpty(t, f.topicConfig("b", config.MirrorWriteFence))
	f.mustRun(unfence)
	require.Empty(t, f.topicConfig("b", config.MirrorWriteFence))
}

func TestFullExcludeListDoesNotPreventAStop(t *testing.T) {
	f := newFixture(t)
	f.createMirror("m")
	f.mustRun(messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(1, "t"), Include: []string{".*"}})
	f.mustRun(alter(messages.ResourceClusterMirror, "m",
		set(config.MirrorTopicsExclude, strings.Repeat("x", 32766))...))
	f.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{".*"}})
	require.Equal(t, messages.DesiredStopped, f.img.Topic("t").Desired)
}
