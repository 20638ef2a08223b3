package shard

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/journal"
	"kagami/internal/wakeup"
	"kagami/messages"
)

// Proposal is the pending result of one proposed entry.
type Proposal struct {
	ticket  journal.Ticket // guarded by Shard.mu
	kind    journal.OpKind
	release func() // returns the room that Submit has reserved in the stream
	once    sync.Once
	done    chan outcome
}

type outcome struct {
	result any
	err    error
}

// NewProposal returns a proposal for one call of Shard.Submit.
func NewProposal() *Proposal { return &Proposal{done: make(chan outcome, 1)} }

// Resolve makes Wait return result and err. Only the first call has an effect. The shard
// does not interpret the result.
func (p *Proposal) Resolve(result any, err error) {
	p.once.Do(func() { p.done <- outcome{result, err} })
}

// ErrUnknownOutcome means that the operation may or may not be applied. It wraps
// messages.ErrTimedOut.
var ErrUnknownOutcome = fmt.Errorf("%w: the outcome of the operation is unknown", messages.ErrTimedOut)

// Propose calls Submit and then Wait.
func (s *Shard) Propose(ctx context.Context, p *Proposal, e journal.Entry) (any, error) {
	if err := s.Submit(ctx, p, e); err != nil {
		return nil, err
	}
	return s.Wait(ctx, p)
}

// Submit queues an entry for publishing, behind those of earlier calls. It returns
// messages.ErrNotLeader if the shard is closed, this node cannot reach its stream or the stream has no
// room for the entry's records. Otherwise the caller must call Wait.
func (s *Shard) Submit(ctx context.Context, p *Proposal, e journal.Entry) (err error) {
	if p.release, err = s.admit(ctx, e.Op); err != nil {
		return err
	}
	s.mu.Lock()
	if s.closed || s.Isolated() {
		closed := s.closed
		s.mu.Unlock()
		p.release()
		if closed {
			return fmt.Errorf("%s: %w: %w", e.Op.Kind, cluster.ErrClosed, messages.ErrNotLeader)
		}
		return fmt.Errorf("%s: node is isolated from journal shard %d: %w", e.Op.Kind, s.id, messages.ErrNotLeader)
	}
	p.kind, p.ticket = e.Op.Kind, s.proposer.Add(e)
	s.waiting[p.ticket] = p
	if journal.RemovesBytes(e.Op) {
		s.removalQueued.Store(true)
	} else if e.Op.Kind == journal.OpAppend && e.Op.Class == messages.ClassMirror {
		s.mirroredQueued.Store(true)
	}
	s.mu.Unlock()
	s.wakePublisher()
	return nil
}

// Wait waits until p.Resolve is called, which the Applier normally does when the entry is delivered.
// It returns ErrUnknownOutcome if ctx is cancelled first.
func (s *Shard) Wait(ctx context.Context, p *Proposal) (any, error) {
	defer p.release()
	select {
	case v := <-p.done:
		s.abandonProposal(p)
		return v.result, v.err
	case <-ctx.Done():
		s.abandonProposal(p)
		p.Resolve(nil, fmt.Errorf("%s: %w: %w", p.kind, ErrUnknownOutcome, context.Cause(ctx)))
		// Only the first Resolve takes effect. If the real result arrived just before the
		// cancellation, that result is returned here.
		v := <-p.done
		return v.result, v.err
	}
}

// abandonProposal stops tracking a proposal whose caller no longer waits. Its entry is dropped if
// it has not been sent yet.
func (s *Shard) abandonProposal(p *Proposal) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.waiting[p.ticket] == p {
		delete(s.waiting, p.ticket)
		s.proposer.Abandon(p.ticket)
		// Cancelling the entry may have dropped a message that was waiting to be resent. That frees
		// in-flight capacity, so let the publisher send more.
		s.wakePublisher()
	}
}

func (s *Shard) wakePublisher() {
	wakeup.Send(s.publishWake)
}

// publishLoop publishes this node's queued proposals to the stream, in order.
func (s *Shard) publishLoop(ctx context.Context) {
	shared := false // the last message had several entries
	for wakeup.Receive(ctx, s.publishWake) {
		for ctx.Err() == nil {
			s.gatherRemovals(ctx)
			if shared {
				s.gatherMirrored(ctx)
			}
			s.yieldToProposers()
			s.mu.Lock()
			queued, _ := s.proposer.Len()
			number, payload, ok := s.proposer.Next()
			author := s.proposer.Author()
			wait := s.backoff
			starved := s.proposer.Starved()
			s.sending = number
			if number > s.latest.number {
				s.latest = sentMessage{number, s.set.clock.Now().UnixNano()}
			}
			s.mu.Unlock()
			if !ok {
				s.awaitWindow(starved)
				break
			}
			shared = queued > 1
			if wait > 0 && s.set.clock.Sleep(ctx, wait) != nil {
				return
			}
			s.stream.Publish(author.MessageID(number), payload, func(sequence uint64, err error) {
				s.handlePublishResult(number, sequence, err)
			})
			s.mu.Lock()
			s.sending = 0
			s.mu.Unlock()
		}
	}
}

// The publisher waits for further removals in steps of removalGatherStep, at most removalGatherSteps times.
const (
	removalGatherStep  = 10 * time.Millisecond
	removalGatherSteps = 10
)

// gatherRemovals waits for as long as truncations are being proposed. Every node applies those of one message
// concurrently, but one message after the other, and each then takes some twenty syncs in a row.
func (s *Shard) gatherRemovals(ctx context.Context) {
	for steps := 0; s.removalQueued.Swap(false) && steps < removalGatherSteps; steps++ {
		_ = s.set.clock.Sleep(ctx, removalGatherStep) // the caller checks ctx
	}
}

// The publisher waits for further mirrored appends in steps of mirroredGatherStep, at most mirroredGatherSteps times.
const (
	mirroredGatherStep  = time.Millisecond
	mirroredGatherSteps = 4
)

// gatherMirrored waits for as long as mirrored appends are being proposed and fit into one message. Those of one fetch
// response arrive over a few milliseconds, and a second message would cost a second replication round trip.
func (s *Shard) gatherMirrored(ctx context.Context) {
	for steps := 0; s.mirroredQueued.Swap(false) && steps < mirroredGatherSteps; steps++ {
		s.mu.Lock()
		_, bytes := s.proposer.Len()
		s.mu.Unlock()
		if bytes >= journal.GatherBytesMax || s.set.clock.Sleep(ctx, mirroredGatherStep) != nil {
			return
		}
	}
}

// yieldsMax limits how often the publisher lets other goroutines run before it builds a message.
const yieldsMax = 8

// yieldToProposers lets other goroutines run for as long as they add proposals. The partitions of one
// request propose from separate goroutines, and the first wakes the publisher. If it were published
// alone, the others would wait for its replication round trip, and then for their own.
func (s *Shard) yieldToProposers() {
	for yields, seen := 0, 0; yields < yieldsMax; yields++ {
		s.mu.Lock()
		proposals := len(s.waiting)
		s.mu.Unlock()
		if proposals <= seen {
			return
		}
		seen = proposals
		runtime.Gosched()
	}
}

// awaitWindow arranges to wake publishLoop when the node's limit on bytes in flight allows a
// message of the given size. A size of zero cancels the wake-up.
func (s *Shard) awaitWindow(bytes int) {
	s.awaitingWindow.Store(bytes > 0)
	// Check again, because capacity that was freed just before the flag was set has triggered no
	// wake-up.
	if bytes > 0 && s.set.window.Fits(bytes) {
		s.wakePublisher()
	}
}

// wakeBlockedPublishers is called when a message is no longer in flight. It wakes this shard's
// publisher and all publishers that are blocked by the node's limit on bytes in flight.
func (s *Shard) wakeBlockedPublishers() {
	s.wakePublisher()
	for other := range s.set.All() {
		if other.awaitingWindow.Load() {
			other.wakePublisher()
		}
	}
}

// handlePublishResult handles the acknowledgement or failure of a publish.
func (s *Shard) handlePublishResult(number, sequence uint64, err error) {
	s.mu.Lock()
	retried := false
	switch {
	case err == nil:
		s.backoff = 0
		s.failLocked(s.proposer.Acked(number, sequence), ErrUnknownOutcome)
	case errors.Is(err, journal.ErrMessagePending):
		// Around an election, JetStream can lose a message but keep rejecting its ID as a duplicate
		// for two minutes. Resending it would block this node's later messages for that long, so
		// give up on it. ErrNotLeader makes fetchers retry instead of failing their partitions.
		s.failLocked(s.proposer.Rejected(number),
			fmt.Errorf("%w: %w: %w", messages.ErrNotLeader, ErrUnknownOutcome, err))
	case errors.Is(err, messages.ErrTooLarge):
		s.failLocked(s.proposer.Rejected(number), err)
	case s.proposer.Lost(number):
		retried = !s.closed
		s.backoff = min(max(2*s.backoff, resendBackoffMin), resendBackoffMax)
	}
	s.mu.Unlock()
	if retried {
		s.log.Warn("publishing a journal message failed; resending", zap.Uint64("number", number), zap.Error(err))
	}
	s.wakeBlockedPublishers()
}

// failProposalsOnIsolation fails all pending proposals when the shard becomes isolated.
func (s *Shard) failProposalsOnIsolation() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failAllLocked(fmt.Errorf("node is isolated from journal shard %d: %w: %w",
		s.id, messages.ErrNotLeader, ErrUnknownOutcome))
}

// failAllLocked fails all pending proposals. Those already sent may still be delivered.
func (s *Shard) failAllLocked(err error) {
	for t, p := range s.waiting {
		delete(s.waiting, t)
		s.proposer.Abandon(t)
		p.Resolve(nil, err)
	}
}

func (s *Shard) failLocked(tickets []journal.Ticket, err error) {
	for _, t := range tickets {
		if p := s.waiting[t]; p != nil {
			delete(s.waiting, t)
			p.Resolve(nil, err)
		}
	}
}

// takeProposals removes and returns the local proposals whose entries are in the delivered message
// m, indexed like m.Entries. It returns nil if this process is not waiting for m.
func (s *Shard) takeProposals(m journal.Message) []*Proposal {
	s.mu.Lock()
	defer s.mu.Unlock()
	tickets, ok := s.proposer.Applied(m)
	if !ok {
		return nil
	}
	own := make([]*Proposal, len(tickets))
	for i, t := range tickets {
		own[i] = s.waiting[t]
		delete(s.waiting, t)
	}
	return own
}
