package txn

import (
	"context"
	"errors"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/fsm/txn"
	"kagami/messages"
	"kagami/messages/txns"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

const (
	markerTimeout    = 5 * time.Second
	markerBatchMax   = 2000 // maximum number of partitions in one request
	markerBackoffMin = 50 * time.Millisecond
	markerBackoffMax = time.Second
)

// markerQueue holds the transaction markers that the coordinator of one __transaction_state
// partition still has to write. At most one request per destination node is in flight, which keeps
// the markers for that node in order.
type markerQueue struct {
	queue          map[messages.NodeID][]pendingMarker
	inFlight       map[messages.NodeID]bool
	retries        []pendingMarker
	backoff        time.Duration
	retryScheduled bool
	// pending counts the markers that are queued, in flight or waiting for a retry.
	pending int
}

// pendingMarker is a marker for one partition.
type pendingMarker struct {
	txn       string
	number    int64
	marker    *txns.Marker
	partition messages.TopicPartition
}

// markersWritten is the result of one request to a node.
type markersWritten struct {
	node  messages.NodeID
	marks []pendingMarker
	errs  []error // errs[i] is the result of writing marks[i]
}

type retryMarkers struct{}

// trackMarkers expands markers to one entry per partition and counts the entries as pending.
func (s *txnShard) trackMarkers(list []txn.Marking) []pendingMarker {
	var marks []pendingMarker
	for i := range list {
		for _, p := range list[i].Marker.Partitions {
			marks = append(marks, pendingMarker{
				txn:       list[i].Txn,
				number:    list[i].Number,
				marker:    &list[i].Marker,
				partition: p,
			})
		}
	}
	s.markers.pending += len(marks)
	s.owner.counts.pending.Add(int64(len(marks)))
	return marks
}

// routeMarkers queues each marker for the leader of its partition.
func (s *txnShard) routeMarkers(c actor.Context, marks []pendingMarker) {
	q := &s.markers
	if q.queue == nil {
		q.queue = map[messages.NodeID][]pendingMarker{}
		q.inFlight = map[messages.NodeID]bool{}
	}
	image := s.Image()
	var skipped []pendingMarker
	nodes := map[messages.NodeID]bool{}
	for _, m := range marks {
		switch leader, ok := markerLeader(image, m.partition); {
		case !ok:
			skipped = append(skipped, m)
		case leader == messages.NoNode:
			q.retries = append(q.retries, m)
		default:
			q.queue[leader] = append(q.queue[leader], m)
			nodes[leader] = true
		}
	}
	for node := range nodes {
		s.sendMarkers(c, node)
	}
	if len(q.retries) > 0 {
		s.scheduleRetry(c)
	}
	if len(skipped) > 0 {
		s.Log.Info("a transaction ended without markers in some partitions, because they were deleted or are now "+
			"read-only mirror partitions", zap.Int("partitions", len(skipped)))
		s.completeMarkers(skipped)
	}
}

// markerLeader returns a partition's leader. It returns false if the partition needs no marker:
// either it was deleted, or its topic has become a mirror topic, in which case the transaction's
// local writes are truncated.
func markerLeader(image *metadata.Image, tp messages.TopicPartition) (messages.NodeID, bool) {
	t := image.Topic(tp.Topic)
	if t == nil || (t.Mirror != "" && t.Desired != messages.DesiredStopped) {
		return messages.NoNode, false
	}
	p, ok := t.Partition(tp.Partition)
	return p.Leader, ok
}

// sendMarkers sends a node its queued markers, unless a request to it is already in flight.
func (s *txnShard) sendMarkers(c actor.Context, node messages.NodeID) {
	q := &s.markers
	n := min(len(q.queue[node]), markerBatchMax)
	if q.inFlight[node] || n == 0 {
		return
	}
	marks := q.queue[node][:n:n]
	q.queue[node] = q.queue[node][n:]
	if len(q.queue[node]) == 0 {
		delete(q.queue, node)
	}
	q.inFlight[node] = true
	s.Go(c, func(ctx context.Context) any {
		ctx, cancel := context.WithTimeoutCause(ctx, markerTimeout, messages.ErrTimedOut)
		defer cancel()
		actors.FaultPoint("transactions", "markers", "before")
		errs, err := s.owner.config.WriteMarkers(ctx, node, mergeMarkers(marks))
		actors.FaultPoint("transactions", "markers", "after")
		if err == nil && len(errs) != len(marks) {
			err = messages.ErrInvalidRequest
		}
		if err != nil {
			errs = make([]error, len(marks))
			for i := range errs {
				errs[i] = err
			}
		}
		return markersWritten{node: node, marks: marks, errs: errs}
	})
}

// mergeMarkers merges adjacent entries of the same marker into one marker with several partitions.
func mergeMarkers(marks []pendingMarker) []txns.Marker {
	var out []txns.Marker
	for i, m := range marks {
		if i == 0 || marks[i-1].marker != m.marker {
			next := *m.marker
			next.Partitions = nil
			out = append(out, next)
		}
		last := &out[len(out)-1]
		last.Partitions = append(last.Partitions, m.partition)
	}
	return out
}

func (s *txnShard) onMarkersWritten(c actor.Context, m markersWritten) {
	q := &s.markers
	delete(q.inFlight, m.node)
	var done []pendingMarker
	for i, mark := range m.marks {
		switch err := m.errs[i]; {
		case err == nil:
			done = append(done, mark)
		case errors.Is(err, persistence.ErrInvalidProducerEpoch):
			// The producer has a newer epoch on this partition, so the transaction is no longer open
			// there and needs no marker.
			s.Log.Warn("dropping a transaction marker because the producer has a newer epoch",
				zap.String("transactional_id", mark.txn), zap.Stringer("partition", mark.partition), zap.Error(err))
			done = append(done, mark)
		default:
			s.Log.Debug("retrying a transaction marker", zap.String("transactional_id", mark.txn),
				zap.Stringer("partition", mark.partition), zap.Error(err))
			q.retries = append(q.retries, mark)
		}
	}
	if len(done) > 0 {
		q.backoff = 0
	}
	if len(q.retries) > 0 {
		s.scheduleRetry(c)
	}
	s.sendMarkers(c, m.node)
	s.completeMarkers(done)
}

// completeMarkers tells the transaction state machine which markers have been written or are no
// longer needed.
func (s *txnShard) completeMarkers(done []pendingMarker) {
	s.markers.pending -= len(done)
	s.owner.counts.pending.Add(-int64(len(done)))
	for _, m := range done {
		s.Enqueue(s.Core.Marked(s.NowMillis(), m.txn, m.number, m.partition).Writes)
	}
}

// scheduleRetry starts the retry timer with exponential backoff, unless it is already running.
func (s *txnShard) scheduleRetry(c actor.Context) {
	q := &s.markers
	if q.retryScheduled {
		return
	}
	q.retryScheduled = true
	q.backoff = min(max(2*q.backoff, markerBackoffMin), markerBackoffMax)
	if q.backoff == markerBackoffMax {
		s.Log.Warn("cannot write transaction markers, retrying", zap.Int("partition_count", len(q.retries)),
			zap.Stringer("first_partition", q.retries[0].partition))
	}
	s.After(c, q.backoff, retryMarkers{})
}

func (s *txnShard) retryMarkers(c actor.Context) {
	q := &s.markers
	marks := q.retries
	q.retryScheduled = false
	q.retries = nil
	s.routeMarkers(c, marks)
}
