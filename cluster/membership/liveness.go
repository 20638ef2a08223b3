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
}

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
	return &livenessTable{self: self, incarnation: incarnation, deadAfter: deadAfter, nodes: make(map[messages.NodeID]*nodeLiveness)}
}

func (t *livenessTable) receive(now time.Time, b *Heartbeat) heartbeatOutcome {
	if b.Node == t.self && b.Incarnation == t.incarnation {
		return heartbeatOutcome{} // our own heartbeat was recorded when it was sent
	}
	n := t.nodes[b.Node]
	if n == nil {
		n = &nodeLiveness{}
		t.nodes[b.Node] = n
	}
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
	live := n.live
	n.heartbeat, n.at, n.live = *b, now, !b.final
	return heartbeatOutcome{changed: n.live != live}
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
	n := t.nodes[t.self]
	if n == nil {
		n = &nodeLiveness{}
		t.nodes[t.self] = n
	}
	live := n.live
	n.heartbeat, n.at, n.live = *b, now, !b.final
	return n.live != live
}

// sweep marks nodes as dead whose heartbeats have timed out.
func (t *livenessTable) sweep(now time.Time) (changed bool) {
	for id, n := range t.nodes {
		if id != t.self && n.live && now.Sub(n.at) >= t.deadAfter {
			n.live, changed = false, true
		}
	}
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
