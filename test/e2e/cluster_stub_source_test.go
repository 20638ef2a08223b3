//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

// stubFixture is a three-node cluster with a stub source, which can fail or lose data on
// demand.
type stubFixture struct {
	*fixture
	script *stub.Cluster
	fifos  map[int]string // by node id, the path of a FIFO that blocks log truncation while it exists
}

// The names of the fixture's two mirrors. Most tests use scriptMirror. failMirror exists so that a
// test can make the source fail its DescribeClusterMirrors requests without affecting the other
// mirror.
const (
	scriptMirror = "m"
	failMirror   = "failing"
)

func newStubFixture(t *testing.T) *stubFixture {
	t.Helper()
	program, err := FaultServer()
	require.NoError(t, err)
	fifo := func(dir string) string { return filepath.Join(dir, "fifo") }
	nodes := StartCluster(t, ClusterOptions{
		Program: program, Properties: map[string]string{"mirror.failed.retry.initial.backoff.ms": "100"},
		Env: func(dir string) []string {
			return []string{"KAGAMI_FAULT_HOLD=journal.data.Truncate.before=" + fifo(dir)}
		},
	})
	s := withStubSource(t, nodes, "")
	for _, id := range nodes.IDs() {
		s.fifos[id] = fifo(filepath.Dir(nodes.Node(id).DataDir()))
	}
	return s
}

// withStubSource starts a stub Kafka cluster on host and returns a fixture with that stub as the
// source and nodes as the destination. An empty host means 127.0.0.1.
func withStubSource(t *testing.T, nodes *Cluster, host string) *stubFixture {
	t.Helper()
	source, err := stub.Start(stub.Options{ClusterID: "the-source", Host: host})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, source.Close()) })
	return &stubFixture{fixture: newClusterFixtureFor(t, nil, nodes), script: source, fifos: map[int]string{}}
}

// createStubTopics creates source topics from a map of partition counts, and fills each partition with
// records.
func (s *stubFixture) createStubTopics(records int, partitions map[string]int) {
	s.script.Update(func(st *stub.State) {
		for name, n := range partitions {
			for _, p := range st.NewTopic(name, messages.NewTopicID(), n).Partitions {
				p.Fill(records)
			}
		}
	})
}

// setSourceMirrors sets the source's DescribeClusterMirrors response: last mirror epochs for
// scriptMirror and an error code for failMirror.
func (s *stubFixture) setSourceMirrors(lastMirrorEpochs map[messages.TopicPartition]int32, failing int16) {
	s.script.Update(func(st *stub.State) {
		failed := stub.Mirror(failMirror, messages.StateStopped, nil)
		failed.ErrorCode = failing
		st.Versions = stub.VersionsWithMirrors()
		st.Mirrors = map[int32][]wire.DescribeClusterMirrorsResponseDescribedMirror{0: {
			stub.Mirror(scriptMirror, messages.StateStopped, lastMirrorEpochs), failed,
		}}
	})
}

func (s *stubFixture) createStubMirror(mirror string) {
	s.t.Helper()
	s.runMirrorsTool("--create", "--mirror", mirror,
		"--mirror-config", s.writeMirrorConfig("bootstrap.servers="+s.script.Address()))
}

// awaitRows polls the node with id by until ok returns true for the status of every partition of a
// mirror topic. It returns those statuses.
func (s *stubFixture) awaitRows(by int, mirror, topic string, ok func(r MirrorRow) bool) []MirrorRow {
	s.t.Helper()
	var of []MirrorRow
	testkit.Await(s.t, "the partition status", func() error {
		all, err := s.nodes.Node(by).MirrorRows(s.ctx, mirror)
		if err != nil {
			return err
		}
		of = slices.DeleteFunc(all, func(r MirrorRow) bool { return r.Topic != topic })
		if i := slices.IndexFunc(of, func(r MirrorRow) bool { return !ok(r) }); i >= 0 {
			return fmt.Errorf("%+v", of[i])
		}
		if len(of) == 0 {
			return fmt.Errorf("no partition of %s", topic)
		}
		return nil
	})
	return of
}

func inState(state messages.State) func(r MirrorRow) bool {
	return func(r MirrorRow) bool { return r.State == state.String() }
}

// checkStaysIn verifies that the node with id by keeps reporting the given state for all partitions
// of a topic for one second. It ignores samples in which a leader did not respond.
func (s *stubFixture) checkStaysIn(by int, mirror, topic string, state messages.State) {
	s.t.Helper()
	for end := time.Now().Add(time.Second); time.Now().Before(end); {
		rows, err := s.nodes.Node(by).MirrorRows(s.ctx, mirror)
		require.NoError(s.t, err)
		for _, r := range rows {
			require.True(s.t, r.Topic != topic || r.State == state.String() ||
				r.State == client.StateUnavailable, "%+v, want %s", r, state)
		}
		s.runFor(50 * time.Millisecond)
	}
}

// blockNextTruncation makes a node block at its next log truncation. Of the returned functions,
// the first waits until the node is blocked and the second unblocks it.
func (s *stubFixture) blockNextTruncation(id int) (held, release func()) {
	s.t.Helper()
	require.NoError(s.t, syscall.Mkfifo(s.fifos[id], 0o600))
	var pipe *os.File
	held = func() {
		s.t.Helper()
		// Opening the FIFO for writing fails with ENXIO until the node has opened it for reading.
		require.NoError(s.t, testkit.Poll(s.ctx, func() (err error) {
			pipe, err = os.OpenFile(s.fifos[id], os.O_WRONLY|syscall.O_NONBLOCK, 0)
			return err
		}))
	}
	return held, func() { require.NoError(s.t, errors.Join(os.Remove(s.fifos[id]), pipe.Close())) }
}

// awaitMatchesSource waits until every replica of the topics stores exactly the source's batches.
func (s *stubFixture) awaitMatchesSource(topics ...string) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, testkit.Timeout)
	defer cancel()
	for _, topic := range topics {
		var want [][]Batch
		s.script.Read(func(st *stub.State) {
			for _, p := range st.Topics[topic].Partitions {
				of, err := splitBatches(p.Bytes())
				require.NoError(s.t, err)
				want = append(want, of)
			}
		})
		for p, of := range want {
			for _, id := range s.nodes.IDs() {
				require.NoError(s.t, testkit.Poll(ctx, func() error {
					got, err := s.nodes.Node(id).FileBatches(fmt.Sprintf("%s-%d", topic, p))
					if err == nil {
						err = sameBatches(of, got)
					}
					if err != nil {
						return fmt.Errorf("%s-%d on node %d: %w", topic, p, id, err)
					}
					return nil
				}))
			}
		}
	}
}

// restart starts a node that was killed, and waits until it is back in the ISRs of the topics.
func (s *stubFixture) restart(id int, topics ...string) {
	s.t.Helper()
	require.NoError(s.t, s.nodes.Start(s.ctx, id))
	s.awaitISR(topics, s.nodes.IDs()...)
}

// Mirror state transitions complete correctly when a leader, a coordinator or a follower fails
// partway through.
func TestTransitionsSurviveNodeLoss(t *testing.T) {
	t.Parallel()
	s := newStubFixture(t)
	s.createStubTopics(5, map[string]int{
		"lagging": 1, "min-isr": 1, "all-replicas": 1, "plain": 1, "failover": 12, "unclean": 6, "retrying": 1,
	})
	s.setSourceMirrors(map[messages.TopicPartition]int32{{Topic: "lagging"}: 0}, 0)
	topics := []string{"lagging", "min-isr", "all-replicas", "plain", "failover", "unclean"}
	s.createStubMirror(scriptMirror)
	s.start(scriptMirror, topics...)
	s.createStubMirror(failMirror)
	s.start(failMirror, "retrying")
	for _, topic := range topics {
		s.awaitRows(1, scriptMirror, topic, func(r MirrorRow) bool { return r.End == 5 })
	}
	stopped := []string{"lagging", "min-isr", "all-replicas", "plain"}
	s.runMirrorsTool("--stop", "--mirror", scriptMirror, "--topics", strings.Join(stopped, ","))
	s.awaitState(scriptMirror, "STOPPED", stopped...)
	s.runMirrorsTool("--stop", "--mirror", failMirror, "--topics", "retrying")
	s.awaitState(failMirror, "STOPPED", "retrying")
	s.alterTopic(s.b, "min-isr", map[string]*string{"min.insync.replicas": new("3")})
	s.alterTopic(s.b, "all-replicas", map[string]*string{"mirror.support.unclean.leader.election": new("true")})
	s.alterTopic(s.b, "unclean", map[string]*string{"mirror.support.unclean.leader.election": new("true")})

	for _, step := range []struct {
		name string
		f    func(s *stubFixture)
	}{
		{"lagging follower", (*stubFixture).checkTruncationWaitsForFollower},
		{"leader dies while FAILED", (*stubFixture).killLeaderWhileFailed},
		{"coordinator dies during stop", (*stubFixture).killCoordinatorDuringStop},
	} {
		ok := t.Run(step.name, func(t *testing.T) {
			of := *s.fixture
			of.t = t
			step.f(&stubFixture{fixture: &of, script: s.script, fifos: s.fifos})
		})
		if !ok {
			return // Skip the remaining steps, because the failed one may have left a node down.
		}
	}
	s.awaitReplicas(3, slices.Concat([]string{messages.MirrorStateTopic}, topics, []string{"retrying"})...)
	s.checkLeadership()
}

// checkTruncationWaitsForFollower checks that a partition stays in LOG_TRUNCATION until its
// followers have truncated too.
func (s *stubFixture) checkTruncationWaitsForFollower() {
	require.NoError(s.t, Produce(s.ctx, s.nodes.Bootstrap(), "lagging", Records{Count: 20}))
	leader := s.awaitRows(1, scriptMirror, "lagging", inState(messages.StateStopped))[0].Leader
	follower := s.nodes.Others(leader)[0]
	held, release := s.blockNextTruncation(follower)
	s.runMirrorsTool("--start", "--mirror", scriptMirror, "--topics", "lagging", "--force")
	held()
	truncated := func(r MirrorRow) bool { return r.State == messages.StateLogTruncation.String() && r.End == 5 }
	s.awaitRows(leader, scriptMirror, "lagging", truncated)
	s.checkStaysIn(leader, scriptMirror, "lagging", messages.StateLogTruncation)
	log, err := s.nodes.Node(follower).FileBatches("lagging-0")
	require.NoError(s.t, err)
	require.Greater(s.t, log[len(log)-1].Last, int64(5), "the follower has already truncated")
	release()
	s.awaitRows(leader, scriptMirror, "lagging", inState(messages.StateMirroring))
	log, err = s.nodes.Node(follower).FileBatches("lagging-0")
	require.NoError(s.t, err)
	require.EqualValues(s.t, 4, log[len(log)-1].Last, "MIRRORING before the follower truncated")
	s.awaitMatchesSource("lagging")
}

// killLeaderWhileFailed kills the leader of a repeatedly failing partition and checks that the new
// leader continues the retry count. While the killed node is down, it also starts topics that need
// all three replicas to truncate (min.insync.replicas=3 or
// mirror.support.unclean.leader.election=true). Those topics must stay in LOG_TRUNCATION until the
// node returns.
func (s *stubFixture) killLeaderWhileFailed() {
	const unknownServerError = -1
	s.setSourceMirrors(nil, unknownServerError)
	s.runMirrorsTool("--start", "--mirror", failMirror, "--topics", "retrying", "--force")
	s.awaitRows(1, failMirror, "retrying", inState(messages.StateFailed))
	before := s.awaitRows(1, failMirror, "retrying", func(r MirrorRow) bool {
		return r.State == messages.StateFailed.String() && r.Attempt >= 4
	})[0]
	require.NoError(s.t, s.nodes.Node(before.Leader).Kill9())
	began := time.Now()
	alive := s.nodes.Others(before.Leader)
	by := alive[0]
	s.awaitLeadersAmong(alive, "retrying", "min-isr", "all-replicas", "plain", messages.MirrorStateTopic)
	after := s.awaitRows(by, failMirror, "retrying", func(r MirrorRow) bool {
		require.False(s.t, r.State == messages.StateFailed.String() &&
			r.Attempt < before.Attempt, "the retry count was reset: %+v", r)
		return r.State == messages.StateFailed.String() && r.Attempt > before.Attempt
	})[0]
	s.t.Logf("attempt %d on node %d, %d on node %d, %v later",
		before.Attempt, before.Leader, after.Attempt, after.Leader, time.Since(began).Round(time.Millisecond))
	require.NotEqual(s.t, before.Leader, after.Leader)
	s.setSourceMirrors(nil, 0)
	s.awaitRows(by, failMirror, "retrying", func(r MirrorRow) bool {
		return r.State == messages.StateMirroring.String() && r.Attempt <= 0
	})

	s.runMirrorsTool("--start", "--mirror", scriptMirror, "--topics", "min-isr,all-replicas,plain")
	s.awaitRows(by, scriptMirror, "plain", inState(messages.StateMirroring))
	for _, topic := range []string{"min-isr", "all-replicas"} {
		s.awaitRows(by, scriptMirror, topic, inState(messages.StateLogTruncation))
		s.checkStaysIn(by, scriptMirror, topic, messages.StateLogTruncation)
	}
	s.restart(before.Leader, "min-isr", "all-replicas", "plain", "retrying")
	for _, topic := range []string{"min-isr", "all-replicas", "plain"} {
		s.awaitRows(by, scriptMirror, topic, inState(messages.StateMirroring))
	}
	s.awaitMatchesSource("retrying", "min-isr", "all-replicas", "plain")
}

// killCoordinatorDuringStop kills the mirror's coordinator and immediately fails a topic over.
// Every partition must become STOPPED and writable, and keep its last mirror epoch. At the
// same time an unclean election on the source forces all replicas of another topic to
// truncate.
func (s *stubFixture) killCoordinatorDuringStop() {
	s.awaitJournalCaughtUp()
	dead := s.nodeWithRole("coordinator", scriptMirror, "")
	alive := s.nodes.Others(dead)
	by := alive[0]
	s.awaitRows(by, scriptMirror, "unclean", func(r MirrorRow) bool {
		return r.State == messages.StateMirroring.String() && r.End == 5
	})
	require.NoError(s.t, s.nodes.Node(dead).Kill9())
	s.script.Update(func(st *stub.State) {
		for _, p := range st.Topics["unclean"].Partitions {
			p.Truncate(2)
			p.Epoch = 3
			p.Fill(2)
		}
	})
	s.viaNodes(alive, func(w *fixture) {
		require.NoError(s.t, testkit.Poll(s.ctx, func() error {
			// Retry the stop, because the killed node may also have been the controller.
			ctx, cancel := context.WithTimeout(s.ctx, requestTimeout)
			defer cancel()
			res, err := w.adm.StopMirrorTopics(ctx, scriptMirror, []string{"failover"})
			return errors.Join(err, res.Err())
		}))
	})
	for _, r := range s.awaitRows(by, scriptMirror, "failover", inState(messages.StateStopped)) {
		require.Zero(s.t, r.LastMirrorEpoch, "%+v", r)
		require.NotEqual(s.t, dead, r.Leader)
	}
	require.NoError(s.t, Produce(s.ctx, s.nodes.BootstrapOf(alive...), "failover", Records{Count: 60}))
	s.awaitRows(by, scriptMirror, "unclean", func(r MirrorRow) bool {
		return r.State == messages.StateMirroring.String() && r.End == 4 && r.Leader != dead
	})
	s.restart(dead, "failover", "unclean")
	s.awaitMatchesSource("unclean")
	for _, id := range s.nodes.IDs() { // Every node must report the same last mirror epochs.
		for _, r := range s.awaitRows(id, scriptMirror, "failover", inState(messages.StateStopped)) {
			require.Zero(s.t, r.LastMirrorEpoch, "%+v", r)
		}
	}
	s.checkStoppedOnce(scriptMirror, "failover")
}

// checkStoppedOnce verifies that __mirror_state records exactly one start and one stop for
// each partition of a topic.
func (s *stubFixture) checkStoppedOnce(mirror, topic string) {
	s.t.Helper()
	s.awaitReplicas(3, messages.MirrorStateTopic)
	detail, err := s.b.Topic(s.ctx, messages.MirrorStateTopic)
	require.NoError(s.t, err)
	shard := messages.CoordinatorShard(mirror, int32(len(detail.Partitions)))
	for _, id := range s.nodes.IDs() {
		states, err := s.nodes.Node(id).StateHistory(fmt.Sprintf("%s-%d", messages.MirrorStateTopic, shard), topic)
		require.NoError(s.t, err)
		require.NotEmpty(s.t, states)
		for p, of := range states {
			// A new leader that does not hear from the source in time fails, and resumes where it was.
			stop := max(0, slices.Index(of, "STOPPING"))
			before := slices.DeleteFunc(slices.Clone(of[:stop]), func(state string) bool { return state == "FAILED" })
			of = slices.Compact(append(before, of[stop:]...))
			require.Equal(s.t, "LOG_TRUNCATION MIRRORING STOPPING STOPPED", strings.Join(of, " "), "%s-%d on node %d",
				topic, p, id)
		}
	}
}

// StateHistory returns the successive states of a topic's partitions, read from a
// __mirror_state partition directory.
func (n *Node) StateHistory(dirName, topic string) (map[int32][]string, error) {
	out := map[int32][]string{}
	err := n.eachBatch(dirName, func(_ Batch, raw []byte) error {
		for r, err := range batch.Records(raw) {
			if err != nil {
				return err
			}
			kind, err := wire.MirrorStateType(r.Key)
			if err != nil {
				return err
			}
			if r.Value == nil || kind != wire.RecordTypePartitionState {
				continue
			}
			v := wire.NewPtrMirrorPartitionStateValue()
			if err := v.ReadFrom(r.Value); err != nil {
				return err
			}
			if v.TopicName == topic {
				out[v.Partition] = append(out[v.Partition], messages.State(v.State).String())
			}
		}
		return nil
	})
	return out, err
}
