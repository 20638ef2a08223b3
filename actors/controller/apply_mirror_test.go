package controller

import (
	"maps"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/internal/config"
	"kagami/messages"
)

// declare returns a declaration of mirror m with the source h:1, from alternating keys and values.
func declare(kv ...string) messages.ApplyMirror {
	c := messages.ApplyMirror{Name: "m", Configs: map[string]*string{config.BootstrapServers: new("h:1")}}
	for _, change := range set(kv...) {
		c.Configs[change.Name] = change.Value
	}
	return c
}

// mustApply applies a declaration, and checks that it changes no topic and that repeating it writes nothing.
func (f *fixture) mustApply(c messages.ApplyMirror) *messages.AppliedMirror {
	f.t.Helper()
	delta, err := f.img.Apply(f.img.Offset()+1, decide(f.img, c, f.env).records)
	require.NoError(f.t, err)
	require.NotContains(f.t, delta.Topics, "orders")
	require.NotContains(f.t, delta.Topics, "paused")
	result := f.mustRun(c).Items[0].Applied
	if !c.DryRun {
		require.Empty(f.t, decide(f.img, c, f.env).records)
	}
	return result
}

func (f *fixture) discovers(topic string) bool {
	f.t.Helper()
	selector, err := f.img.Mirror("m").Patterns().Compile()
	require.NoError(f.t, err)
	return selector.Discovers(topic)
}

func TestApplyLiftsNoStopOrRetirement(t *testing.T) {
	w := newFixture(t)
	file := declare(config.MirrorTopicsInclude, "o.*,p.*", config.MirrorTopicsExclude, "p-tmp")
	require.True(t, w.mustApply(file).Created)
	w.startTopics("m", "orders", "paused")
	w.mustRun(messages.PauseMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "paused")})
	w.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{"p-retired"}, Retire: true})
	w.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{"o.*"}})

	result := w.mustApply(file)
	require.Empty(t, result.Changes)
	require.Contains(t, result.Notes[0], "p-retired, o.* stays excluded")

	w.mustApply(declare(config.MirrorTopicsInclude, ".*,o.*"))
	for topic, want := range map[string]bool{
		"other": false, "p-retired": false, "__x": false, "p-tmp": true, "new": true,
	} {
		require.Equal(t, want, w.discovers(topic), topic)
	}
	late := messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(1, "other"), CreateOnly: true}
	requireItemErrors(t, w.run(late), messages.ErrBeingStopped)

	// A restart restores the patterns that are declared by then.
	w.mustApply(declare(config.MirrorTopicsInclude, "p.*"))
	w.startTopics("m", "orders")
	require.False(t, w.discovers("other"))
	w.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{"o.*"}})
	w.mustApply(file)
	require.False(t, w.discovers("other"))
	w.startTopics("m", "orders")
	require.True(t, w.discovers("other"))
}

func TestApplyKeepsWhatProtectsExistingTopics(t *testing.T) {
	w := newFixture(t)
	w.mustApply(declare())
	w.startTopics("m", "orders")
	byHand := set(config.BootstrapServers, "new:1", "security.protocol", "SSL", config.MirrorSourceClusterID, "id",
		config.MirrorLogStartFollow, "false", config.MirrorTopicPropertiesExclude, "retention.ms",
		config.MirrorGroupsExclude, "g")
	w.mustRun(alter(messages.ResourceClusterMirror, "m", byHand...))
	result := w.mustApply(declare())
	require.Equal(t, []messages.ConfigDiff{{Name: config.MirrorGroupsExclude, Old: new("g")}}, result.Changes)
	require.Len(t, result.Notes, 3)

	// An edited address takes effect, but must lead to the same cluster.
	w.mustApply(declare(config.BootstrapServers, "edited:1"))
	require.Subset(t, w.img.Mirror("m").Configs, map[string]string{
		config.BootstrapServers: "edited:1", config.MirrorSourceClusterID: "id",
	})
	require.NotContains(t, w.img.Mirror("m").Configs, "security.protocol")
	require.ErrorIs(t, w.run(declare(config.MirrorSourceClusterID, "other")).Err, messages.ErrInvalidConfig)
}

func TestApplyComparesSecretsWithoutRevealingThem(t *testing.T) {
	const key = config.SSLTruststorePassword
	withPassword := func(password string) messages.ApplyMirror {
		return declare("security.protocol", "SSL", "ssl.truststore.location", "/f", key, password)
	}
	w := newFixture(t)
	keep := withPassword("")
	keep.Configs[key] = nil
	require.ErrorContains(t, w.run(keep).Err, "no stored value")
	w.mustApply(withPassword("one"))
	before := maps.Clone(w.img.Mirror("m").Configs)
	require.Empty(t, w.mustApply(keep).Changes)

	guess := withPassword("two")
	hidden := messages.HiddenSecret
	guess.DryRun = true
	require.Equal(t, []messages.ConfigDiff{{Name: key, Old: &hidden, New: &hidden}}, w.mustApply(guess).Changes)
	guess.Unprivileged = "User:eve"
	require.Empty(t, w.mustApply(guess).Changes)
	require.Equal(t, before, w.img.Mirror("m").Configs)

	w.mustApply(withPassword("two"))
	require.Equal(t, "two", w.img.Mirror("m").Configs[key])

	// A kept credential cannot be sent to another address.
	login := declare("security.protocol", "SASL_PLAINTEXT", config.SASLJAAS,
		`PlainLoginModule required username="u" password="p";`)
	w.mustApply(login)
	login.Configs[config.SASLJAAS], login.Configs[config.BootstrapServers], login.Unprivileged = nil,
		new("eve:1"), "User:eve"
	require.ErrorIs(t, w.run(login).Err, messages.ErrClusterNotAuthorized)
}

func TestNodeDoesNotRecreateADeletedMirror(t *testing.T) {
	w := newFixture(t)
	c := declare()
	c.MustExist = true
	require.ErrorIs(t, w.run(c).Err, messages.ErrUnknownMirror)
	c.MustExist = false
	c.CreateOnce = true
	require.True(t, w.mustApply(c).Created)
	w.mustRun(messages.DeleteMirror{Name: "m"})
	require.Contains(t, w.mustApply(c).Notes[0], "was deleted")
	require.Nil(t, w.img.Mirror("m"))
	require.True(t, w.mustApply(declare()).Created)
}
