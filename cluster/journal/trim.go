package journal

import (
	"cmp"
	"slices"

	"kagami/messages"
)

// Progress describes how far one node has read a stream. It is the input to Trim.
type Progress struct {
	Node messages.NodeID
	// Needs is the first stream sequence that the node would read after a restart, as it last
	// reported. Zero means that the node has not reported and may need everything.
	Needs uint64
	// Live is true while the node's heartbeats arrive and its position advances.
	Live bool
	// Sole is true if the node may have the only copy of some committed records, and the caller
	// cannot carry the operations of those partitions over the trim (see Carried).
	Sole bool
}

// Trim returns the first sequence that a stream must keep. first and size are its current first
// sequence and size in bytes.
//
// Normally Trim keeps every message that any node has not checkpointed yet. If size exceeds limit,
// Trim abandons the dead node that is furthest behind: it stops keeping messages for that node,
// which must copy its replicas when it returns. Trim cannot tell how much space this frees, so each
// call abandons only the dead nodes at one position, plus any that never reported a position.
//
// A node marked Sole is never abandoned, because its acknowledged appends may exist only in the
// stream. The stream then fills up and rejects writes instead of losing data. No node is abandoned
// while a live node has yet to notice that messages it needs were trimmed. A node whose next
// message is already trimmed does not limit trimming, unless it is marked Sole.
//
// Outdated progress reports are safe, because they only cause less trimming. A node that was
// restored from a backup may need trimmed messages, which it detects with ShardRecord.Compare.
func Trim(first uint64, size, limit int64, nodes []Progress) (keep uint64, abandoned []messages.NodeID) {
	nodes = slices.Clone(nodes)
	slices.SortStableFunc(nodes, func(a, b Progress) int { return cmp.Compare(a.Needs, b.Needs) })
	hasGap := func(n Progress) bool { return 0 < n.Needs && n.Needs < first }

	// A live node may not have noticed yet that messages it needs were trimmed. It then wrongly
	// reports its replicas as in sync, so a dead node may have the only copy of some records
	// without being marked Sole. In that case, keep the messages of all dead nodes.
	unnoticedGap := slices.ContainsFunc(nodes, func(n Progress) bool { return n.Live && hasGap(n) })
	mayAbandon := size > limit && !unnoticedGap

	var abandonedAt uint64 // position of the abandoned nodes
	for _, n := range nodes {
		isDispensable := !n.Live && !n.Sole
		isFurthestBehind := abandonedAt == 0 || n.Needs == abandonedAt
		switch {
		case hasGap(n) && !n.Sole:
			// The messages that this node needs are already trimmed, so it does not limit the trim.
			continue
		case mayAbandon && isDispensable && isFurthestBehind:
			abandoned = append(abandoned, n.Node)
			abandonedAt = n.Needs
		default:
			return max(first, n.Needs), abandoned
		}
	}

	// Every node was skipped or abandoned. Trim nothing, because the stream may be the only place
	// that still has the data.
	return first, nil
}

// OverlapsEveryMajority reports whether n out of the given number of replicas always include a
// member of every possible majority. A large append is committed once a majority has stored its
// batches, so at least one of the n replicas then has the latest append. Fewer replicas could all
// appear to be in sync merely because none of them has heard of that append yet.
func OverlapsEveryMajority(n, replicas int) bool { return 2*n >= replicas }
