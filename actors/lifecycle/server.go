package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kagami/actors"
	"kagami/messages"
	"kagami/persistence"
)

const (
	// AppendBytesTarget is the size in bytes at which ServerHooks.Encode stops adding queued writes
	// to an append.
	AppendBytesTarget = 1 << 20
	// pendingMax is the number of pending requests above which a shard rejects new ones.
	pendingMax = 100_000
)

// Events that [Server.Next] returns in addition to [Loaded] and [Prune].
type (
	// Request is a client request. Pass its ticket to [Server.Reply] to respond.
	Request[Req any] struct {
		Ticket int64
		Body   Req
	}
	// Stored lists the writes that have become durable, in order.
	Stored[Write any] []Write
	// Tick reports that the time passed to [Server.WakeAt] has come.
	Tick struct{}
	// Expire requests the periodic removal of expired state.
	Expire struct{}
)

// Pending is the message that [Call] sends to a shard.
type Pending[Req, Resp any] struct {
	Request Req
	Reply   chan<- Resp // receives the response; buffered so that the actor never blocks
}

// ServerHooks adapt a [Server] to one kind of coordinator.
type ServerHooks[Core, Req, Resp, Write any] struct {
	// Replay rebuilds the coordinator's in-memory state from the records below endOffset.
	Replay func(ctx context.Context, endOffset int64) (*Core, error)
	// Reject builds the error response to a request.
	Reject func(Req, error) Resp
	// Encode turns writes from the front of the queue into batches with the given timestamp. It chooses
	// how many to take, at least one, and returns that number as n. The result effect is a label for
	// the append, by which crash tests select where to kill the process.
	Encode func(queue []Write, millis int64) (n int, batches []byte, effect string)
	// ExpireInterval, if set, returns the time between two [Expire] events.
	ExpireInterval func() time.Duration
	// Unloaded, if set, is called after the in-memory state has been discarded.
	Unloaded func()
	// Memory, if set, limits the in-memory state of all shards of the Set together.
	Memory *MemoryHooks[Core, Req]
}

// Server extends [Lifecycle] for coordinators that serve Kafka clients. It tracks pending requests
// and timers, and combines the writes that queue up during one append into the next one.
type Server[Core, Req, Resp, Write any] struct {
	*Lifecycle[Core]
	hooks ServerHooks[Core, Req, Resp, Write]

	lastTicket int64
	pending    map[int64]Pending[Req, Resp]
	queue      []Write
	inFlight   []Write

	chargedBytes int64       // this shard's part of Set.memoryBytes
	stopMeasure  func() bool // cancels the next measurement of the state; nil if none is scheduled

	tickMillis int64 // when the next Tick is due, or 0 if none is scheduled
	stopTick   func() bool
	stopExpire func() bool
}

// NewServer returns a server that begins to load when its actor starts.
func NewServer[Core, Req, Resp, Write any](
	env Env, hooks ServerHooks[Core, Req, Resp, Write],
) *Server[Core, Req, Resp, Write] {
	noTimer := func() bool { return false }
	s := &Server[Core, Req, Resp, Write]{
		hooks:      hooks,
		pending:    map[int64]Pending[Req, Resp]{},
		stopTick:   noTimer,
		stopExpire: noTimer,
	}
	s.Lifecycle = NewLifecycle(env, Hooks[Core]{Replay: hooks.Replay, Unloaded: s.onUnloaded})
	return s
}

// Next processes the actor's current message like [Lifecycle.Next], and also returns [Request],
// [Stored], [Tick], [Expire] and [Evict] events. It returns those only while Core is loaded.
func (s *Server[Core, Req, Resp, Write]) Next(c actor.Context) any {
	message := s.Lifecycle.Next(c)
	switch m := message.(type) {
	case *actor.Started, Expire:
		if s.hooks.ExpireInterval != nil {
			s.stopExpire = actors.SendAfter(c, s.set.config.Clock, s.hooks.ExpireInterval(), Expire{})
		}
		if s.CheckAvailable() != nil {
			return nil
		}
	case *actor.Stopping, *actor.Restarting:
		s.stopExpire()
	case Pending[Req, Resp]:
		s.ReloadIfStale(c)
		err := s.CheckAvailable()
		if err == nil && len(s.pending) >= pendingMax {
			err = s.set.shardError(s.Number,
				fmt.Errorf("%d requests are pending: %w", len(s.pending), messages.ErrCoordinatorNotAvailable))
		}
		if err == nil {
			err = s.chargeRequest(c, m.Request)
		}
		if err != nil {
			m.Reply <- s.hooks.Reject(m.Request, err)
			return nil
		}
		s.lastTicket++
		s.pending[s.lastTicket] = m
		return Request[Req]{Ticket: s.lastTicket, Body: m.Request}
	case Appended:
		message = Stored[Write](s.inFlight)
		s.inFlight = nil
		s.scheduleMeasure(c)
	case Tick:
		s.tickMillis = 0
		s.scheduleMeasure(c)
	case Loaded:
		s.measure()
	case measure:
		s.measure()
		return s.nextEviction(c)
	}
	return message
}

// Reply responds to the request with the given ticket, if it is still pending.
func (s *Server[Core, Req, Resp, Write]) Reply(ticket int64, resp Resp) {
	if m, ok := s.pending[ticket]; ok {
		delete(s.pending, ticket)
		m.Reply <- resp
	}
}

// Enqueue adds writes to the next append.
func (s *Server[Core, Req, Resp, Write]) Enqueue(writes []Write) {
	s.queue = append(s.queue, writes...)
}

// Flush starts to append the queued writes, unless an append is already in flight.
func (s *Server[Core, Req, Resp, Write]) Flush(c actor.Context) {
	if !s.Idle() || len(s.queue) == 0 {
		return
	}
	n, batches, effect := s.hooks.Encode(s.queue, s.NowMillis())
	s.inFlight = s.queue[:n]
	s.queue = append([]Write(nil), s.queue[n:]...)
	s.Append(c, batches, effect)
}

// WakeAt schedules a [Tick] for a Unix time in milliseconds, unless an earlier one is scheduled.
func (s *Server[Core, Req, Resp, Write]) WakeAt(c actor.Context, millis int64) {
	if s.tickMillis != 0 && s.tickMillis <= millis {
		return
	}
	s.stopTick()
	s.tickMillis = millis
	s.stopTick = s.After(c, time.Duration(max(0, millis-s.NowMillis()))*time.Millisecond, Tick{})
}

// onUnloaded fails all pending requests with an error that makes Kafka clients retry.
func (s *Server[Core, Req, Resp, Write]) onUnloaded(err error) {
	switch {
	case errors.Is(err, messages.ErrCoordinatorLoading), errors.Is(err, ErrStopped):
	case errors.Is(err, messages.ErrNotLeader), errors.Is(err, messages.ErrFencedLeaderEpoch),
		errors.Is(err, messages.ErrStorage), errors.Is(err, persistence.ErrStorage):
		err = fmt.Errorf("append to %s: %w", s.set.config.Topic, messages.ErrNotCoordinator)
	default:
		err = fmt.Errorf("append to %s: %w", s.set.config.Topic, messages.ErrCoordinatorNotAvailable)
	}
	s.stopTick()
	s.measure()
	s.queue = nil
	s.inFlight = nil
	s.tickMillis = 0
	if s.hooks.Unloaded != nil {
		s.hooks.Unloaded()
	}
	for ticket, m := range s.pending {
		s.Reply(ticket, s.hooks.Reject(m.Request, err))
	}
}
