package health

import (
	"context"
	"time"

	"kagami/cluster/bus"
	"kagami/cluster/replica"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// confirmWait is how long a node waits for its replicas to catch up when the controller asks which
// of them are in sync.
const confirmWait = time.Second

const confirmInSync bus.Method[replica.SyncRequest, []messages.PartitionKey] = "replicas.confirm"

// Route responds to the Confirm of any node. Serve it late in startup, because once this node reports
// a replica as in sync, the controller may make it the leader.
func (m *Monitor) Route() bus.Route {
	return confirmInSync.Route(func(ctx context.Context, req replica.SyncRequest) ([]messages.PartitionKey, error) {
		ctx, cancel := context.WithTimeoutCause(ctx, confirmWait, messages.ErrTimedOut)
		defer cancel()
		return m.Journal.ConfirmInSync(ctx, req), nil
	})
}

// Confirm asks a node which of the given partitions of img it holds with all committed records,
// under their leader epochs in img.
func (m *Monitor) Confirm(
	ctx context.Context, id messages.NodeID, img *metadata.Image, keys []messages.PartitionKey,
) ([]messages.PartitionKey, error) {
	req := replica.SyncRequest{MetadataOffset: img.Offset()}
	for _, key := range keys {
		req.Checks = append(req.Checks,
			m.Journal.NewSyncCheck(key, img.TopicByID(key.TopicID).Partitions[key.Partition].LeaderEpoch))
	}
	ctx, cancel := context.WithTimeoutCause(ctx, 3*confirmWait, messages.ErrTimedOut)
	defer cancel()
	return confirmInSync.Call(ctx, m.Bus, id, req)
}
