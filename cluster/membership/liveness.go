package membership

import (
	"slices"
	"time"

	"kagami/messages"
)

// livenessTable is what a node knows from heartbeats: a pure core, without clock,
// lock or network.
type livenessTable struct {
	self        messages.NodeID
	incarnation messages.TopicID
	deadAfter   time.Duration
	nodes       map[messages.NodeID]*nodeLiveness
}

// nodeLiveness is one node that was heard of. The node itself is in the table too,
// with what it sent.
type nodeLiveness struct {
	heartbeat Beat
	at        time.Time // when the beat came
	live      bool
	// former incarnations; one that beats again shows that two processes have
	// this id. Only some are kept: processes that follow one another have left.
	former []messages.TopicID
	// duplicates counts beats of a second process, strangeAt is when the last came.
	duplicates  int
	duplicateAt time.Time
}

const (
	formerMax = 4
	// duplicateHeartbeatsMin beats of a second process prove it: one may have been on its way
	// as its process ended.
	duplicateHeartbeatsMin = 2
)

// heartbeatOutcome says what a beat changed.
type heartbeatOutcome struct {
	changed     bool // the list of live nodes
	duplicateID bool // two processes have the beat's node id
}

func newLivenessTable(self messages.NodeID, incarnation messages.TopicID, deadAfter time.Duration) *livenessTable {
	return &livenessTable{self: self, incarnation: incarnation, deadAfter: deadAfter, nodes: make(map[messages.NodeID]*nodeLiveness)}
}

// receive takes a beat that came at now.
func (t *livenessTable) receive(now time.Time, b *Beat) heartbeatOutcome {
	if b.Node == t.self && b.Incarnation == t.incarnation {
		return heartbeatOutcome{} // our own, noted when it was sent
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
			return heartbeatOutcome{} // overtaken by a later one
		}
	case n.heartbeat.Number > 0:
		n.former = append(n.former, n.heartbeat.Incarnation)
		n.former = n.former[max(0, len(n.former)-formerMax):]
	}
	live := n.live
	n.heartbeat, n.at, n.live = *b, now, !b.final
	return heartbeatOutcome{changed: n.live != live}
}

func (t *livenessTable) noteDuplicate(now time.Time, n *nodeLiveness, b *Beat) heartbeatOutcome {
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

// sent notes our own beat.
func (t *livenessTable) sent(now time.Time, b *Beat) (changed bool) {
	n := t.nodes[t.self]
	if n == nil {
		n = &nodeLiveness{}
		t.nodes[t.self] = n
	}
	live := n.live
	n.heartbeat, n.at, n.live = *b, now, !b.final
	return n.live != live
}

// sweep finds out who died.
func (t *livenessTable) sweep(now time.Time) (changed bool) {
	for id, n := range t.nodes {
		if id != t.self && n.live && now.Sub(n.at) >= t.deadAfter {
			n.live, changed = false, true
		}
	}
	return changed
}

// resumed is after this process was away: it heard nobody, which says nothing about
// them. They have the whole time again.
func (t *livenessTable) resumed(now time.Time) {
	for _, n := range t.nodes {
		if n.live {
			n.at = now
		}
	}
}

// live lists who is alive, by id.
func (t *livenessTable) live() []messages.NodeID {
	out := make([]messages.NodeID, 0, len(t.nodes))
	for id, n := range t.nodes {
		if n.live {
			out = append(out, id)
		}
	}
	slices.Sort(out)
	return out
}
