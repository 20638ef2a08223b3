package partition

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/coordinator"
	"kagami/fsm"
	"kagami/internal/clock"
	"kagami/messages"
)

// EpochBumper sends BumpLeaderEpochs to the controller. Bump returns one error per bump, in order,
// or an error for the entire request.
type EpochBumper interface {
	Bump(ctx context.Context, bumps []messages.EpochBump) ([]error, error)
}

const (
	batchPartitionsMax    = 2000 // maximum number of partitions in one request
	backoffMin            = 100 * time.Millisecond
	backoffMax            = 5 * time.Second
	backoffMaxWhileMoving = 200 * time.Millisecond
	// stateRequestTimeout limits one request to the mirror coordinator. It must exceed the
	// coordinator's own timeout for an append to __mirror_state.
	stateRequestTimeout = 10 * time.Second
	bumpRequestTimeout  = 15 * time.Second
	// Epoch bumps are sent once none has arrived for bumpLinger, or for bumpLingerBusy if many are waiting. They
	// wait at most bumpLingersMax times.
	bumpLinger     = 5 * time.Millisecond
	bumpLingerBusy = 50 * time.Millisecond
	bumpsBusy      = 100
	bumpLingersMax = 10
)

// Messages to the batcher.
type (
	// stateRequest asks for a write or a read of one partition's state.
	stateRequest struct {
		mirror      string
		write       *fsm.Write // nil for a read
		read        coordinator.Read
		incarnation int64
		to          *actor.PID
		abandoned   *atomic.Bool
	}
	// bumpRequest asks for a higher leader epoch for one partition. Its reply channel must be
	// buffered.
	bumpRequest struct {
		bump  messages.EpochBump
		reply chan<- error
	}
	statesDone struct {
		key       queueKey
		sent      []stateRequest
		responses []any // for each request, the message to its partition, or nil if it must be retried
		err       error
	}
	bumpsDone struct {
		sent []bumpRequest
		errs []error
		err  error
	}
	// flushBumps has the number of bumps that were queued when it was scheduled, and how often they had waited.
	flushBumps struct{ queued, lingers int }
	retryBatch struct{ key queueKey }
)

// batcher combines the state reads, state writes and epoch bumps of all partitions on a node. For
// each mirror, at most one read request and one write request to the coordinator are in flight.
// Reads and writes that arrive meanwhile are combined into the next request. Stopping 10,000
// partitions therefore takes only a few requests per step. Reads and writes are retried until the
// coordinator accepts or permanently rejects them.
type batcher struct {
	states  coordinator.Client
	bumper  EpochBumper
	clock   clock.Clock
	log     *zap.Logger
	workers *sync.WaitGroup

	ctx     context.Context //nolint:containedctx // canceled when the actor stops
	cancel  context.CancelFunc
	queues  map[queueKey]*stateQueue
	bumps   []bumpRequest
	bumping bool
}

// queueKey selects either the writes or the reads of a mirror.
type queueKey struct {
	mirror string
	write  bool
}

type stateQueue struct {
	requests []stateRequest
	busy     bool // set while a request to the coordinator is in flight or waiting to be retried
	delay    time.Duration
}

// Receive implements [actor.Actor].
func (bt *batcher) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Stopping, *actor.Restarting:
		bt.cancel()
	case stateRequest:
		key := queueKey{mirror: m.mirror, write: m.write != nil}
		q := bt.queueFor(key)
		q.requests = append(q.requests, m)
		bt.sendQueuedStates(c, key)
	case bumpRequest:
		bt.bumps = append(bt.bumps, m)
		bt.scheduleBumps(c, 0)
	case flushBumps:
		bt.bumping = false
		if len(bt.bumps) > m.queued && len(bt.bumps) < batchPartitionsMax && m.lingers < bumpLingersMax {
			bt.scheduleBumps(c, m.lingers)
		}
		bt.sendQueuedBumps(c)
	case statesDone:
		bt.onStatesDone(c, m)
	case bumpsDone:
		bt.bumping = false
		for i, b := range m.sent {
			err := m.err
			if err == nil {
				err = m.errs[i]
			}
			b.reply <- err
		}
		bt.scheduleBumps(c, 0)
	case retryBatch:
		bt.queueFor(m.key).busy = false
		bt.sendQueuedStates(c, m.key)
	}
}

func (bt *batcher) queueFor(key queueKey) *stateQueue {
	q := bt.queues[key]
	if q == nil {
		q = &stateQueue{}
		bt.queues[key] = q
	}
	return q
}

func (bt *batcher) sendQueuedStates(c actor.Context, key queueKey) {
	q := bt.queueFor(key)
	if q.busy {
		return
	}

	var sent []stateRequest
	n := 0
	for ; n < len(q.requests) && len(sent) < batchPartitionsMax; n++ {
		if !q.requests[n].abandoned.Load() {
			sent = append(sent, q.requests[n])
		}
	}

	q.requests = dequeue(q.requests, n)
	if len(sent) == 0 {
		delete(bt.queues, key)
		return
	}

	q.busy = true
	send := bt.readStates
	if key.write {
		send = bt.writeStates
	}
	root := c.ActorSystem().Root
	self := c.Self()
	ctx := bt.ctx
	bt.workers.Go(func() {
		ctx, cancel := context.WithTimeoutCause(ctx, stateRequestTimeout, messages.ErrTimedOut)
		defer cancel()
		responses, err := send(ctx, key.mirror, sent)
		root.Send(self, statesDone{key: key, sent: sent, responses: responses, err: err})
	})
}

// writeStates returns a response for each write that the coordinator has accepted or permanently rejected.
func (bt *batcher) writeStates(ctx context.Context, mirror string, sent []stateRequest) ([]any, error) {
	writes := make([]fsm.Write, len(sent))
	for i, s := range sent {
		writes[i] = *s.write
	}
	outcomes, err := coordinator.WriteStates(ctx, bt.states, mirror, writes)

	responses := make([]any, len(sent))
	for i, s := range sent {
		if outcomes[i] != nil {
			responses[i] = ownInput{incarnation: s.incarnation, in: outcomes[i]}
		}
	}
	return responses, err
}

// readStates returns a response for each read that has succeeded.
func (bt *batcher) readStates(ctx context.Context, mirror string, sent []stateRequest) ([]any, error) {
	reads := make([]coordinator.Read, len(sent))
	for i, s := range sent {
		reads[i] = s.read
	}
	results, err := coordinator.ReadStates(ctx, bt.states, mirror, reads)

	responses := make([]any, len(sent))
	for i, s := range sent {
		if r, ok := results[s.read.Partition]; ok {
			responses[i] = stateRead{
				incarnation: s.incarnation,
				number:      s.read.Number,
				state:       r.State,
				ticket:      r.Ticket,
			}
		}
	}
	return responses, err
}

// dequeue removes the first n requests without copying the others. An empty queue holds no memory.
func dequeue[T any](queue []T, n int) []T {
	if n == len(queue) {
		return nil
	}
	return queue[n:]
}

// onStatesDone passes the responses to the partitions, and schedules a retry for the requests without one.
func (bt *batcher) onStatesDone(c actor.Context, m statesDone) {
	q := bt.queueFor(m.key)
	var retries []stateRequest
	for i, s := range m.sent {
		if m.responses[i] == nil {
			retries = append(retries, s)
			continue
		}
		if s.write != nil {
			outputFaultPoint(fsm.PersistWrite{Write: *s.write}, "after")
		}
		c.ActorSystem().Root.Send(s.to, m.responses[i])
	}

	if len(retries) == 0 {
		q.busy = false
		q.delay = 0
		bt.sendQueuedStates(c, m.key)
		return
	}

	q.requests = append(retries, q.requests...)
	q.delay = nextBackoff(q.delay, m.err)
	bt.log.Warn("request to the mirror coordinator failed, retrying", zap.String(messages.FieldMirror, m.key.mirror),
		zap.Bool("write", m.key.write),
		zap.Int("partitions", len(retries)), zap.Duration("backoff", q.delay), zap.Error(m.err))
	actors.SendAfter(c, bt.clock, q.delay, retryBatch{key: m.key})
}

// nextBackoff doubles the delay up to a limit. The limit is lower while the mirror coordinator is
// moving or loading, because that condition ends soon and new partition leaders cannot proceed
// without the coordinator.
func nextBackoff(delay time.Duration, cause error) time.Duration {
	limit := backoffMax
	if errors.Is(cause, messages.ErrNotCoordinator) || errors.Is(cause, messages.ErrCoordinatorLoading) {
		limit = backoffMaxWhileMoving
	}
	return min(max(2*delay, backoffMin), limit)
}

var errIncompleteBumpResponse = errors.New("the controller's response is missing partitions")

// scheduleBumps delays the queued leader epoch bumps briefly, so that more can join the same
// request. Every request causes a cluster-wide metadata update, which costs about the same for one
// partition as for a thousand.
func (bt *batcher) scheduleBumps(c actor.Context, lingers int) {
	if bt.bumping || len(bt.bumps) == 0 {
		return
	}
	bt.bumping = true
	linger := bumpLinger
	if len(bt.bumps) >= bumpsBusy {
		linger = bumpLingerBusy
	}
	actors.SendAfter(c, bt.clock, linger, flushBumps{queued: len(bt.bumps), lingers: lingers + 1})
}

func (bt *batcher) sendQueuedBumps(c actor.Context) {
	if bt.bumping || len(bt.bumps) == 0 {
		return
	}

	n := min(len(bt.bumps), batchPartitionsMax)
	sent := append([]bumpRequest(nil), bt.bumps[:n]...)
	bt.bumps = dequeue(bt.bumps, n)
	bt.bumping = true
	bumps := make([]messages.EpochBump, len(sent))
	for i, b := range sent {
		bumps[i] = b.bump
	}

	root := c.ActorSystem().Root
	self := c.Self()
	ctx := bt.ctx
	bt.workers.Go(func() {
		ctx, cancel := context.WithTimeoutCause(ctx, bumpRequestTimeout, messages.ErrTimedOut)
		defer cancel()
		actors.FaultPoint("batcher", "bump", "before")
		errs, err := bt.bumper.Bump(ctx, bumps)
		actors.FaultPoint("batcher", "bump", "after")
		if err == nil && len(errs) != len(bumps) {
			err = fmt.Errorf("%w: %d of %d", errIncompleteBumpResponse, len(errs), len(bumps))
		}
		root.Send(self, bumpsDone{sent: sent, errs: errs, err: err})
	})
}
