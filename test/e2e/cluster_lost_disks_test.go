//go:build integration

package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/testkit"
)

const (
	awaitsAdmission     = "this node has lost its journal or is new"
	peerAwaitsAdmission = "another node has lost its journal or is new"
)

// launch starts nodes without waiting for them.
func (fix *fixture) launch(ids ...int) {
	fix.t.Helper()
	ctx, cancel := context.WithCancel(fix.ctx)
	cancel()
	_ = fix.nodes.Start(ctx, ids...)
}

func (fix *fixture) awaitServing(ids ...int) {
	fix.t.Helper()
	ctx, cancel := context.WithTimeout(fix.ctx, testkit.Timeout)
	defer cancel()
	for _, id := range ids {
		require.NoError(fix.t, fix.nodes.Node(id).Ready(ctx), "node %d", id)
	}
}

// freeze suspends a node, and waits until the others lead damagedTopic. It returns the fixture of those others.
func (fix *fixture) freeze(id int) *fixture {
	fix.t.Helper()
	require.NoError(fix.t, fix.nodes.Pause(id))
	others := &Cluster{nodes: map[int]*Node{}}
	for _, other := range fix.nodes.Others(id) {
		others.nodes[other] = fix.nodes.Node(other)
		testkit.Await(fix.t, "the frozen node to count as dead", func() error {
			ctx, cancel := context.WithTimeout(fix.ctx, electionWindow)
			defer cancel()
			side := connectSide(fix.t, "B", fix.nodes.BootstrapOf(other))
			defer side.Close()
			m, err := side.Admin.Metadata(ctx, damagedTopic)
			if err == nil && (slices.Contains(m.Brokers.NodeIDs(), int32(id)) || m.Controller == int32(id)) {
				err = errors.New("it is still listed")
			}
			return err
		})
	}
	rest := newClusterFixtureFor(fix.t, nil, others)
	rest.awaitLeaders([]string{damagedTopic}, others.IDs()...)
	return rest
}

// stopDespiteElection fails damagedTopic over. It repeats the request if a change of the controller has left its
// outcome unknown.
func (fix *fixture) stopDespiteElection() {
	fix.t.Helper()
	testkit.Await(fix.t, "the outcome of the stop", func() error {
		res, err := fix.tryMirrorsTool("--stop", "--mirror", scriptMirror, "--topics", damagedTopic)
		if strings.Contains(res.Stderr, "may or may not have been made") {
			return errors.New(res.Stderr)
		}
		return err
	})
	fix.awaitState(scriptMirror, "STOPPED", damagedTopic)
}

// replaceDisks kills the nodes and gives them the contents of their directories in from, or empty ones.
// It returns the directories that they had.
func (fix *fixture) replaceDisks(from map[int]string, ids ...int) (old map[int]string) {
	fix.t.Helper()
	old = map[int]string{}
	for _, id := range ids {
		require.NoError(fix.t, fix.nodes.Node(id).Kill9())
	}
	for _, id := range ids {
		old[id] = filepath.Join(fix.t.TempDir(), "data")
		require.NoError(fix.t, os.Rename(fix.nodes.Node(id).DataDir(), old[id]))
		if from[id] != "" {
			require.NoError(fix.t, os.Rename(from[id], fix.nodes.Node(id).DataDir()))
		}
	}
	return old
}

// requireStopped waits until the lost nodes and the survivor have explained the loss. The lost nodes must then
// serve no clients, and a write must fail.
func (fix *fixture) requireStopped(survivor int, lost ...int) {
	fix.t.Helper()
	testkit.Await(fix.t, "the nodes to report the loss", func() error {
		for _, id := range lost {
			if !slices.Contains(fix.nodes.Running(), id) {
				require.True(fix.t, fix.hasLogged(id, "must leave the journal"), "node %d has exited", id)
				fix.launch(id)
			}
			if !fix.hasLogged(id, awaitsAdmission) || !fix.hasLogged(id, "kagami cluster rebuild") {
				return fmt.Errorf("node %d has not", id)
			}
		}
		if !fix.hasLogged(survivor, peerAwaitsAdmission) {
			return fmt.Errorf("node %d has not", survivor)
		}
		return nil
	})
	ctx, cancel := context.WithTimeout(fix.ctx, electionWindow)
	defer cancel()
	cl := testkit.Client(fix.t, fix.nodes.Bootstrap(), kgo.DisableIdempotentWrite())
	defer cl.Close()
	require.Error(fix.t, cl.ProduceSync(ctx, &kgo.Record{Topic: damagedTopic}).FirstErr())
	for _, id := range lost {
		_, err := fix.nodes.Node(id).Get(fix.ctx, "/healthz")
		require.Error(fix.t, err, "node %d", id)
	}
	_, err := fix.nodes.Node(survivor).Get(fix.ctx, "/readyz")
	require.Error(fix.t, err)
}

// loseDisksAfterFailover returns a stopped cluster whose node 1 has missed a failover and ten records. Nodes
// 2 and 3 acknowledged those, and then got empty disks in place of the returned ones.
func loseDisksAfterFailover(t *testing.T) (s *stubFixture, disks map[int]string) {
	t.Helper()
	s = withStubSource(t, StartCluster(t, ClusterOptions{Direct: true, Properties: map[string]string{
		"offsets.topic.num.partitions": "3", "mirror.state.topic.num.partitions": "3",
	}}), "")
	s.createStubTopics(10, map[string]int{damagedTopic: 1})
	s.createStubMirror(scriptMirror)
	s.start(scriptMirror, damagedTopic)
	s.awaitMatchesSource(damagedTopic)
	rest := s.freeze(1)
	rest.stopDespiteElection()
	require.NoError(t, Produce(s.ctx, rest.nodes.Bootstrap(), damagedTopic, Records{Count: 10}))
	disks = s.replaceDisks(nil, 2, 3)
	s.launch(2, 3)
	require.NoError(t, s.nodes.Continue(1))
	s.requireStopped(1, 2, 3)
	return s, disks
}

func TestTwoLostDisksStopTheClusterUntilItIsRebuilt(t *testing.T) {
	t.Parallel()
	s, _ := loseDisksAfterFailover(t)
	for _, id := range s.nodes.IDs() {
		require.NoError(t, s.nodes.Node(id).Stop())
	}
	first := s.nodes.Node(1)
	survivor := filepath.Join(t.TempDir(), "survivor")
	require.NoError(t, os.Rename(first.DataDir(), survivor))
	res, err := Run(s.ctx, "kagami", "cluster", "rebuild", "--from", survivor, "--to", first.DataDir(), "--execute")
	require.NoError(t, err)
	require.Zero(t, res.Code, res.Stderr)
	require.Contains(t, res.Stdout, "node 2 was not given. It may have newer records")
	require.NoError(t, errors.Join(first.Configure(map[string]string{"cluster.peers": ""}), first.Start(s.ctx),
		first.Stop(), s.nodes.Join(1)))
	require.NoError(t, s.nodes.Start(s.ctx, 1, 2, 3))
	// Node 1 may have found a part of the failover in its sockets when it continued. Repeating it works either way.
	s.stopDespiteElection()
	require.NoError(t, Produce(s.ctx, s.nodes.Bootstrap(), damagedTopic, Records{Count: 10}))
	s.awaitReplicas(3, damagedTopic)
	ends, err := s.b.TopicEnds(s.ctx, damagedTopic)
	require.NoError(t, err)
	require.Zero(t, ends[0].Start)
	require.GreaterOrEqual(t, ends[0].End, int64(20))
}

func TestOneOfTwoLostDisksReturnsAndNothingIsLost(t *testing.T) {
	t.Parallel()
	s, disks := loseDisksAfterFailover(t)
	s.replaceDisks(disks, 3)
	s.launch(3)
	s.awaitServing(2, 3)
	s.awaitState(scriptMirror, "STOPPED", damagedTopic)
	s.awaitReplicas(3, damagedTopic)
	ends, err := s.b.TopicEnds(s.ctx, damagedTopic)
	require.NoError(t, err)
	require.GreaterOrEqual(t, ends[0].End, int64(20))
}

// sighting returns what the witness has recorded of another node.
func (fix *fixture) sighting(witness, of int) string {
	var progress struct {
		Peers map[int]json.RawMessage `json:"peers"`
	}
	testkit.Await(fix.t, "a readable progress file", func() error {
		content, err := os.ReadFile(filepath.Join(fix.nodes.Node(witness).DataDir(), "kagami-journal-progress"))
		_, body, _ := strings.Cut(string(content), " ")
		return errors.Join(err, json.NewDecoder(strings.NewReader(body)).Decode(&progress))
	})
	return string(progress.Peers[of])
}

// snapshotDisks copies the nodes' data directories at one moment, and waits until node 1 has seen the nodes go beyond
// the copies.
func (fix *fixture) snapshotDisks(ids ...int) map[int]string {
	fix.t.Helper()
	copies := map[int]string{}
	for _, id := range ids {
		require.NoError(fix.t, fix.nodes.Node(id).Kill9())
	}
	for _, id := range ids {
		copies[id] = filepath.Join(fix.t.TempDir(), "data")
		require.NoError(fix.t, os.CopyFS(copies[id], os.DirFS(fix.nodes.Node(id).DataDir())))
	}
	fix.launch(ids...)
	fix.awaitServing(ids...)
	fix.awaitJournalCaughtUp()
	for _, id := range ids {
		seen := fix.sighting(1, id)
		testkit.Eventually(fix.t, func() bool { return fix.sighting(1, id) != seen })
	}
	return copies
}

func TestDisksRestoredFromSnapshotsStopTheCluster(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		restored []int // the other one of nodes 2 and 3 gets an empty disk
		late     bool  // node 1 returns only when the restored nodes serve clients
	}{
		"both": {[]int{2, 3}, false}, "both with a late witness": {[]int{2, 3}, true},
		"one beside an empty disk": {[]int{3}, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newClusterFixtureFor(t, nil, StartCluster(t, ClusterOptions{Direct: true}))
			testkit.CreateTopic(t, w.b.cl, damagedTopic, 1, 3)
			w.produceNumbered(0, 10)
			snapshots := w.snapshotDisks(row.restored...)
			w.freeze(1).produceNumbered(10, 20)
			w.replaceDisks(snapshots, 2, 3)
			w.launch(2, 3)
			if row.late {
				w.awaitServing(2, 3)
			}
			require.NoError(t, w.nodes.Continue(1))
			w.requireStopped(1, 2, 3)
		})
	}
}

func TestOneDiskRestoredFromASnapshotNeedsNoOperator(t *testing.T) {
	t.Parallel()
	w := newClusterFixtureFor(t, nil, StartCluster(t, ClusterOptions{Direct: true}))
	testkit.CreateTopic(t, w.b.cl, damagedTopic, 1, 3)
	snapshots := w.snapshotDisks(2)
	w.produceNumbered(0, 10)
	w.replaceDisks(snapshots, 2)
	require.NoError(t, w.nodes.Start(w.ctx, 2))
	require.True(t, w.hasLogged(2, "data directory is older"))
	w.produceNumbered(10, 20)
	w.awaitReplicas(3, damagedTopic)
}

// holdersOfDataShard returns the three nodes that store the first data shard, once the streams have stopped moving.
func (fix *fixture) holdersOfDataShard() (holders []int) {
	testkit.Await(fix.t, "an even spread of the journal", func() error {
		rows, err := fix.nodes.Node(1).Query(fix.ctx, "journal")
		copies := 0
		nodes := map[any]bool{}
		for _, row := range rows {
			current, _ := row["current"].([]any)
			var ids []int
			for _, id := range current {
				number, _ := id.(float64)
				copies = copies + 1
				nodes[id] = true
				ids = append(ids, int(number))
			}
			if row["shard"] == "0" {
				holders = ids
			}
		}
		if err == nil && (copies != 6 || len(holders) != 3 || len(nodes) != 5) {
			err = fmt.Errorf("it is %v", rows)
		}
		return err
	})
	return holders
}

// The other three nodes are a majority of the cluster, but not of the shard's holders.
func TestTwoLostHoldersOfAShardStopFiveNodes(t *testing.T) {
	t.Parallel()
	w := newClusterFixtureFor(t, nil, StartCluster(t, ClusterOptions{Nodes: 5, Direct: true}))
	testkit.CreateTopic(t, w.b.cl, damagedTopic, 1, 3)
	holders := w.holdersOfDataShard()
	survivor := holders[0]
	lost := holders[1:]
	w.freeze(survivor).produceNumbered(0, 10)
	disks := w.replaceDisks(nil, lost...)
	w.launch(lost...)
	require.NoError(t, w.nodes.Continue(survivor))
	w.requireStopped(survivor, lost...)

	w.replaceDisks(disks, lost[0])
	w.launch(lost[0])
	w.awaitServing(lost...)
	w.produceNumbered(10, 20)
}
