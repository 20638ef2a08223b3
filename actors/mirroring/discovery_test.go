package mirroring

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/actors/actortest"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

func TestDiscoveryResumesWhileATopicStaysStopped(t *testing.T) {
	t.Parallel()
	src := stubSource(t, 1, 1)
	src.Update(func(s *stub.State) { s.NewTopic("stays", messages.TopicID{5}, 1) })
	n := startNode(t, t.TempDir())
	n.createMirror(src, config.MirrorTopicsInclude+"=.*")
	n.awaitState(messages.StateMirroring, actortest.TP("t", 0), actortest.TP("stays", 0))
	n.submit(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{".*"}})
	n.awaitState(messages.StateStopped, actortest.TP("t", 0), actortest.TP("stays", 0))
	n.startTopics(src, "t")
	src.Update(func(s *stub.State) { s.NewTopic("later", messages.TopicID{6}, 1).Partitions[0].Fill(3) })
	testkit.Await(t, "the new topic", func() error { return n.matchesSource(src, "later") })
	require.Equal(t, messages.DesiredStopped, n.store.Image().Topic("stays").Desired)
}

func TestTopicThatTheSourceMirrorsFromHereIsNoConflict(t *testing.T) {
	t.Parallel()
	src := stubSource(t, 1, 1)
	n := startNode(t, t.TempDir())
	n.submit(messages.CreateTopics{Topics: []messages.NewTopic{{Name: "t", ID: messages.TopicID{1, 2, 3}, Partitions: 1, ReplicationFactor: 1}}})
	n.createMirror(src, config.MirrorTopicsInclude+"=.*")
	testkit.Await(t, "conflict", func() error {
		view, err := n.Mirrors.Client().AwaitRefresh(t.Context(), "m")
		if err == nil && len(view.Findings) == 0 {
			err = errors.New("none yet")
		}
		return err
	})
	src.Update(withReverseMirror(messages.StateMirroring))
	view, err := n.Mirrors.Client().AwaitRefresh(t.Context(), "m")
	require.NoError(t, err)
	require.Empty(t, view.Findings)
}
