package shard

import (
	"context"
	"errors"
	"fmt"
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
	// BytesMax, if positive, lowers Options.TrimBytes, because a disk is low on space.
	BytesMax int64
	// Nodes lists all nodes, including this one.
	Nodes []messages.NodeID
	// Progress returns a node's positions in the journal shards, from its last membership
	// heartbeat, and whether the node is alive. ok is false if no heartbeat was received from it.
	Progress func(node messages.NodeID) (shards []journal.ShardProgress, live, ok bool)
	// SoleCopies returns the partitions that inShard selects, that have a replica on one of the given nodes,
	// and whose committed records are not all known to be on another node. It is called before a
	// trim removes messages that those nodes have not checkpointed.
	SoleCopies func(
		ctx context.Context, nodes []messages.NodeID, inShard func(messages.PartitionKey) bool,
	) []messages.PartitionKey
}

// NeedsTrim reports whether a disk or a stream is so full that a trim may soon pass a node that has not written a
// checkpoint since the previous one.
func (set *Set) NeedsTrim() bool {
	for s := range set.All() {
		if s.usage.stored() > set.opts.TrimBytes/4*3 {
			return true
		}
	}
	return set.opts.Trim != nil && set.opts.Trim().BytesMax > 0
}

func (set *Set) trimLoop(ctx context.Context) {
	for set.clock.Sleep(ctx, set.opts.TrimInterval) == nil {
		if v := set.opts.Trim(); v.IsController && !set.halted.Load() {
			for s := range set.All() {
				if err := set.Trim(ctx, v, s.id); err != nil && ctx.Err() == nil {
					set.log.Warn("deleting old messages from a journal shard failed; will retry",
						zap.Int32("shard", s.id), zap.Error(err))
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
	st, ok := set.Shard(id).stream.inner.(scalable)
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
	set.log.Info("increasing the replication factor of a journal stream", zap.Int32("shard", id),
		zap.Int("old_replicas", state.Replicas), zap.Int("new_replicas", set.opts.Replicas))
	return st.Scale(ctx, set.opts.Replicas)
}

// Trim purges the messages of one shard that every node has checkpointed. If the stream is too
// large, it may also purge messages that a dead or stuck node has not; see journal.Trim. It then
// carries over the operations that such a node cannot get from a peer; see journal.Carried. Before
// that, it raises the stream's replication factor if it is below the configured one. The Set calls
// Trim every TrimInterval on the controller.
func (set *Set) Trim(ctx context.Context, v TrimView, id int32) error {
	prepare, cancel := context.WithTimeoutCause(ctx, trimTimeout, messages.ErrTimedOut)
	defer cancel()
	s := set.Shard(id)
	state, err := s.stream.State(prepare)
	if err != nil {
		return err
	}
	if err := set.scaleUp(prepare, v, id, state); err != nil {
		return err
	}
	limit := set.opts.TrimBytes
	if v.BytesMax > 0 {
		limit = min(limit, v.BytesMax)
	}
	tooLarge := int64(state.Bytes) > limit
	if !tooLarge && int64(state.Bytes) < 3*s.usage.carried.Load() {
		return nil // a trim would write about as much as it frees
	}
	stale := tooLarge && set.metadataStale(prepare)
	mark, marks := set.buildMark(s)
	nodes := progressOf(v, id, state.First, stale)
	keep, abandoned := journal.Trim(state.First, int64(state.Bytes), limit, nodes)
	if keep <= state.First {
		return nil
	}
	for _, node := range abandoned {
		set.log.Warn("journal shard is too large to keep messages for a node that is down or cannot write "+
			"checkpoints; that node must copy its replicas when it recovers",
			zap.Int32("shard", id), zap.Int32("abandoned_node", int32(node)), zap.Uint64("bytes", state.Bytes))
	}
	if id == journal.MetadataShard {
		return s.stream.Purge(prepare, keep-1)
	}
	if !marks || mark.Sequence < keep-1 {
		// Before a trim, this node must publish a mark: a message that tells readers which
		// topics are too new to be affected. No mark for all the messages to be trimmed is
		// available yet, so postpone the trim.
		return nil
	}
	var passed []messages.NodeID
	for _, p := range nodes {
		if p.Needs < keep {
			passed = append(passed, p.Node)
		}
	}
	var sole []messages.PartitionKey
	if len(passed) > 0 {
		sole = v.SoleCopies(prepare, passed, s.hasCarried)
	}
	return s.carryAndPurge(ctx, state, keep-1, sole, mark)
}

// progressOf returns each node's position in a shard whose stream starts at first. stale is true if
// this node's metadata is too old to tell which partitions depend on a node.
func progressOf(v TrimView, id int32, first uint64, stale bool) []journal.Progress {
	nodes := make([]journal.Progress, 0, len(v.Nodes))
	for _, node := range v.Nodes {
		p := journal.Progress{Node: node}
		shards, live, _ := v.Progress(node)
		for _, s := range shards {
			if s.Shard == id {
				p.Needs = s.Checkpointed
			}
		}
		// Heartbeats advance even an idle stream. A node that has written no checkpoint since the
		// last trim therefore has a failing disk, and would block the stream like a dead one.
		p.Live = live && p.Needs > first
		p.Sole = !p.Live && stale
		nodes = append(nodes, p)
	}
	return nodes
}

// carryAndPurge removes the messages up to last, or some of them. It first publishes the operations
// that they have for the partitions in sole, and then the mark. If the stream is full, it raises the
// size limit to make room. Afterwards the limit exceeds the configured one by the size of the
// carried operations, so that they take no space from other partitions.
func (s *Shard) carryAndPurge(
	ctx context.Context, state journal.StreamState, last uint64, sole []messages.PartitionKey, mark journal.Mark,
) error {
	ctx, cancel := context.WithTimeoutCause(ctx, carryTimeout, messages.ErrTimedOut)
	defer cancel()
	carried, last, err := s.collect(ctx, sole, state.First, last)
	if err != nil {
		return fmt.Errorf("read the operations to carry over a trim of journal shard %d: %w", s.id, err)
	}
	mark.CarriedBytes = carried.Bytes()
	extra := s.usage.carried.Load()
	w, canExpand := s.stream.inner.(expandable)
	for _, m := range append(carried.Messages(s.set.author), mark.Message(s.set.author)) {
		err := s.publish(ctx, m)
		if canExpand && errors.Is(err, journal.ErrJournalFull) {
			extra = max(extra, int64(state.Bytes)-s.set.opts.BytesMax) + mark.CarriedBytes + markExtraBytes
			if err = w.SetExtraCapacity(ctx, extra); err == nil {
				err = s.publish(ctx, m)
			}
		}
		if err != nil {
			return fmt.Errorf("prepare a trim of journal shard %d: %w", s.id, err)
		}
	}
	if err := s.stream.Purge(ctx, last); err != nil {
		return err
	}
	if !canExpand || (extra == 0 && mark.CarriedBytes == 0) {
		return nil
	}
	return w.SetExtraCapacity(ctx, mark.CarriedBytes)
}

// metadataStale reports whether this node may have missed metadata. Overdue heartbeats alone do not
// prove that, because a full stream rejects heartbeats too. If heartbeats are overdue, the node
// therefore checks whether it has applied the metadata stream's last message.
func (set *Set) metadataStale(ctx context.Context) bool {
	if !set.Isolated(journal.MetadataShard) {
		return false
	}
	meta := set.Shard(journal.MetadataShard)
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

const (
	trimTimeout  = 10 * time.Second // limits the requests that decide on a trim
	carryTimeout = time.Minute      // limits the trim itself
)
