package controller

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Messages to the controller actor.
type (
	// submission carries a command. Its reply channel is buffered and receives at most one
	// outcome.
	submission struct {
		cmd       messages.Command
		who       messages.Requester
		abandoned <-chan struct{} // closed when the caller stops waiting
		reply     chan<- messages.Outcome
	}
	// appendResult is the append worker's result for one appendJob.
	appendResult struct {
		job     uint64
		offsets []int64
		err     error
	}
	// retryClaim makes the actor try again to become the controller. It is sent RetryDelay after
	// an election attempt or an append has failed.
	retryClaim struct{ job uint64 }
	// electionTick is the periodic timer message that triggers onElectionTick in a multi-node
	// cluster.
	electionTick struct{}
)

// appendJob is one append to the metadata log.
type appendJob struct {
	number uint64
	// claim is 0 or a controller epoch. If it is set, this node first becomes the metadata log's
	// leader in that epoch.
	claim   int32
	changes []metadata.Change
}

// state is the controller actor's role. A failed election attempt or append leads back to
// stateStandby.
type state int8

const (
	stateStandby   state = iota + 1 // this node is not the controller
	stateClaiming                   // this node is trying to become the controller
	stateActive                     // this node is the controller, and no append is in flight
	stateAppending                  // this node is the controller, and an append is in flight
)

// controllerActor turns commands into metadata records, one command after another. Each command is
// validated against metadata that includes the records of all earlier commands. At most one append
// is in flight, and callers get their responses once that append has been applied.
type controllerActor struct {
	c    *Controller
	log  *zap.Logger
	base func() context.Context

	self *actor.PID
	jobs chan appendJob // passes one job at a time to the appendWorker
	// running returns the context of the workers, which stop cancels.
	running func() context.Context
	stop    context.CancelFunc
	// stopTick cancels the next electionTick. It is nil in a single-node cluster.
	stopTick func() bool
	workers  sync.WaitGroup

	state       state
	job         uint64 // number of the latest appendJob; results of earlier jobs are ignored
	epoch       int32  // epoch in which this node is, or is trying to become, the controller
	fencedEpoch int32  // latest controller epoch that this node tried to use but found already taken
	pending     []*submission
	deciding    *commandBatch // the batch that a worker is deciding, or nil
	inFlight    []pendingReply
}

// pendingReply is a command's result that is not sent to the caller until the append in flight has
// been applied.
type pendingReply struct {
	to      *submission
	outcome messages.Outcome
	change  int // index into the job's changes, or -1 if the command wrote nothing
}

// reencryptedSecrets reports whether the command re-encrypted secrets. One command handles only a
// limited number of secrets, so the caller must then check whether any are left.
func (r pendingReply) reencryptedSecrets() bool {
	_, ok := r.to.cmd.(messages.ResealSecrets)
	return ok && r.change >= 0
}

// Receive implements [actor.Actor].
func (a *controllerActor) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Started:
		a.start(c)
		a.tryBecomeController()
		a.scheduleElectionTick()
	case *actor.Stopping, *actor.Restarting:
		a.shutdown()
	case *submission:
		a.pending = append(a.pending, m)
		a.processPending()
	case *commandBatch:
		if m == a.deciding {
			a.onDecided(m)
		}
	case appendResult:
		if m.job == a.job && (a.state == stateClaiming || a.state == stateAppending) {
			a.onAppended(m)
		}
	case electionTick:
		a.onElectionTick()
		a.scheduleElectionTick()
	case retryClaim:
		if m.job == a.job && a.state == stateStandby {
			a.tryBecomeController()
		}
	}
}

func (a *controllerActor) start(c actor.Context) {
	a.self = c.Self()
	a.state = stateStandby
	ctx, stop := context.WithCancel(a.base())
	a.running = func() context.Context { return ctx }
	a.stop = stop
	a.jobs = make(chan appendJob, 1)
	w := appendWorker{
		store: a.c.opts.Store, claim: a.c.opts.Claim, timeout: a.c.opts.AppendTimeout,
		send: func(m appendResult) { a.c.root.Send(a.self, m) },
	}
	jobs := a.jobs
	a.workers.Go(func() { w.run(ctx, jobs) })
}

// shutdown stops the workers and fails all commands. Commands whose append is in flight get a
// timeout error, because that append may still succeed.
func (a *controllerActor) shutdown() {
	if a.stop == nil {
		return
	}
	a.stop()
	if a.stopTick != nil {
		a.stopTick()
	}
	close(a.jobs)
	a.workers.Wait() // does not block for long, because the workers' context is canceled
	a.stop = nil
	unknown := fmt.Errorf("%w: the controller stopped before the change was confirmed", messages.ErrTimedOut)
	for _, f := range a.inFlight {
		f.to.reply <- failedOutcome(unknown)
	}
	if a.deciding != nil {
		a.pending = append(a.pending, a.deciding.commands...)
	}
	for _, p := range a.pending {
		p.reply <- failedOutcome(errControllerClosed)
	}
	a.inFlight = nil
	a.deciding = nil
	a.pending = nil
}

func (a *controllerActor) startAppend(j appendJob) {
	a.job = a.c.jobs.Add(1)
	j.number = a.job
	a.jobs <- j // never blocks, because only one job is in flight
}

// tryBecomeController tries to become the controller in the next epoch, if this node is eligible.
func (a *controllerActor) tryBecomeController() {
	if o := a.c.opts.Peers; o != nil && !o.Candidate() {
		a.rejectPending()
		return
	}
	img := a.c.opts.Store.Image()
	epoch := max(img.ControllerEpoch(), a.fencedEpoch) + 1
	a.state = stateClaiming
	a.epoch = epoch
	a.startAppend(appendJob{claim: epoch, changes: []metadata.Change{{
		Records: claimRecords(img, a.c.opts.Node, a.c.opts.ClusterID, epoch), Claim: epoch,
		Requester: messages.Requester{Principal: fmt.Sprintf("User:node-%d", a.c.opts.Node)},
	}}})
}

// onAppended handles the result of an append. A failed append may still reach the log, so this
// node's metadata may be out of date afterwards. The actor therefore steps down and runs for
// controller again. The new election record comes after the failed append in the log, so the
// metadata is up to date once that record has been applied.
func (a *controllerActor) onAppended(m appendResult) {
	claiming := a.state == stateClaiming
	if m.err != nil {
		a.state = stateStandby
		a.failInFlight(m.err)
		// This node is no longer the controller. In a multi-node cluster, processPending therefore
		// rejects the queued commands, and their callers retry on another node.
		a.processPending()
		if claiming && errors.Is(m.err, messages.ErrFencedLeaderEpoch) {
			a.fencedEpoch = a.epoch
		}
		a.log.Warn("cannot write to the metadata log; this node will retry becoming the controller",
			zap.Bool("during_election", claiming), zap.Error(m.err))
		job := a.job
		a.c.opts.Clock.AfterFunc(a.c.opts.RetryDelay, func() { a.c.root.Send(a.self, retryClaim{job: job}) })
		return
	}
	a.state = stateActive
	if claiming {
		a.log.Info("this node is the controller", zap.Int32(messages.FieldEpoch, a.epoch))
		select {
		case <-a.c.claimed:
		default:
			close(a.c.claimed)
		}
	}
	if claiming || slices.ContainsFunc(a.inFlight, pendingReply.reencryptedSecrets) {
		a.queueReencryption()
	}
	last := a.c.opts.Store.Image().Offset()
	for _, f := range a.inFlight {
		f.outcome.Offset = last
		if f.change >= 0 {
			f.outcome.Offset = m.offsets[f.change]
		}
		f.to.reply <- f.outcome
		actors.FaultPoint("controller", "answer", "after")
	}
	a.inFlight = nil
	a.processPending()
}

func (a *controllerActor) failInFlight(err error) {
	switch {
	case errors.Is(err, metadata.ErrStale):
		err = fmt.Errorf("%w: another node has claimed the metadata log", messages.ErrNotController)
	case errors.Is(err, messages.ErrTimedOut), errors.Is(err, metadata.ErrMissed):
		// Include only err's text. If err were wrapped, a client could get ErrNotLeader and assume
		// that it refers to the client's topic instead of the metadata log.
		err = fmt.Errorf("%w: %s", messages.ErrTimedOut, err.Error())
	case errors.Is(err, messages.ErrNotLeader): // the append was rejected, so a retry is safe
		err = fmt.Errorf("%w: %w", messages.ErrNotController, err)
	default:
		err = fmt.Errorf("%w: %w", messages.ErrStorage, err)
	}
	for _, f := range a.inFlight {
		f.to.reply <- failedOutcome(err)
	}
	a.inFlight = nil
}

// appendWorker performs the actor's blocking appends.
type appendWorker struct {
	store   Store
	claim   func(ctx context.Context, epoch int32) error
	timeout time.Duration
	send    func(appendResult)
}

// run executes append jobs until the jobs channel is closed or ctx is canceled.
func (w appendWorker) run(ctx context.Context, jobs <-chan appendJob) {
	for j := range jobs {
		if ctx.Err() != nil {
			return
		}
		offsets, err := w.append(ctx, j)
		w.send(appendResult{job: j.number, offsets: offsets, err: err})
	}
}

func (w appendWorker) append(ctx context.Context, j appendJob) ([]int64, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, w.timeout,
		fmt.Errorf("%w: metadata log not written within %s", messages.ErrTimedOut, w.timeout))
	defer cancel()
	if j.claim > 0 && w.claim != nil {
		actors.FaultPoint("controller", "claim", "before")
		if err := w.claim(ctx, j.claim); err != nil {
			return nil, fmt.Errorf("claim the metadata log: %w", err)
		}
		actors.FaultPoint("controller", "claim", "after")
	}
	actors.FaultPoint("controller", "append", "before")
	defer actors.FaultPoint("controller", "append", "after")
	return w.store.AppendAll(ctx, j.changes)
}
