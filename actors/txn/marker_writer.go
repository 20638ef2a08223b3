package txn

import (
	"context"

	"kagami/actors"
	"kagami/internal/clock"
	"kagami/internal/invariant"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/messages/txns"
)

// MarkerReplica is a replica to which transaction markers can be appended.
type MarkerReplica interface {
	AppendMarker(ctx context.Context, m txns.Marker, millis int64) error
}

// MarkerWriter appends transaction markers to partitions that this node leads. All fields are
// required.
type MarkerWriter struct {
	// Replica finds a partition that this node leads.
	Replica func(tp messages.TopicPartition) (MarkerReplica, error)
	// Offsets writes a marker to a __consumer_offsets partition through its group coordinator.
	Offsets func(ctx context.Context, partition int32, m txns.Marker) error
	Clock   clock.Clock
}

// markerParallelism is how many partitions of one request are written at a time.
const markerParallelism = 32

// Write returns one error per partition, in the order of the markers and their partitions. An
// error is a storage error or wraps messages.ErrNotLeader, ErrUnknownTopicOrPartition,
// ErrReadOnlyTopic, ErrTxnCoordinatorFenced or persistence.ErrInvalidProducerEpoch.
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
	parallel.For(len(all), markerParallelism, func(i int) { errs[i] = w.write(ctx, all[i].marker, all[i].partition) })
	return errs
}

func (w *MarkerWriter) write(ctx context.Context, m txns.Marker, tp messages.TopicPartition) error {
	if err := ctx.Err(); err != nil {
		return context.Cause(ctx)
	}
	markerFaultPoint(tp, m, "before")
	defer markerFaultPoint(tp, m, "after")
	if tp.Topic == messages.ConsumerOffsetsTopic {
		return w.Offsets(ctx, tp.Partition, m)
	}
	r, err := w.Replica(tp)
	if err != nil {
		return err
	}
	return r.AppendMarker(ctx, m, w.Clock.Now().UnixMilli())
}

// markerFaultPoint marks a place before or after the append of a transaction marker at which crash
// tests can kill the process. An example name is "marker.data.COMMIT.before".
func markerFaultPoint(tp messages.TopicPartition, m txns.Marker, place string) {
	if !invariant.FaultPoints {
		return
	}
	scope := "data"
	if tp.Topic == messages.ConsumerOffsetsTopic {
		scope = "offsets"
	}
	invariant.Reached("marker." + scope + "." + actors.MarkerName(m) + "." + place)
}
