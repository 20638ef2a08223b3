package rebuild

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/replica"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/txns"
	"kagami/persistence/metadata"
)

const (
	stepTimeout     = 5 * time.Minute  // bounds the wait for the coordinators to load
	writableTimeout = 15 * time.Second // bounds the wait for a failed-over partition to accept writes
	stepRetry       = 100 * time.Millisecond
)

// Transactions gives access to the transaction coordinators and partitions of a single node.
type Transactions interface {
	List(ctx context.Context) ([]txns.Listed, error)
	Handle(ctx context.Context, req txns.Request) txns.Response
	WriteMarkers(ctx context.Context, markers []txns.Marker) []error
}

// FirstStart holds the components of a node that may be starting from a rebuilt directory. All fields
// are required.
type FirstStart struct {
	Dir          string
	Replicas     *replica.Replicas
	Image        func() *metadata.Image
	Transactions Transactions
	// ClampOffsets lowers the offsets that groups have committed for a partition to at most end.
	ClampOffsets func(ctx context.Context, tp messages.TopicPartition, end int64) error
	Clock        clock.Clock
	Log          *zap.Logger
}

// Finish must run before a rebuilt node serves its first client. The logs that "kagami cluster
// rebuild" recovered may end at different points in time, so the coordinators' state can disagree
// with the partitions. Finish therefore ends open transactions that no coordinator would
// ever end, and lowers group offsets that are beyond the log end.
func (f FirstStart) Finish(ctx context.Context) error {
	pending, err := Pending(f.Dir)
	if !pending {
		return err
	}
	retry := func(step func(context.Context, *replica.Replica) error) func(*replica.Replica) bool {
		return func(r *replica.Replica) bool {
			ctx, cancel := context.WithTimeoutCause(ctx, stepTimeout, messages.ErrTimedOut)
			defer cancel()
			for err = step(ctx, r); err != nil && f.Clock.Sleep(ctx, stepRetry) == nil; {
				err = step(ctx, r)
			}
			return err == nil
		}
	}
	// End transactions before lowering group offsets, because committing a transaction can make
	// more group offsets visible.
	f.Replicas.Range(retry(f.endOrphanedTransactions))
	if err != nil {
		return err
	}
	f.Replicas.Range(retry(func(ctx context.Context, r *replica.Replica) error {
		return f.ClampOffsets(ctx, r.TopicPartition(), r.State().End)
	}))
	if err != nil {
		return err
	}
	f.Log.Warn("this cluster was rebuilt and may have lost records; see rebuild-report.txt",
		zap.String("directory", f.Dir))
	return rename(f.Dir, pendingFile, reportFile)
}

// endOrphanedTransactions ends the transactions that are open in a partition but that no
// coordinator would ever end. Left open, they would block read_committed consumers. A transaction
// is committed if its coordinator's state proves that it was committed, and aborted otherwise.
func (f FirstStart) endOrphanedTransactions(ctx context.Context, r *replica.Replica) error {
	tp := r.TopicPartition()
	open := r.Log().OpenTransactions()
	if t := f.Image().Topic(tp.Topic); len(open) > 0 && t != nil && t.Desired == messages.DesiredStopped {
		// The topic has been failed over. Wait for the partition's actor, which runs in the
		// background, to make the partition writable.
		for until := f.Clock.Now().Add(writableTimeout); r.State().ReadOnly && f.Clock.Now().Before(until) &&
			f.Clock.Sleep(ctx, stepRetry) == nil; {
			open = r.Log().OpenTransactions()
		}
	}
	if len(open) == 0 || r.State().ReadOnly { // a read-only mirror partition gets its markers from the source
		return nil
	}
	known, err := f.Transactions.List(ctx)
	if err != nil {
		return err
	}
	for _, txn := range open {
		var s txns.State
		if i := slices.IndexFunc(known, func(l txns.Listed) bool { return l.ProducerID == txn.ProducerID }); i >= 0 {
			described := f.Transactions.Handle(ctx, txns.Describe{Txn: txns.Txn(known[i].ID)}).(*txns.Described)
			s = described.State
			if described.Err != nil {
				return described.Err
			}
		}
		bumped := s.Epoch == txn.ProducerEpoch+1
		isSameTransaction := s.Epoch == txn.ProducerEpoch || (bumped && s.Status.Preparing())
		if slices.Contains(s.Partitions, tp) && isSameTransaction {
			continue
		}
		producer, _ := r.Log().Producer(txn.ProducerID)
		marker := txns.Marker{
			Producer:         txns.Producer{ID: txn.ProducerID, Epoch: txn.ProducerEpoch},
			CoordinatorEpoch: max(0, producer.CoordinatorEpoch),
			Commit:           s.Status == txns.CompleteCommit && s.Version.Bumps() && bumped,
			Partitions:       []messages.TopicPartition{tp},
		}
		if err := errors.Join(f.Transactions.WriteMarkers(ctx, []txns.Marker{marker})...); err != nil {
			return fmt.Errorf("end the transaction of producer %d in %s: %w", txn.ProducerID, tp, err)
		}
		f.Log.Warn("ended a hanging transaction after the cluster rebuild, because its marker or coordinator "+
			"state was lost", zap.Stringer("replica", tp),
			zap.Int64("producer_id", txn.ProducerID), zap.Int64("first_offset", txn.FirstOffset),
			zap.Bool("committed", marker.Commit))
	}
	return r.Flush(ctx)
}
