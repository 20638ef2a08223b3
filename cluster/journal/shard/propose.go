package shard

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/journal"
	"kagami/messages"
)

// proposal is one operation that somebody waits for.
type Proposal struct {
	ticket journal.Ticket // under the shard's lock
	once   sync.Once
	done   chan outcome // capacity 1
}

type outcome struct {
	result any
	err    error
}

// NewProposal returns a proposal for one call of Shard.Propose.
func NewProposal() *Proposal { return &Proposal{done: make(chan outcome, 1)} }

// Resolve makes Propose return result and err. Only the first call has an effect. The shard
// does not interpret the result.
func (p *Proposal) Resolve(result any, err error) {
	p.once.Do(func() { p.done <- outcome{result, err} })
}

// ErrUnknownOutcome: the operation may have been applied.
var ErrUnknownOutcome = fmt.Errorf("%w: whether the operation was applied isn't known", messages.ErrTimedOut)

// propose queues an entry and waits for its verdict.
func (s *Shard) Propose(ctx context.Context, p *Proposal, e journal.Entry) (any, error) {
	s.mu.Lock()
	if s.closed || s.Isolated() {
		closed := s.closed
		s.mu.Unlock()
		if closed {
			return nil, fmt.Errorf("%s: %w: %w", e.Op.Kind, cluster.ErrClosed, messages.ErrNotLeader)
		}
		return nil, fmt.Errorf("%s: journal shard %d doesn't reach this node: %w", e.Op.Kind, s.id, messages.ErrNotLeader)
	}
	p.ticket = s.proposer.Add(e)
	s.waiting[p.ticket] = p
	s.mu.Unlock()
	s.wakePublisher()
	select {
	case v := <-p.done:
		s.forget(p)
		return v.result, v.err
	case <-ctx.Done():
		s.forget(p)
		p.Resolve(nil, fmt.Errorf("%s: %w: %w", e.Op.Kind, ErrUnknownOutcome, context.Cause(ctx)))
		v := <-p.done // one that came in time counts
		return v.result, v.err
	}
}

// forget drops a proposal that nobody waits for any more.
func (s *Shard) forget(p *Proposal) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.waiting[p.ticket] == p {
		delete(s.waiting, p.ticket)
		s.proposer.Abandon(p.ticket)
		s.wakePublisher() // a lost message that is given up makes room
	}
}

func (s *Shard) wakePublisher() {
	wake(s.publishWake)
}

// publishLoop publishes what the proposer gives out, in order.
func (s *Shard) publishLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.publishWake:
		}
		for ctx.Err() == nil {
			s.mu.Lock()
			number, payload, ok := s.proposer.Next()
			author, wait, starved := s.proposer.Author(), s.backoff, s.proposer.Starved()
			s.sending = number
			s.mu.Unlock()
			if !ok {
				s.awaitWindow(starved)
				break
			}
			if wait > 0 && s.set.clock.Sleep(ctx, wait) != nil {
				return
			}
			s.stream.Publish(author.MessageID(number), payload, func(sequence uint64, err error) { s.published(number, sequence, err) })
			s.mu.Lock()
			s.sending = 0
			s.mu.Unlock()
		}
	}
}

// awaitWindow has the pump woken when there is room for so many bytes; 0: it needn't be.
func (s *Shard) awaitWindow(bytes int) {
	s.awaitingWindow.Store(bytes > 0)
	if bytes > 0 && s.set.window.Fits(bytes) { // it came before anybody could know
		s.wakePublisher()
	}
}

// windowFreed wakes the pumps that wait for room: some of this shard's may be free.
func (s *Shard) windowFreed() {
	s.wakePublisher()
	for _, other := range s.set.shards {
		if other.awaitingWindow.Load() {
			other.wakePublisher()
		}
	}
}

// published takes the stream's answer to a message.
func (s *Shard) published(number, sequence uint64, err error) {
	s.mu.Lock()
	retried := false
	switch {
	case err == nil:
		s.backoff = 0
		s.failLocked(s.proposer.Acked(number, sequence), ErrUnknownOutcome)
	case errors.Is(err, messages.ErrTooLarge):
		s.failLocked(s.proposer.Rejected(number), err)
	default:
		retried = !s.closed
		s.proposer.Lost(number)
		s.backoff = min(max(2*s.backoff, resendBackoffMin), resendBackoffMax)
	}
	s.mu.Unlock()
	if retried {
		s.log.Warn("journal message is sent again", zap.Uint64("number", number), zap.Error(err))
	}
	s.windowFreed()
}

// failIsolated fails everything that waits: the shard's order doesn't reach this node.
func (s *Shard) failIsolated() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failAllLocked(fmt.Errorf("journal shard %d doesn't reach this node: %w: %w", s.id, messages.ErrNotLeader, ErrUnknownOutcome))
}

// failAllLocked fails everything that waits. What was sent may still land; of what
// wasn't, nothing is read any more.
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

// takeProposals matches a message of ours with its proposals; nil if it isn't awaited.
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
