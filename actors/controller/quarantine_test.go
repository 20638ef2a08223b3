package controller

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func quarantineOf(principal string, topics ...string) messages.QuarantineTopics {
	return messages.QuarantineTopics{Mirror: "m", Topics: mirrorTopics(1, topics...), AtMillis: 1, Principal: principal}
}

func TestQuarantinedTopicIsRemovedOnlyAfterTheTargetHasDeletedIt(t *testing.T) {
	for _, tc := range []struct {
		name      string
		meanwhile func(*fixture) messages.Command
		removed   bool
	}{
		{name: "undisturbed", removed: true},
		{name: "stopped", meanwhile: func(*fixture) messages.Command {
			return messages.StopMirrorTopics{Mirror: "m", Patterns: []string{"a"}}
		}},
		{name: "paused", meanwhile: func(*fixture) messages.Command {
			return messages.PauseMirrorTopics{Mirror: "m", Topics: mirrorTopics(1, "a")}
		}},
		{name: "promoted", meanwhile: func(f *fixture) messages.Command { return f.stageOfA(messages.TargetPromoted) }},
	} {
		f := withTarget(t)
		f.mustRun(quarantineOf("", "a"))
		require.NotNil(t, f.img.Topic("a"), tc.name)
		if tc.meanwhile != nil {
			f.mustRun(tc.meanwhile(f))
			require.Error(t, f.run(quarantineOf("", "a")).Failure(), tc.name)
		}
		deleted := f.stageOfA(messages.TargetFed)
		deleted.Topics = deleted.Topics[1:]
		f.mustRun(deleted)
		require.Equal(t, tc.removed, f.img.Topic("a") == nil, tc.name)
		require.NotNil(t, f.img.Topic("b"), tc.name)
	}
}

func TestQuarantineSelectsTheNameAgainAndForgetsExpiredTopics(t *testing.T) {
	f := newFixture(t)
	f.createMirror("m")
	f.mustRun(messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(1, "a.1", "b", "c")})
	f.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{"c"}})
	require.ErrorContains(t, f.run(quarantineOf("User:u", "c")).Failure(), "has failed over")
	f.mustRun(quarantineOf("User:u", "a.1"))
	require.Nil(t, f.img.Topic("a.1"))
	require.True(t, f.img.HasQuarantined("a.1"))
	require.True(t, slices.Contains(f.img.Mirror("m").Patterns().Include, `a\.1`))

	later := quarantineOf("", "b")
	later.AtMillis = (9 * 24 * time.Hour).Milliseconds()
	f.mustRun(later)
	require.Equal(t, []bool{false, true}, []bool{f.img.HasQuarantined("a.1"), f.img.HasQuarantined("b")})
}
