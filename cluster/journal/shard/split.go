package shard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/journal"
	"kagami/internal/wakeup"
	"kagami/messages"
)

// Split adds a shard, which takes over half of the partitions of its parent. It returns once this node
// has switched to the new shard. Every other node switches when it reads the same message, and none waits
// for another. A repeated or concurrent Split of the same shard has no effect.
func (set *Set) Split(ctx context.Context, id int32) error {
	if id < 1 || id >= journal.ShardsMax || !set.Layout().Has(journal.Parent(id)) {
		return fmt.Errorf("%w: journal shard %d has no parent", cluster.ErrBadOption, id)
	}
	parent := set.Shard(journal.Parent(id))
	_, err := set.opts.OpenStream(ctx, id) // creates the stream, so that readers of the parent need not wait for that
	if err == nil {
		mark := journal.Mark{
			Below:        math.MaxInt64,
			CarriedBytes: parent.usage.carried.Load(),
			Splits:       []journal.Split{{Shard: id}},
		}
		err = parent.publish(ctx, mark.Message(set.author))
	}
	if err != nil {
		return fmt.Errorf("split journal shard %d off shard %d: %w", id, parent.id, err)
	}
	return parent.CatchUp(ctx)
}

// applySplits switches to the shards that are listed in the Mark at sequence, if it has not done so yet.
func (s *Shard) applySplits(ctx context.Context, sequence uint64, splits []journal.Split) error {
	for _, split := range splits {
		split.At = cmp.Or(split.At, sequence)
		if !s.set.Layout().Has(split.Shard) {
			if err := s.switchTo(ctx, split); err != nil {
				return fmt.Errorf("switch to journal shard %d: %w", split.Shard, err)
			}
		}
	}
	return nil
}

// switchTo moves partitions from s to a new shard. Only the goroutine that delivers s may call it, and s
// must have delivered or skipped all messages before the split.
func (s *Shard) switchTo(ctx context.Context, split journal.Split) error {
	set := s.set
	st, err := set.opts.OpenStream(ctx, split.Shard)
	if err != nil {
		return err
	}
	record := journal.ShardRecord{Sequence: journal.SplitBase(split.Shard), Covered: s.Covered(), SplitAt: split.At}
	next := set.Layout().With(split.Shard)
	applier, err := s.applier.Split(split.Shard, record, func(key messages.PartitionKey) bool {
		return next.ShardOf(key) == split.Shard
	})
	if err != nil {
		return err
	}
	child := set.newShard(split.Shard, st, record)
	set.mu.Lock()
	defer set.mu.Unlock()
	if set.closed {
		return cluster.ErrClosed
	}
	child.startLocked(applier)
	set.add(child)
	set.run(ctx, child)
	// Leadership claims that reached the parent after the split were refused, and must be repeated.
	child.notifyDue.Store(true)
	wakeup.Send(set.notifyWake)
	child.log.Info("switched partitions to a new journal shard", zap.Int32("parent", s.id),
		zap.Uint64("parent_sequence", split.At))
	return nil
}

// splits returns the shards that were split off s.
func (s *Shard) splits() (out []journal.Split) {
	for child := range s.set.All() {
		if child.splitAt > 0 && journal.Parent(child.id) == s.id {
			out = append(out, journal.Split{Shard: child.id, At: child.splitAt})
		}
	}
	return out
}

// hasCarried reports whether s has a partition, or had it before a split.
func (s *Shard) hasCarried(key messages.PartitionKey) bool {
	at := s.set.ShardOf(key)
	for at != nil && at != s && at.splitAt > 0 {
		at = s.set.Shard(journal.Parent(at.id))
	}
	return at == s
}

// splitPoll is how often WaitApplied checks whether this node has switched to a new shard.
const splitPoll = 20 * time.Millisecond

// WaitApplied waits until this node has applied a partition's operations up to sequence, which can be that
// of a shard to which the node has yet to switch.
func (set *Set) WaitApplied(ctx context.Context, key messages.PartitionKey, sequence uint64) error {
	for set.ShardOf(key).stream.base+journal.StreamMessagesMax <= sequence {
		if set.clock.Sleep(ctx, splitPoll) != nil {
			return fmt.Errorf("wait for the journal shard of %s to be split: %w", key, context.Cause(ctx))
		}
	}
	return set.ShardOf(key).WaitApplied(ctx, sequence)
}

// offsetStream adds base to all sequences of a stream; see journal.SplitBase.
type offsetStream struct {
	inner journal.OrderedStream
	base  uint64
}

func (o offsetStream) Publish(id string, payload []byte, done func(uint64, error)) {
	o.inner.Publish(id, payload, func(sequence uint64, err error) { done(sequence+o.base, err) })
}

func (o offsetStream) Follow(ctx context.Context, from uint64, f func(uint64, []byte) error) error {
	err := o.inner.Follow(ctx, from-o.base, func(sequence uint64, payload []byte) error {
		return f(sequence+o.base, payload)
	})
	if gap, ok := errors.AsType[*journal.GapError](err); ok {
		return &journal.GapError{Journal: gap.Journal, Next: gap.Next + o.base, First: gap.First + o.base}
	}
	return err
}

func (o offsetStream) Bounds(ctx context.Context) (first, last uint64, err error) {
	first, last, err = o.inner.Bounds(ctx)
	return first + o.base, last + o.base, err
}

func (o offsetStream) Purge(ctx context.Context, upTo uint64) error {
	return o.inner.Purge(ctx, upTo-o.base)
}

func (o offsetStream) State(ctx context.Context) (state journal.StreamState, err error) {
	if state, err = o.inner.State(ctx); err == nil {
		state.First = state.First + o.base
		state.Last = state.Last + o.base
	}
	return state, err
}
