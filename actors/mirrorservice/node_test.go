package mirrorservice

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/stretchr/testify/require"

	"kagami/actors/actortest"
	"kagami/actors/fetcher"
	"kagami/fetch"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

func TestTopicsAreDiscovered(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 2, 2)
		n := startNode(t, t.TempDir())
		n.createMirror(src, config.MirrorTopicsInclude+"=t.*")
		testkit.Await(t, "t discovered", func() error { return n.matchesSource(src, "t") })
		id := messages.TopicID{7}
		src.Update(func(s *stub.State) {
			for i, p := range s.NewTopic("t-new", id, 3).Partitions {
				p.Leader = int32(i % 2)
				p.Fill(3)
			}
			s.NewTopic("other", messages.TopicID{8}, 1)
		})
		testkit.Await(t, "t-new discovered", func() error { return n.matchesSource(src, "t-new") })
		require.Equal(t, id, n.store.Image().Topic("t-new").ID)
		require.Nil(t, n.store.Image().Topic("other"))
		n.requireNoPartitionFailed()
	})
}

func TestPartitionCountFollowsSource(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		src.Update(func(s *stub.State) {
			topic := s.Topics["t"]
			p := &stub.Partition{Leader: 0, Epoch: 4}
			p.Fill(5)
			topic.Partitions = append(topic.Partitions, p, &stub.Partition{Leader: 0, Epoch: 1})
		})
		testkit.Await(t, "three partitions", func() error { return n.matchesSource(src, "t") })
		n.requireNoPartitionFailed()
	})
}

func TestMissingSourceTopicIsHeldUntilItReturns(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 2)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		var missing *stub.Topic
		src.Update(func(s *stub.State) { missing = s.Topics["t"]; delete(s.Topics, "t") })
		r, err := n.replicas.Get(actortest.TP("t", 0))
		require.NoError(t, err)
		testkit.Await(t, "held and sealed", func() error {
			if mode := r.State().Mode; mode != messages.ModeSealed {
				return fmt.Errorf("mode is %v", mode)
			}
			return n.checkOnHold(actortest.TP("t", 0), "no longer lists")
		})
		require.NoError(t, n.refresh())
		require.Equal(t, messages.DesiredActive, n.store.Image().Topic("t").Desired)
		require.True(t, r.State().ReadOnly)
		require.EqualValues(t, 20, r.State().End)
		src.Update(func(s *stub.State) { s.Topics["t"] = missing })
		n.awaitState(messages.StateMirroring, actortest.TP("t", 0), actortest.TP("t", 1))
	})
}

func TestRecreatedSourceTopicIsHeld(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		old := messages.TopicID{1, 2, 3}
		recreated := messages.TopicID{9, 9}
		src.Update(func(s *stub.State) { s.Topics["t"].ID = recreated })
		testkit.Await(t, "fault with both ids", func() error {
			if err := n.inState(messages.StateFailed, actortest.TP("t", 0)); err != nil {
				return err
			}
			st := n.Partitions.Get(actortest.TP("t", 0)).Status()
			if !strings.Contains(st.Error, old.String()) || !strings.Contains(st.Error, recreated.String()) ||
				!st.NextRetry.IsZero() {
				return fmt.Errorf("%q, retry at %v", st.Error, st.NextRetry)
			}
			return nil
		})
		src.Update(func(s *stub.State) { s.Topics["t"].ID = old })
		appendToSource(src, 3)
		testkit.Await(t, "mirroring resumes", func() error { return n.matchesSource(src, "t") })
	})
}

// Partitions stay FAILED without retries while a different cluster responds at the source's
// address, and resume when the original cluster returns.
func TestWrongSourceClusterHoldsPartitions(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 2)
		n := startNode(t, t.TempDir())
		n.createMirror(src, config.MirrorTopicsInclude+"=t.*")
		n.startTopics(src, "t")
		src.Update(func(s *stub.State) {
			s.ClusterID = "impostor"
			s.NewTopic("t-impostor", messages.TopicID{5}, 1)
		})
		held := func() error {
			for p := range int32(2) {
				if err := n.inState(messages.StateFailed, actortest.TP("t", p)); err != nil {
					return err
				}
				st := n.Partitions.Get(actortest.TP("t", p)).Status()
				if !strings.Contains(st.Error, "impostor") || !strings.Contains(st.Error, "source") ||
					!st.NextRetry.IsZero() {
					return fmt.Errorf("%q, retry at %v", st.Error, st.NextRetry)
				}
			}
			return nil
		}
		testkit.Await(t, "held", held)
		appendToSource(src, 3)
		require.ErrorIs(t, n.refresh(), fetch.ErrWrongCluster)
		require.Nil(t, n.store.Image().Topic("t-impostor"), "no discovery")
		n.Recover(t.Context(), messages.RecoverMirrorTopics{Mirror: "m", Topics: []string{"t"}})
		testkit.Await(t, "held again after recover", held)
		r, err := n.replicas.Get(actortest.TP("t", 0))
		require.NoError(t, err)
		require.Equal(t, int64(20), r.State().End, "nothing of the impostor was copied")
		require.Equal(t, "source", n.store.Image().Mirror("m").Configs[config.MirrorSourceClusterID])
		src.Update(func(s *stub.State) { s.ClusterID = "source"; delete(s.Topics, "t-impostor") })
		testkit.Await(t, "mirroring again", func() error { return n.matchesSource(src, "t") })
	})
}

// A different cluster at the source's address has no last mirror epoch for the topic. The start
// must fail, because trusting that cluster would truncate the entire log.
func TestWrongSourceClusterTruncatesNothing(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		n := startNode(t, t.TempDir(), config.MirrorRefreshInterval+"=600000")
		n.createMirror(src)
		n.startTopics(src, "t")
		n.stopTopics("t")
		n.awaitState(messages.StateStopped, actortest.TP("t", 0))
		src.Update(func(s *stub.State) { s.ClusterID = "impostor" })
		topics := []messages.MirrorTopic{{Name: "t", ID: messages.TopicID{1, 2, 3}, NumPartitions: 1}}
		refused := n.CheckStart(t.Context(), messages.StartMirrorTopics{Mirror: "m", Topics: topics})
		require.ErrorIs(t, refused[0].Err, fetch.ErrWrongCluster)
		// Start anyway, as if the source had been swapped after CheckStart passed.
		n.submit(messages.StartMirrorTopics{Mirror: "m", Topics: topics})
		n.awaitState(messages.StateFailed, actortest.TP("t", 0))
		r, err := n.replicas.Get(actortest.TP("t", 0))
		require.NoError(t, err)
		require.GreaterOrEqual(t, r.State().End, int64(20))
	})
}

func TestChangingBootstrapServersReconnects(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 2, 4)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		old := n.findActors("fetcher/")
		n.alter(messages.ResourceClusterMirror, "m", config.BootstrapServers, src.Broker(1).Address())
		testkit.Await(t, "other fetchers", func() error {
			now := n.findActors("fetcher/")
			if len(now) == 0 || slices.ContainsFunc(now, func(a *actor.PID) bool { return a.Id == old[0].Id }) {
				return fmt.Errorf("fetchers %v", now)
			}
			return nil
		})
		appendToSource(src, 5)
		testkit.Await(t, "mirroring continues", func() error { return n.matchesSource(src, "t") })
		testkit.Await(t, "id learned", func() error { return n.hasSourceID("source") })
		n.requireNoPartitionFailed()
	})
}

func TestChangingConnectionRelearnsClusterID(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		other := stubSourceWithOptions(t, stub.Options{ClusterID: "other"}, 1)
		n.alter(messages.ResourceClusterMirror, "m", config.BootstrapServers, other.Address())
		testkit.Await(t, "new id", func() error { return n.hasSourceID("other") })
		appendToSource(other, 4)
		testkit.Await(t, "mirroring continues from the new source", func() error { return n.matchesSource(other, "t") })
	})
}

// After every change of the fetcher count, each partition is assigned to exactly one fetcher.
func TestChangingFetcherCountReassignsPartitions(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 2, 8)
		src.Update(func(s *stub.State) {
			for i, p := range s.Topics["t"].Partitions {
				p.Leader = int32(i % 2)
			}
		})
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		for _, count := range []string{"4", "1", "3"} {
			n.alter(messages.ResourceBroker, "", config.MirrorNumReplicaFetchers, count)
			appendToSource(src, 10)
			testkit.Await(t, "copied by "+count, func() error { return n.matchesSource(src, "t") })
			want := map[string]bool{}
			for p := range int32(8) {
				number := messages.FetcherNumber(actortest.TP("t", p), int32(count[0]-'0'))
				want[fetcher.Key{Broker: messages.NodeID(p % 2), Number: number}.String()] = true
			}
			testkit.Await(t, "fetchers for "+count, func() error {
				got := n.Mirrors.Fetchers("m")
				if len(got) != len(want) || slices.ContainsFunc(got, func(f string) bool { return !want[f] }) {
					return fmt.Errorf("fetchers %v, want %v", got, want)
				}
				return n.checkFetchingCount(8)
			})
		}
		n.requireNoPartitionFailed()
	})
}

func TestMirroringContinuesAfterSourceLeaderChange(t *testing.T) {
	t.Parallel()
	for name, noHint := range map[string]bool{"with hint": false, "without hint": true} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				src := stubSource(t, 2, 3)
				n := startNode(t, t.TempDir())
				n.createMirror(src)
				n.startTopics(src, "t")
				for iteration := range 4 {
					src.Update(func(s *stub.State) {
						for _, p := range s.Topics["t"].Partitions {
							p.Leader = 1 - p.Leader
							p.Epoch = p.Epoch + 1
							p.NoHint = noHint
							p.Fill(4)
						}
					})
					testkit.Await(t, fmt.Sprintf("iteration %d", iteration), func() error {
						return n.matchesSource(src, "t")
					})
				}
				if !noHint {
					n.requireNoPartitionFailed()
				}
			})
		})
	}
}

func TestFetchersReconnectWhenSourceBrokerAddressChanges(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 2, 4)
		n := startNode(t, t.TempDir())
		src.Update(func(s *stub.State) {
			for _, p := range s.Topics["t"].Partitions {
				p.Leader = 1
			}
		})
		n.createMirror(src)
		n.startTopics(src, "t")
		old := src.Broker(1).Address()
		src.Broker(1).Advertise("127.0.0.1:1") // nothing listens on this port
		testkit.Await(t, "fetching from the closed port fails", func() error {
			if l := n.Partitions.Get(actortest.TP("t", 0)).Lag().Snapshot().LastError; l == nil {
				return errors.New("no error yet")
			}
			return nil
		})
		require.NoError(t, n.inState(messages.StateMirroring, actortest.TP("t", 0)))
		appendToSource(src, 5)
		src.Broker(1).Advertise(old)
		testkit.Await(t, "copied", func() error { return n.matchesSource(src, "t") })
		testkit.Await(t, "all partitions assigned", func() error { return n.checkFetchingCount(4) })
		n.requireNoPartitionFailed()
	})
}

func TestMirroringCatchesUpAfterSourceOutage(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 2)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		src.Broker(0).Down()
		appendToSource(src, 5)
		testkit.Await(t, "refresh fails", func() error {
			if n.refresh() == nil {
				return errors.New("the refresh succeeded")
			}
			return nil
		})
		require.NoError(t, n.inState(messages.StateMirroring, actortest.TP("t", 0)))
		require.NoError(t, src.Broker(0).Up())
		testkit.Await(t, "caught up", func() error { return n.matchesSource(src, "t") })
		n.requireNoPartitionFailed()
	})
}

// Pause, stop and shutdown do not wait for a source that accepts requests but never responds.
func TestHangingSourceBlocksNoOperation(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 8)
		n := startNode(t, t.TempDir(), config.ReplicaSocketTimeout+"=60000")
		n.createMirror(src)
		src.Update(func(s *stub.State) { s.NewTopic("u", messages.TopicID{4}, 1).Partitions[0].Fill(1) })
		n.startTopics(src, "t", "u")
		src.Broker(0).BlackHole(true)
		within := func(what string, f func()) {
			t.Helper()
			from := time.Now()
			f()
			if took := time.Since(from); took > time.Second {
				t.Errorf("%s took %s", what, took)
			}
		}
		within("pause and resume", func() {
			n.submit(messages.PauseMirrorTopics{Mirror: "m", Topics: []messages.MirrorTopic{{Name: "u"}}})
			n.awaitState(messages.StatePaused, actortest.TP("u", 0))
			n.submit(messages.ResumeMirrorTopics{Mirror: "m", Topics: []messages.MirrorTopic{{Name: "u"}}})
			testkit.Await(t, "resumed or failed", func() error {
				if n.inState(messages.StateMirroring, actortest.TP("u", 0)) == nil {
					return nil
				}
				return n.inState(messages.StateFailed, actortest.TP("u", 0))
			})
		})
		within("stop", func() {
			n.stopTopics("t")
			for p := range int32(8) {
				n.awaitState(messages.StateStopped, actortest.TP("t", p))
			}
		})
		within("alter", func() {
			n.alter(messages.ResourceClusterMirror, "m", "security.protocol", "PLAINTEXT")
		})
		within("shutdown", func() { require.NoError(t, n.stop()) })
	})
}

func TestMirrorCanBeRecreated(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 3)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		n.stopTopics("t")
		for p := range int32(3) {
			n.awaitState(messages.StateStopped, actortest.TP("t", p))
		}
		_, refusal := n.CheckDelete(t.Context(), "m")
		require.NoError(t, refusal)
		n.submit(messages.DeleteMirror{Name: "m"})
		testkit.Await(t, "all gone", func() error {
			if n.Mirrors.PID("m") != nil || n.Partitions.Get(actortest.TP("t", 0)) != nil {
				return errors.New("an actor is left")
			}
			return nil
		})
		if _, err := n.Mirrors.Status(t.Context(), "m"); !errors.Is(err, messages.ErrUnknownMirror) {
			t.Errorf("status of a mirror that is gone: %v", err)
		}
		n.createMirror(src)
		n.startTopics(src, "t")
	})
}

func TestMirroringSurvivesActorRestarts(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 2, 6)
		src.Update(func(s *stub.State) {
			for i, p := range s.Topics["t"].Partitions {
				p.Leader = int32(i % 2)
			}
		})
		n := startNode(t, t.TempDir(), config.MirrorNumReplicaFetchers+"=2")
		n.createMirror(src)
		n.startTopics(src, "t")
		for _, who := range []string{"fetcher/", "mirror/m", "mirrors"} {
			n.restartActors(who)
			appendToSource(src, 5)
			testkit.Await(t, "copied after restarting "+who, func() error { return n.matchesSource(src, "t") })
			testkit.Await(t, "partitions assigned after restarting "+who, func() error {
				return n.checkFetchingCount(6)
			})
		}
		n.requireNoPartitionFailed()
	})
}

func TestDeletedMirrorFailsPendingRequests(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		n := startNode(t, t.TempDir(), config.ReplicaSocketTimeout+"=60000")
		n.createMirror(src)
		testkit.Await(t, "reachable", n.refresh)
		src.Broker(0).BlackHole(true)
		responses := make(chan error, 3)
		link := n.Mirrors.Client()
		go func() { _, err := link.AwaitRefresh(t.Context(), "m"); responses <- err }()
		go func() { _, err := link.SourceMirrors(t.Context(), "m"); responses <- err }()
		go func() {
			responses <- link.Fetch(t.Context(), "m", fetch.Assignment{TopicPartition: actortest.TP("nothing", 0)}, nil)
		}()
		n.submit(messages.DeleteMirror{Name: "m"})
		for range cap(responses) {
			select {
			case err := <-responses:
				require.Error(t, err)
			case <-time.After(10 * time.Second):
				t.Fatal("no response")
			}
		}
	})
}

func TestRestartedNodeResumesMirroringWithoutFailures(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		src := stubSource(t, 1, 4)
		n := startNode(t, dir)
		n.createMirror(src)
		n.startTopics(src, "t")
		require.NoError(t, n.stop())
		require.NoError(t, n.stop())
		appendToSource(src, 5)
		again := startNode(t, dir)
		testkit.Await(t, "mirroring continues", func() error { return again.matchesSource(src, "t") })
		again.requireNoPartitionFailed()
	})
}

func TestThrottleChangesApplyToRunningFetchers(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		n := startNode(t, t.TempDir(), config.MirrorThrottledRate+"=1")
		n.createMirror(src)
		n.startTopics(src, "t")
		n.alter(messages.ResourceTopic, "t", config.MirrorThrottledReplicas, "*")
		appendToSource(src, 400) // enough data to exceed the throttle's initial burst allowance
		testkit.Await(t, "throttled", func() error {
			if n.throttle.Exceeded() {
				return nil
			}
			appendToSource(src, 10)
			return errors.New("the rate is below its limit")
		})
		n.alter(messages.ResourceTopic, "t", config.MirrorThrottledReplicas, "")
		testkit.Await(t, "throttle removed", func() error { return n.matchesSource(src, "t") })
	})
}

// If the source has no topic ids, only a lower leader epoch reveals that a topic was recreated. The
// partition must then fail, instead of fetching with the old epoch forever.
func TestRecreatedTopicIsDetectedWithoutTopicIDs(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		src.Update(func(s *stub.State) {
			s.Versions = stub.Versions21()
			s.Topics["t"].ID = messages.TopicID{}
			s.Topics["t"].Partitions[0].Epoch = 4
		})
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		src.Update(func(s *stub.State) { s.NewTopic("t", messages.TopicID{}, 1).Partitions[0].Fill(5) })
		n.awaitState(messages.StateFailed, actortest.TP("t", 0))
		r, err := n.replicas.Get(actortest.TP("t", 0))
		require.NoError(t, err)
		require.Equal(t, int64(20), r.State().End)
	})
}

func TestSourceRestoredWithOlderEpochFailsPartition(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		src.Update(func(s *stub.State) { s.Topics["t"].Partitions[0].Epoch = 4 })
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		src.Update(func(s *stub.State) { p := s.Topics["t"].Partitions[0]; p.Epoch = 0; p.Truncate(5) })
		n.awaitState(messages.StateFailed, actortest.TP("t", 0))
		r, err := n.replicas.Get(actortest.TP("t", 0))
		require.NoError(t, err)
		require.Equal(t, int64(20), r.State().End)
	})
}
