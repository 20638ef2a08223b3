package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/messages/batch"
)

const (
	// stageBytesMin is the size from which an append is staged, that is, sent directly to the replicas.
	// Smaller appends are cheaper inside the journal, where many partitions share one fsync.
	stageBytesMin = 64 << 10
	// stageTimeout limits how long a slow follower can delay an append.
	stageTimeout = 2 * time.Second
	// stageBackoff is how long the leader sends nothing to a follower that has timed out.
	stageBackoff = 10 * time.Second
	// journalCopies is the number of servers that have stored a journal message when it is delivered.
	journalCopies = 2
)

// stager sends batches to followers.
type stager interface {
	// Stage returns nil once the node has staged e.Op.Batches for the Commit in e. It does not use
	// the batches after it returns.
	Stage(ctx context.Context, node messages.NodeID, e journal.Entry) error
}

// stageHistory is what a leader remembers about its earlier attempts to stage batches.
type stageHistory struct {
	generation, base int64                         // of the latest attempt
	skipUntil        map[messages.NodeID]time.Time // followers that have timed out
}

// replicateLocked proposes an Append. If the append is large, its batches are first staged on the
// replicas, and the journal orders only a Commit. If too few replicas stage them, they are sent
// inline, inside the journal.
//
// Each offset is staged at most once per generation, so a retry is inline too. A Commit that timed
// out can still be delivered, and its batches must not be overwritten until then.
func (r *Replica) replicateLocked(ctx context.Context, op journal.Operation, minReplicas int) (Applied, error) {
	o, ok := r.order.(*replicatedOrderer)
	if !ok || !o.shouldStage(op) {
		return r.proposeLocked(ctx, op)
	}
	inlineSuffices := minReplicas <= journalCopies
	if o.history.generation == op.Generation && o.history.base == op.Base {
		if inlineSuffices {
			return r.proposeLocked(ctx, op)
		}
		// Repeat the leadership claim to start a new generation, and have the caller try again.
		if _, err := r.proposeLocked(ctx, journal.Operation{Kind: journal.OpClaim, Epoch: o.State().Epoch, Node: r.node}); err != nil {
			return Applied{}, err
		}
		return Applied{}, ErrNotLogEnd
	}
	o.history.generation, o.history.base = op.Generation, op.Base
	defer o.returnBatches()

	commit := op
	commit.Kind, commit.Size, commit.Digest = journal.OpCommit, int32(len(op.Batches)), batch.Digest(op.Batches)
	rep := o.shard.replicator
	err := o.stageOnQuorum(ctx, commit, minReplicas)
	switch {
	case err == nil:
		rep.stagedBytes.Add(int64(commit.Size))
		commit.Batches = nil
		return r.proposeLocked(ctx, commit)
	case inlineSuffices:
		rep.fallbackBytes.Add(int64(commit.Size))
		r.logger.Debug("too few replicas staged an append; sending it through the journal", zap.Stringer("replica", r.tp), zap.Error(err))
		return r.proposeLocked(ctx, op)
	default:
		return Applied{}, fmt.Errorf("append to %s: %w: %s", r.tp, messages.ErrNotEnoughReplicas, err.Error())
	}
}

// shouldStage reports whether op is a large append that the journal is expected to accept.
func (o *replicatedOrderer) shouldStage(op journal.Operation) bool {
	opts := &o.shard.replicator.opts
	if opts.Stager == nil || op.Class == messages.ClassInternal || messages.IsInternalTopic(o.local.tp.Topic) ||
		len(op.Batches) < opts.stageBytesMin || len(op.Batches) > opts.StageBytesMax {
		return false
	}
	_, verdict := journal.Decide(o.State(), 0, op)
	return verdict == journal.Accepted
}

// stageOnQuorum stages a Commit's batches on all replicas in parallel. It succeeds if they are
// stored on this node, on a majority and on at least minReplicas replicas.
//
// Like a Kafka leader, it waits for every follower that keeps up. A follower that received the
// Commit before the batches would be out of sync.
func (o *replicatedOrderer) stageOnQuorum(ctx context.Context, commit journal.Operation, minReplicas int) error {
	rep := o.shard.replicator
	followers, majority, err := rep.followers(o.local.key)
	if err != nil {
		return err
	}
	needed, now := max(majority, minReplicas), rep.clock.Now()
	followers = slices.DeleteFunc(followers, func(id messages.NodeID) bool { return now.Before(o.history.skipUntil[id]) })

	ctx, cancel := context.WithTimeoutCause(ctx, stageTimeout, errStageTimeout)
	defer cancel()
	errs := make([]error, len(followers))
	var requests sync.WaitGroup
	for i, id := range followers {
		requests.Go(func() {
			if errs[i] = rep.opts.Stager.Stage(ctx, id, journal.Entry{Key: o.local.key, Op: commit}); errs[i] != nil && ctx.Err() != nil {
				errs[i] = context.Cause(ctx)
			}
		})
	}
	err = o.stage(commit, nil)
	requests.Wait()
	if err != nil {
		return err
	}
	holders := 1
	for i, id := range followers {
		if errs[i] == nil {
			holders++
		} else if errors.Is(errs[i], errStageTimeout) {
			if o.history.skipUntil == nil {
				o.history.skipUntil = make(map[messages.NodeID]time.Time)
			}
			o.history.skipUntil[id] = rep.clock.Now().Add(stageBackoff)
		}
	}
	if holders < needed {
		o.history.skipUntil = nil // the next append needs every follower, even a slow one
		return errors.Join(fmt.Errorf("%d of the required %d replicas stored the batches", holders, needed), errors.Join(errs...))
	}
	return nil
}

var errStageTimeout = fmt.Errorf("follower did not stage the batches within %v", stageTimeout)

// followers returns the other nodes to which a partition is assigned, and the size of a majority.
// Replicas that a reassignment is adding do not enlarge the majority, because they cannot stage
// until they have copied the log.
func (rep *Replicator) followers(key messages.PartitionKey) (nodes []messages.NodeID, majority int, err error) {
	if _, data := rep.attachedReplicas(); data != nil {
		if _, t, ok := data.lookup(key); ok {
			p := t.topic.Partitions[key.Partition]
			return messages.NodesExcept(p.Replicas, []messages.NodeID{rep.opts.Node}), (len(p.Replicas)-len(p.Adding))/2 + 1, nil
		}
	}
	return nil, 0, fmt.Errorf("%s: %w", key, messages.ErrUnknownTopicOrPartition)
}

// returnBatches lets the caller of an append reuse its buffer. If the batches are still staged,
// because the outcome is unknown, the replica keeps a copy.
func (o *replicatedOrderer) returnBatches() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.staged != nil {
		o.staged.commit.Batches = bytes.Clone(o.staged.commit.Batches)
	}
}

// LargeAppendBytes returns how many bytes this node has staged as a leader, and how many it sent
// through the journal because too few replicas staged them.
func (rep *Replicator) LargeAppendBytes() (staged, fallback int64) {
	return rep.stagedBytes.Load(), rep.fallbackBytes.Load()
}
