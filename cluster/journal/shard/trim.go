package shard

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/journal"
	"kagami/messages"
)

// TrimView is what trimming has to know of the cluster.
type TrimView struct {
	// Turn: this node trims; one at a time is enough, two do no harm.
	Turn bool
	// Nodes that follow the journal, this one included.
	Nodes []messages.NodeID
	// Beat is a node's newest, live whether it still comes.
	Progress func(node messages.NodeID) (shards []journal.ShardProgress, live, ok bool)
	// Sole reports whether a node has a replica in a shard that no other live node has
	// whole. It is asked about dead nodes when a stream is too large.
	Sole func(node messages.NodeID, shard int32) bool
}

// trimLoop removes from the streams what every node has checkpointed.
func (set *Set) trimLoop(ctx context.Context) {
	for set.clock.Sleep(ctx, set.opts.TrimInterval) == nil {
		if v := set.opts.Trim(); v.Turn {
			for id := journal.MetadataShard; id < set.opts.Shards; id++ {
				if err := set.Trim(ctx, v, id); err != nil && ctx.Err() == nil {
					set.log.Warn("trim journal shard, tried again", zap.Int32("shard", id), zap.Error(err))
				}
			}
		}
	}
}

// scalable is a stream that can have more copies.
type scalable interface {
	Scale(ctx context.Context, replicas int) error
}

// scaleUp gives a stream that was made when there were fewer nodes the copies that it
// shall have, once that many nodes are there. It never takes any away.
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
	set.log.Info("journal stream gets more copies", zap.Int32("shard", id), zap.Int("from", state.Replicas), zap.Int("to", set.opts.Replicas))
	return st.Scale(ctx, set.opts.Replicas)
}

// trim is one look at one shard.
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
	mark, marks := set.markOf(set.shards[id])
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
		// With metadata that may be old nobody is given up.
		p.Sole = !p.Live && tooLarge && (old || v.Sole(node, id))
		nodes = append(nodes, p)
	}
	keep, abandoned := journal.Trim(state.First, int64(state.Bytes), set.opts.TrimBytes, nodes)
	for _, node := range abandoned {
		set.log.Warn("journal is too large to wait for a dead node: it has to copy when it is back",
			zap.Int32("shard", id), zap.Int32("node", int32(node)), zap.Uint64("bytes", state.Bytes))
	}
	if keep <= state.First {
		return nil
	}
	if id != journal.MetadataShard {
		if !marks || mark.Sequence < keep-1 {
			return nil // a node with a hole of its own says nothing of it until it knows more
		}
		expanded, err := set.shards[id].forceMark(ctx, mark)
		if expanded != nil {
			defer func() {
				if err := expanded.SetExtraCapacity(ctx, 0); err != nil {
					set.log.Warn("a full journal stream was given room for a trim and keeps it", zap.Int32("shard", id), zap.Error(err))
				}
			}()
		}
		if err != nil {
			return err
		}
	}
	return st.Purge(ctx, keep-1)
}

// metadataStale reports whether what this node knows of the cluster may be old. A full
// stream takes no beats, so that its shard looks isolated; but a leader that hears a quorum
// says whether this node has everything.
func (set *Set) metadataStale(ctx context.Context) bool {
	if !set.Isolated(journal.MetadataShard) {
		return false
	}
	meta := set.shards[journal.MetadataShard]
	_, last, err := meta.stream.Bounds(ctx)
	return err != nil || meta.applied.Load() < last
}

// expandable is a stream that can be given more room than it was made with.
type expandable interface {
	// SetExtraCapacity sets the room beyond that, in bytes.
	SetExtraCapacity(ctx context.Context, bytes int64) error
}

// markExtraBytes is what a full stream gets so that it takes a mark, without which it can't be
// trimmed. Others may be faster to use it.
const markExtraBytes = 256 << 10

// forceMark is mark, for a full stream too: then it returns what has more room now.
func (s *Shard) forceMark(ctx context.Context, m journal.Mark) (expandable, error) {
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

// trimTimeout bounds the look at one shard.
const trimTimeout = 10 * time.Second
