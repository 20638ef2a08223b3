package handback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/fetch"
	"kagami/fetch/target"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// pollInterval is how often the local partitions' offsets are read. The target's brokers can fetch
	// a new record only after the next such read.
	pollInterval = 100 * time.Millisecond
	// parallelReads limits the partitions that are verified at once. parallelTails limits the
	// partitions whose records are fetched from the target and quarantined at once.
	parallelReads, parallelTails = 8, 4
)

// targetView is the target's metadata. [target.Metadata] implements it.
type targetView interface {
	Follow(ctx context.Context, changed func())
	Status() (offset int64, _ error)
	CurrentAt(time.Time) bool
	Brokers() map[int32]target.Broker
	Topic(name string) (target.Topic, bool)
	TopicName(messages.TopicID) string
	Partition(messages.TopicPartition) (target.Partition, bool)
	Partitions(match func(target.Partition) bool) []target.Partition
	Strays() []string
	GroupConfigs() fetch.Settings
}

// run holds what the actors, workers and listener of one handback share on the controller's node.
// Its fields do not change after startRun, except where noted.
type run struct {
	*Service
	mirror, id string
	guest      messages.Guest
	log        *zap.Logger
	parts      map[messages.TopicPartition]*progress
	stored     *metadata.Handback // the state at the start of the run

	sealed     map[string]string // the stored form of settings, or an earlier one
	settings   target.Settings
	cluster    *target.Cluster
	controller *target.Controller
	view       targetView
	started    time.Time
	logs       *Logs
	feed       *feed // set instead of parts for a standing target

	store    batcher[messages.HandbackChange, struct{}]
	inspect  batcher[inspectRequest, inspection]
	settle   batcher[settleRequest, settled]
	follow   batcher[target.LogEnd, struct{}]
	elect    batcher[messages.TopicPartition, struct{}]
	reassign batcher[target.Assignment, struct{}]
	alterISR batcher[target.ISRChange, struct{}]
	abort    batcher[[]int64, struct{}]

	readSlots, tailSlots chan struct{}

	session atomic.Pointer[session] // nil while the guest is not running
	problem atomic.Pointer[string]  // the last error of the job's step
	// undecided holds the differences for which a request to finish last had to wait.
	undecided atomic.Pointer[comparison]

	job     *actor.PID
	phase   messages.HandbackPhase // the last phase that the actors were told; only the supervisor accesses it
	cancel  context.CancelFunc
	workers sync.WaitGroup
}

// progress is the state of a partition that is not persisted.
type progress struct {
	local     atomic.Pointer[localOffsets] // nil until the local leader has reported the offsets
	hosts     sync.Map                     // the latest fetch (a position) of each target broker, by ID
	waiting   atomic.Pointer[string]       // the last error of the partition's step
	needsHelp atomic.Bool                  // that error is a blockage
	readErr   atomic.Pointer[string]       // why the last read for a target broker failed
	pollErr   atomic.Pointer[string]       // why local is out of date
	// verified is the offset below which the target's records have been compared with the local ones.
	// verifiedAt is the time, in Unix nanoseconds, at which verified was last known to be the local log
	// end.
	verified, verifiedAt atomic.Int64
	// littleLeft is set if one read was enough to verify the records that had arrived since the previous
	// verification. With many partitions on a slow link, verifiedAt is never recent for all at once.
	littleLeft atomic.Bool
}

// noteStep stores the result of the partition's last step for the status.
func (p *progress) noteStep(err error) {
	setText(&p.waiting, reportable(err))
	p.needsHelp.Store(errors.As(err, &blockage{}))
}

func text(p *atomic.Pointer[string]) string {
	if s := p.Load(); s != nil {
		return *s
	}
	return ""
}

// describe returns an error's text for the operator. It replaces "source" with "target", because the
// errors of package fetch call every remote cluster the source.
func describe(err error) string {
	return strings.NewReplacer("the source", "the target", " source broker", " broker", " to source ", " to ", "\n", "; ").Replace(err.Error())
}

func setText(p *atomic.Pointer[string], err error) {
	if err == nil {
		p.Store(nil)
	} else {
		p.Store(new(describe(err)))
	}
}

// startRun continues a handback on this node. If its settings are unusable, the run only reports
// that problem.
func (s *Service) startRun(ctx context.Context, h *metadata.Handback) *run {
	r := &run{
		Service: s, mirror: h.Mirror, id: h.ID, guest: h.Guest, stored: h, phase: h.Phase, started: s.Clock.Now(),
		log: s.Log.With(zap.String(messages.FieldMirror, h.Mirror)), parts: map[messages.TopicPartition]*progress{},
		readSlots: make(chan struct{}, parallelReads), tailSlots: make(chan struct{}, parallelTails),
	}
	r.logs, r.sealed = newLogs(r), s.sealedSettings(h.Mirror)
	poll := r.pollLocal
	if h.Standing {
		r.feed = newFeed(r)
		poll = r.feed.poll
	} else {
		for tp := range h.Partitions {
			r.parts[tp] = &progress{}
		}
	}
	ctx, r.cancel = context.WithCancel(ctx)
	if err := r.connect(ctx); err != nil {
		r.log.Error("cannot continue the handback", zap.Error(err))
		setText(&r.problem, err)
		return r
	}
	r.log.Info("running the handback on this node", zap.String("phase", string(h.Phase)), zap.String("target", h.Target), zap.Int32("guest_broker_id", h.Guest.BrokerID))
	r.startBatchers(ctx)
	r.workers.Go(func() { r.view.Follow(ctx, r.logs.notify) })
	r.workers.Go(func() { poll(ctx) })
	if h.Standing {
		r.workers.Go(func() { r.feed.verify(ctx) })
	}
	r.job = s.System.Root.SpawnPrefix(actors.Props(s.Clock, r.log, func() actor.Actor { return newJobActor(ctx, r) }), "handback")
	return r
}

func (r *run) connect(ctx context.Context) (err error) {
	if r.settings, err = r.Service.settings(r.mirror, nil); err != nil {
		return err
	}
	if r.controller, err = target.NewController(r.handback().Controllers, r.settings.Controller); err != nil {
		return err
	}
	if r.cluster, err = target.NewCluster(ctx, r.settings.Brokers, r.log); err != nil {
		return err
	}
	r.cluster.Guest = r.guest.BrokerID
	r.view = target.NewMetadata(r.controller, r.Clock, topicNames(r.stored.Topics), r.guest.BrokerID)
	if r.stored.Standing {
		r.view = target.NewClusterMetadata(r.controller, r.Clock, r.stored.TargetClusterID)
	}
	return nil
}

func topicNames(topics []messages.HandbackTopic) []string {
	names := make([]string, len(topics))
	for i, t := range topics {
		names[i] = t.Name
	}
	return names
}

func (r *run) startBatchers(ctx context.Context) {
	r.store = startErrorBatcher(ctx, r, r.storePartitions)
	r.inspect = startBatcher(ctx, r, func(ctx context.Context, in []inspectRequest) []result[inspection] {
		return r.inspectAll(ctx, r.settings.Brokers, in)
	})
	r.settle = startBatcher(ctx, r, func(ctx context.Context, in []settleRequest) []result[settled] {
		return onLeaders(ctx, r.Service, settleCall, nil, in)
	})
	r.abort = startErrorBatcher(ctx, r, func(ctx context.Context, producers [][]int64) []error {
		_, err := onCoordinators(ctx, r.Service, abortTxnsCall, messages.TransactionStateTopic, slices.Concat(producers...))
		return slices.Repeat([]error{err}, len(producers))
	})
	r.follow = startErrorBatcher(ctx, r, func(ctx context.Context, ends []target.LogEnd) []error {
		return r.cluster.Follow(ctx, r.registration(), ends)
	})
	r.alterISR = startErrorBatcher(ctx, r, func(ctx context.Context, changes []target.ISRChange) []error {
		return r.controller.AlterISR(ctx, r.registration(), changes)
	})
	r.elect = startErrorBatcher(ctx, r, r.controller.ElectPreferred)
	r.reassign = startErrorBatcher(ctx, r, r.controller.Reassign)
}

// stop ends the run and waits for its actors and workers.
func (r *run) stop() {
	r.cancel()
	if r.job == nil {
		return
	}
	_ = r.System.Root.StopFuture(r.job).Wait() // the actors never block
	r.workers.Wait()
	r.controller.Close()
	r.cluster.Close()
}

// notePhase tells the actors if the handback's phase has changed.
func (r *run) notePhase(phase messages.HandbackPhase) {
	if phase != r.phase && r.job != nil {
		r.phase = phase
		r.System.Root.Send(r.job, phaseChanged{})
	}
}

// handback returns the stored state of the handback that r runs. If a newer handback has replaced it,
// the result has the phase ABORTED, so that r's actors do no further work.
func (r *run) handback() *metadata.Handback {
	if h := r.Store.Image().Handback(r.mirror); h != nil && h.ID == r.id {
		return h
	}
	ended := *r.stored
	ended.Phase = messages.HandbackAborted
	return &ended
}

func (r *run) change(ctx context.Context, c messages.ChangeHandback) messages.Outcome {
	c.Mirror, c.ID = r.mirror, r.id
	return r.submit(ctx, messages.NodeRequester(r.Node, "handback"), c)
}

// storePartitions returns one error per change.
func (r *run) storePartitions(ctx context.Context, changes []messages.HandbackChange) []error {
	out := r.change(ctx, messages.ChangeHandback{Partitions: changes})
	errs := slices.Repeat([]error{out.Err}, len(changes))
	for i, item := range out.Items {
		errs[i] = cmp.Or(out.Err, item.Err)
	}
	return errs
}

// checkView returns an error unless the run has read the target's metadata log and is following it.
func (r *run) checkView() error {
	if _, err := r.view.Status(); err != nil {
		return fmt.Errorf("cannot reach the target's active controller: %w", err)
	}
	switch {
	case r.view.CurrentAt(r.started):
		return nil
	case r.Clock.Now().Sub(r.started) < viewAgeMax:
		return errPending
	default:
		return errors.New("still reading the target's metadata log")
	}
}

// pollLocal keeps the local offsets of all partitions up to date.
func (r *run) pollLocal(ctx context.Context) {
	tps := slices.Collect(maps.Keys(r.parts))
	requests := make([]partitionRequest, len(tps))
	for i, tp := range tps {
		requests[i] = partitionRequest{tp}
	}
	for ctx.Err() == nil {
		bounded, cancel := context.WithTimeoutCause(ctx, statusTimeout, messages.ErrTimedOut)
		for i, res := range onLeaders(bounded, r.Service, offsetsCall, nil, requests) {
			if res.err == nil {
				r.parts[tps[i]].local.Store(&res.value)
			} else {
				res.err = fmt.Errorf("the partition is unavailable on this cluster: %w", res.err)
			}
			setText(&r.parts[tps[i]].pollErr, res.err)
		}
		cancel()
		r.logs.notify()
		_ = r.Clock.Sleep(ctx, pollInterval) // the loop condition checks ctx
	}
}

// addProgress adds the state that exists only in memory, such as current offsets and errors, to a
// report of the stored state.
func (r *run) addProgress(report *messages.HandbackReport) {
	report.Node, report.Problem = r.Node, text(&r.problem)
	if r.job == nil {
		return
	}
	if r.feed != nil {
		report.Problem = r.feed.problem()
	}
	if s := r.session.Load(); s != nil {
		report.GuestAddress, report.Problem = s.address, cmp.Or(report.Problem, text(&s.problem))
	}
	if strays := r.view.Strays(); len(strays) > 0 {
		report.Problem = cmp.Or(report.Problem, describeStrays(strays, r.guest.BrokerID))
	}
	if c := r.undecided.Load(); c != nil && report.Phase == messages.HandbackVerifying && maps.Equal(c.decisions, report.Decisions) {
		report.Differences = c.open
	}
	r.addPartitionProgress(report)
}

func (r *run) addPartitionProgress(report *messages.HandbackReport) {
	for i := range report.Partitions {
		p := &report.Partitions[i]
		part := r.parts[p.TopicPartition()]
		if local := part.local.Load(); local != nil {
			p.LocalStart, p.LocalEnd = local.Start, local.End
		}
		var unreadable string
		if p.State != messages.PartitionAborting && !p.State.Ended() {
			unreadable = cmp.Or(text(&part.pollErr), text(&part.readErr))
		}
		p.Copied, p.Waiting = r.copied(p.HandbackPartition), cmp.Or(unreadable, text(&part.waiting))
		if report.Problem == "" && p.Waiting != "" && (unreadable != "" || part.needsHelp.Load()) {
			report.Problem = fmt.Sprintf("%s: %s", p.TopicPartition(), p.Waiting)
		}
	}
}

func describeStrays(partitions []string, guest int32) string {
	return fmt.Sprintf("the target has assigned partitions of other topics to the guest, broker %d, which does not serve them; reassign them: %s", guest, shortList(partitions))
}

// shortList joins the first few names.
func shortList(names []string) string { return listAtMost(names, 5) }

func listAtMost(names []string, shown int) string {
	if len(names) > shown {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:shown], ", "), len(names)-shown)
	}
	return strings.Join(names, ", ")
}

// acquire takes a slot of a semaphore.
func acquire(ctx context.Context, slots chan struct{}) (release func(), _ error) {
	select {
	case slots <- struct{}{}:
		return func() { <-slots }, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}
