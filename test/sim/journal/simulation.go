package simjournal

import (
	"fmt"
	"math/rand/v2"

	"kagami/cluster/journal"
	"kagami/messages"
)

const (
	metaShard = 0
	shards    = 3
	// limitBytes is the stream size above which trimming stops waiting for dead nodes.
	limitBytes = 4000
)

// faults selects deliberate bugs, each of which the simulation must be able to detect.
type faults struct {
	noGeneration       bool // Accept operations proposed before a leader change, mode change or truncation.
	noTruncationBase   bool // Accept a truncation even if records were appended after it was proposed.
	noBase             bool // Append at the log end, ignoring the proposed offset.
	noCheckpoint       bool // Truncate without writing a checkpoint first.
	trimTooFar         bool // Purge one message that a node still needs.
	wrongCopy          bool // After copying a peer's log, keep the local journal position instead of the peer's.
	alwaysNew          bool // Treat every replica without a checkpoint as a new, empty partition.
	staleCheckpoint    bool // Overwrite newer checkpoints with older ones.
	oldMetadata        bool // Open replicas and apply their operations before the metadata has caught up.
	dropOldOperations  bool // While out of sync, do not buffer operations that were applied before.
	completeTooEarly   bool // Checkpoint a copied replica as in sync before its buffered operations are applied.
	lateBaseline       bool // Skip the checkpoint after a single-node cluster's log is added to the journal.
	abandonOnlyReplica bool // Purge messages that a partition's only in-sync replica still needs.
	noPin              bool // Advance the journal position past a replica whose disk has failed.
	noRollBack         bool // Continue with a log that has lost unsynced batches.
	carryOnce          bool // Do not carry operations over a second trim.

	stageTwice         bool // Send a retry directly to the replicas, replacing the batch of the first attempt.
	stageAnyGeneration bool // Store a batch that was sent before a leader change, mode change or truncation.
	// Count a follower's acknowledgement of one batch for any other batch at the same offset.
	acknowledgeByOffset bool
	acknowledgeUnsynced bool // Acknowledge a directly sent batch without syncing the log.
	discardUnsynced     bool // Do not sync the removal of an uncommitted batch.
	noDigest            bool // Commit any stored batch with the right offsets, without checking its digest.
	noTail              bool // In recovery, truncate to the checkpoint without saving the removed batches.
	overwriteTail       bool // Let a crash recovery overwrite the batches that earlier recoveries saved.
	deleteTailEarly     bool // At the first flush, delete the batches that crash recovery saved.
	// Delete the batches that recovery saved when a leader or mode change is replayed.
	generationDeletesTail bool
	trustBehindTail       bool // At startup, do not truncate an out-of-sync replica's log to its checkpoint.
	startAboveCheckpoint  bool // Raise the log start above the checkpointed log end without a new checkpoint.
	abandonHolders        bool // Purge messages that a dead node needs as soon as another replica is in sync.
	removeHolders         bool // Remove a replica as soon as another is in sync, even if that one is not the leader.
}

// simulation holds all state of one run.
type simulation struct {
	rng       *rand.Rand
	fault     faults
	nodes     []*node
	streams   []*stream
	oracles   map[messages.PartitionKey]*oracle
	keys      []messages.PartitionKey // The keys of oracles, in a deterministic order.
	records   map[uint64]record       // Metadata records by batch ID.
	proposals []*proposal
	actions   []action
	delayed   []func() // Messages that the network holds back for a long time.
	// reports holds the oldest sequence number that each node has reported it still needs, indexed
	// by node and journal shard.
	reports   [][shards]uint64
	healing   bool // Set in the final phase, in which no more random faults occur.
	grown     bool // The cluster started as a single node.
	busy      bool // Partitions start with three replicas, and appends are more frequent.
	carrying  bool // Trims carry operations over, instead of waiting for a node that may have the only copy.
	badDisks  bool // Disks fail, are damaged and are lost.
	tracing   bool
	trace     []string
	violation string
	count     counters
	taken     map[string]int // How often each row of the catch-up table was taken.
}

// counters records how often each situation occurred.
type counters struct {
	appended, accepted, acked, crashes, holes, carried, rewinds, abandoned, truncations, claims, unknown int

	commits, fallbacks, missedCommits, tailCommits int
}

// action is a pending event. If node is set, the action waits while that node is paused and is
// dropped when it crashes.
type action struct {
	name        string
	node        *node
	incarnation int
	run         func()
}

// crashed is the panic value that interrupts a node at a crash point.
type crashed struct {
	node  *node
	power bool
}

func newSimulation(seed uint64, f faults, tracing bool) *simulation {
	w := &simulation{
		rng: rand.New(rand.NewPCG(seed, 4242)), fault: f, tracing: tracing, busy: seed%2 == 1, carrying: seed/2%2 == 1,
		badDisks: seed/4%4 > 0,
		taken:    make(map[string]int),
		oracles:  make(map[messages.PartitionKey]*oracle), records: make(map[uint64]record),
	}
	for range shards {
		w.streams = append(w.streams, &stream{first: 1, up: true, ids: make(map[string]uint64)})
	}
	n := 3 + w.rng.IntN(3)
	w.reports = make([][shards]uint64, n)
	for id := range n {
		w.nodes = append(w.nodes, &node{w: w, id: messages.NodeID(id), disk: newDisk()})
	}
	if w.rng.IntN(2) == 0 {
		w.seedSingleNode()
	}
	for _, n := range w.nodes {
		n.start()
	}
	return w
}

func (sim *simulation) tracef(format string, args ...any) {
	if sim.tracing {
		sim.trace = append(sim.trace, fmt.Sprintf(format, args...))
	}
}

// fail records the first broken invariant.
func (sim *simulation) fail(format string, args ...any) {
	if sim.violation == "" {
		sim.violation = fmt.Sprintf(format, args...)
		sim.tracef("BROKEN: %s", sim.violation)
	}
}

// oneIn returns true with probability 1/n. It always returns false in the final, fault-free phase
// of a run.
func (sim *simulation) oneIn(n int) bool { return !sim.healing && sim.rng.IntN(n) == 0 }

func (sim *simulation) schedule(name string, run func()) {
	sim.actions = append(sim.actions, action{name: name, run: run})
}

// step runs one pending action or random event and checks the replicas.
func (sim *simulation) step() {
	if len(sim.actions) == 0 || sim.rng.IntN(3) == 0 {
		sim.catchCrash(sim.randomEvent)
	} else {
		i := sim.rng.IntN(len(sim.actions))
		a := sim.actions[i]
		sim.actions[i] = sim.actions[len(sim.actions)-1]
		sim.actions = sim.actions[:len(sim.actions)-1]
		switch {
		case a.node == nil:
			sim.tracef("%s", a.name)
			a.run()
		case a.node.incarnation != a.incarnation || !a.node.up:
		case a.node.paused:
			sim.actions = append(sim.actions, a)
		default:
			sim.tracef("node %d: %s", a.node.id, a.name)
			sim.catchCrash(a.run)
		}
	}
	sim.checkReplicas()
}

// catchCrash calls run. If run panics with a value of type crashed, catchCrash recovers and crashes
// the node that the value names.
func (sim *simulation) catchCrash(run func()) {
	defer func() {
		switch c := recover().(type) {
		case nil:
		case crashed:
			c.node.crash(c.power)
		default:
			panic(c)
		}
	}()
	run()
}

// randomEvent triggers background work, a proposal or a fault.
func (sim *simulation) randomEvent() {
	n := sim.nodes[sim.rng.IntN(len(sim.nodes))]
	if sim.healing {
		n.tick()
		return
	}
	if r := n.randomLedReplica(); sim.busy && r != nil && n.running() &&
		r.state.Mode != messages.ModeSealed && sim.oneIn(2) {
		n.proposeAppend(r, nil)
	}
	if sim.badDisks && sim.oneIn(25) {
		n.disturbDisk()
	}
	switch p := sim.rng.IntN(1000); {
	case p < 30:
		sim.disturb(n)
	case p < 380:
		n.tick()
	case p < 680:
		// Starting at node n, try each node until one leads a partition and proposes an operation.
		for i := range sim.nodes {
			if sim.nodes[(int(n.id)+i)%len(sim.nodes)].proposeRandom() {
				break
			}
		}
	case p < 720:
		n.timeOutRandomProposal()
	case p < 724:
		if n.running() {
			n.crash(sim.rng.IntN(3) == 0)
		}
	case p < 760:
		if n.up && sim.rng.IntN(3) == 0 {
			sim.tracef("node %d pauses", n.id)
			n.paused = true
		}
	case p < 800:
		if n.paused {
			sim.tracef("node %d resumes", n.id)
			n.paused = false
		}
	case p < 830:
		if !n.up {
			n.start()
		}
	case p < 840:
		s := sim.streams[sim.rng.IntN(shards)]
		s.up = false
	case p < 870:
		for _, s := range sim.streams {
			s.up = true
		}
	case p < 880:
		n.claimMetadata()
	case p < 930:
		n.changeMetadata()
	case p < 980:
		sim.trimStream(sim.rng.IntN(shards))
	case p < 985:
		n.replaceDisk(n.backup)
	case p < 990:
		n.backUpDisk()
	case p < 993:
		sim.rewindStream(1 + sim.rng.IntN(shards-1))
	default:
		sim.reportProgress(n)
	}
}

// disturb starts or ends a network partition, cuts the power of all nodes, or delivers a late message.
func (sim *simulation) disturb(n *node) {
	switch p := sim.rng.IntN(100); {
	case p < 1:
		for _, n := range sim.nodes {
			if n.up {
				n.crash(true)
				n.start()
			}
		}
	case p < 10:
		n.cutFromPeers, n.cutFromJournal = sim.oneIn(2), sim.oneIn(2)
		sim.tracef("node %d is cut from its peers: %v, from the journal: %v", n.id, n.cutFromPeers, n.cutFromJournal)
	case p < 40:
		sim.reconnect()
	default:
		sim.releaseDelayed()
	}
}

func (sim *simulation) reconnect() {
	for _, n := range sim.nodes {
		n.cutFromPeers = false
		n.cutFromJournal = false
	}
}

func (sim *simulation) reportProgress(n *node) {
	n.unreported = false
	for s := range shards {
		sim.reports[n.id][s] = n.disk.records[s].Needs()
	}
}

// shardOf returns the journal shard that carries a partition's operations.
func shardOf(key messages.PartitionKey) int {
	if key.TopicID[0] == 0xff {
		return metaShard
	}
	return 1 + int(key.TopicID[0])%(shards-1)
}

var metaKey = messages.PartitionKey{TopicID: messages.TopicID{0xff}}

func keyOf(p int, createdAt int64) messages.PartitionKey {
	return messages.PartitionKey{TopicID: messages.TopicID{byte(p)}, CreatedAt: createdAt}
}

// decide calls journal.Decide, which accepts or rejects op. If a deliberate bug disables one of its
// checks, decide first alters op so that the check passes.
func (sim *simulation) decide(s journal.State, position int64, op journal.Operation) (journal.State, journal.Refusal) {
	if sim.fault.noGeneration {
		op.Generation = s.Generation
	}
	if sim.fault.noBase && op.Kind == journal.OpAppend {
		op.Base, op.End = s.LogEnd, s.LogEnd+op.End-op.Base
	}
	if sim.fault.noTruncationBase && journal.RemovesBytes(op) {
		op.Base = s.LogEnd
	}
	return journal.Decide(s, position, op)
}
