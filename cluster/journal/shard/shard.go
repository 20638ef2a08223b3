package shard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/bus/guard"
	"kagami/cluster/journal"
	"kagami/internal/parallel"
	"kagami/messages"
)

// Shard is this node's connection to one stream. One goroutine publishes proposals and another
// delivers messages to the Applier. It is safe for concurrent use.
type Shard struct {
	set     *Set
	id      int32
	stream  offsetStream
	splitAt uint64 // see journal.ShardRecord
	started bool   // guarded by Set.mu
	log     *zap.Logger
	applier Applier       // receives the delivered entries; set by Set.Start
	ready   chan struct{} // closed by Set.Start
	// verified is closed once this node has checked that the stream still has the messages that the
	// node received before it restarted.
	verified chan struct{}

	mu             sync.Mutex
	proposer       *journal.Proposer
	waiting        map[journal.Ticket]*Proposal
	closed         bool
	publishWake    chan struct{}
	leaderless     chan struct{}             // signals that the stream refused a heartbeat because it has no leader
	backoff        time.Duration             // delay before each publish after a lost message
	lastSeen       map[messages.NodeID]int64 // time of each node's last message, in Unix nanoseconds
	heartbeats     []pendingHeartbeat        // sent but not yet delivered, oldest first
	latest         sentMessage               // the newest message with entries
	received       bool                      // a message was delivered since the last heartbeat was sent
	awaitingWindow atomic.Bool               // set while the node-wide limit on bytes in flight blocks publishing
	removalQueued  atomic.Bool               // see gatherRemovals
	mirroredQueued atomic.Bool               // the same for an append of mirrored batches
	sending        uint64                    // number of the message that is about to be published, or 0

	applied     atomic.Uint64 // sequence of the last message applied
	advanced    atomic.Pointer[chan struct{}]
	startedAt   atomic.Int64 // when the shard was started, in Unix nanoseconds
	connectedAt atomic.Int64 // when link last became linkUp, in Unix nanoseconds
	// heartbeatAt is when this node sent the latest heartbeat or other message that it has read back
	// from the stream, in Unix nanoseconds.
	heartbeatAt atomic.Int64
	link        atomic.Int32 // whether this node reaches the stream: linkUp, linkIsolated or linkSteppedDown
	// lapsed is set when Isolated reports that this node is cut off from the stream, which may make
	// replicas stop leading. The next checkIsolation then notifies the Host even if contact is
	// already restored, so that those replicas can lead again.
	lapsed    atomic.Bool
	notifyDue atomic.Bool
	rewound   atomic.Bool // the stream lacks a message that this node has applied
	covered   atomic.Int64
	gaps      atomic.Int64 // how often messages were trimmed before this process read them
	usage     usage

	recordMu     sync.Mutex
	gapEnd       uint64              // this node has missed no message after this sequence
	last         journal.ShardRecord // position of the last applied message
	checkpointed journal.ShardRecord // last position that is durable on this node
}

// runWhenStarted calls f once the shard has started.
func (s *Shard) runWhenStarted(ctx context.Context, f func(context.Context)) {
	select {
	case <-s.ready:
		f(ctx)
	case <-ctx.Done():
	}
}

// deliverLoop delivers the stream's messages until ctx is cancelled. It first rereads the last
// applied message and checks that it is unchanged, to detect a stream that was restored or
// recreated.
func (s *Shard) deliverLoop(ctx context.Context) {
	if s.covered.Load() == math.MaxInt64 {
		s.set.findCoverage(ctx, s)
	}
	for ctx.Err() == nil {
		s.recordMu.Lock()
		last := s.last
		s.recordMu.Unlock()
		known := last.Fingerprint != 0
		err := s.stream.Follow(ctx, last.Needs(), func(sequence uint64, payload []byte) error {
			if known && sequence == last.Sequence {
				return s.compareMessage(last, payload)
			}
			return s.applyMessage(ctx, sequence, payload)
		})
		if ctx.Err() != nil {
			return
		}
		if gap := (*journal.GapError)(nil); errors.As(err, &gap) {
			s.log.Warn("journal messages that this node has not applied were already deleted; "+
				"restoring its replicas from carried operations or from other nodes",
				zap.Uint64("needed_sequence", gap.Next), zap.Uint64("first_available_sequence", gap.First))
			if err = s.skipGap(ctx, gap); err == nil {
				continue
			}
		}
		s.reportReadError(err)
		_ = s.set.clock.Sleep(ctx, s.set.opts.FollowRetry)
	}
}

// applyMessage passes the entries of one message to the Applier and records the message as applied.
func (s *Shard) applyMessage(ctx context.Context, sequence uint64, payload []byte) error {
	m, err := journal.Parse(payload)
	if err != nil {
		return fmt.Errorf("journal message %d: %w", sequence, err)
	}
	now := s.set.clock.Now().UnixNano()
	s.mu.Lock()
	s.lastSeen[m.Author.Node] = now
	s.received = true
	s.mu.Unlock()
	s.usage.delivered.Add(int64(len(payload)) + messageOverhead)
	var own []*Proposal
	if mark, ok := journal.MarkOf(m); ok {
		if err := s.applySplits(ctx, sequence, mark.Splits); err != nil {
			return err
		}
		s.applyMark(mark)
		m.Entries = nil
	} else if journal.IsCarried(m) {
		m.Entries = nil
	} else if m.Author == s.set.author {
		if len(m.Entries) == 0 {
			s.receiveHeartbeat(m.Number)
		} else {
			s.receiveOwnMessage(m.Number)
		}
		own = s.takeProposals(m)
	}
	if err := s.applyEntries(ctx, sequence, m.Entries, own); err != nil {
		return err // deliverLoop will read this message again and retry
	}
	s.advance(journal.ShardRecord{Sequence: sequence, Fingerprint: journal.Fingerprint(payload)})
	if own != nil {
		s.wakeBlockedPublishers()
	}
	return nil
}

const (
	// applyWorkersMax limits [Options].ApplyParallel.
	applyWorkersMax = 64
	// entriesPerWorker is how many entries are worth another goroutine, if they need no fsync.
	entriesPerWorker = 16
)

// applyEntries applies the entries of one message, which belong to different partitions. Each can wait for the disk:
// an append to an idle log opens its file and reads its last page, and a removal needs several fsyncs. They are applied
// concurrently, or a failover or failback of many partitions would delay the heartbeats that follow in the stream.
func (s *Shard) applyEntries(ctx context.Context, sequence uint64, entries []journal.Entry, own []*Proposal) error {
	workers := 1 + len(entries)/entriesPerWorker
	for _, e := range entries {
		if journal.RemovesBytes(e.Op) || e.Op.Kind == journal.OpRaiseLogStart {
			workers++
		}
	}

	errs := make([]error, len(entries))
	parallel.For(len(entries), min(workers, s.set.opts.ApplyParallel), func(i int) {
		var waiting *Proposal
		if own != nil {
			waiting = own[i]
		}
		errs[i] = s.applier.Apply(ctx, journal.At(sequence, i), entries[i], waiting)
	})
	return cmp.Or(errs...)
}

// advance records the last applied message and wakes WaitApplied.
func (s *Shard) advance(at journal.ShardRecord) {
	s.recordMu.Lock()
	s.last = at
	s.recordMu.Unlock()
	s.applied.Store(at.Sequence)
	s.rewound.Store(false)
	if g := s.set.opts.Guard; g != nil && at.Fingerprint != 0 {
		g.Delivered(journal.ShardName(s.id), guard.Position{Sequence: at.Sequence, Fingerprint: at.Fingerprint})
	}
	if ch := s.advanced.Swap(nil); ch != nil {
		close(*ch)
	}
}

// WaitApplied waits until this node has applied all messages up to sequence.
func (s *Shard) WaitApplied(ctx context.Context, sequence uint64) error {
	for s.applied.Load() < sequence {
		ch := s.advanced.Load()
		if ch == nil {
			fresh := make(chan struct{})
			if !s.advanced.CompareAndSwap(nil, &fresh) {
				continue
			}
			ch = &fresh
		}
		if s.applied.Load() >= sequence {
			return nil
		}
		select {
		case <-*ch:
		case <-ctx.Done():
			return fmt.Errorf("wait for journal shard %d at %d: %w", s.id, sequence, context.Cause(ctx))
		}
	}
	return nil
}

// ID returns journal.MetadataShard or the number of a data shard.
func (s *Shard) ID() int32 { return s.id }

// Applied returns the sequence of the last message that this node has applied.
func (s *Shard) Applied() uint64 { return s.applied.Load() }

// Covered returns the metadata offset from which on this node has a complete history: it has
// received every operation of the shard for topics created at or after that offset. New replicas of
// those topics can start with an empty log instead of copying a peer's.
func (s *Shard) Covered() int64 { return s.covered.Load() }

// Records returns two positions in the stream: that of the last message that this node has applied,
// and that of the last message included in a durable checkpoint.
func (s *Shard) Records() (applied, checkpointed journal.ShardRecord) {
	s.recordMu.Lock()
	defer s.recordMu.Unlock()
	applied = s.last
	applied.SplitAt = s.splitAt
	return applied, s.checkpointed
}

// Checkpointed tells the shard that all operations up to the given position are durable on this
// node, so the stream may be trimmed up to there. A position older than an earlier call's is
// ignored.
func (s *Shard) Checkpointed(record journal.ShardRecord) {
	s.recordMu.Lock()
	defer s.recordMu.Unlock()
	if record.Sequence > s.checkpointed.Sequence {
		s.checkpointed = record
	}
}

// errReplayDone stops Follow at the last message of a replay.
var errReplayDone = errors.New("replay is complete")

// CatchUp waits until this node has applied every message that was in the stream at the time of the
// call.
func (s *Shard) CatchUp(ctx context.Context) error {
	_, last, err := s.stream.Bounds(ctx)
	if err != nil {
		return fmt.Errorf("catch up with journal shard %d: %w", s.id, err)
	}
	return s.WaitApplied(ctx, last)
}
