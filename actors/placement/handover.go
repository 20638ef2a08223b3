package placement

import (
	"context"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/health"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// handoverTimeout limits how long a stopping node waits for its leaderships to move. If it
// expires, the peers take over as they would after a crash.
const handoverTimeout = 4 * time.Second

// handoverPollInterval is the longest pause between two checks of the handover's progress.
const handoverPollInterval = 100 * time.Millisecond

// Handover moves the leaderships of a stopping node to other nodes. All fields are required.
type Handover struct {
	*health.Monitor
	Store *metadata.Store
	Log   *zap.Logger
}

// Run performs a controlled shutdown. The node announces in its heartbeats that it
// is leaving. It keeps serving until the controller role and its partition leaderships have moved,
// for at most handoverTimeout. Clients are thus redirected without waiting for a heartbeat timeout.
func (h Handover) Run(ctx context.Context) {
	if len(h.Members.Active()) < 2 {
		return
	}
	began := h.Clock.Now()
	h.Members.Leave()
	ctx, cancel := context.WithTimeoutCause(ctx, handoverTimeout, messages.ErrTimedOut)
	defer cancel()
	for {
		img := h.Store.Image()
		left := TransferableLeaders(img, h.Members.Self(), h.Members.Fit(), h.InSync())
		if len(h.Members.Active()) == 0 {
			return // all nodes are shutting down, so none can take over
		}
		if left == 0 && img.Controller() != h.Members.Self() {
			h.Log.Info("handed over leadership to other nodes", zap.Duration("duration", h.Clock.Now().Sub(began)))
			return
		}
		waiting, stop := context.WithTimeout(ctx, handoverPollInterval)
		_ = h.Store.WaitFor(waiting, img.Offset()+1) // wait for a metadata change, but check again after a timeout too
		stop()
		if ctx.Err() != nil {
			h.Log.Warn("leadership handover timed out, shutting down anyway", zap.Int("partitions_not_moved", left),
				zap.Duration("duration", h.Clock.Now().Sub(began)))
			return
		}
	}
}

// TransferableLeaders counts the partitions that leaderID leads and that have an in-sync
// replica on another node in candidates.
func TransferableLeaders(
	img *metadata.Image, leaderID messages.NodeID, candidates []messages.NodeID,
	inSync func(messages.NodeID, messages.PartitionKey) bool,
) int {
	count := 0
	for _, t := range img.Topics() {
		for i, p := range t.Partitions {
			if p.Leader != leaderID {
				continue
			}
			canTakeOver := func(id messages.NodeID) bool {
				return id != leaderID && slices.Contains(candidates, id) && inSync(id, t.Key(int32(i)))
			}
			if slices.ContainsFunc(p.Replicas, canTakeOver) {
				count++
			}
		}
	}
	return count
}
