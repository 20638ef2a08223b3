package simjournal

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cluster/journal"
	"kagami/messages"
)

// scenario is a simulation without random faults. Its one partition has the leader a and the
// followers b and c. Node c is also the controller.
type scenario struct {
	*simulation
	a, b, c *node
	key     messages.PartitionKey
	shard   int
}

// Each scripted sequence of events must be harmless with all safety rules in force, and must cause
// a violation when the rule that it targets is disabled.
func TestRulesHoldInRareSchedules(t *testing.T) {
	for _, tc := range []struct {
		name   string
		script func(*scenario)
		fault  faults
		shows  string // A substring of the violation that the deliberate bug must cause.
	}{
		{"late acknowledgement", lateAcknowledgement, faults{acknowledgeByOffset: true}, "without a majority"},
		{"late truncation", lateTruncation, faults{noTruncationBase: true}, "timed out and then removed an append"},
		{"power failure after a discard", powerFailureAfterDiscard, faults{discardUnsynced: true}, "\n not "},
		{"stale tail", staleTail, faults{noDigest: true}, "\n not "},
		{"stale tail on an out-of-sync replica", staleTailWhileBehind, faults{trustBehindTail: true}, "\n not "},
		{"trim while the holders are down", trimWhileHoldersAreDown, faults{abandonHolders: true}, "doesn't settle"},
		{"reassignment during a commit", reassignDuringCommit, faults{removeHolders: true}, "doesn't settle"},
		{"copy from a lagging peer", copyFromLaggingPeer, faults{dropOldOperations: true}, "\n not "},
		{"crash while applying the buffer", crashWhileApplyingBuffer, faults{completeTooEarly: true}, "\n not "},
	} {
		t.Run(tc.name, func(t *testing.T) {
			for seed := range uint64(100) {
				require.Empty(t, runScenario(seed, faults{}, tc.script), "seed %d", seed)
				if strings.Contains(runScenario(seed, tc.fault, tc.script), tc.shows) {
					return
				}
			}
			t.Fatal("the injected bug was not detected")
		})
	}
}

func runScenario(seed uint64, f faults, script func(*scenario)) (violation string) {
	w := newSimulation(seed, f, false)
	if w.grown {
		// Skip seeds whose cluster starts as a single node with data, because the scripts need an
		// empty cluster.
		return ""
	}
	w.healing = true
	s := &scenario{
		simulation: w, a: w.nodes[1], b: w.nodes[2], c: w.nodes[0], key: keyOf(0, 0), shard: shardOf(keyOf(0, 0)),
	}
	s.run()
	s.c.claimMetadata()
	s.run()
	s.c.proposeRecord(record{created: true, leader: s.a.id, replicas: []messages.NodeID{0, 1, 2}})
	s.run()
	script(s)
	w.heal()
	return w.violation
}

// run advances the simulation by 1500 steps, which is enough for pending work to finish.
func (s *scenario) run() {
	for range 1500 {
		s.step()
	}
}

// operation builds an operation of the given kind for leader a: an append of one record, a
// truncation of one record, or a leadership claim at the current epoch.
func (s *scenario) operation(kind journal.OpKind) journal.Operation {
	state := s.a.replicas[s.key].state
	return journal.Operation{
		Kind: kind, Generation: state.Generation, Class: messages.ClassClient, Epoch: state.Epoch, Node: s.a.id,
		Base: state.LogEnd, End: state.LogEnd + 1, Offset: state.LogEnd - 1,
	}
}

func (s *scenario) propose(kinds ...journal.OpKind) {
	for _, kind := range kinds {
		s.a.propose(s.a.replicas[s.key], s.operation(kind), nil)
		s.run()
	}
}

// stage makes the leader send a batch directly to only the given followers. Their acknowledgements
// are lost.
func (s *scenario) stage(followers ...*node) *proposal {
	r := s.a.replicas[s.key]
	s.a.cutFromPeers = true
	s.a.proposeStaged(r, s.operation(journal.OpAppend), nil)
	for _, n := range followers {
		n.receiveTransfer(r.pending)
	}
	s.a.cutFromPeers = false
	return r.pending
}

func (s *scenario) commitWith(follower *node) *proposal {
	x := s.stage(follower)
	s.a.countAcknowledgement(x, follower.id)
	s.run()
	return x
}

func (s *scenario) stopCheckpoints(n *node) { n.shards[s.shard].checkpointing = true }

// restartBehind restarts node b with its replica marked as out of sync, and disconnects b from its
// peers so that it cannot copy a log and catch up.
func (s *scenario) restartBehind() {
	s.b.crash(false)
	s.b.disk.markSkipped(s.key)
	s.b.cutFromPeers = true
	s.b.start()
	s.run()
}

// delayChunk reads a part of the leader's log now, and returns a function that later delivers it to
// node b.
func (s *scenario) delayChunk() func() {
	p := s.a.replicas[s.key].readChunk(0)
	return func() { _, _ = s.b.replicas[s.key].applyChunk(p) }
}

func lateAcknowledgement(s *scenario) {
	old := s.stage(s.b)
	s.a.completeProposal(old, unknown)
	s.propose(journal.OpClaim)
	s.stage()
	s.a.countAcknowledgement(old, s.b.id)
}

func lateTruncation(s *scenario) {
	s.propose(journal.OpAppend)
	x := s.a.newProposal(s.a.replicas[s.key], s.operation(journal.OpTruncate), nil)
	s.a.completeProposal(x, unknown)
	s.propose(journal.OpAppend)
	late := journal.Message{Entries: []journal.Entry{{Key: s.key, Op: x.op}}}
	s.appendToStream(s.shard, "", late.AppendTo(nil))
}

func powerFailureAfterDiscard(s *scenario) {
	s.stopCheckpoints(s.b)
	s.a.completeProposal(s.stage(s.b), unknown)
	s.propose(journal.OpAppend)
	r := s.b.replicas[s.key]
	r.markMissed(s.b.shards[s.shard].applied.Sequence, false)
	s.b.crash(true)
}

func staleTail(s *scenario) {
	s.a.completeProposal(s.stage(s.b), unknown)
	s.b.crash(false)
	s.propose(journal.OpClaim)
	s.commitWith(s.c)
}

func staleTailWhileBehind(s *scenario) {
	s.a.completeProposal(s.stage(s.b), unknown)
	s.restartBehind()
	s.propose(journal.OpAppend)
}

func trimWhileHoldersAreDown(s *scenario) {
	s.stopCheckpoints(s.a)
	s.propose(journal.OpAppend)
	s.stopCheckpoints(s.b)
	for s.streams[s.shard].size < limitBytes+1000 {
		s.propose(journal.OpAppend)
	}
	s.c.cutFromJournal = true
	s.commitWith(s.b)
	for _, n := range s.nodes {
		s.reportProgress(n)
	}
	s.a.crash(false)
	s.b.crash(false)
	s.trimStream(s.shard)
	s.trimStream(s.shard)
}

func reassignDuringCommit(s *scenario) {
	for _, n := range s.nodes {
		s.reportProgress(n)
	}
	s.streams[s.shard].up = false
	x := s.commitWith(s.b)
	s.a.completeProposal(x, unknown)
	p := s.c.image.parts[0]
	for range 100 { // Remove replicas a and b, which have the batch, if the controller allows it.
		if left := s.c.reassignReplicas(p); len(left) < len(p.replicas) && slices.Contains(left, s.c.id) {
			p.replicas = left
		}
	}
	s.c.proposeRecord(record{leader: s.c.id, epoch: 1, replicas: p.replicas})
	s.run()
	s.streams[s.shard].up = true
	late := journal.Message{Entries: []journal.Entry{{Key: s.key, Op: x.op}}}
	s.appendToStream(s.shard, "", late.AppendTo(nil))
}

func copyFromLaggingPeer(s *scenario) {
	s.stopCheckpoints(s.b)
	s.a.sendHeartbeat(s.shard) // After its restart, b buffers only the operations after this message.
	s.run()
	deliver := s.delayChunk()
	s.propose(journal.OpAppend, journal.OpTruncate)
	s.restartBehind()
	deliver()
	s.propose(journal.OpAppend)
}

func crashWhileApplyingBuffer(s *scenario) {
	s.restartBehind()
	deliver := s.delayChunk()
	s.propose(journal.OpAppend, journal.OpTruncate, journal.OpAppend)
	s.healing = false // Let the node crash at random points.
	s.catchCrash(deliver)
	s.healing = true
	s.propose(journal.OpAppend)
}
