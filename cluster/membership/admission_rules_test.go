package membership

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cluster/bus"
	"kagami/cluster/bus/guard"
	"kagami/messages"
)

func raftLog(stream string, term, index uint64, members ...messages.NodeID) guard.Log {
	l := guard.Log{Stream: stream, Term: term, Index: index, Commit: index, Size: len(members)}
	for _, id := range members {
		l.Members = append(l.Members, bus.PeerID(id))
	}
	return l
}

// runningNode returns the report of a node that reads shard 0 and has the given logs.
func runningNode(id messages.NodeID, logs ...guard.Log) journalReport {
	r := journalReport{
		Node: id, Process: "new", State: guard.State{Used: true, Shards: []string{"0"}, Logs: map[string]guard.Log{}},
	}
	for _, l := range logs {
		r.Logs["group of "+l.Stream] = l
	}
	return r
}

func emptyNode(id messages.NodeID) journalReport {
	return journalReport{Node: id, State: guard.State{Lost: true}}
}

func reportsOf(reports ...journalReport) journalReports {
	all := journalReports{}
	for _, r := range reports {
		all[r.Node] = r
	}
	return all
}

func TestNodeWithoutStateIsAdmittedOnlyIfNoQuorumNeedsIt(t *testing.T) {
	t.Parallel()
	shard := func(term, index uint64) guard.Log { return raftLog("KAGAMI-0", term, index, 1, 2, 3) }
	meta := raftLog("", 1, 9, 1, 2, 3)
	metaOfFive := raftLog("", 1, 9, 1, 2, 3, 4, 5)
	restored := runningNode(3, meta, shard(1, 50))
	witness := runningNode(1, meta, shard(1, 50))
	restored.Found = map[string]uint64{"group of KAGAMI-0": 20}
	witness.Peers = map[messages.NodeID]guard.Sighting{3: {
		Process: "old", Commits: map[string]uint64{"group of KAGAMI-0": 50},
	}}
	damaged := journalReport{Node: 1, State: guard.State{Lost: true, Used: true}}
	type others = []journalReport
	for name, row := range map[string]struct {
		nodes  messages.NodeID
		others others // node 2 is the empty node that decides
		want   string // part of the refusal, or "" if the node is admitted
	}{
		"first start":                        {3, others{emptyNode(1), emptyNode(3)}, ""},
		"first start, a peer went ahead":     {3, others{{Node: 1}, emptyNode(3)}, ""},
		"two empty nodes, the third is away": {3, others{emptyNode(3)}, "no status received from node 1"},
		"one disk replaced": {
			3, others{runningNode(1, meta, shard(1, 50)), runningNode(3, meta, shard(1, 50))}, "",
		},
		"one disk replaced, a peer is down": {
			3, others{runningNode(1, meta, shard(1, 50))}, "on node 2; no status received from node 3",
		},
		"one disk replaced, a peer lags": {
			3, others{runningNode(1, meta, shard(1, 40)), runningNode(3, meta, shard(1, 50))},
			"node 1 must first catch up",
		},
		"a longer log of an earlier term": {
			3, others{runningNode(1, meta, shard(1, 60)), runningNode(3, meta, shard(2, 50))},
			"node 1 must first catch up",
		},
		"the last replacement is still empty": {
			3, others{runningNode(1, meta, shard(1, 50)), runningNode(3, meta, shard(0, 0))}, "running nodes have 1",
		},
		"two disks lost": {3, others{runningNode(1, meta, shard(1, 50)), emptyNode(3)},
			"journal stream KAGAMI-0 needs 2 intact copies of its 3, but running nodes have 1; " +
				"the journal is empty, damaged or an old copy on nodes 2, 3"},
		"two disks lost, the third is damaged": {
			3, others{damaged, emptyNode(3)}, "no running node has an intact copy",
		},
		"one disk lost, one restored": {3, others{witness, restored}, "old copy on nodes 2, 3"},
		"one of two nodes": {
			2, others{runningNode(1, raftLog("", 1, 9, 1, 2), raftLog("KAGAMI-0", 1, 50, 1, 2))}, "",
		},
		"five nodes, two holders lost": {5, others{
			runningNode(1, metaOfFive, shard(1, 50)), emptyNode(3), runningNode(4, metaOfFive),
			runningNode(5, metaOfFive),
		},
			"KAGAMI-0 needs 2"},
		"five nodes, one holder and another lost": {
			5, others{
				runningNode(1, metaOfFive, shard(1, 50)), runningNode(3, metaOfFive, shard(1, 50)), emptyNode(4),
				runningNode(5, metaOfFive),
			}, "",
		},
		"five nodes, three lost": {5, others{
			runningNode(1, metaOfFive, shard(1, 50)), runningNode(3, metaOfFive, shard(1, 50)),
			emptyNode(4), emptyNode(5),
		},
			"list of streams needs 3"},
		"no holder of a shard runs": {5,
			others{runningNode(3, metaOfFive), runningNode(4, metaOfFive), runningNode(5, metaOfFive)},
			"no running node has an intact copy of journal stream KAGAMI-0"},
		"a former holder does not count": {5, others{
			runningNode(1, metaOfFive, shard(1, 50)), runningNode(4, metaOfFive, shard(1, 50)),
			runningNode(5, metaOfFive),
		},
			"running nodes have 1"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a := admission{
				peers:   messages.NodesExcept([]messages.NodeID{1, 2, 3, 4, 5}[:row.nodes], []messages.NodeID{2}),
				targets: map[string]guard.Log{},
			}
			got := a.refusal(reportsOf(append(row.others, emptyNode(2))...))
			require.Contains(t, got, row.want)
			require.Equal(t, row.want == "", got == "", got)
		})
	}
}

func TestAdmissionDoesNotWaitForABusyJournalToPause(t *testing.T) {
	t.Parallel()
	a := admission{peers: []messages.NodeID{1, 3}, targets: map[string]guard.Log{}}
	meta := raftLog("", 1, 9, 1, 2, 3)
	refusal := func(leader, follower uint64) string {
		return a.refusal(reportsOf(runningNode(1, meta, raftLog("KAGAMI-0", 1, leader, 1, 2, 3)), emptyNode(2),
			runningNode(3, meta, raftLog("KAGAMI-0", 1, follower, 1, 2, 3))))
	}
	require.NotEmpty(t, refusal(100, 90))
	require.NotEmpty(t, refusal(150, 99))
	require.Empty(t, refusal(200, 100))
}

func TestOldCopyOfADiskIsRecognizedByItsShorterLog(t *testing.T) {
	t.Parallel()
	earlier := runningNode(3, raftLog("", 1, 9, 1, 2, 3), raftLog("KAGAMI-0", 1, 50, 1, 2, 3))
	earlier.Process = "old"
	for name, row := range map[string]struct {
		process string
		found   map[string]uint64
		want    bool
	}{
		"shorter log":               {"new", map[string]uint64{"group of KAGAMI-0": 49}, true},
		"complete log":              {"new", map[string]uint64{"group of KAGAMI-0": 50}, false},
		"progress since the start":  {"old", map[string]uint64{"group of KAGAMI-0": 10}, false},
		"the stream has moved away": {"new", map[string]uint64{}, false},
		"meta group":                {"new", map[string]uint64{"group of ": 1}, false},
	} {
		r := journalReport{Process: row.process, State: guard.State{Found: row.found}}
		require.Equal(t, row.want, r.restoredAccordingTo(earlier.sighting()), name)
	}
}
