package target

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	"kagami/actors"
	"kagami/actors/guest"
	"kagami/cluster/bus"
	"kagami/fsm/cut"
	"kagami/fsm/feed"
	"kagami/fsm/protection"
	"kagami/internal/wakeup"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// superviseInterval is how often a node with an unfinished target checks whether it is the controller.
const superviseInterval = 200 * time.Millisecond

// The requests that nodes send each other for a target. syncedCall, syncsCall and standbyCall take the mirror's name,
// and the others that take a string take the target's ID.
const (
	logsCall      guest.LeaderCall[guest.PartitionRequest, feed.LocalLog] = "target.logs"
	syncedCall    bus.Method[string, []string]                            = "target.synced-topics"
	syncsCall     bus.Method[string, feed.Syncs]                          = "target.syncs"
	newsCall      bus.Method[string, news]                                = "target.news"
	standbyCall   bus.Method[string, *protection.Standby]                 = "target.standby"
	reportCall    bus.Method[string, messages.TargetReport]               = "target.report"
	ownTopicsCall bus.Method[string, []string]                            = "target.own-topics"
	hostCountCall bus.Method[string, int]                                 = "target.host-count"
)

// Config holds what a Service needs from the node. All fields are required.
type Config struct {
	Guests       *guest.Service
	System       *actors.System
	Mirrors      Mirrors
	Transactions Transactions
	// Targets is kept up to date by the service.
	Targets *Targets
}

// Mirrors is what this node knows about the copying from the sources.
type Mirrors struct {
	// PointEnds returns where the partitions of a mirror's consistent point end.
	PointEnds func(ctx context.Context, mirror string) (cut.Ends, error)
	// CompleteAt returns the Unix time in milliseconds before which a partition that this node leads has all of the
	// source's records, or 0.
	CompleteAt func(messages.TopicPartition) int64
	// LogStart returns the offset from which a target gets a log that this node leads.
	LogStart func(messages.TopicPartition, persistence.ReplicaState) int64
	// CopiedEnds returns where the mirrored records of a mirror's stopped topics end, by topic and partition.
	CopiedEnds func(
		ctx context.Context, mirror string, topics []*metadata.Topic,
	) (map[string][]messages.CopiedEnd, error)
	// LastEpochs returns this cluster's last mirror epochs of a stopped topic.
	LastEpochs func(context.Context, *metadata.Topic) (messages.Epochs, error)
	// OffsetsAt returns when a mirror that this node coordinates read the group offsets that are in effect, or zero.
	OffsetsAt func(mirror string) time.Time
	// OffsetsCurrent reports whether this node has copied a topic's group offsets since that topic caught up.
	OffsetsCurrent func(*metadata.Topic) bool
	// Report returns nil unless this node coordinates the mirror.
	Report func(mirror string) *protection.Report
	// Resync makes a mirror's coordinator check the source again soon.
	Resync func(mirror string)
	// Stops returns the progress at the stop for the partitions of a mirror's topics that have finished their stop.
	Stops func(context.Context, string, []*metadata.Topic) (map[messages.TopicPartition]messages.Progress, error)
	// OnOldSource returns the stopped topics that the source still serves, if this node coordinates the mirror.
	OnOldSource func(mirror string) map[string]bool
	// PlanUndo returns the start that undoes the stop of a mirror's topics, unless the source cannot take them back.
	PlanUndo func(context.Context, string, []*metadata.Topic) (messages.StartMirrorTopics, error)
}

// Service handles the requests about targets, and runs them. It is safe for concurrent use.
type Service struct {
	config  Config
	node    *guest.Service
	wake    chan struct{}
	closers []func()
	undoing sync.Mutex // keeps a repeated undo from overtaking the one whose client has gone away

	mu   sync.Mutex
	runs map[string]*run // by the target's ID; only supervise replaces the map
}

// New starts a service, which runs until Close even if ctx is cancelled.
func New(ctx context.Context, c Config) (*Service, error) {
	s := &Service{config: c, node: c.Guests, wake: make(chan struct{}, 1)}
	stop, err := s.node.Bus.Handle(
		logsCall.Route(guest.AsLeader(s.node, s.describeLog)),
		syncedCall.Route(s.listSyncedTopics),
		syncsCall.Route(s.describeSyncs),
		settleCall.Route(guest.AsLeader(s.node, settle)),
		sourceKindCall.Route(s.localSourceKind),
		outageCall.Route(s.localOutage),
		pendingCall.Route(guest.WhenApplied(s.node, s.node.Groups.PendingProducers)),
		abortTxnsCall.Route(guest.WhenApplied(s.node, s.abortTransactions)),
		writtenCall.Route(guest.AsLeader(s.node, isWritten)),
		hostStartsCall.Route(s.localHostStarts),
		resurveyCall.Route(s.requestSurvey),
		planSwitchoverCall.Route(guest.WhenApplied(s.node, s.localSwitchoverPlan)),
		newsCall.Route(s.localNews),
		standbyCall.Route(s.localStandby),
		reportCall.Route(s.localReport),
		ownTopicsCall.Route(s.localOwnTopics),
		hostCountCall.Route(s.localHostCount),
	)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var workers sync.WaitGroup
	workers.Go(func() { s.supervise(ctx) })
	workers.Go(func() { s.watch(ctx) })
	workers.Go(func() { s.watchUnwritten(ctx) })
	workers.Go(func() { s.watchEnded(ctx) })
	workers.Go(func() { s.watchPromotions(ctx) })

	unsubscribe := s.node.Store.Subscribe(func(d metadata.Delta) {
		if d.Targets || d.Old.Offset() < 0 {
			wakeup.Send(s.wake)
		}
	})
	s.closers = []func(){stop, cancel, workers.Wait, unsubscribe}
	wakeup.Send(s.wake)
	return s, nil
}

// Close stops the targets on this node. They continue on the next controller.
func (s *Service) Close() {
	for _, stop := range s.closers {
		stop()
	}
	s.closers = nil
}

// running returns the targets that have not ended.
func running(image *metadata.Image) (targets []*metadata.Target) {
	for _, m := range image.Mirrors() {
		for _, t := range image.Targets(m.Name) {
			if t.Runs() {
				targets = append(targets, t)
			}
		}
	}
	return targets
}

// supervise runs the unfinished targets while this node is the controller.
func (s *Service) supervise(ctx context.Context) {
	stopTimer := func() bool { return false }
	for wakeup.Receive(ctx, s.wake) {
		stopTimer()
		image := s.node.Store.Image()
		wanted := running(image)
		if len(wanted) > 0 {
			stopTimer = s.node.Clock.AfterFunc(superviseInterval, func() { wakeup.Send(s.wake) })
		}
		if !s.node.IsController() {
			wanted = nil
		}
		s.reconcile(ctx, image, wanted)
	}
	stopTimer()
	s.reconcile(ctx, nil, nil)
}

// reconcile starts and stops runs so that exactly the wanted targets run. It also restarts a run whose settings have
// been replaced.
func (s *Service) reconcile(ctx context.Context, image *metadata.Image, wanted []*metadata.Target) {
	runs := map[string]*run{}
	for _, t := range wanted {
		if r := s.runs[t.ID]; r != nil && maps.Equal(r.sealed, image.Mirror(t.Mirror).Settings(t.Return != nil)) {
			runs[t.ID] = r
		}
	}

	for id, r := range s.runs {
		if runs[id] == nil {
			r.stop()
		}
	}

	for _, t := range wanted {
		if runs[t.ID] == nil {
			runs[t.ID] = s.startRun(ctx, t, image.Mirror(t.Mirror).Settings(t.Return != nil))
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.runs = runs
}

// runOf returns the run of a mirror's standing target on this node.
func (s *Service) runOf(mirror string) (*run, error) {
	return s.runByID(cmp.Or(s.node.Store.Image().Target(mirror), &metadata.Target{}).ID)
}

func (s *Service) runByID(id string) (*run, error) {
	s.mu.Lock()
	r := s.runs[id]
	s.mu.Unlock()
	switch {
	case r == nil:
		return nil, fmt.Errorf("node %d does not run the guest yet", s.node.Node)
	case r.broken != nil:
		return nil, fmt.Errorf("node %d cannot run the guest: %w", s.node.Node, r.broken)
	}
	return r, nil
}

// Handle carries out an operator's request. It returns once the request is stored, and the work continues in the
// background. Errors wrap messages.ErrUnknownMirror, ErrResourceNotFound if the mirror has no target, ErrInvalidRequest
// or ErrInvalidConfig.
func (s *Service) Handle(
	ctx context.Context, who messages.Requester, req messages.TargetRequest,
) (none messages.TargetReport, _ error) {
	image := s.node.Store.Image()
	switch {
	case image.Mirror(req.Mirror) == nil:
		return none, fmt.Errorf("%w: %q", messages.ErrUnknownMirror, req.Mirror)
	case *cmp.Or(req.ThrottleBytes, new(int64)) < 0 || req.ReplicationFactor < 0:
		return none, fmt.Errorf("%w: the throttle and the replication factor must not be negative",
			messages.ErrInvalidRequest)
	case req.Action == messages.TargetPlan, req.Action == messages.TargetAdd:
		return s.planOrAdd(ctx, who, req)
	}

	if err := checkAction(req); err != nil {
		return none, err
	}

	t := image.Target(req.Mirror)
	isReturn := req.Return || advancesReturn(req.Action) || req.Action == messages.TargetPlanSwitchover
	if isReturn || (t == nil && req.Action == messages.TargetReclaim) {
		t = image.Return(req.Mirror)
	}
	switch {
	case req.Action == messages.TargetUndo, req.Action == messages.TargetPlanUndo:
		return s.undo(ctx, who, req)
	case t == nil && isReturn:
		return none, fmt.Errorf("%w: mirror %s has no return", messages.ErrResourceNotFound, req.Mirror)
	case t == nil:
		return none, fmt.Errorf("%w: mirror %s has no target", messages.ErrResourceNotFound, req.Mirror)
	case req.Action == messages.TargetPlanSwitchover:
		return s.planSwitchover(ctx, t), nil
	}

	cmd, err := commandFor(t, req)
	if cmd != nil {
		err = s.node.Apply(ctx, who, cmd).Err
	}
	if err != nil {
		return none, err
	}
	return s.reportOf(ctx, t.Target), nil
}

func advancesReturn(action messages.TargetAction) bool {
	return action == messages.TargetReadBack || action == messages.TargetSwitchover
}

// commandFor returns the command that carries out a request, or nil if nothing has to change.
func commandFor(t *metadata.Target, req messages.TargetRequest) (messages.Command, error) {
	change := messages.ChangeTarget{Mirror: t.Mirror, ID: t.ID}
	switch remove := req.Action == messages.TargetRemove; {
	case req.Action == messages.TargetReclaim:
		return messages.ReclaimTopics{Mirror: t.Mirror, Topics: req.Topics}, nil
	case advancesReturn(req.Action) && t.IsFenced():
		return nil, nil //nolint:nilnil // nothing has to change
	case advancesReturn(req.Action) && !t.Feeds():
		return nil, fmt.Errorf("%w: the return was removed; start a new one with kagami reverse",
			messages.ErrInvalidRequest)
	case advancesReturn(req.Action):
		change.Return = &messages.ReturnChange{ReadBack: true, SwitchOver: req.Action == messages.TargetSwitchover}
	case remove && req.Force && !t.Phase.Ended():
		change.Phase = messages.TargetRemoved
		change.Abandon = true
	case remove && t.Feeds():
		change.Phase = messages.TargetRemoving
	default:
		return nil, nil //nolint:nilnil // nothing has to change
	}
	return change, nil
}

// report describes a mirror's standing target.
func (s *Service) report(ctx context.Context, mirror string) messages.TargetReport {
	return s.reportOf(ctx, cmp.Or(s.node.Store.Image().Target(mirror), &metadata.Target{}).Target)
}

// reportOf describes the present state of a target. Only the controller's node knows the progress of a running one.
func (s *Service) reportOf(ctx context.Context, target messages.Target) messages.TargetReport {
	const leftoversShown = 1000
	image := s.node.Store.Image()
	t := cmp.Or(metadata.FindTarget(image, target.Mirror, target.ID), &metadata.Target{Target: target})
	report := messages.TargetReport{Node: messages.NoNode}
	if !t.Phase.Ended() {
		bounded, cancel := context.WithTimeoutCause(ctx, guest.StatusTimeout, messages.ErrTimedOut)
		defer cancel()
		if live, err := guest.CallNode(bounded, s.node, reportCall, image.Controller(), t.ID); err == nil {
			report = live
		} else {
			report.Problem = err.Error()
		}
	}

	report.Target = t.Target
	if t.Return != nil {
		addStoredPartitions(&report, image, t)
		return report
	}

	addMissingRecords(report.Partitions, image)
	if t.Phase == messages.TargetRemoving || t.Abandoned {
		for _, item := range feed.Leftovers(t) {
			report.Leftovers = append(report.Leftovers, item.String())
		}
		if more := len(report.Leftovers) - leftoversShown; more > 0 {
			report.Leftovers = append(report.Leftovers[:leftoversShown], fmt.Sprintf("%d more", more))
		}
	}
	return report
}

// localReport returns the part of a report that exists only in memory.
func (s *Service) localReport(ctx context.Context, id string) (messages.TargetReport, error) {
	r, err := s.runByID(id)
	// The supervisor starts a new target shortly after it is stored.
	deadline := s.node.Clock.Now().Add(time.Second)
	for err != nil && s.node.Clock.Now().Before(deadline) {
		if s.node.Clock.Sleep(ctx, decideDelay) != nil {
			break
		}
		r, err = s.runByID(id)
	}
	if err != nil {
		return messages.TargetReport{}, err
	}

	report := messages.TargetReport{Node: s.node.Node, GuestAddress: r.broker.State().Address}
	r.mu.Lock()
	defer r.mu.Unlock()
	status := r.seen.addTo(r.status, r.stored())
	report.Problem = status.Problem
	report.Stuck = status.Stuck
	report.At = s.node.Clock.Now().UnixMilli()
	report.Partitions = r.feed.Progress(r.first.Guest.BrokerID)
	if t := r.stored(); t.Return != nil {
		addCopies(&report, status.Return, r.seen, t)
	}
	return report, nil
}
