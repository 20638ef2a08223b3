package catchup

import (
	"fmt"

	"kagami/cluster/journal"
)

// Chunk describes a part of a peer's log.
type Chunk struct {
	Offset   int64         // the offset at which the chunk was requested
	State    journal.State // the peer's state
	Position int64         // the peer had applied the journal up to this position when it read State
	// Start is the offset at which a log must start that begins with this chunk. It is below
	// State.LogStart if the peer's first batch is.
	Start int64
	// Incompatible is set if the local log must not be continued with this peer's, although their offsets
	// allow it. Compaction can cause that.
	Incompatible bool
}

// ChunkWriter stores one Chunk in a replica's log.
type ChunkWriter interface {
	// Empty discards the log, restarts it at s.LogStart and checkpoints the state s as behind.
	Empty(s journal.State) error
	// Append appends the chunk's batches, and raises the log start to the peer's. It needs no fsync: it
	// only extends the log, so the last checkpoint stays valid.
	Append() error
	// Adopt replaces the replica's state with s.
	Adopt(s journal.State)
}

// Copy stores a chunk of a peer's log. After the last chunk, it adopts the peer's state and applies the
// buffer. While NeedsPeer is true and there is no error, the caller requests another chunk at the offset
// next, from a peer that has applied the journal up to BufferAfter. After an error it calls CopyFailed.
func (m *Machine) Copy(c Chunk, w ChunkWriter) (next int64, err error) {
	l := m.replica.Local()
	peer := c.State
	peer.Sequence = max(peer.Sequence, c.Position)
	mustReplace := m.state == Replacing || c.Incompatible || l.Truncating
	switch {
	case !m.NeedsPeer():
		return l.LogEnd, nil
	case mustReplace || !journal.Extends(l.State, l.LogEnd, peer):
		if c.Offset != peer.LogStart && peer.LogStart < peer.LogEnd {
			return peer.LogStart, nil
		}
		// Give the emptied log the journal position of the peer's last truncation. Later chunks then
		// find that the log has missed no truncation, and continue the copy.
		s := l.State
		s.Sequence = max(peer.TruncatedAt, 1)
		s.LogStart = c.Start
		s.LogEnd = c.Start
		if err := w.Empty(s); err != nil {
			return 0, err
		}
		m.notify(input{event: LogEmptied})
	case c.Offset != l.LogEnd:
		return l.LogEnd, nil
	}
	if err := w.Append(); err != nil {
		return 0, err
	}
	if l = m.replica.Local(); l.LogEnd > peer.LogEnd {
		return 0, fmt.Errorf("the peer's log ends at %d, before the local copy at %d", peer.LogEnd, l.LogEnd)
	}
	// If the buffer starts after the peer's state, the next chunk brings a newer state.
	s, ok := journal.Install(c.State, c.Position, m.buffer.after)
	if l.LogEnd < peer.LogEnd || !ok {
		return l.LogEnd, nil
	}
	s.LogStart = max(s.LogStart, min(l.LogStart, s.LogEnd))
	w.Adopt(s)
	err = m.Adopted()
	return m.replica.Local().LogEnd, err
}

// CopyFailed reports that an attempt to copy a peer's log has ended with an error.
func (m *Machine) CopyFailed() { m.notify(input{event: CopyFailed}) }

// Adopted applies the buffer after the replica's state was replaced with one that its log and its buffer
// continue, as in an unclean election. The state must be Copying.
func (m *Machine) Adopted() error {
	m.notify(input{event: Adopted})
	return m.ApplyBuffer()
}

// Blank reports whether the replica is behind and has no state from a checkpoint, the journal or a peer.
// Its log may contain records, from a deleted topic or after a lost checkpoint, but they are not trusted.
func (m *Machine) Blank() bool {
	return m.state == Copying && m.replica.Local().State == journal.NewState()
}

// AllBlank reports that no other replica has any state for the partition either. missedNothing is true if
// the node has missed no operation of the partition. The replica then starts with an empty log, unless it
// has records or lacks operations from before its buffer. The journal lacks the batches of large appends,
// so it could not restore those. Otherwise the replica waits for an unclean election.
func (m *Machine) AllBlank(missedNothing bool) error {
	in := input{event: AllBlank}
	hasAllOperations := missedNothing && m.Blank() && !m.buffer.partial
	if hasAllOperations && m.replica.Local().LogEnd == 0 {
		in.facts = NeverWritten
	}
	m.notify(in)
	return m.ApplyBuffer()
}
