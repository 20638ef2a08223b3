package shard

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/journal"
	"kagami/messages"
)

// TrimView is the cluster state that trimming needs.
type TrimView struct {
	// IsController is true if this node is the controller, which trims the streams. It is harmless
	// if two nodes trim at once.
	IsController bool
	// Nodes lists all nodes, including this one.
	Nodes []messages.NodeID
	// Progress returns a node's positions in the journal shards, from its last membership
	// heartbeat, and whether the node is alive. ok is false if no heartbeat was received from it.
	Progress func(node messages.NodeID) (shards []journal.ShardProgress, live, ok bool)
	// Sole reports whether the node may have the only copy of some committed records. That is the
	// case if it has a replica of a partition of the shard, and the live nodes are not known to
	// have all of that partition's records. Sole is called only for dead nodes, when a stream is
	// too large.
	Sole func(ctx context.Context, node messages.NodeID, shard int32) bool
}

func (set *Set) trimLoop(ctx context.Context) {
	for set.clock.Sleep(ctx, set.opts.TrimInterval) == nil {
		if v := set.opts.Trim(); v.IsController && !set.halted.Load() {
			for id := journal.MetadataShard; id < set.opts.Shards; id++ {
				if err := set.Trim(ctx, v, id); err != nil && ctx.Err() == nil {
					set.log.Warn("deleting old messages from a journal shard failed; will retry", zap.Int32("shard", id), zap.Error(err))
				}
			}
		}
	}
}

// scalable is a stream whose replication factor can change.
type scalable interface {
	Scale(ctx context.Context, replicas int) error
}

// scaleUp raises a stream's replication factor to the configured value once enough nodes are alive.
// The factor is never lowered.
func (set *Set) scaleUp(ctx context.Context, v TrimView, id int32, state journal.StreamState) error {
	st, ok := set.shards[id].stream.(scalable)
	if !ok || state.Replicas == 0 || state.Replicas >= set.opts.Replicas || state.Moving {
		return nil
	}
	live := 0
	for _, node := range v.Nodes {
		if _, alive, ok := v.Progress(node); ok && alive {
			live++
		}
	}
	if live < set.opts.Replicas {
		return nil
	}
	set.log.Info("increasing the replication factor of a journal stream", zap.Int32("shard", id), zap.Int("old_replicas", state.Replicas), zap.Int("new_replicas", set.opts.Replicas))
	return st.Scale(ctx, set.opts.Replicas)
}

// Trim purges the messages of one shard that every node has checkpointed. If the stream is too
// large, it may also purge messages that a dead node has not; see journal.Trim. Before that, it
// raises the stream's replication factor if it is below the configured one. The Set calls Trim
// every TrimInterval on the controller.
func (set *Set) Trim(ctx context.Context, v TrimView, id int32) error {
	ctx, cancel := context.WithTimeoutCause(ctx, trimTimeout, messages.ErrTimedOut)
	defer cancel()
	st := set.shards[id].stream
	state, err := st.State(ctx)
	if err != nil {
		return err
	}
	if err := set.scaleUp(ctx, v, id, state); err != nil {
		return err
	}
	tooLarge := int64(state.Bytes) > set.opts.TrimBytes
	old := tooLarge && set.metadataStale(ctx)
	mark, marks := set.buildMark(set.shards[id])
	nodes := make([]journal.Progress, 0, len(v.Nodes))
	for _, node := range v.Nodes {
		p := journal.Progress{Node: node}
		if shards, live, ok := v.Progress(node); ok {
			p.Live = live
			for _, s := range shards {
				if s.Shard == id {
					p.Needs = s.Checkpointed
				}
			}
		}
		// Sole keeps the trim from removing messages that a dead node still needs. Set it if the
		// node may have the only copy of some records, or if this node's metadata is too stale
		// (old) to tell.
		p.Sole = !p.Live && tooLarge && (old || v.Sole(ctx, node, id))
		nodes = append(nodes, p)
	}
	keep, abandoned := journal.Trim(state.First, int64(state.Bytes), set.opts.TrimBytes, nodes)
	for _, node := range abandoned {
		set.log.Warn("journal shard is too large to keep messages for a dead node; that node must copy its replicas when it returns",
			zap.Int32("shard", id), zap.Int32("dead_node", int32(node)), zap.Uint64("bytes", state.Bytes))
	}
	if keep <= state.First {
		return nil
	}
	if id != journal.MetadataShard {
		if !marks || mark.Sequence < keep-1 {
			// Before a trim, this node must publish a mark: a message that tells readers which
			// topics are too new to be affected. No mark for all the messages to be trimmed is
			// available yet, so postpone the trim.
			return nil
		}
		expanded, err := set.shards[id].publishMarkEvenIfFull(ctx, mark)
		if expanded != nil {
			defer func() {
				if err := expanded.SetExtraCapacity(ctx, 0); err != nil {
					set.log.Warn("cannot restore a journal stream's size limit after deleting old messages", zap.Int32("shard", id), zap.Error(err))
				}
			}()
		}
		if err != nil {
			return err
		}
	}
	return st.Purge(ctx, keep-1)
}

// metadataStale reports whether this node may have missed metadata. Overdue heartbeats alone do not
// prove that, because a full stream rejects heartbeats too. If heartbeats are overdue, the node
// therefore checks whether it has applied the metadata stream's last message.
func (set *Set) metadataStale(ctx context.Context) bool {
	if !set.Isolated(journal.MetadataShard) {
		return false
	}
	meta := set.shards[journal.MetadataShard]
	_, last, err := meta.stream.Bounds(ctx)
	return err != nil || meta.applied.Load() < last
}

// expandable is a stream whose size limit can be raised temporarily.
type expandable interface {
	SetExtraCapacity(ctx context.Context, bytes int64) error
}

// markExtraBytes is added to a full stream's size limit, so that the stream accepts the message
// (journal.Mark) that announces a trim. If other publishers use up the space first, the trim fails
// and is retried.
const markExtraBytes = 256 << 10

// publishMarkEvenIfFull publishes m, which tells readers which topics are too new to be affected by
// the upcoming trim. If the stream is full, it raises the size limit and tries again. It then
// returns the stream, so that the caller can restore the limit.
func (s *Shard) publishMarkEvenIfFull(ctx context.Context, m journal.Mark) (expandable, error) {
	err := s.publishMark(ctx, m)
	w, ok := s.stream.(expandable)
	if !ok || !errors.Is(err, journal.ErrJournalFull) {
		return nil, err
	}
	if err := w.SetExtraCapacity(ctx, markExtraBytes); err != nil {
		return nil, err
	}
	return w, s.publishMark(ctx, m)
}

const trimTimeout = 10 * time.Second
