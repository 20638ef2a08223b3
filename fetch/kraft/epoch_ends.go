package kraft

import (
	"context"

	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/messages"
)

// EpochEnds returns the offset at which a leader epoch ends in each partition of a topic. It omits the partitions that
// have deleted all records of that epoch, for which Kafka only reports the log start, and those that cannot be read.
func (c *Cluster) EpochEnds(ctx context.Context, topic string, epochs messages.Epochs) map[int32]int64 {
	ctx, cancel := context.WithTimeoutCause(ctx, requestTimeout, messages.ErrTimedOut)
	defer cancel()
	var req kadm.OffsetForLeaderEpochRequest
	for partition, epoch := range epochs {
		req.Add(topic, int32(partition), epoch)
	}
	admin := kadm.NewClient(c.client)
	found, _ := admin.OffsetForLeaderEpoch(ctx, req) // the result has the brokers that responded
	starts, _ := admin.ListStartOffsets(ctx, topic)
	ends := map[int32]int64{}
	for partition, end := range found[topic] {
		start, listed := starts.Lookup(topic, partition)
		isRead := listed && start.Err == nil && end.Err == nil
		if isRead && end.EndOffset > start.Offset {
			ends[partition] = end.EndOffset
		}
	}
	return ends
}
