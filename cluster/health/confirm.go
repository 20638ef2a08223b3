package health

import (
	"context"
	"encoding/json"
	"time"

	"kagami/cluster/replica"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// confirmWait is how long a node waits for its replicas to catch up when the controller asks which
// of them are in sync.
const confirmWait = time.Second

// ServeConfirmations responds to the Confirm of any node, until stop is called. Call it late in
// startup, because once this node reports a replica as in sync, the controller may make it the leader.
func (m *Monitor) ServeConfirmations() (stop func(), err error) {
	return m.Bus.Serve(m.Bus.NodeInSync(m.Members.Self()), func(ctx context.Context, payload []byte) []byte {
		var req replica.SyncRequest
		if json.Unmarshal(payload, &req) != nil {
			return nil
		}
		ctx, cancel := context.WithTimeoutCause(ctx, confirmWait, messages.ErrTimedOut)
		defer cancel()
		response, _ := json.Marshal(m.Journal.ConfirmInSync(ctx, req)) // on error the response is empty, so no replica counts as in sync
		return response
	})
}

// Confirm asks a node which of the given partitions of img it holds with all committed records,
// under their leader epochs in img.
func (m *Monitor) Confirm(ctx context.Context, id messages.NodeID, img *metadata.Image, keys []messages.PartitionKey) ([]messages.PartitionKey, error) {
	req := replica.SyncRequest{MetadataOffset: img.Offset()}
	for _, key := range keys {
		req.Checks = append(req.Checks, m.Journal.NewSyncCheck(key, img.TopicByID(key.TopicID).Partitions[key.Partition].LeaderEpoch))
	}
	ctx, cancel := context.WithTimeoutCause(ctx, 3*confirmWait, messages.ErrTimedOut)
	defer cancel()
	payload, err := json.Marshal(req)
	if err != nil {
		return nil, err
	}
	if payload, err = m.Bus.Request(ctx, m.Bus.NodeInSync(id), payload); err != nil {
		return nil, err
	}
	var confirmed []messages.PartitionKey
	if err := json.Unmarshal(payload, &confirmed); err != nil {
		return nil, err
	}
	return confirmed, nil
}
