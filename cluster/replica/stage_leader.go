package replica

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/disk"
	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/messages/batch"
)

const (
	// stageBytesMin is the size from which an append is staged, that is, sent directly to the replicas.
	// Smaller appends are cheaper inside the journal, where many partitions share one fsync.
	stageBytesMin = 32 << 10
	// stageTimeout limits how long a slow follower can delay an append.
	stageTimeout = 2 * time.Second
	// stageBackoff is how long the leader sends nothing to a follower that has timed out.
	stageBackoff = 10 * time.Second
	// journalCopies is the number of JetStream servers that are sure to have stored a journal
	// message by the time it is delivered: a majority of three.
	journalCopies = 2
)

// stager sends the batches of large appends directly to followers, bypassing the journal.
type stager interface {
	// Stage sends e.Op.Batches to a node and returns nil once the node has stored them. e is the
	// Commit operation that will later add them to the log. Stage does not use the batches after it
	// returns.
	Stage(ctx context.Context, node messages.NodeID, e journal.Entry) error
}

// stageHistory is what a leader remembers about its earlier attempts to send batches directly to
// its followers.
type stageHistory struct {
	generation, base int64                         // of the latest attempt
	skipUntil        map[messages.NodeID]time.Time // followers that have timed out, and when to try them again
}

// stage implements orderer. The batches of a large append are staged, that is, sent
// directly to the replicas, and the journal carries only a Commit that refers to them. If too few
// replicas store them, the batches are sent through the journal instead.
//
// A retry at the same offset and generation also goes through the journal. The
// first attempt's Commit can still be delivered after a timeout, so its batches must not be
// overwritten.
//
// While a disk is full, small appends are staged too. Batches that must skip a follower never go
// through the journal, which would deliver them to it.
func (o *replicatedOrderer) stage(
	ctx context.Context, op journal.Operation, c copies,
) (_ journal.Operation, release func(), _ error) {
	if !o.shouldStage(op, c.route) {
		return op, nil, nil
	}
	rep := o.rep
	inlineSuffices := c.replicasMin <= journalCopies && c.route.Skip == nil
	if o.history.generation == op.Generation && o.history.base == op.Base {
		if inlineSuffices {
			return op, nil, nil
		}
		// This is a retry of an append whose first attempt may still commit. Sending it through the
		// journal would store too few copies, or a copy on a full disk. Instead, claim leadership
		// again, which changes the generation and so invalidates the first attempt. The error makes
		// the caller retry.
		s := o.project(0)
		_, err := o.submit(ctx, journal.Operation{Kind: journal.OpClaim, Epoch: s.Epoch, Node: rep.opts.Node}).wait(ctx)
		return op, nil, cmp.Or(err, ErrNotLogEnd)
	}
	o.history.generation = op.Generation
	o.history.base = op.Base
	commit := op
	commit.Kind = journal.OpCommit
	commit.Size = int32(len(op.Batches))
	commit.Digest = batch.Digest(op.Batches)
	err := o.stageOnQuorum(ctx, commit, c.replicasMin, c.route.Skip)
	switch {
	case err == nil:
		rep.stagedBytes.Add(int64(commit.Size))
		op = commit
		op.Batches = nil
	case inlineSuffices:
		rep.fallbackBytes.Add(int64(commit.Size))
		rep.log.Debug("too few replicas staged an append; sending it through the journal",
			zap.Stringer("replica", o.local.tp), zap.Error(err))
		err = nil
	case c.replicasMin <= journalCopies:
		err = fmt.Errorf("%w; without that node, %s", c.route.Cause, err.Error())
	default:
		err = fmt.Errorf("append to %s: %w: %s", o.local.tp, messages.ErrNotEnoughReplicas, err.Error())
	}
	return op, o.returnBatches, err
}

// shouldStage reports whether op's batches should be sent directly to the followers instead of
// through the journal. That applies to large client or mirror appends to non-internal topics, if
// the journal is expected to accept them.
func (o *replicatedOrderer) shouldStage(op journal.Operation, route disk.Route) bool {
	opts := &o.rep.opts
	isInternal := op.Class == messages.ClassInternal || messages.IsInternalTopic(o.local.tp.Topic)
	prefersJournal := len(op.Batches) < opts.stageBytesMin && !route.AvoidJournal
	if isInternal || prefersJournal || len(op.Batches) > opts.StageBytesMax {
		return false
	}
	_, verdict := journal.Decide(o.State(), 0, op)
	return verdict == journal.Accepted
}

// stageOnQuorum sends the batches of a large append to all replicas in parallel, before its Commit
// is proposed. It succeeds if they are stored on this node, on a majority and on at least
// minReplicas replicas. It sends nothing to the nodes in skip.
//
// Like a Kafka leader, it waits for every follower that keeps up, not only for a majority.
// Otherwise a slower follower could receive the Commit before the batches and fall out of sync.
func (o *replicatedOrderer) stageOnQuorum(
	ctx context.Context, commit journal.Operation, minReplicas int, skip []messages.NodeID,
) error {
	rep := o.rep
	followers, majority, err := rep.followers(o.local.key)
	if err != nil {
		return err
	}
	needed := max(majority, minReplicas)
	now := rep.clock.Now()
	followers = slices.DeleteFunc(followers, func(id messages.NodeID) bool {
		return slices.Contains(skip, id) || now.Before(o.history.skipUntil[id])
	})

	ctx, cancel := context.WithTimeoutCause(ctx, stageTimeout, errStageTimeout)
	defer cancel()
	errs := make([]error, len(followers))
	var requests sync.WaitGroup
	for i, id := range followers {
		requests.Go(func() {
			errs[i] = rep.opts.Stager.Stage(ctx, id, journal.Entry{Key: o.local.key, Op: commit})
			if errs[i] != nil && ctx.Err() != nil {
				errs[i] = context.Cause(ctx)
			}
		})
	}
	err = o.stageLocally(commit, nil)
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
		// Too few replicas stored the batches. Stop skipping the followers that timed out, so that
		// the next append tries all of them.
		o.history.skipUntil = nil
		return errors.Join(fmt.Errorf("%d of the required %d replicas stored the batches", holders, needed),
			errors.Join(errs...))
	}
	return nil
}

var errStageTimeout = fmt.Errorf("follower did not stage the batches within %v", stageTimeout)

// followers returns the other nodes to which a partition is assigned, and the size of a majority.
// Replicas that a reassignment is adding do not enlarge the majority, because they cannot accept
// new batches until they have copied the log.
func (rep *Replicator) followers(key messages.PartitionKey) (nodes []messages.NodeID, majority int, err error) {
	if _, data := rep.attachedReplicas(); data != nil {
		if _, t, ok := data.lookup(key); ok {
			p := t.topic.Partitions[key.Partition]
			return messages.NodesExcept(p.Replicas,
				[]messages.NodeID{rep.opts.Node}), (len(p.Replicas)-len(p.Adding))/2 + 1, nil
		}
	}
	return nil, 0, fmt.Errorf("%s: %w", key, messages.ErrUnknownTopicOrPartition)
}

// returnBatches lets the caller of an append reuse its buffer. If the replica still needs the
// batches because their Commit may yet arrive, returnBatches gives the replica its own copy.
func (o *replicatedOrderer) returnBatches() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.staged != nil {
		o.staged.commit.Batches = bytes.Clone(o.staged.commit.Batches)
	}
}

// LargeAppendBytes returns two totals for the large appends that this node has led. staged counts
// the bytes sent directly to the replicas. fallback counts the bytes sent through the journal
// because too few replicas stored them.
func (rep *Replicator) LargeAppendBytes() (staged, fallback int64) {
	return rep.stagedBytes.Load(), rep.fallbackBytes.Load()
}
