package partition

import (
	"time"

	"kagami/fsm"
	"kagami/messages"
)

// ReplicaReport is what is known of a replica of another node, or of this one, by
// its node's beats.
type ReplicaReport struct {
	Live   bool // the node
	Behind bool // the replica has a hole and is being copied
	There  bool // it has applied the operation that was asked about
}

// ConvergenceView is what the end of LOG_TRUNCATION depends on (OP-24).
type ConvergenceView struct {
	Replicas  []messages.NodeID // assigned
	MinInSync int
	Unclean   bool          // mirror.support.unclean.leader.election
	Waited    time.Duration // since the cut
	LagMax    time.Duration // replica.lag.time.max.ms: how long a live replica that lags is in sync
	// Report says of a node's replica whether it is There: has applied the cut.
	Report func(messages.NodeID) ReplicaReport
}

// Convergence counts. A replica without hole on a live node is in sync; one that
// hasn't applied the cut for LagMax isn't any more.
func (v ConvergenceView) Convergence() fsm.Convergence {
	out := fsm.Convergence{Assigned: len(v.Replicas), MinInSync: v.MinInSync, Unclean: v.Unclean}
	for _, node := range v.Replicas {
		r := v.Report(node)
		whole := r.Live && !r.Behind
		if whole && (r.There || v.Waited < v.LagMax) {
			out.InSync++
		}
		if whole && r.There {
			out.InSyncCut++
			out.AssignedCut++
		}
	}
	return out
}
