package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"kagami/cluster/journal"
	"kagami/cluster/replica"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// catchUpPoll is how often a starting node checks whether it has caught up with the journal.
const catchUpPoll = 50 * time.Millisecond

// Ready implements the readiness check. An orchestrator stops or replaces the next node once this
// one is ready, so the check passes only if this node has complete copies of the journal and of its
// partitions. A node that is not ready still serves clients. The health of mirrors and of other
// nodes is ignored.
func (q queries) Ready(ctx context.Context) error {
	n := q.n
	if err := n.checkUpToDate(ctx); err != nil || n.journal == nil {
		return err
	}
	img := n.store.Image()
	return checkReplicasComplete(img, replica.ExpandBehind(replica.DecodeBehind(n.journal.Behind()), n.formed.Shards, allPartitions(img)))
}

// checkUpToDate returns an error if this node's view of the cluster may be outdated.
func (n *Node) checkUpToDate(context.Context) error {
	switch {
	case n.members.Leaving(n.cfg.NodeID):
		return errors.New("this node is shutting down")
	case n.journal == nil:
		return nil
	case n.journal.Isolated(journal.MetadataShard) && 2*len(n.members.Live()) <= len(n.store.Image().Nodes()):
		// This node has lost contact with the journal and also sees no majority of live nodes. Both
		// conditions are required, because healthy nodes also lose contact with the journal while
		// JetStream elects a stream leader.
		return errors.New("this node cannot reach a majority of its cluster")
	case !n.caughtUp.Load():
		return errors.New("this node is still copying the journal from its peers")
	}
	return nil
}

// checkReplicasComplete returns an error if any of the out-of-sync replicas in behind depends on
// another node's copy. A partition's only replica does not, so waiting for it would protect nothing.
func checkReplicasComplete(img *metadata.Image, behind []messages.PartitionKey) error {
	count := 0
	for _, key := range behind {
		if key.TopicID == replica.MetadataTopicID {
			count++
		} else if t := img.TopicByID(key.TopicID); t != nil {
			if p, ok := t.Partition(key.Partition); ok && len(p.Holders()) > 1 {
				count++
			}
		}
	}
	if count == 0 {
		return nil
	}
	// The error has no topic names, because the readiness endpoint needs no authentication.
	return fmt.Errorf("this node has yet to copy %d replica(s) from its peers; if a partition has no leader, see docs/how-to/recover-a-cluster.md", count)
}

// watchCatchUp sets n.caughtUp once this node has applied everything that the journal had at its
// start, and its embedded NATS server has a complete copy of the journal. Before that, a replica may
// appear to be in sync only because the node has not yet noticed what it has missed.
func (n *Node) watchCatchUp(ctx context.Context) error {
	if n.journal == nil {
		return nil
	}
	n.runInBackground(ctx, func(ctx context.Context) {
		for id := journal.MetadataShard; id < n.formed.Shards; id++ {
			for n.journal.Shard(id).CatchUp(ctx) != nil || n.guard.CatchingUp() {
				if n.clock.Sleep(ctx, catchUpPoll) != nil {
					return
				}
			}
		}
		n.caughtUp.Store(true)
	})
	return nil
}
