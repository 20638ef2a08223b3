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
	writeRequest struct {
		write       fsm.Write
		incarnation int64
		to          *actor.PID
		abandoned   *atomic.Bool
	}
	readRequest struct {
		mirror      string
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
	writesDone struct {
		mirror   string
		sent     []writeRequest
		outcomes []fsm.Input
		err      error
	}
	readsDone struct {
		mirror  string
		sent    []readRequest
		results map[messages.TopicPartition]coordinator.ReadResult
		err     error
	}
	bumpsDone struct {
		sent []bumpRequest
		errs []error
		err  error
	}
	// flushBumps has the number of bumps that were queued when it was scheduled, and how often they had waited.
	flushBumps struct{ queued, lingers int }
	retryBatch struct {
		mirror string
		write  bool
	}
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
	mirrors map[string]*mirrorQueue
	bumps   []bumpRequest
	bumping bool
}

type mirrorQueue struct {
	writes                []writeRequest
	reads                 []readRequest
	writing, reading      bool // set while a write or read request is in flight or waiting to be retried
	writeDelay, readDelay time.Duration
}

// Receive implements [actor.Actor].
func (bt *batcher) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Stopping, *actor.Restarting:
		bt.cancel()
	case writeRequest:
		q := bt.queueFor(m.write.Mirror)
		q.writes = append(q.writes, m)
		bt.sendQueuedWrites(c, m.write.Mirror)
	case readRequest:
		q := bt.queueFor(m.mirror)
		q.reads = append(q.reads, m)
		bt.sendQueuedReads(c, m.mirror)
	case bumpRequest:
		bt.bumps = append(bt.bumps, m)
		bt.scheduleBumps(c, 0)
	case flushBumps:
		bt.bumping = false
		if len(bt.bumps) > m.queued && len(bt.bumps) < batchPartitionsMax && m.lingers < bumpLingersMax {
			bt.scheduleBumps(c, m.lingers)
		}
		bt.sendQueuedBumps(c)
	case writesDone:
		bt.onWritesDone(c, m)
	case readsDone:
		bt.onReadsDone(c, m)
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
		if m.write {
			bt.queueFor(m.mirror).writing = false
			bt.sendQueuedWrites(c, m.mirror)
		} else {
			bt.queueFor(m.mirror).reading = false
			bt.sendQueuedReads(c, m.mirror)
		}
	}
}

func (bt *batcher) queueFor(mirror string) *mirrorQueue {
	q := bt.mirrors[mirror]
	if q == nil {
		q = &mirrorQueue{}
		bt.mirrors[mirror] = q
	}
	return q
}

func (bt *batcher) sendQueuedWrites(c actor.Context, mirror string) {
	q := bt.queueFor(mirror)
	if q.writing {
		return
	}

	var sent []writeRequest
	n := 0
	for ; n < len(q.writes) && len(sent) < batchPartitionsMax; n++ {
		if !q.writes[n].abandoned.Load() {
			sent = append(sent, q.writes[n])
		}
	}

	q.writes = dequeue(q.writes, n)
	if len(sent) == 0 {
		bt.dropIfEmpty(mirror)
		return
	}

	q.writing = true
	root := c.ActorSystem().Root
	self := c.Self()
	ctx := bt.ctx
	bt.workers.Go(func() {
		ctx, cancel := context.WithTimeoutCause(ctx, stateRequestTimeout, messages.ErrTimedOut)
		defer cancel()
		writes := make([]fsm.Write, len(sent))
		for i, s := range sent {
			writes[i] = s.write
		}
		outcomes, err := coordinator.WriteStates(ctx, bt.states, mirror, writes)
		root.Send(self, writesDone{mirror: mirror, sent: sent, outcomes: outcomes, err: err})
	})
}

// dequeue removes the first n requests without copying the others. An empty queue holds no memory.
func dequeue[T any](queue []T, n int) []T {
	if n == len(queue) {
		return nil
	}
	return queue[n:]
}

func (bt *batcher) dropIfEmpty(mirror string) {
	q := bt.mirrors[mirror]
	if q == nil || q.writing || q.reading {
		return
	}
	if len(q.writes) == 0 && len(q.reads) == 0 {
		delete(bt.mirrors, mirror)
	}
}

// onWritesDone tells the partitions which state writes the coordinator accepted or permanently
// rejected, and schedules a retry for the remaining writes.
func (bt *batcher) onWritesDone(c actor.Context, m writesDone) {
	q := bt.queueFor(m.mirror)
	var retries []writeRequest
	for i, s := range m.sent {
		in := m.outcomes[i]
		if in == nil {
			retries = append(retries, s)
			continue
		}
		outputFaultPoint(fsm.PersistWrite{Write: s.write}, "after")
		c.ActorSystem().Root.Send(s.to, ownInput{incarnation: s.incarnation, in: in})
	}

	if len(retries) == 0 {
		q.writing = false
		q.writeDelay = 0
		bt.sendQueuedWrites(c, m.mirror)
		return
	}

	q.writes = append(retries, q.writes...)
	q.writeDelay = nextBackoff(q.writeDelay, m.err)
	bt.scheduleRetry(c, retryBatch{mirror: m.mirror, write: true}, q.writeDelay, len(retries), m.err)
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

func (bt *batcher) scheduleRetry(c actor.Context, m retryBatch, delay time.Duration, n int, cause error) {
	bt.log.Warn("request to the mirror coordinator failed, retrying", zap.String(messages.FieldMirror, m.mirror),
		zap.Bool("write", m.write),
		zap.Int("partitions", n), zap.Duration("backoff", delay), zap.Error(cause))
	actors.SendAfter(c, bt.clock, delay, m)
}

func (bt *batcher) sendQueuedReads(c actor.Context, mirror string) {
	q := bt.queueFor(mirror)
	if q.reading {
		return
	}

	var sent []readRequest
	n := 0
	for ; n < len(q.reads) && len(sent) < batchPartitionsMax; n++ {
		if !q.reads[n].abandoned.Load() {
			sent = append(sent, q.reads[n])
		}
	}

	q.reads = dequeue(q.reads, n)
	if len(sent) == 0 {
		bt.dropIfEmpty(mirror)
		return
	}

	q.reading = true
	root := c.ActorSystem().Root
	self := c.Self()
	ctx := bt.ctx
	bt.workers.Go(func() {
		ctx, cancel := context.WithTimeoutCause(ctx, stateRequestTimeout, messages.ErrTimedOut)
		defer cancel()
		reads := make([]coordinator.Read, len(sent))
		for i, s := range sent {
			reads[i] = s.read
		}
		results, err := coordinator.ReadStates(ctx, bt.states, mirror, reads)
		root.Send(self, readsDone{mirror: mirror, sent: sent, results: results, err: err})
	})
}

func (bt *batcher) onReadsDone(c actor.Context, m readsDone) {
	q := bt.queueFor(m.mirror)
	var retries []readRequest
	for _, s := range m.sent {
		response, ok := m.results[s.read.Partition]
		if !ok {
			retries = append(retries, s)
			continue
		}
		c.ActorSystem().Root.Send(s.to, stateRead{
			incarnation: s.incarnation,
			number:      s.read.Number,
			state:       response.State,
			ticket:      response.Ticket,
		})
	}

	if len(retries) == 0 {
		q.reading = false
		q.readDelay = 0
		bt.sendQueuedReads(c, m.mirror)
		return
	}

	q.reads = append(retries, q.reads...)
	q.readDelay = nextBackoff(q.readDelay, m.err)
	bt.scheduleRetry(c, retryBatch{mirror: m.mirror}, q.readDelay, len(retries), m.err)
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
