package mirrorservice

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/mirror"
	"kagami/actors/partition"
	"kagami/cluster/bus"
	"kagami/fsm/protection"
	"kagami/fsm/rewind"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/messages/groups"
	pb "kagami/messages/proto"
)

// clampTimeout limits ClampOffsets. It allows time for a group coordinator to move to another
// node.
const clampTimeout = 10 * time.Second

// ClampOffsets durably lowers all committed offsets on a partition to at most endOffset, for every
// group in this cluster. After a truncation, a group with a higher offset would skip the records
// that replace the truncated ones.
func (n *Node) ClampOffsets(ctx context.Context, tp messages.TopicPartition, endOffset int64) error {
	return n.clamp(ctx, groups.Clamp{Topic: tp.Topic, Partition: tp.Partition, End: endOffset})
}

func (n *Node) clamp(ctx context.Context, c groups.Clamp) error {
	ctx, cancel := context.WithTimeoutCause(ctx, clampTimeout, messages.ErrTimedOut)
	defer cancel()
	clamp := func(stateTopic string, method bus.Method[*pb.ClampOffsets, *pb.Empty]) error {
		return n.onShards(ctx, stateTopic, func(node messages.NodeID, shards []int32) error {
			_, err := method.Call(ctx, n.config.Bus, node, &pb.ClampOffsets{
				Topic:        c.Topic,
				Partition:    c.Partition,
				End:          c.End,
				ForgetEpochs: c.ForgetEpochs,
				Shards:       shards,
			})
			return err
		})
	}
	if err := errors.Join(clamp(messages.ConsumerOffsetsTopic, actors.ClampGroups),
		clamp(messages.ShareGroupStateTopic, actors.ClampShares)); err != nil {
		return fmt.Errorf("clamp offsets: %w", err)
	}
	return nil
}

// readGroups returns all consumer groups of this cluster that have offsets.
func (n *Node) readGroups(ctx context.Context) (map[string]rewind.Group, error) {
	var mu sync.Mutex
	all := map[string]rewind.Group{}
	err := n.onShards(ctx, messages.ConsumerOffsetsTopic, func(node messages.NodeID, shards []int32) error {
		found, err := actors.AllOffsets.Call(ctx, n.config.Bus, node, shards)
		mu.Lock()
		defer mu.Unlock()
		for _, g := range found {
			all[g.Group] = rewind.Group{Offsets: g.Offsets, Live: g.Live}
		}
		return err
	})
	return all, err
}

// onShards calls f concurrently for the leaders of a coordinator's topic, each with its partitions. It repeats that
// until all calls succeed or ctx ends, because a coordinator may be moving or loading.
func (n *Node) onShards(
	ctx context.Context, stateTopic string, f func(node messages.NodeID, shards []int32) error,
) error {
	for {
		t := n.config.Store.Image().Topic(stateTopic)
		if t == nil {
			return nil
		}
		shards := map[messages.NodeID][]int32{}
		for i, p := range t.Partitions {
			shards[p.Leader] = append(shards[p.Leader], int32(i))
		}
		nodes := slices.Collect(maps.Keys(shards))
		errs := make([]error, len(shards))
		parallel.For(len(nodes), len(nodes), func(i int) {
			if err := f(nodes[i], shards[nodes[i]]); err != nil {
				errs[i] = fmt.Errorf("%s on node %d: %w", stateTopic, nodes[i], err)
			}
		})
		if err := errors.Join(errs...); err == nil || n.config.Clock.Sleep(ctx, actors.NotReadyDelay) != nil {
			return err
		}
	}
}

const (
	// skipTimeout limits both the wait for an earlier request to skip markers and the request itself. A failover
	// thus waits at most twice as long for a group coordinator.
	skipTimeout = 3 * time.Second
	// skipRangesMax limits the partitions in one request.
	skipRangesMax = 2000
)

// startSkipping returns [partition.Config.SkipMarkers], and a function that ends it. The partitions of a stop share
// requests, because each request visits all groups.
func (n *Node) startSkipping(ctx context.Context) (skip func(context.Context, groups.MarkerRange) error, stop func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	batcher := make(parallel.Batcher[groups.MarkerRange, error])
	done := make(chan struct{})
	go func() {
		defer close(done)
		batcher.Run(ctx, skipRangesMax, n.skipMarkers)
	}()
	skip = func(ctx context.Context, r groups.MarkerRange) error {
		ctx, cancel := context.WithTimeoutCause(ctx, skipTimeout, messages.ErrTimedOut)
		defer cancel()
		return errors.Join(batcher.Call(ctx, r))
	}
	return skip, func() { cancel(); <-done }
}

func (n *Node) skipMarkers(ctx context.Context, ranges []groups.MarkerRange) []error {
	ctx, cancel := context.WithTimeoutCause(ctx, skipTimeout, messages.ErrTimedOut)
	defer cancel()
	err := n.onShards(ctx, messages.ConsumerOffsetsTopic, func(node messages.NodeID, shards []int32) error {
		_, err := actors.SkipMarkers.Call(ctx, n.config.Bus, node, actors.SkipMarkersRequest{
			SkipMarkers: groups.SkipMarkers{Ranges: ranges},
			Shards:      shards,
		})
		return err
	})
	return slices.Repeat([]error{err}, len(ranges))
}

// partitionRanges returns the log start and end offsets of the requested partitions that this node
// leads. The offset sync limits the group offsets that it copies to these ranges. Partitions that
// may still be truncated are omitted, because a copied offset could end up beyond the new log end.
func (n *Node) partitionRanges(_ context.Context, q *pb.PartitionRangesQuery) (*pb.PartitionRanges, error) {
	out := &pb.PartitionRanges{}
	now := n.config.Clock.Now()
	limits := n.ProtectionLimits()
	image := n.config.Store.Image()
	for _, name := range q.GetTopics() {
		t := image.Topic(name)
		if t == nil || t.Mirror != q.GetMirror() {
			continue
		}
		for i := range t.Partitions {
			tp := messages.TopicPartition{Topic: name, Partition: int32(i)}
			h := n.Partitions.Get(tp)
			if h == nil || !isPastLogTruncation(h.Status()) {
				continue
			}
			r, err := n.config.Replicas.Get(tp)
			if err != nil {
				continue
			}
			// Check whether the partition lags before reading its log end offset. In the opposite
			// order, the partition could catch up in between, and an outdated end offset would be
			// reported as current.
			health := h.Health(now)
			health.Damaged = false // waiting does not bring damaged records back
			behind := health.Protection(limits).Level != protection.Protected
			log := r.Log()
			start := log.LogStart()
			endOffset := log.End()
			endEpoch := log.EpochForOffset(endOffset)
			// A stop would restore them.
			if replaced := h.Lag().Snapshot().Progress.Replacement; replaced.End > endOffset {
				endOffset = replaced.End
				endEpoch = messages.NoEpoch
			}
			onlyOnSource := int64(-1)
			if sourceStart := h.SourceStart(); sourceStart >= 0 {
				onlyOnSource = max(0, start-sourceStart)
			}
			out.Ranges = append(out.Ranges, &pb.PartitionRange{
				Topic: name, Partition: int32(i), LogStart: start, LogEnd: endOffset, Behind: behind,
				OnlyOnSource: onlyOnSource,
				StartEpoch:   log.EpochForOffset(start), EndEpoch: endEpoch,
			})
		}
	}
	return out, nil
}

// isPastLogTruncation reports whether a partition has finished its initial truncation and is
// copying records. That means MIRRORING or EPOCH_FENCING, or a failure in one of those states that
// does not suspend retries (s.Hold is empty).
func isPastLogTruncation(s partition.Status) bool {
	state := s.State
	if state == messages.StateFailed && s.Hold == "" {
		state = s.Previous
	}
	return state == messages.StateMirroring || state == messages.StateEpochFencing
}

// FinalOffsetSync makes one last attempt to copy a mirror's group offsets. It takes at most two seconds, unless
// the source is far away and keeps responding.
// Call it before submitting a stop, while no partition is writable and the group coordinators still
// accept copied offsets. The result says how recently each topic's offsets were synced, and omits
// topics for which that is unknown.
func (n *Node) FinalOffsetSync(
	ctx context.Context, mirror string, newer messages.NewerOffsets,
) map[string]messages.OffsetSync {
	began := n.config.Clock.Now()
	limit, err := callCoordinator(ctx, n, mirror, finalSyncTimeout, syncLimit, mirror)
	var res *pb.SyncedOffsets
	if err == nil {
		left := limit + finalSyncMargin - n.config.Clock.Now().Sub(began)
		res, err = callCoordinator(ctx, n, mirror, left, syncOffsets, &pb.SyncOffsets{
			Mirror:       mirror,
			LatestTopics: newer.Latest,
			CopiedTopics: newer.Copied,
		})
	}
	if err != nil {
		n.config.Log.Warn("final sync of group offsets failed; the failover continues with the offsets synced earlier",
			zap.String(messages.FieldMirror, mirror), zap.Error(err))
	}
	out := map[string]messages.OffsetSync{}
	for _, t := range res.GetTopics() {
		out[t.GetTopic()] = messages.OffsetSync{
			Final: t.GetFinal(),
			Age:   time.Duration(t.GetAgeMillis()) * time.Millisecond,
		}
	}
	return out
}

// callCoordinator calls a method on a mirror's coordinator, and follows that if it moves.
func callCoordinator[Request, Response any](
	ctx context.Context, n *Node, mirror string, timeout time.Duration,
	method bus.Method[Request, Response], request Request,
) (response Response, _ error) {
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, messages.ErrTimedOut)
	defer cancel()
	err := actors.RetryUntilReady(ctx, n.config.Clock, func() (err error) {
		image := n.config.Store.Image()
		if image.Topic(messages.MirrorStateTopic) == nil {
			return messages.ErrCoordinatorNotAvailable
		}
		response, err = method.Call(ctx, n.config.Bus, actors.MirrorCoordinator(image, mirror).Leader, request)
		return err
	})
	return response, err
}

// syncOffsets is the coordinator's part of [Node.FinalOffsetSync].
func (n *Node) syncOffsets(ctx context.Context, q *pb.SyncOffsets) (*pb.SyncedOffsets, error) {
	if deadline, limited := ctx.Deadline(); limited {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadlineCause(ctx, deadline.Add(-finalSyncMargin), messages.ErrTimedOut)
		defer cancel()
	}
	return n.Mirrors.SyncOffsets(ctx, q.GetMirror(), messages.NewerOffsets{
		Latest: q.GetLatestTopics(),
		Copied: q.GetCopiedTopics(),
	})
}

const (
	// finalSyncTimeout is the longest that a stop waits for a mirror's coordinator to state its limit. The
	// coordinator gives up finalSyncMargin before the stop does, so that it can still report when the offsets
	// were last synced.
	finalSyncTimeout = mirror.FinalSyncPatience + finalSyncMargin
	finalSyncMargin  = 200 * time.Millisecond
)
