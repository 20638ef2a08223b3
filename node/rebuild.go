package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/cluster/rebuild"
	"kagami/cluster/replica"
	"kagami/messages"
	"kagami/messages/txns"
)

// rebuildStepTimeout bounds the wait for the coordinators to load after a rebuild.
const rebuildStepTimeout = 5 * time.Minute

// checkRebuild returns an error if "kagami cluster rebuild" was interrupted while writing the data
// directory, or if a newly rebuilt directory is not started as a single node.
func (n *Node) checkRebuild(context.Context) error {
	pending, err := rebuild.Pending(n.cfg.DataDir)
	if pending && n.cfg.cluster != nil {
		return fmt.Errorf("%s was rebuilt and must first start as a single node: remove cluster.peers or nats.url for one start", n.cfg.DataDir)
	}
	return err
}

// finishRebuild runs before a rebuilt node serves its first client. The logs that "kagami cluster
// rebuild" recovered may end at different points in time, so the coordinators' state can disagree
// with the partitions. finishRebuild therefore ends open transactions that no coordinator would
// ever end, and lowers group offsets that are beyond the log end.
func (n *Node) finishRebuild(ctx context.Context) error {
	pending, err := rebuild.Pending(n.cfg.DataDir)
	if !pending {
		return err
	}
	retry := func(step func(context.Context, *replica.Replica) error) func(*replica.Replica) bool {
		return func(r *replica.Replica) bool {
			ctx, cancel := context.WithTimeoutCause(ctx, rebuildStepTimeout, messages.ErrTimedOut)
			defer cancel()
			for err = step(ctx, r); err != nil && n.clock.Sleep(ctx, actors.NotReadyDelay) == nil; {
				err = step(ctx, r)
			}
			return err == nil
		}
	}
	// End transactions before lowering group offsets, because committing a transaction can make
	// more group offsets visible.
	if n.replicas.Range(retry(n.endOrphanedTransactions)); err != nil {
		return err
	}
	n.replicas.Range(retry(func(ctx context.Context, r *replica.Replica) error {
		return n.mirroring.ClampOffsets(ctx, r.TopicPartition(), r.State().End)
	}))
	if err != nil {
		return err
	}
	n.log.Warn("this cluster was rebuilt and may have lost records; see rebuild-report.txt", zap.String("directory", n.cfg.DataDir))
	return rebuild.Finish(n.cfg.DataDir)
}

// endOrphanedTransactions ends the transactions that are open in a partition but that no
// coordinator would ever end. Left open, they would block read_committed consumers. A transaction
// is committed if its coordinator's state proves that it was committed, and aborted otherwise.
func (n *Node) endOrphanedTransactions(ctx context.Context, r *replica.Replica) error {
	tp, open := r.TopicPartition(), r.Log().OpenTransactions()
	if t := n.store.Image().Topic(tp.Topic); len(open) > 0 && t != nil && t.Desired == messages.DesiredStopped {
		// The topic has been failed over. Wait for the partition's actor, which runs in the
		// background, to make the partition writable.
		for until := n.clock.Now().Add(statesTimeout); r.State().ReadOnly && n.clock.Now().Before(until) && n.clock.Sleep(ctx, actors.NotReadyDelay) == nil; {
			open = r.Log().OpenTransactions()
		}
	}
	if len(open) == 0 || r.State().ReadOnly { // a read-only mirror partition gets its markers from the source
		return nil
	}
	known, err := n.txns.List(ctx)
	if err != nil {
		return err
	}
	for _, txn := range open {
		var s txns.State
		if i := slices.IndexFunc(known, func(l txns.Listed) bool { return l.ProducerID == txn.ProducerID }); i >= 0 {
			described := n.txns.Handle(ctx, txns.Describe{Txn: txns.Txn(known[i].ID)}).(*txns.Described)
			if s = described.State; described.Err != nil {
				return described.Err
			}
		}
		bumped := s.Epoch == txn.ProducerEpoch+1
		if slices.Contains(s.Partitions, tp) && (s.Epoch == txn.ProducerEpoch || bumped && s.Status.Preparing()) {
			continue
		}
		producer, _ := r.Log().Producer(txn.ProducerID)
		marker := txns.Marker{
			Producer: txns.Producer{ID: txn.ProducerID, Epoch: txn.ProducerEpoch}, CoordinatorEpoch: max(0, producer.CoordinatorEpoch),
			Commit: s.Status == txns.CompleteCommit && s.Version.Bumps() && bumped, Partitions: []messages.TopicPartition{tp},
		}
		if err := errors.Join(n.txns.WriteMarkers(ctx, []txns.Marker{marker})...); err != nil {
			return fmt.Errorf("end the transaction of producer %d in %s: %w", txn.ProducerID, tp, err)
		}
		n.log.Warn("ended a hanging transaction after the cluster rebuild, because its marker or coordinator state was lost", zap.Stringer("replica", tp),
			zap.Int64("producer_id", txn.ProducerID), zap.Int64("first_offset", txn.FirstOffset), zap.Bool("committed", marker.Commit))
	}
	return r.Flush(ctx)
}
