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

// EpochBumper asks the controller for higher leader epochs (BumpLeaderEpochs over
// the bus): one error per bump in order, or an error for all.
type EpochBumper interface {
	Bump(ctx context.Context, bumps []messages.EpochBump) ([]error, error)
}

// Limits and delays of the keeper.
const (
	keeperBatchMax    = 2000 // partitions in one request
	keeperDelayFirst  = 100 * time.Millisecond
	keeperDelayMax    = 5 * time.Second
	keeperDelayMoving = 500 * time.Millisecond // while the coordinator moves or loads
	keeperTimeout     = 10 * time.Second       // of one request: above the coordinator's own
	keeperBumpTimeout = 15 * time.Second
	keeperBumpGather  = 5 * time.Millisecond
)

// Messages to the keeper. dead tells it that nobody waits any more.
type (
	keeperWrite struct {
		write fsm.Write
		life  int64
		to    *actor.PID
		dead  *atomic.Bool
	}
	keeperRead struct {
		mirror string
		read   coordinator.Read
		life   int64
		to     *actor.PID
		dead   *atomic.Bool
	}
	// keeperBump is answered on reply, which has room for it.
	keeperBump struct {
		bump  messages.EpochBump
		reply chan<- error
	}
	keeperWritten struct {
		mirror   string
		sent     []keeperWrite
		outcomes []fsm.Input
		err      error
	}
	keeperHasRead struct {
		mirror  string
		sent    []keeperRead
		results map[messages.TopicPartition]coordinator.ReadResult
		err     error
	}
	keeperBumped struct {
		sent []keeperBump
		errs []error
		err  error
	}
	keeperBumpNow struct{}
	keeperAgain   struct {
		mirror string
		write  bool
	}
)

// keeper gathers what the partitions of a node ask of coordinators and of the
// controller: one request per mirror and kind is on its way at a time, and what is
// asked meanwhile goes into the next one. So 10,000 partitions that stop at once
// cost a few requests per step. A request is repeated until the coordinator
// answers for good (states.md, "Writing a state" rule 5).
type keeper struct {
	states  coordinator.Client
	bumper  EpochBumper
	clock   clock.Clock
	log     *zap.Logger
	helpers *sync.WaitGroup

	ctx     context.Context //nolint:containedctx // canceled when the actor stops
	cancel  context.CancelFunc
	mirrors map[string]*keeperQueue
	bumps   []keeperBump
	bumping bool
}

type keeperQueue struct {
	writes               []keeperWrite
	reads                []keeperRead
	writing, reading     bool // on the way, or waiting to be repeated
	writeDelay, readWait time.Duration
}

// Receive handles one message; it never waits.
func (k *keeper) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Stopping, *actor.Restarting:
		k.cancel()
	case keeperWrite:
		q := k.queue(m.write.Mirror)
		q.writes = append(q.writes, m)
		k.nextWrite(c, m.write.Mirror)
	case keeperRead:
		q := k.queue(m.mirror)
		q.reads = append(q.reads, m)
		k.nextRead(c, m.mirror)
	case keeperBump:
		k.bumps = append(k.bumps, m)
		k.gatherBumps(c)
	case keeperBumpNow:
		k.bumping = false
		k.nextBump(c)
	case keeperWritten:
		k.written(c, m)
	case keeperHasRead:
		k.hasRead(c, m)
	case keeperBumped:
		k.bumping = false
		for i, b := range m.sent {
			err := m.err
			if err == nil {
				err = m.errs[i]
			}
			b.reply <- err
		}
		k.gatherBumps(c)
	case keeperAgain:
		if m.write {
			k.queue(m.mirror).writing = false
			k.nextWrite(c, m.mirror)
		} else {
			k.queue(m.mirror).reading = false
			k.nextRead(c, m.mirror)
		}
	}
}

func (k *keeper) queue(mirror string) *keeperQueue {
	q := k.mirrors[mirror]
	if q == nil {
		q = &keeperQueue{}
		k.mirrors[mirror] = q
	}
	return q
}

func (k *keeper) nextWrite(c actor.Context, mirror string) {
	q := k.queue(mirror)
	if q.writing {
		return
	}
	var sent []keeperWrite
	n := 0
	for ; n < len(q.writes) && len(sent) < keeperBatchMax; n++ {
		if !q.writes[n].dead.Load() {
			sent = append(sent, q.writes[n])
		}
	}
	q.writes = append(q.writes[:0:0], q.writes[n:]...)
	if len(sent) == 0 {
		k.forget(mirror)
		return
	}
	q.writing = true
	root, self, ctx := c.ActorSystem().Root, c.Self(), k.ctx
	k.helpers.Go(func() {
		ctx, cancel := context.WithTimeoutCause(ctx, keeperTimeout, messages.ErrTimedOut)
		defer cancel()
		writes := make([]fsm.Write, len(sent))
		for i, s := range sent {
			writes[i] = s.write
		}
		outcomes, err := coordinator.WriteStates(ctx, k.states, mirror, writes)
		root.Send(self, keeperWritten{mirror: mirror, sent: sent, outcomes: outcomes, err: err})
	})
}

func (k *keeper) forget(mirror string) {
	if q := k.mirrors[mirror]; q != nil && !q.writing && !q.reading && len(q.writes) == 0 && len(q.reads) == 0 {
		delete(k.mirrors, mirror)
	}
}

// written answers those that are through and repeats the others.
func (k *keeper) written(c actor.Context, m keeperWritten) {
	q := k.queue(m.mirror)
	var again []keeperWrite
	for i, s := range m.sent {
		in := m.outcomes[i]
		if in == nil {
			again = append(again, s)
			continue
		}
		reachedOutput(fsm.PersistWrite{Write: s.write}, "after")
		c.ActorSystem().Root.Send(s.to, partitionInput{life: s.life, in: in})
	}
	if len(again) == 0 {
		q.writing, q.writeDelay = false, 0
		k.nextWrite(c, m.mirror)
		return
	}
	q.writes = append(again, q.writes...)
	q.writeDelay = keeperDelay(q.writeDelay, m.err)
	k.repeat(c, keeperAgain{mirror: m.mirror, write: true}, q.writeDelay, len(again), m.err)
}

// keeperDelay follows delay. A coordinator that moves is there again soon, and every
// partition that just got a leader waits for it.
func keeperDelay(delay time.Duration, why error) time.Duration {
	most := keeperDelayMax
	if errors.Is(why, messages.ErrNotCoordinator) || errors.Is(why, messages.ErrCoordinatorLoading) {
		most = keeperDelayMoving
	}
	return min(max(2*delay, keeperDelayFirst), most)
}

func (k *keeper) repeat(c actor.Context, m keeperAgain, delay time.Duration, n int, why error) {
	k.log.Warn("mirror states: coordinator is asked again", zap.String(messages.FieldMirror, m.mirror), zap.Bool("write", m.write),
		zap.Int("partitions", n), zap.Duration("backoff", delay), zap.Error(why))
	actors.SendAfter(c, k.clock, delay, m)
}

func (k *keeper) nextRead(c actor.Context, mirror string) {
	q := k.queue(mirror)
	if q.reading {
		return
	}
	var sent []keeperRead
	n := 0
	for ; n < len(q.reads) && len(sent) < keeperBatchMax; n++ {
		if !q.reads[n].dead.Load() {
			sent = append(sent, q.reads[n])
		}
	}
	q.reads = append(q.reads[:0:0], q.reads[n:]...)
	if len(sent) == 0 {
		k.forget(mirror)
		return
	}
	q.reading = true
	root, self, ctx := c.ActorSystem().Root, c.Self(), k.ctx
	k.helpers.Go(func() {
		ctx, cancel := context.WithTimeoutCause(ctx, keeperTimeout, messages.ErrTimedOut)
		defer cancel()
		reads := make([]coordinator.Read, len(sent))
		for i, s := range sent {
			reads[i] = s.read
		}
		results, err := coordinator.ReadStates(ctx, k.states, mirror, reads)
		root.Send(self, keeperHasRead{mirror: mirror, sent: sent, results: results, err: err})
	})
}

func (k *keeper) hasRead(c actor.Context, m keeperHasRead) {
	q := k.queue(m.mirror)
	var again []keeperRead
	for _, s := range m.sent {
		answer, ok := m.results[s.read.Partition]
		if !ok {
			again = append(again, s)
			continue
		}
		c.ActorSystem().Root.Send(s.to, partitionRead{life: s.life, number: s.read.Number, state: answer.State, ticket: answer.Ticket})
	}
	if len(again) == 0 {
		q.reading, q.readWait = false, 0
		k.nextRead(c, m.mirror)
		return
	}
	q.reads = append(again, q.reads...)
	q.readWait = keeperDelay(q.readWait, m.err)
	k.repeat(c, keeperAgain{mirror: m.mirror}, q.readWait, len(again), m.err)
}

var errNoBumpAnswer = errors.New("the controller left partitions out of its answer")

// gatherBumps waits a little for more: every request makes a new image, and an
// image with one partition costs as much as one with a thousand.
func (k *keeper) gatherBumps(c actor.Context) {
	if k.bumping || len(k.bumps) == 0 {
		return
	}
	k.bumping = true
	actors.SendAfter(c, k.clock, keeperBumpGather, keeperBumpNow{})
}

func (k *keeper) nextBump(c actor.Context) {
	if k.bumping || len(k.bumps) == 0 {
		return
	}
	n := min(len(k.bumps), keeperBatchMax)
	sent := append([]keeperBump(nil), k.bumps[:n]...)
	k.bumps = append(k.bumps[:0:0], k.bumps[n:]...)
	k.bumping = true
	bumps := make([]messages.EpochBump, len(sent))
	for i, b := range sent {
		bumps[i] = b.bump
	}
	root, self, ctx := c.ActorSystem().Root, c.Self(), k.ctx
	k.helpers.Go(func() {
		ctx, cancel := context.WithTimeoutCause(ctx, keeperBumpTimeout, messages.ErrTimedOut)
		defer cancel()
		actors.FaultPoint("keeper", "bump", "before")
		errs, err := k.bumper.Bump(ctx, bumps)
		actors.FaultPoint("keeper", "bump", "after")
		if err == nil && len(errs) != len(bumps) {
			err = fmt.Errorf("%w: %d of %d", errNoBumpAnswer, len(errs), len(bumps))
		}
		root.Send(self, keeperBumped{sent: sent, errs: errs, err: err})
	})
}
