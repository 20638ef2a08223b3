package journal

import (
	"cmp"
	"slices"

	"kagami/messages"
)

// Progress is the input to Trim for one node.
type Progress struct {
	Node messages.NodeID
	// Needs is the first stream sequence that the node would read after a restart, as it last
	// reported. Zero means that the node has not reported and may need everything.
	Needs uint64
	// Live is true while the node's heartbeats arrive.
	Live bool
	// Sole is true if the node is assigned a partition of the shard whose committed records the
	// live nodes are not known to hold.
	Sole bool
}

// Trim returns the first sequence that a stream must keep. first and size are its current first
// sequence and size in bytes.
//
// Normally it keeps everything that any node needs. Above limit it abandons the dead node that is
// furthest behind, which must then copy its replicas when it returns. The space gained is unknown,
// so each call abandons only one such node, plus any that never reported.
//
// A Sole node is never abandoned, because its acknowledged appends may exist only in the stream.
// The stream fills up and rejects writes instead of losing data. No node is abandoned while a live
// node has a gap that it has not noticed. A node that already has a gap holds nothing back, unless
// it is Sole.
//
// Stale reports are safe and only cause less trimming. A node that was restored from a backup
// detects its gap with ShardRecord.Compare.
func Trim(first uint64, size, limit int64, nodes []Progress) (keep uint64, abandoned []messages.NodeID) {
	nodes = slices.Clone(nodes)
	slices.SortStableFunc(nodes, func(a, b Progress) int { return cmp.Compare(a.Needs, b.Needs) })
	// A live node may not have noticed yet that messages it needs were trimmed. It then still
	// reports its replicas as in sync, so the Sole flags of the other nodes cannot be trusted.
	unnoticedGap := slices.ContainsFunc(nodes, func(n Progress) bool { return n.Live && 0 < n.Needs && n.Needs < first })
	known := 0 // counts the abandoned nodes with a known position; at most one is allowed
	for _, n := range nodes {
		switch {
		case 0 < n.Needs && n.Needs < first && !n.Sole: // the messages that this node needs are already gone
			continue
		case !n.Live && !n.Sole && size > limit && known == 0 && !unnoticedGap:
			abandoned = append(abandoned, n.Node)
			if n.Needs > 0 {
				known++
			}
		default:
			return max(first, n.Needs), abandoned
		}
	}
	return first, nil // trim nothing, because no node would be left with the trimmed data
}

// OverlapsEveryMajority reports whether any n of a partition's replicas share a member with every
// majority, and so include one that stored the batches of the latest Commit. A smaller set may
// appear in sync merely because none of its members has received that Commit yet.
func OverlapsEveryMajority(n, replicas int) bool { return 2*n >= replicas }
