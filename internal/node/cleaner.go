package node

import (
	"context"

	"kagami/actors/cleaner"
	"kagami/cluster/replica"
	"kagami/persistence/metadata"
)

// startCleaner starts log compaction. The cleaner stops before the replicas are closed.
func (n *Node) startCleaner(ctx context.Context) error {
	cleaner := cleaner.New(ctx, cleaner.Config{
		Node: n.cfg.NodeID, Static: n.cfg.static, Clock: n.clock, Log: n.log,
		Each: func(f func(cleaner.Replica, replica.CompactionSettings) bool) {
			n.replicas.Compacted(func(r *replica.Replica, s replica.CompactionSettings) bool { return f(r, s) })
		},
	})
	n.onStop(cleaner.Close)
	n.cleaner = cleaner
	cancel := n.store.Subscribe(func(d metadata.Delta) {
		if d.Brokers {
			cleaner.Settle(d.New)
		}
	})
	n.onStop(cancel)
	cleaner.Settle(n.store.Image())
	return nil
}
