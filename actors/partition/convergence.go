package partition

import (
	"time"

	"kagami/cluster/health"
	"kagami/fsm"
	"kagami/messages"
)

// ConvergenceView holds the facts that decide whether enough replicas have applied a truncation
// for the partition to leave LOG_TRUNCATION.
type ConvergenceView struct {
	Replicas  []messages.NodeID
	MinInSync int
	Unclean   bool          // the topic allows unclean leader elections (mirror.support.unclean.leader.election)
	Waited    time.Duration // time since the leader truncated its log
	LagMax    time.Duration // how long a replica may lag and still be in sync (replica.lag.time.max.ms)
	// Report returns the status of a node's replica with respect to the truncation.
	Report func(messages.NodeID) health.ReplicaReport
}

// Convergence counts the replicas that are in sync and those that have applied the truncation. A
// replica is in sync if its node is alive and it is not missing records, unless it has failed to
// apply the truncation within LagMax.
func (v ConvergenceView) Convergence() fsm.Convergence {
	out := fsm.Convergence{Assigned: len(v.Replicas), MinInSync: v.MinInSync, Unclean: v.Unclean}
	for _, node := range v.Replicas {
		r := v.Report(node)
		healthy := r.Live && !r.Behind
		if healthy && (r.Applied || v.Waited < v.LagMax) {
			out.InSync++
		}
		if healthy && r.Applied {
			out.InSyncTruncated++
			out.AssignedTruncated++
		}
	}
	return out
}
