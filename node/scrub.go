package node

import (
	"context"
	"slices"
	"time"

	"kagami/internal/config"
)

// metadataRepairWait limits how long startup waits for peers to repair the metadata log. The node
// then tries to start anyway, because the damaged records may be older than its snapshot, in which
// case they are never read.
const (
	metadataRepairWait = 30 * time.Second
	metadataRepairPoll = 50 * time.Millisecond
)

// startScrub starts the background verification of the data directory.
func (n *Node) startScrub(ctx context.Context) {
	v := config.BrokerValues(nil, n.cfg.static)
	if interval := time.Duration(v.Int64(config.ScrubInterval)) * time.Millisecond; interval > 0 {
		n.runInBackground(ctx, func(ctx context.Context) { n.manager.RunScrub(ctx, interval, v.Int64(config.ScrubRate)) })
	}
}

// awaitMetadataRepair checks the metadata log for corruption before it is replayed. If the log is
// damaged, it waits up to metadataRepairWait for a repair from the peers.
func (n *Node) awaitMetadataRepair(ctx context.Context) {
	tp := n.metaReplica.TopicPartition()
	// Ignore the error, because Scrub logs any damage that it finds.
	_ = n.manager.Scrub(tp, func(int) error { return ctx.Err() })
	for range metadataRepairWait / metadataRepairPoll {
		if !slices.Contains(n.manager.Damaged(), tp) || n.clock.Sleep(ctx, metadataRepairPoll) != nil {
			return
		}
	}
}
