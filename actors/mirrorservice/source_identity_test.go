package mirrorservice

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/actors/actortest"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

var upgradedID = messages.TopicID{7, 7}

// mirrorOldSource mirrors topic "t" from a source without topic ids. Partition 1 is empty.
func mirrorOldSource(t *testing.T) (*testNode, *stub.Cluster) {
	t.Helper()
	src := stubSource(t, 2, 2)
	src.Update(func(s *stub.State) {
		s.Versions, s.Topics["t"].ID, s.Topics["t"].Partitions[1].Batches = stub.Versions21(), messages.TopicID{}, nil
	})
	n := startNode(t, t.TempDir())
	n.createMirror(src, config.MirrorTopicsInclude+"=t")
	testkit.Await(n.t, "mirroring", func() error { return n.matchesSource(src, "t") })
	return n, src
}

// restartSource changes the source while its brokers serve no connection.
func restartSource(src *stub.Cluster, change func(*stub.State)) {
	setDown := func(down bool) {
		for id := range int32(2) {
			src.Broker(id).BlackHole(down)
			src.Broker(id).Disconnect()
			src.Broker(id).DropSessions()
		}
	}
	setDown(true)
	src.Update(change)
	setDown(false)
}

func upgrade(s *stub.State) {
	s.Versions = stub.NewestVersions()
	s.Topics["t"].ID = upgradedID
}

func (n *testNode) awaitSourceTopicID(id messages.TopicID) {
	n.t.Helper()
	testkit.Eventually(n.t, func() bool { return n.store.Image().Topic("t").SourceID() == id })
}

func (n *testNode) requireMirroringContinues(src *stub.Cluster) {
	n.t.Helper()
	appendToSource(src, 2)
	testkit.Await(n.t, "mirroring continues", func() error { return n.matchesSource(src, "t") })
}

func TestMirroringContinuesWhenSourceTopicsGetIDs(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n, src := mirrorOldSource(t)
		restartSource(src, upgrade)
		n.awaitSourceTopicID(upgradedID)
		n.requireMirroringContinues(src)
		n.awaitSync()

		// A failover drill.
		n.stopTopics("t")
		n.awaitState(messages.StateStopped, actortest.TP("t", 0), actortest.TP("t", 1))
		n.startTopics(src, "t")

		// A downgrade, and another upgrade in which the topic is recreated.
		restartSource(src, func(s *stub.State) { s.Versions = stub.Versions21() })
		n.requireMirroringContinues(src)
		restartSource(src, func(s *stub.State) { upgrade(s); s.Topics["t"].ID = messages.TopicID{8} })
		n.awaitHold(messages.HoldTopicMismatch, actortest.TP("t", 0))
	})
}

func TestPartitionLeaderWithoutTopicIDsIsMirroredDuringAnUpgrade(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n, src := mirrorOldSource(t)
		// Only the fetchers still see an old broker.
		src.Edit(kmsg.Metadata.Int16(), func(r *stub.Request, resp kmsg.Response) {
			for i := range resp.(*kmsg.MetadataResponse).Topics {
				if strings.Contains(r.ClientID, "fetcher") {
					resp.(*kmsg.MetadataResponse).Topics[i].TopicID = messages.TopicID{}
				}
			}
		})
		restartSource(src, func(s *stub.State) {
			upgrade(s)
			s.Versions[kmsg.Fetch.Int16()] = stub.Range{Min: 4, Max: 11}
		})
		n.awaitSourceTopicID(upgradedID)
		require.NoError(t, n.refresh())
		n.requireMirroringContinues(src)
	})
}

func TestTopicRecreatedDuringAnUpgradeIsHeld(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n, src := mirrorOldSource(t)
		restartSource(src, func(s *stub.State) {
			upgrade(s)
			p := s.Topics["t"].Partitions[0]
			p.Batches = nil
			for i := range int64(30) {
				p.Put(stub.Build(stub.Spec{Base: i, Records: []stub.Record{{Value: []byte("other")}}}))
			}
		})
		n.awaitHold(messages.HoldSourceDiverged, actortest.TP("t", 0))
		r, err := n.replicas.Get(actortest.TP("t", 0))
		require.NoError(t, err)
		require.Equal(t, int64(20), r.State().End)
	})
}

func TestAcceptedSourceClusterIsComparedBeforeMirroringContinues(t *testing.T) {
	t.Parallel()
	for name, noticed := range map[string]bool{"while held": true, "before the next refresh": false} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				src := stubSource(t, 2, 2)
				n := startNode(t, t.TempDir(), config.MirrorRefreshInterval+"=600000")
				n.createMirror(src)
				n.startTopics(src, "t")
				restartSource(src, func(s *stub.State) {
					s.ClusterID = "rebuilt"
					s.Topics["t"].Partitions[1].Truncate(10)
				})
				if noticed {
					require.ErrorContains(t, n.refresh(),
						"kagami mirror alter --mirror m --set mirror.source.cluster.id=rebuilt")
					n.awaitHold(messages.HoldSourceChanged, actortest.TP("t", 0))
				}
				n.alter(messages.ResourceClusterMirror, "m", config.MirrorSourceClusterID, "rebuilt")
				src.Update(func(s *stub.State) { s.Topics["t"].Partitions[0].Fill(5) })
				testkit.Await(t, "the shorter partition is held", func() error {
					return n.checkOnHold(actortest.TP("t", 1), "diverges")
				})
				r, err := n.replicas.Get(actortest.TP("t", 0))
				require.NoError(t, err)
				testkit.Eventually(t, func() bool { return r.State().End == 25 })
			})
		})
	}
}

func TestTopicsReturnedToARebuiltSourceAreMirroredOnceItIsAccepted(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 2, 1)
		tp := actortest.TP("t", 0)
		newID := messages.TopicID{9}
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		n.stopTopics("t")
		n.awaitState(messages.StateStopped, tp)
		restartSource(src, func(s *stub.State) {
			s.ClusterID = "rebuilt"
			s.NewTopic("t", newID, 1).Partitions[0].Fill(21)
		})
		topics := []messages.TargetTopic{{
			Name: "t", CreatedAt: n.store.Image().Topic("t").CreatedAt, TargetID: newID, Stage: messages.TargetReleased,
		}}
		n.submit(messages.StartTarget{
			Target: messages.Target{
				Mirror: "m", ID: "1", Address: src.Address(), ClusterID: "rebuilt", Topics: topics,
				Return: &messages.Return{},
			},
			Partitions: []messages.TargetPartition{{Topic: "t"}},
		})
		n.submit(messages.ChangeTarget{Mirror: "m", ID: "1", Phase: messages.TargetFinished})
		n.submit(messages.MirrorReturned{Mirror: "m", ReturnID: "1", Topics: []string{"t"}})
		n.awaitHold(messages.HoldSourceChanged, tp)
		n.alter(messages.ResourceClusterMirror, "m", config.MirrorSourceClusterID, "rebuilt")
		n.requireMirroringContinues(src)
	})
}
