package target

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/guest"
	"kagami/cluster/replica"
	"kagami/fetch/kraft"
	"kagami/fsm/feed"
	"kagami/fsm/plan"
	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// actionTimeout limits each action, so that a broker that hangs is tried again.
const actionTimeout = 10 * time.Second

// run holds what the actor, the workers and the guest's connections of one feed share on the controller's node.
type run struct {
	node    *guest.Service
	job     *mirrorJob
	log     *zap.Logger
	first   *metadata.Target  // the target as it was at the start of the run
	sealed  map[string]string // the stored form of the settings
	broken  error             // why the settings are unusable; only the fields above are set then
	started time.Time

	conn     guest.Connection
	view     *kraft.Metadata
	broker   *guest.Broker
	throttle guest.Throttle
	pace     pace
	early    earlyGroups
	workers  sync.WaitGroup
	stop     func()

	surveyDue chan struct{}

	mu     sync.Mutex
	feed   *feed.Feed
	status feed.Status
	seen   observations
}

// observations is what the workers have found out besides the two views. Its values are replaced and never modified.
type observations struct {
	policy         *guest.Policy // nil until it has been read
	policyErr      error
	findings       plan.Findings // of the latest survey
	surveyed       bool
	transactional  []string
	users          []protection.Finding
	compared       comparison          // of a return
	acls           *protection.Standby // only the fields about ACLs are set; nil until they have been read
	standby        *protection.Standby
	standbyVersion int // counts the changes of standby

	doubt string // see [protection.Target]
	// resurveyRequests counts the calls of resurveyCall, and resurveyed those that came before the latest survey.
	resurveyRequests, resurveyed int
}

// startRun connects to the target and runs the feed until the result's stop is called. It sets broken instead if the
// settings are unusable.
func (s *Service) startRun(ctx context.Context, t *metadata.Target, sealed map[string]string) *run {
	r := &run{
		node:      s.node,
		log:       s.node.Log.Named("target").With(zap.String(messages.FieldMirror, t.Mirror)),
		first:     t,
		sealed:    sealed,
		started:   s.node.Clock.Now(),
		stop:      func() {},
		surveyDue: make(chan struct{}, 1),
		feed:      feed.New(),
	}
	r.job = &mirrorJob{run: r, mirrors: s.config.Mirrors}
	r.conn, r.broken = r.node.Connect(ctx, t.Target)
	if r.broken != nil {
		r.log.Error("cannot feed the target", zap.Error(r.broken))
		return r
	}

	r.log.Info("running the guest on this node", zap.String("target", t.Address),
		zap.Int32("guest_broker_id", t.Guest.BrokerID))
	r.view = kraft.NewClusterMetadata(r.conn.Controller, r.node.Clock, t.ClusterID)
	r.broker = r.node.NewBroker(guest.BrokerConfig{
		Identity:    t.Guest,
		ClusterID:   t.ClusterID,
		Directory:   t.ID,
		Connection:  r.conn,
		View:        r.view,
		Partitions:  r,
		MayRegister: r.mayRegister,
		Log:         r.log,
	})

	viewCtx, cancelView := context.WithCancel(context.WithoutCancel(ctx))
	var follower sync.WaitGroup
	follower.Go(func() { r.view.Follow(viewCtx, func() {}) })

	ctx, cancel := context.WithCancel(ctx)
	r.workers.Go(func() { r.conn.Cluster.UseRunningBrokers(ctx, r.view) })
	r.workers.Go(func() { r.watchPolicy(ctx) })
	r.workers.Go(func() { r.repeatSurvey(ctx) })
	r.workers.Go(func() { r.watchOutages(ctx) })
	r.workers.Go(func() { r.pollLogs(ctx) })
	kind := "return"
	if t.Return == nil {
		kind = "target"
		r.workers.Go(func() { r.watchMembers(ctx) }) // a return has feed.CheckReturn instead
	}

	execute := func(action feed.Action) { r.execute(ctx, action) }
	props := actors.Props(r.node.Clock, r.log, func() actor.Actor { return &feedActor{run: r, execute: execute} })
	pid := s.config.System.Root.SpawnPrefix(props, actors.Name(kind, t.Mirror))
	r.stop = func() {
		cancel()
		_ = s.config.System.Root.StopFuture(pid).Wait() // the actor never blocks
		r.workers.Wait()
		r.broker.Close(func() {
			cancelView()
			follower.Wait()
			r.conn.Close()
		})
	}
	return r
}

func (r *run) mayRegister() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.feed.MayRegister(r.node.Clock.Now())
}

func (r *run) stored() *metadata.Target { return r.job.Stored(r.node.Store.Image()) }

func (r *run) observations() observations {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.seen
}

func (r *run) observe(change func(*observations)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change(&r.seen)
}

// Messages that the actor receives.
type (
	// decisionDue is a timer message. It is outdated if its time differs from the actor's dueAt.
	decisionDue struct{ at time.Time }
	actionDone  struct{ action feed.Action }
)

// feedActor makes the decisions of one feed, and starts their actions.
type feedActor struct {
	run     *run
	execute func(feed.Action)
	dueAt   time.Time
}

// Receive implements actor.Actor.
func (a *feedActor) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Started:
		a.decide(c)
	case decisionDue:
		if m.at.Equal(a.dueAt) {
			a.decide(c)
		}
	case actionDone:
		a.run.mu.Lock()
		urgent := a.run.feed.Done(m.action, a.run.node.Clock.Now())
		a.run.mu.Unlock()
		if urgent && !a.run.pace.isIdle(a.run.node.Clock.Now()) {
			a.schedule(c, decideDelay)
		}
	}
}

// schedule makes the next decision due after at most delay.
func (a *feedActor) schedule(c actor.Context, delay time.Duration) {
	if at := a.run.node.Clock.Now().Add(delay); a.dueAt.IsZero() || at.Before(a.dueAt) {
		a.dueAt = at
		actors.SendAfter(c, a.run.node.Clock, delay, decisionDue{at})
	}
}

func (a *feedActor) decide(c actor.Context) {
	r := a.run
	a.dueAt = time.Time{}
	in := r.input()
	a.schedule(c, r.pace.interval(in.Now))
	d, before := r.decide(in)
	r.pace.awaitsCopy.Store(d.AwaitsCopy)
	if !d.Steady {
		r.pace.noteActivity(in.Now)
	}

	r.broker.SetUnfenced(d.Unfenced)
	if d.Serves {
		r.broker.Notify()
	}
	f, isStalled := protection.Find(d.Status.Findings, protection.KindTargetStalled)
	_, wasStalled := protection.Find(before.Findings, protection.KindTargetStalled)
	if isStalled && !wasStalled {
		r.log.Warn("the target is not being fed", zap.Stringer("reason", f))
	}

	root := c.ActorSystem().Root
	self := c.Self()
	for _, action := range d.Actions {
		r.workers.Go(func() {
			a.execute(action)
			root.Send(self, actionDone{action})
		})
	}
}

// decide makes one decision, and also returns the status before it.
func (r *run) decide(in feed.Input) (d feed.Decision, before feed.Status) {
	r.mu.Lock()
	defer r.mu.Unlock()
	d = r.feed.Decide(in)
	before = r.status
	r.status = d.Status
	return d, before
}

func (r *run) input() feed.Input {
	image := r.node.Store.Image()
	state := r.broker.State()
	in := feed.Input{Now: r.node.Clock.Now(), Stored: r.job.Stored(image), Guest: feed.Guest(state)}
	in.Topics, in.Unready = r.job.Topics(image)
	if policy := r.job.policy; policy != nil {
		in.DefaultReplicas = policy.DefaultReplicas()
	}
	in.View, in.ViewAt = r.view.Snapshot()
	switch _, err := r.view.Status(); {
	case err != nil && in.Now.Sub(in.ViewAt) > feed.ViewAgeMax:
		in.Unready = fmt.Errorf("cannot reach the target's active controller: %w", err)
	case in.ViewAt.Before(r.started):
		in.Unready = errors.New("still reading the target's metadata log")
	}
	return in
}

func (s *Service) describeLog(
	_ context.Context, r *replica.Replica, _ *kraft.Cluster, req guest.PartitionRequest,
) (feed.LocalLog, error) {
	// Read before the log end, so that the log has everything up to this time.
	completeAt := s.config.Mirrors.CompleteAt(req.TopicPartition)
	state := r.State()
	return feed.LocalLog{
		Start:      s.config.Mirrors.LogStart(req.TopicPartition, state),
		End:        state.End,
		Generation: state.Generation,
		Writable:   !state.ReadOnly,
		CompleteAt: completeAt,
	}, nil
}

// ReadLogs asks the leaders of partitions on this cluster, and returns the results in order.
func ReadLogs(
	ctx context.Context, node *guest.Service, partitions []messages.TopicPartition,
) []guest.Result[feed.LocalLog] {
	requests := make([]guest.PartitionRequest, len(partitions))
	for i, tp := range partitions {
		requests[i].TopicPartition = tp
	}
	results := guest.OnLeaders(ctx, node, logsCall, nil, requests)
	for i, res := range results {
		if res.Err != nil {
			results[i].Err = fmt.Errorf("the partition is unavailable on this cluster: %w", res.Err)
		}
	}
	return results
}

// pollLogs gives the feed the local logs until ctx ends.
func (r *run) pollLogs(ctx context.Context) {
	for logs := (&feed.Logs{}); ctx.Err() == nil; {
		bounded, cancel := context.WithTimeoutCause(ctx, guest.StatusTimeout, messages.ErrTimedOut)
		before := logs
		logs = r.job.ReadLogs(bounded, before)
		cancel()
		r.mu.Lock()
		r.feed.SetLogs(logs)
		r.mu.Unlock()
		changed := r.pace.noteLogs(before, logs)
		// Always wake the fetches while a throttle is set, because nothing else tells them that they may continue.
		if r.stored().ThrottleBytes > 0 || changed {
			r.broker.Notify()
		}
		_ = r.node.Clock.Sleep(ctx, r.pace.interval(r.node.Clock.Now())) // the loop condition checks ctx
	}
}
