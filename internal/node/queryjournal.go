package node

import (
	"context"

	"kagami/messages"
)

// journal returns this node's view of each journal shard. A single-node cluster has no shards.
func (q queries) journal(ctx context.Context) []row {
	rows := []row{}
	if q.n.journal == nil {
		return rows
	}
	for _, s := range q.n.journal.States(ctx) {
		r := row{"shard": s.Name, "node": q.n.cfg.NodeID, "applied": s.Applied, "needs": s.Stable, "isolated": s.Isolated}
		rows = append(rows, r)
		if s.Err != nil {
			r["streamLeader"], r["error"] = messages.NoNode, s.Err.Error()
			continue
		}
		r["streamLeader"], r["first"], r["last"], r["bytes"] = s.Leader, s.First, s.Last, s.Bytes
		r["behind"] = max(s.Last, s.Applied) - s.Applied
		r["current"], r["copies"] = s.Current, s.Replicas
	}
	return rows
}
