package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/internal/clock"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Store is the controller's view of the metadata log. [metadata.Store] implements it.
type Store interface {
	Image() *metadata.Image
	AppendAll(ctx context.Context, changes []metadata.Change) ([]int64, error)
}

// Options configures a [Controller]. Node, ClusterID, Store, Live, Clock and Logger are required.
type Options struct {
	Node messages.NodeID
	// ClusterID is written to an empty metadata log to bootstrap the cluster. Otherwise it is
	// ignored.
	ClusterID string
	Store     Store
	// Claim, if set, makes this node the leader of the metadata partition in the given epoch. It
	// is called before the node writes the record that declares it the controller.
	Claim func(ctx context.Context, epoch int32) error
	// Live lists the nodes to which replicas may be assigned. It must not block.
	Live func() []messages.NodeID
	// Static holds the settings from the node's config file.
	Static map[string]string
	// Secrets encrypts sensitive values in the metadata log. If nil, they are stored in plaintext.
	Secrets *secrets.Ring
	// Peers is nil in a single-node cluster, where this node is always the controller.
	Peers *Peers

	// Number of concurrent commands above which Submit blocks, unless a failover needs the command; default 1000.
	CommandsMax   int
	SubmitTimeout time.Duration // limit for one Submit call; default 30 s
	AppendTimeout time.Duration // limit for one append to the metadata log; default 30 s
	RetryDelay    time.Duration // delay between attempts to become the controller; default 1 s

	Clock  clock.Clock
	Logger *zap.Logger
}

func (o Options) withDefaults() Options {
	o.CommandsMax = cmp.Or(o.CommandsMax, 1000)
	o.SubmitTimeout = cmp.Or(o.SubmitTimeout, 30*time.Second)
	o.AppendTimeout = cmp.Or(o.AppendTimeout, 30*time.Second)
	o.RetryDelay = cmp.Or(o.RetryDelay, time.Second)
	return o
}

// Peers provides controller election and command forwarding in a multi-node cluster. All fields
// are required. Only Remote and WaitFor may block.
type Peers struct {
	// Candidate reports whether this node may currently become or remain the controller.
	Candidate func() bool
	// Remote sends a command to the controller on another node.
	Remote func(ctx context.Context, node messages.NodeID, command messages.ForwardedCommand) messages.Outcome
	// WaitFor waits until this node has applied the metadata log up to the given offset.
	WaitFor func(ctx context.Context, offset int64) error
	// Reconcile returns a command that the active controller should run on its own initiative, such as
	// moving leaders, or nil. It is called every Interval.
	Reconcile func(*metadata.Image) messages.Command
	Interval  time.Duration
}

// Validate reports all invalid options.
func (o Options) Validate() error {
	var errs []error
	for _, c := range []struct {
		bad  bool
		what string
	}{
		{o.Node < 0, fmt.Sprintf("node id %d", o.Node)},
		{o.ClusterID == "", "no cluster id"},
		{o.Store == nil, "no store"},
		{o.Live == nil, "no list of live nodes"},
		{o.Clock == nil, "no clock"},
		{o.Logger == nil, "no logger"},
		{o.CommandsMax < 0, fmt.Sprintf("CommandsMax %d", o.CommandsMax)},
	} {
		if c.bad {
			errs = append(errs, fmt.Errorf("controller options: %s", c.what))
		}
	}
	return errors.Join(errs...)
}

// Controller is the handle of a node's controller actor. While the node is the active controller,
// the actor appends one atomic batch of metadata records per command. It is safe for concurrent
// use.
type Controller struct {
	opts  Options
	root  *actor.RootContext
	pid   *actor.PID
	newID func() messages.TopicID // returns a random id
	// credits is a semaphore that limits the commands in progress to CommandsMax.
	credits chan struct{}
	// forwarding is a semaphore that limits the commands in progress on another node to forwardsMax.
	forwarding chan struct{}
	closing    atomic.Bool
	closed     chan struct{} // closed when Close has finished
	claimed    chan struct{} // closed when this node first becomes the active controller
	jobs       atomic.Uint64 // numbers the appendJobs, so that they stay unique across actor restarts
}

var errControllerClosed = fmt.Errorf("%w: the controller is stopped", messages.ErrNotController)

// New starts the controller actor, which immediately tries to become the active controller. It
// runs until Close, even if ctx is canceled. Close the controller before the store.
func New(ctx context.Context, system *actor.ActorSystem, opts Options) (*Controller, error) {
	if err := opts.Validate(); err != nil {
		return nil, err
	}
	opts = opts.withDefaults()
	c := &Controller{
		opts: opts, root: system.Root, newID: messages.NewTopicID, forwarding: make(chan struct{}, forwardsMax),
		credits: make(chan struct{}, opts.CommandsMax), closed: make(chan struct{}), claimed: make(chan struct{}),
	}
	base := context.WithoutCancel(ctx)
	log := opts.Logger.Named("controller")
	pid, err := system.Root.SpawnNamed(actors.Props(opts.Clock, log, func() actor.Actor {
		return &controllerActor{c: c, log: log, base: func() context.Context { return base }}
	}), "controller")
	if err != nil {
		return nil, fmt.Errorf("spawn controller: %w", err)
	}
	c.pid = pid
	return c, nil
}

// WaitClaimed waits until this node has become controller for the first time.
func (c *Controller) WaitClaimed(ctx context.Context) error {
	select {
	case <-c.claimed:
		return nil
	case <-c.closed:
		return errControllerClosed
	case <-ctx.Done():
		return fmt.Errorf("wait to become controller: %w", context.Cause(ctx))
	}
}

// Submit runs a command on the active controller and returns once the result is durable and visible
// in this node's metadata. If the outcome's error wraps [messages.ErrTimedOut], the change may or
// may not have been made. The caller must not modify cmd afterwards.
func (c *Controller) Submit(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome {
	ctx, cancel := context.WithTimeoutCause(ctx, c.opts.SubmitTimeout,
		fmt.Errorf("%w: the controller did not respond within %s", messages.ErrTimedOut, c.opts.SubmitTimeout))
	defer cancel()
	if err := checkPatterns(cmd); err != nil {
		return failedOutcome(err)
	}
	switch {
	case c.opts.Peers == nil:
		return c.submitLocal(ctx, who, cmd)
	case c.opts.Store.Image().Controller() == c.opts.Node:
		return c.submitToActive(ctx, who, cmd)
	default:
		return c.withCredit(ctx, c.forwarding, cmd, func() messages.Outcome { return c.submitToActive(ctx, who, cmd) })
	}
}

// failedOutcome is the outcome of a command that has failed as a whole.
func failedOutcome(err error) messages.Outcome {
	return messages.Outcome{Err: err, Offset: messages.NoOffset}
}

// timedOut is the outcome of a command whose context has ended.
func timedOut(ctx context.Context) messages.Outcome {
	err := context.Cause(ctx)
	if !errors.Is(err, messages.ErrTimedOut) {
		err = fmt.Errorf("%w: %w", messages.ErrTimedOut, err)
	}
	return failedOutcome(err)
}

// withCredit calls run while it holds one of the credits. An urgent command needs none.
func (c *Controller) withCredit(
	ctx context.Context, credits chan struct{}, cmd messages.Command, run func() messages.Outcome,
) messages.Outcome {
	if isUrgent(cmd) {
		return run()
	}
	select {
	case credits <- struct{}{}:
		defer func() { <-credits }()
		return run()
	case <-ctx.Done():
		return timedOut(ctx)
	case <-c.closed:
		return failedOutcome(errControllerClosed)
	}
}

// submitLocal runs a command on this node's actor without forwarding it.
func (c *Controller) submitLocal(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome {
	if c.closing.Load() {
		return failedOutcome(errControllerClosed)
	}
	return c.withCredit(ctx, c.credits, cmd, func() messages.Outcome { return c.callActor(ctx, who, cmd) })
}

func (c *Controller) callActor(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome {
	reply := make(chan messages.Outcome, 1)
	c.root.Send(c.pid, &submission{cmd: cmd, who: who, abandoned: ctx.Done(), reply: reply})
	select {
	case out := <-reply:
		return out
	case <-ctx.Done():
		return timedOut(ctx)
	case <-c.closed:
		// Prefer the actor's own response if it sent one while stopping.
		select {
		case out := <-reply:
			return out
		default:
			return failedOutcome(errControllerClosed)
		}
	}
}

// Close stops the actor and waits for any append in flight. It is idempotent.
func (c *Controller) Close() error {
	if !c.closing.CompareAndSwap(false, true) {
		<-c.closed
		return nil
	}
	defer close(c.closed)
	if err := c.root.StopFuture(c.pid).Wait(); err != nil {
		return fmt.Errorf("stop controller: %w", err)
	}
	return nil
}
