package mirrorservice

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/actors/actortest"
	"kagami/fsm/protection"
	"kagami/fsm/source"
	"kagami/internal/config"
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

// awaitTopicFindings waits until mirror "m" has exactly these findings about its topics after a refresh.
func (n *testNode) awaitTopicFindings(want ...protection.Kind) {
	n.t.Helper()
	testkit.Await(n.t, fmt.Sprint("the findings ", want), func() error {
		err := n.refresh()
		found := n.Mirrors.Checked(n.store.Image(), "m").Topics
		hasKind := func(f protection.Finding, k protection.Kind) bool { return f.Kind == k }
		if err == nil && !slices.EqualFunc(found, want, hasKind) {
			err = fmt.Errorf("got %v", found)
		}
		return err
	})
}

// If the source's topics can no longer be listed, a failover's report must still name the topics that were
// never copied.
func TestFindingsSurviveAFailedListing(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		n := startNode(t, t.TempDir())
		n.submit(messages.CreateTopics{Topics: []messages.NewTopic{{Name: "t", Partitions: 1, ReplicationFactor: 1}}})
		n.createMirror(src, config.MirrorTopicsInclude+"=.*")
		n.awaitTopicFindings(protection.KindConflict)
		src.Edit(kmsg.Metadata.Int16(), func(r *stub.Request, resp kmsg.Response) {
			if r.Body.(*kmsg.MetadataRequest).Topics == nil {
				resp.(*kmsg.MetadataResponse).ClusterID = new("another") // fails the listing at once
			}
		})
		n.awaitRounds(func(r *source.Rounds) bool { return r.Err != nil })
		for range 2 {
			n.awaitTopicFindings(protection.KindConflict)
			_, down := protection.FindOutage(n.Report("m").Findings)
			require.True(t, down, "the failed listing is a risk of its own")
		}
	})
}

func TestTopicThatTheSourceMirrorsFromHereIsNoConflict(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		n := startNode(t, t.TempDir())
		n.submit(messages.CreateTopics{
			Topics: []messages.NewTopic{{
				Name: "t", ID: messages.TopicID{1, 2, 3}, Partitions: 1, ReplicationFactor: 1,
			}},
		})
		n.createMirror(src, config.MirrorTopicsInclude+"=.*")
		n.awaitTopicFindings(protection.KindConflict)
		src.Update(withReverseMirror(messages.StateMirroring))
		require.NoError(t, n.refresh())
		require.Empty(t, n.Mirrors.Checked(n.store.Image(), "m").Topics)
	})
}
