package placement

import (
	"context"
	"slices"
	"sync"

	"go.uber.org/zap"

	"kagami/cluster/health"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Reassigner advances reassignments while this node is the controller. All fields are required.
type Reassigner struct {
	*health.Monitor
	Controller Controller
	Log        *zap.Logger
}

// Run advances reassignments until ctx ends.
func (r Reassigner) Run(ctx context.Context) {
	var idle *metadata.Image // the last image in which no partition was moving
	for clock.Tick(ctx, r.Clock, Interval) == nil {
		if img := r.Image(); img != idle && img.Controller() == r.Members.Self() && !r.advance(ctx, img) {
			idle = img
		}
	}
}

// advance takes a reassignment to its next step once all of its target replicas
// confirm that they are in sync. It reports whether any reassignment is in progress.
func (r Reassigner) advance(ctx context.Context, img *metadata.Image) bool {
	checks := map[messages.NodeID][]messages.PartitionKey{}
	for _, t := range img.Topics() {
		for i, p := range t.Partitions {
			if !p.Moving() {
				continue
			}
			for _, id := range p.Intended() {
				checks[id] = append(checks[id], t.Key(int32(i)))
			}
		}
	}
	live := r.Members.Active()
	responses := make([][]messages.PartitionKey, len(live))
	var requests sync.WaitGroup
	for i, id := range live {
		if checks[id] == nil {
			continue
		}
		requests.Go(func() {
			var err error
			if responses[i], err = r.Confirm(ctx, id, img, checks[id]); err != nil {
				r.Log.Debug("checking reassigned replicas failed; will retry",
					zap.Int32("peer", int32(id)), zap.Error(err))
			}
		})
	}
	requests.Wait()
	var cmd messages.AdvanceReassignments
	confirmations := map[messages.PartitionKey]int{}
	for _, key := range slices.Concat(responses...) {
		confirmations[key]++
		if p := img.TopicByID(key.TopicID).Partitions[key.Partition]; confirmations[key] == len(p.Intended()) &&
			len(cmd.Confirmed) < placementChangesMax {
			cmd.Confirmed = append(cmd.Confirmed, messages.PartitionVersion{Key: key, PartitionEpoch: p.PartitionEpoch})
		}
	}
	if cmd.Confirmed != nil {
		if err := r.Controller.Submit(ctx, messages.NodeRequester(r.Members.Self(), "reassignment"),
			cmd).Err; err != nil && ctx.Err() == nil {
			r.Log.Warn("advancing reassignments failed; will retry", zap.Error(err))
		}
	}
	return len(checks) > 0
}
