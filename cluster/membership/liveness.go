package membership

import (
	"slices"
	"time"

	"kagami/messages"
)

// livenessTable derives node liveness from heartbeats. It has no clock, lock or network.
type livenessTable struct {
	self        messages.NodeID
	incarnation messages.TopicID
	deadAfter   time.Duration
	nodes       map[messages.NodeID]*nodeLiveness

	// The following fields are explained in fitness.go.
	periods [stages]period
	roles   func(messages.NodeID) int // see Options.Roles
	unfit   map[messages.NodeID]Fault // replaced, but never changed
	yields  bool                      // this node has chosen itself as the end of a broken link that yields
}

// nodeLiveness is the entry of one node. The local node has an entry too.
type nodeLiveness struct {
	heartbeat Heartbeat
	at        time.Time // when the heartbeat arrived
	live      bool
	// former holds the IDs of the node's most recent earlier processes. If one of them sends
	// heartbeats again, two processes share the node ID.
	former []messages.TopicID
	// duplicates counts the heartbeats received from a second process with this node ID.
	// duplicateAt is the time of the latest one.
	duplicates  int
	duplicateAt time.Time

	passedIn    [stages]int64 // the latest check period in which the node passed each stage of its check
	brokenSince time.Time     // since when only other nodes have heard the node, or zero
}

// running reports whether this node or another live one receives the node's heartbeats.
func (n *nodeLiveness) running() bool { return n.live || !n.brokenSince.IsZero() }

const (
	formerMax = 4
	// duplicateHeartbeatsMin is how many heartbeats must arrive from a second process before a node
	// ID counts as a duplicate. A single heartbeat may have been in flight when its process exited.
	duplicateHeartbeatsMin = 2
)

type heartbeatOutcome struct {
	changed     bool // the set of live nodes has changed
	duplicateID bool // two processes use the sender's node ID
}

func newLivenessTable(self messages.NodeID, incarnation messages.TopicID, deadAfter time.Duration) *livenessTable {
	return &livenessTable{
		self: self, incarnation: incarnation, deadAfter: deadAfter, nodes: make(map[messages.NodeID]*nodeLiveness),
		roles: func(messages.NodeID) int { return 0 },
	}
}

// entry returns the entry of a node, and adds it if necessary.
func (t *livenessTable) entry(id messages.NodeID) *nodeLiveness {
	if t.nodes[id] == nil {
		t.nodes[id] = &nodeLiveness{}
	}
	return t.nodes[id]
}

// record stores a node's heartbeat, and reports whether the set of live nodes has changed.
func (t *livenessTable) record(now time.Time, n *nodeLiveness, b *Heartbeat) (changed bool) {
	t.notePasses(n, b)
	changed = n.live == b.final
	n.heartbeat = *b
	n.at = now
	n.live = !b.final
	n.brokenSince = time.Time{}
	if _, unfit := t.unfit[b.Node]; unfit {
		t.judge()
	}
	return changed
}

func (t *livenessTable) receive(now time.Time, b *Heartbeat) heartbeatOutcome {
	if b.Node == t.self && b.Incarnation == t.incarnation {
		return heartbeatOutcome{} // our own heartbeat was recorded when it was sent
	}
	n := t.entry(b.Node)
	switch {
	case b.Node == t.self, slices.Contains(n.former, b.Incarnation):
		return t.noteDuplicate(now, n, b)
	case b.Incarnation == n.heartbeat.Incarnation:
		if b.Number <= n.heartbeat.Number {
			return heartbeatOutcome{} // a newer heartbeat has already arrived
		}
	case n.heartbeat.Number > 0:
		n.former = append(n.former, n.heartbeat.Incarnation)
		n.former = n.former[max(0, len(n.former)-formerMax):]
	}
	return heartbeatOutcome{changed: t.record(now, n, b)}
}

func (t *livenessTable) noteDuplicate(now time.Time, n *nodeLiveness, b *Heartbeat) heartbeatOutcome {
	if b.final {
		return heartbeatOutcome{}
	}
	if now.Sub(n.duplicateAt) > t.deadAfter {
		n.duplicates = 0
	}
	n.duplicates++
	n.duplicateAt = now
	return heartbeatOutcome{duplicateID: n.duplicates >= duplicateHeartbeatsMin}
}

// recordOwnHeartbeat stores a heartbeat that this node is sending, and reports whether the set of
// live nodes has changed.
func (t *livenessTable) recordOwnHeartbeat(now time.Time, b *Heartbeat) (changed bool) {
	return t.record(now, t.entry(t.self), b)
}

// sweep marks nodes as dead whose heartbeats have timed out, and decides which nodes are unfit.
func (t *livenessTable) sweep(now time.Time) (changed bool) {
	for id, n := range t.nodes {
		if id != t.self && n.live && now.Sub(n.at) >= t.deadAfter {
			n.live = false
			changed = true
		}
	}
	t.noteBrokenLinks(now)
	t.endPeriods(now)
	t.judge()
	return changed
}

// restartTimeouts restarts the timeouts of all live nodes after this process was suspended and could not
// receive heartbeats.
func (t *livenessTable) restartTimeouts(now time.Time) {
	for _, n := range t.nodes {
		if n.live {
			n.at = now
		}
	}
}

func (t *livenessTable) liveNodes() []messages.NodeID {
	out := make([]messages.NodeID, 0, len(t.nodes))
	for id, n := range t.nodes {
		if n.live {
			out = append(out, id)
		}
	}
	slices.Sort(out)
	return out
}
