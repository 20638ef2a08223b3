package mirrorservice

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/actors/actortest"
	"kagami/internal/config"
	"kagami/internal/protection"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

func TestDiscoveryResumesWhileATopicStaysStopped(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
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
	})
}

// The source can die between the two metadata requests of a refresh. The failover's report must still
// name the topics that were never copied.
func TestFindingsSurviveAFailedListing(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		n := startNode(t, t.TempDir())
		n.submit(messages.CreateTopics{Topics: []messages.NewTopic{{Name: "t", Partitions: 1, ReplicationFactor: 1}}})
		n.createMirror(src, config.MirrorTopicsInclude+"=.*")
		awaitFindings := func(want ...protection.Kind) {
			testkit.Await(t, fmt.Sprint("the findings ", want), func() error {
				view, err := n.Mirrors.Client().AwaitRefresh(t.Context(), "m")
				if err == nil && !slices.EqualFunc(view.Findings, want, func(f protection.Finding, k protection.Kind) bool { return f.Kind == k }) {
					err = fmt.Errorf("got %v", view.Findings)
				}
				return err
			})
		}
		awaitFindings(protection.KindConflict)
		src.Edit(kmsg.Metadata.Int16(), func(r *stub.Request, resp kmsg.Response) {
			if r.Body.(*kmsg.MetadataRequest).Topics == nil {
				resp.(*kmsg.MetadataResponse).ClusterID = new("another") // fails the listing at once
			}
		})
		for range 2 {
			awaitFindings("discovery", protection.KindConflict)
		}
	})
}

func TestTopicThatTheSourceMirrorsFromHereIsNoConflict(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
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
	})
}
