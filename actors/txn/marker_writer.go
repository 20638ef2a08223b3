package txn

import (
	"context"

	"kagami/actors"
	"kagami/internal/clock"
	"kagami/internal/invariant"
	"kagami/messages"
	"kagami/messages/txns"
)

// MarkerReplica is a partition that takes markers. *cluster.Replica is one.
type MarkerReplica interface {
	AppendMarker(ctx context.Context, m txns.Marker, millis int64) error
}

// MarkerWriter writes the markers of coordinators into partitions that this node
// leads. All fields are required.
type MarkerWriter struct {
	// Replica finds a partition that this node leads.
	Replica func(tp messages.TopicPartition) (MarkerReplica, error)
	// Offsets writes a marker into a partition of __consumer_offsets, by its group
	// coordinator.
	Offsets func(ctx context.Context, partition int32, m txns.Marker) error
	Clock   clock.Clock
}

// markersAtOnce is how many partitions of one request are written at a time.
const markersAtOnce = 32

// Write answers one error per partition, in order of markers and their partitions,
// nil where the marker is stored. Errors wrap messages.ErrNotLeader,
// ErrUnknownTopicOrPartition, ErrReadOnlyTopic, ErrTxnCoordinatorFenced,
// persistence.ErrInvalidProducerEpoch, or are those of a log.
func (w *MarkerWriter) Write(ctx context.Context, markers []txns.Marker) []error {
	type one struct {
		marker    txns.Marker
		partition messages.TopicPartition
	}
	var all []one
	for _, m := range markers {
		for _, p := range m.Partitions {
			all = append(all, one{m, p})
		}
	}
	errs := make([]error, len(all))
	actors.Parallel(len(all), markersAtOnce, func(i int) { errs[i] = w.write(ctx, all[i].marker, all[i].partition) })
	return errs
}

func (w *MarkerWriter) write(ctx context.Context, m txns.Marker, tp messages.TopicPartition) error {
	if err := ctx.Err(); err != nil {
		return context.Cause(ctx)
	}
	reachedMarker(tp, m, "before")
	defer reachedMarker(tp, m, "after")
	if tp.Topic == messages.ConsumerOffsetsTopic {
		return w.Offsets(ctx, tp.Partition, m)
	}
	r, err := w.Replica(tp)
	if err != nil {
		return err
	}
	return r.AppendMarker(ctx, m, w.Clock.Now().UnixMilli())
}

// reachedMarker names the fault point before or after a marker is written on the
// partition's leader, like "marker.data.COMMIT.before".
func reachedMarker(tp messages.TopicPartition, m txns.Marker, place string) {
	if !invariant.FaultPoints {
		return
	}
	scope := "data"
	if tp.Topic == messages.ConsumerOffsetsTopic {
		scope = "offsets"
	}
	invariant.Reached("marker." + scope + "." + actors.MarkerName(m) + "." + place)
}
