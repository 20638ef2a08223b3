package mirror

import (
	"context"
	"fmt"
	"slices"
	"time"

	"kagami/actors/mirror/groupsync"
	"kagami/actors/mirror/syncrun"
	"kagami/messages"
	pb "kagami/messages/proto"
	"kagami/persistence/metadata"
)

const (
	// FinalSyncPatience is how long the sync before a stop waits for a source that sends nothing, and for all of its
	// work if the source is near.
	FinalSyncPatience = 1800 * time.Millisecond
	// That sync takes up to 13 round trips. It gets finalSyncRoundTrips, but no more than finalSyncMax, which is well
	// within the 30 s that clients wait for a response.
	finalSyncRoundTrips, finalSyncMax = 20, 15 * time.Second
	// silencePoll is how often it looks whether anything has arrived.
	silencePoll = FinalSyncPatience / 36
)

// FinalSyncLimit returns how long [Manager.SyncOffsets] should get before a stop, given the distance to the mirror's
// source. It fails with [messages.ErrNotLeader] unless this node coordinates the mirror.
func (ms *Manager) FinalSyncLimit(mirror string) (time.Duration, error) {
	h, err := ms.findCoordinated(mirror)
	if err != nil {
		return 0, err
	}
	return min(max(FinalSyncPatience, finalSyncRoundTrips*h.offsets.RoundTrip()), finalSyncMax), nil
}

// awaitUnlessSilent returns when ctx ends, or the source has sent nothing for FinalSyncPatience.
func (ms *Manager) awaitUnlessSilent(ctx context.Context, h *mirrorHandle) {
	clock := ms.config.Clock
	received := h.receivedBytes()
	heard := clock.Now()
	for clock.Now().Sub(heard) < FinalSyncPatience && clock.Sleep(ctx, silencePoll) == nil {
		if now := h.receivedBytes(); now != received {
			received = now
			heard = clock.Now()
		}
	}
}

func (h *mirrorHandle) receivedBytes() (sum int64) {
	if clients := h.clients.Load(); clients != nil {
		for _, client := range *clients {
			sum += client.ReceivedBytes()
		}
	}
	return sum
}

// SyncOffsets syncs a mirror's group offsets immediately and returns, for each topic, how long ago
// its offsets were last synced. If ctx ends first or the source falls silent, the result reflects earlier syncs.
// SyncOffsets fails with [messages.ErrNotLeader] unless this node coordinates the mirror.
//
// It does not wait for partitions that hold the offsets back. The topics in newer take those
// offsets regardless, even if the source is down.
func (ms *Manager) SyncOffsets(
	ctx context.Context, mirror string, newer messages.NewerOffsets,
) (*pb.SyncedOffsets, error) {
	h, err := ms.findCoordinated(mirror)
	if err != nil {
		return nil, err
	}
	requested := ms.config.Clock.Now()
	h.offsets.TakeNewer(ctx, newer) // first, because the sync may take all the time
	syncing, cancel := context.WithCancel(ctx)
	defer cancel()
	// Sync in a goroutine, because the Kafka client does not return promptly if ctx ends while it
	// is connecting.
	ms.workers.Go(func() {
		defer cancel()
		h.offsets.SyncBeforeStop(syncing, func(run syncrun.Run) {
			s := syncer{Run: run, host: ms.config.Host}
			s.syncPendingConfigs(syncing)
		})
	})
	ms.awaitUnlessSilent(syncing, h)
	cancel()
	if ctx.Err() == nil {
		h.offsets.TakeNewer(ctx, newer)
	}
	out := &pb.SyncedOffsets{}
	for _, t := range ms.config.Host.Image().TopicsOfMirror(mirror) {
		if began, ok := h.offsets.TopicSyncedAt(t); ok {
			out.Topics = append(out.Topics, &pb.SyncedTopic{
				Topic:     t.Name,
				AgeMillis: ms.config.Clock.Now().Sub(began).Milliseconds(),
				Final:     !began.Before(requested),
			})
		}
	}
	return out, nil
}

func (ms *Manager) findCoordinated(mirror string) (*mirrorHandle, error) {
	h := ms.findHandle(mirror)
	if h == nil || !ms.config.Host.Coordinates(mirror) {
		return nil, fmt.Errorf("coordinator of mirror %s: %w", mirror, messages.ErrNotLeader)
	}
	return h, nil
}

// CommitFinalOffsets calls [groupsync.CommitFinal] for a mirror.
func (ms *Manager) CommitFinalOffsets(
	ctx context.Context, mirror string, commits []*pb.GroupOffsets,
) (missed []string, _ error) {
	who := messages.Requester{Principal: fmt.Sprintf("User:node-%d", ms.config.Node), ClientID: "mirror-" + mirror}
	return groupsync.CommitFinal(ctx, syncrun.Run{Shared: ms.newShared(mirror), Who: who, Log: ms.config.Log},
		ms.config.Bus, commits)
}

// OffsetSyncAges returns the time since the last group offset sync without errors, for each mirror
// that this node coordinates and that has an active or paused topic.
func (ms *Manager) OffsetSyncAges() map[string]time.Duration {
	out := map[string]time.Duration{}
	image := ms.config.Host.Image()
	for _, mi := range image.Mirrors() {
		h := ms.findHandle(mi.Name)
		if h == nil || !ms.config.Host.Coordinates(mi.Name) {
			continue
		}
		began, ok := h.offsets.SyncedAt()
		isNotStopped := func(t *metadata.Topic) bool { return t.Desired != messages.DesiredStopped }
		if ok && slices.ContainsFunc(image.TopicsOfMirror(mi.Name), isNotStopped) {
			out[mi.Name] = ms.config.Clock.Now().Sub(began)
		}
	}
	return out
}

// TopicOffsetSyncAge returns the time since the last complete sync of a topic's group offsets, or -1
// if this node has not synced them.
func (ms *Manager) TopicOffsetSyncAge(mirror, topic string) time.Duration {
	if h := ms.findHandle(mirror); h != nil {
		if began, ok := h.offsets.TopicSyncedAt(ms.config.Host.Image().Topic(topic)); ok {
			return ms.config.Clock.Now().Sub(began)
		}
	}
	return -1
}

// OffsetsCurrent calls [groupsync.Sync.IsCurrent] for a mirror.
func (ms *Manager) OffsetsCurrent(mirror string) bool {
	h := ms.findHandle(mirror)
	return h != nil && h.offsets.IsCurrent()
}

// TopicOffsetsCurrent calls [groupsync.Sync.IsTopicCurrent] for the topic's mirror.
func (ms *Manager) TopicOffsetsCurrent(t *metadata.Topic) bool {
	h := ms.findHandle(t.Mirror)
	return h != nil && h.offsets.IsTopicCurrent(t)
}

// Progress calls [groupsync.Sync.Progress] for a mirror.
func (ms *Manager) Progress(mirror string) groupsync.Progress {
	if h := ms.findHandle(mirror); h != nil {
		return h.offsets.Progress()
	}
	return groupsync.Progress{}
}

// LimitProgress calls [groupsync.Gate.Limit] for a mirror.
func (ms *Manager) LimitProgress(mirror string, limitMillis int64, overtaken []string) {
	if h := ms.findHandle(mirror); h != nil {
		h.gate.Limit(limitMillis, overtaken)
	}
}

// HaltProgress calls [groupsync.Gate.Halt] for a mirror.
func (ms *Manager) HaltProgress(mirror string) groupsync.Released {
	if h := ms.findHandle(mirror); h != nil {
		return h.gate.Halt()
	}
	return groupsync.Released{}
}

// Horizon calls [groupsync.Gate.Ages] for a mirror. It fails with [messages.ErrNotLeader] unless this
// node coordinates the mirror.
func (ms *Manager) Horizon(mirror string) (*pb.Horizon, error) {
	h, err := ms.findCoordinated(mirror)
	if err != nil {
		return nil, err
	}
	return h.gate.Ages(), nil
}
