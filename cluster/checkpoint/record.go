package checkpoint

import (
	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/persistence"
)

// Record is the durable form of a partition's journal state.
type Record struct {
	Key   messages.PartitionKey
	State journal.State
	// Pending is OpTruncate or OpRestartAt if a truncation of that kind was accepted but may not
	// have completed, and zero otherwise. State already reflects the truncation. Opening the
	// replica performs the truncation again.
	Pending       journal.OpKind
	PendingOffset int64
	// Truncations has the total records and bytes removed by truncations, including a pending one.
	Truncations Truncations
	// Replicated is set in a multi-node cluster, where State.Sequence is a position in the journal
	// instead of a local counter.
	Replicated bool
	// Behind means that the log has missed operations and must be copied from a peer.
	Behind bool
	// MustCopy means that the log of a replica that is Behind must not start empty, because this node has received
	// operations of the partition without applying them. It ignored them before it was assigned the partition, or
	// had them only in memory.
	MustCopy bool
}

// positionRecord packs this node's position in a journal shard into a Record, so that the
// checkpoint file can store it.
func positionRecord(id int32, r journal.ShardRecord) Record {
	cp := Record{Key: journal.ShardKey(id), State: journal.NewState(), Replicated: true}
	cp.State.Sequence = int64(r.Sequence)
	cp.State.Generation = int64(r.Fingerprint)
	cp.State.LogStart = r.Covered
	cp.State.TruncatedAt = int64(r.SplitAt)
	return cp
}

// Position unpacks a record whose key is a journal.ShardKey: this node's position in that shard.
func (c Record) Position() journal.ShardRecord {
	return journal.ShardRecord{
		Sequence:    uint64(c.State.Sequence),
		Fingerprint: uint64(c.State.Generation),
		Covered:     c.State.LogStart,
		SplitAt:     uint64(c.State.TruncatedAt),
	}
}

// Truncations sums up what was truncated from a partition while it belonged to one mirror.
type Truncations struct {
	Mirror uint64 // hash of the mirror's name
	// Records and Bytes are totals. From is the log end after the last truncation, and To is the
	// log end before it. From > To means that RestartAt moved the log forward and skipped the
	// offsets [To, From).
	persistence.Truncation
}

// Plus returns the totals with one more change of the log end added. The change moves the log end
// from truncation.To to truncation.From. It is ignored if the log was empty or its end is unchanged.
// A move forward skips offsets rather than removing records. In that case only the range is stored,
// so that it can still be reported after a crash.
func (c Truncations) Plus(truncation persistence.Truncation) Truncations {
	switch {
	case truncation.To == truncation.From, truncation.To == 0:
		return c
	case truncation.To < truncation.From:
		c.From = truncation.From
		c.To = truncation.To
		return c
	case c.From > c.To && truncation.Records == 0:
		// c records offsets that RestartAt skipped, and this truncation only moved the empty log
		// back to a batch boundary. Keep the skipped range, so that it can still be reported.
		return c
	}
	truncation.Records += c.Records
	truncation.Bytes += c.Bytes
	c.Truncation = truncation
	return c
}
