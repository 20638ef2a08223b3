package replica

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/cluster/journal/shard"
	"kagami/messages"
	"kagami/test/testkit"
)

// loseHolders returns a cluster in which only node 3 is running, and an unclean election for that
// node. Node 3 has only the first of the three records of topic t. meanwhile is called with the
// leader just before the other two nodes are stopped.
func loseHolders(t *testing.T, meanwhile func(leader *clusterNode)) (*testCluster, UncleanElection) {
	t.Helper()
	s := newTestCluster(t, 1, 2, 3)
	s.awaitMetadata = true
	s.createTopic("t", 7, 1, 2, 3)
	s.nodes[1].append("t", largeValue("a"))
	s.awaitEqual(1, "t")
	_, err := s.nodes[3].journal.Candidate(t.Context(), s.nodes[3].get("t").key)
	require.ErrorContains(t, err, "in sync")
	s.noCopies.Store(true)
	s.nodes[3].noStaging.Store(true)
	s.nodes[1].append("t", largeValue("b"))
	s.nodes[1].append("t", "c")
	meanwhile(s.nodes[1])
	s.nodes[1].kill()
	s.nodes[2].stop()
	s.noCopies.Store(false)
	s.nodes[3].noStaging.Store(false)

	c, err := s.nodes[3].journal.Candidate(t.Context(), s.nodes[3].get("t").key)
	require.NoError(t, err)
	s.moveLeader(3, 7, 3)
	require.False(t, s.nodes[3].get("t").Leads())
	return s, UncleanElection{Candidate: c, Epoch: 1, Principal: "User:operator"}
}

func TestReturningHolderQuarantinesWhatAnUncleanElectionLost(t *testing.T) {
	for name, row := range map[string]struct {
		meanwhile func(*clusterNode)
		reason    messages.RemovalReason
		from, to  int64
	}{
		"the elected log is a prefix": {func(*clusterNode) {}, messages.RemovalUncleanElection, 1, 3},
		"the elected log missed a truncation": {func(n *clusterNode) {
			_, err := n.get("t").proposeAndNotify(t.Context(), journal.Operation{Kind: journal.OpTruncate, Base: 3})
			require.NoError(t, err)
			n.append("t", "x")
			n.append("t", "y")
		}, messages.RemovalReplicaRepair, 0, 2},
	} {
		t.Run(name, func(t *testing.T) {
			s, e := loseHolders(t, row.meanwhile)
			n := s.nodes[3]
			require.NoError(t, n.journal.ElectUnclean(t.Context(), n.get("t").key, e))
			n.kill()
			n.start()
			n.awaitLeader("t")
			n.append("t", largeValue("d"))
			n.awaitEnd("t", 2)
			s.nodes[1].start()
			s.nodes[2].start()
			s.awaitEqual(3, "t")
			for _, id := range []messages.NodeID{1, 2} {
				kept := map[messages.RemovalReason][2]int64{}
				for _, entry := range s.nodes[id].quarantine.List() {
					kept[entry.Reason] = [2]int64{entry.StartOffset, entry.EndOffset}
				}
				require.Equal(t, [2]int64{row.from, row.to}, kept[row.reason], "node %d", id)
			}
		})
	}
}

func TestUncleanElectionYieldsToANewerLeader(t *testing.T) {
	s, e := loseHolders(t, func(*clusterNode) {})
	o := s.nodes[3].get("t").order.(*replicatedOrderer)
	s.moveLeader(3, 7, 2)
	for _, op := range []journal.Operation{
		{Kind: journal.OpClaim, Epoch: 2, Node: 2},
		{
			Kind: journal.OpUncleanElection, Epoch: 1, Node: 3, Mode: messages.ModeWritable,
			Base: e.Candidate.State.Sequence, End: 1,
		},
	} {
		_, err := o.rep.ShardOf(o.local.key).Propose(t.Context(), shard.NewProposal(),
			journal.Entry{Key: o.local.key, Op: op})
		require.ErrorIs(t, err, errBehind)
	}
	require.ErrorIs(t, o.update(func() error { return o.adoptElectionLocked(e) }), errCandidateChanged)
	s.nodes[2].start()
	s.nodes[2].awaitLeader("t")
	s.awaitEqual(2, "t")
	s.nodes[3].awaitEnd("t", 3)
}

func TestOnlyReplicaWaitsForAnUncleanElection(t *testing.T) {
	for name, row := range map[string]struct {
		lost []string
		end  int64
	}{
		"checkpoints": {[]string{checkpoint.FileName}, 1},
		"log":         {[]string{"t-0"}, 0},
		"both":        {[]string{checkpoint.FileName, "t-0"}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			s := newTestCluster(t, 1)
			s.awaitMetadata = true
			s.createTopic("t", 7, 1)
			n := s.nodes[1]
			n.append("t", largeValue("a"))
			key := n.get("t").key
			n.stop()
			for _, file := range row.lost {
				require.NoError(t, os.RemoveAll(filepath.Join(n.dir, file)))
			}
			n.start()
			require.NoError(t, n.replicas.WaitApplied(t.Context(), n.store.Image().Offset()))
			// Retry, because the election fails if the replica's first repair attempt changes the
			// replica's state at the same time.
			testkit.Eventually(t, func() bool {
				c, err := n.journal.Candidate(t.Context(), key)
				s.moveLeader(1, 7, 1)
				e := UncleanElection{Candidate: c, Epoch: n.store.Image().Topic("t").Partitions[0].LeaderEpoch}
				return err == nil && n.journal.ElectUnclean(t.Context(), key, e) == nil
			})
			n.awaitLeader("t")
			n.append("t", "b")
			n.awaitEnd("t", row.end+1)
		})
	}
}
