package handback

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/cluster/bus"
	"kagami/cluster/peer"
	"kagami/cluster/replica"
	"kagami/fetch/target"
	"kagami/fsm/cut"
	"kagami/fsm/handback"
	"kagami/internal/clock"
	"kagami/internal/security/secrets"
	"kagami/internal/wakeup"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/messages/txns"
	"kagami/persistence/metadata"
	"kagami/persistence/quarantine"
)

const (
	// superviseInterval is how often a node with an unfinished handback checks whether it is the
	// controller.
	superviseInterval = 200 * time.Millisecond
	planTimeout       = 2 * time.Minute
	// callTimeout limits a request to this cluster's controller or to another node.
	callTimeout   = 15 * time.Second
	statusTimeout = 3 * time.Second
)

// Config holds a Service's interfaces to the rest of the node. All fields but Secrets and Peers are required.
type Config struct {
	Node     messages.NodeID
	System   *actors.System
	Bus      *bus.Bus
	Peers    *peer.Transport // nil in a single-node cluster
	Store    Store
	Replicas *replica.Replicas
	Secrets  *secrets.Ring
	// IsController reports whether this node is the controller and can reach a majority.
	IsController func() bool
	Submit       func(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome
	IsLive       func(messages.NodeID) bool
	// LastMirrorEpochs returns this cluster's last mirror epochs of a stopped topic.
	LastMirrorEpochs func(context.Context, *metadata.Topic) (messages.Epochs, error)
	// PointEnds returns where the partitions of a mirror's consistent point end.
	PointEnds func(ctx context.Context, mirror string) (cut.Ends, error)
	// CompleteAt returns the Unix time in milliseconds before which a partition that this node leads has all of the
	// source's records, or 0.
	CompleteAt func(messages.TopicPartition) int64
	// Targets is kept up to date by the service.
	Targets *Targets
	// NodeConfigs returns this node's static and dynamic settings.
	NodeConfigs func() map[string]string

	Quarantine *quarantine.Store
	// TempDir holds records fetched from the target until they are quarantined. It must be on the
	// quarantine's file system. The service deletes its contents at startup.
	TempDir string

	Groups       Groups
	Shares       Shares
	Transactions Transactions
	// Listen starts the Kafka server from which the target's brokers fetch.
	Listen func(context.Context, messages.Guest, target.ListenerSettings, *Logs) (Listener, error)

	Clock clock.Clock
	Log   *zap.Logger
}

// Store is this node's copy of the metadata log.
type Store interface {
	Image() *metadata.Image
	Subscribe(func(metadata.Delta)) (cancel func())
	WaitFor(ctx context.Context, offset int64) error
}

// Groups is this node's group coordinator.
type Groups interface {
	List(context.Context) ([]groups.Listed, error)
	Handle(ctx context.Context, abandoned <-chan struct{}, req groups.Request) groups.Response
}

// Shares is this node's share coordinator.
type Shares interface {
	DescribeOffsets(ctx context.Context, group string) (*groups.LookupShareResponse, map[groups.ShareKey]groups.ShareState, error)
}

// Transactions is this node's transaction coordinator.
type Transactions interface {
	List(context.Context) ([]txns.Listed, error)
	Handle(context.Context, txns.Request) txns.Response
}

// Listener is the running Kafka server from which the target's brokers fetch.
type Listener struct {
	Endpoints []target.Endpoint // advertised to the target, beginning with the inter-broker listener
	Close     func()
}

// Service handles handback requests and runs handbacks. It is safe for concurrent use.
type Service struct {
	Config
	// runs holds the handbacks that this node runs, by mirror name. Only supervise replaces the map.
	runs      atomic.Pointer[map[string]*run]
	lingering sync.Map // the functions that close the listeners of guests that have left
	wake      chan struct{}
	closers   []func()
}

// New starts a service, which runs until Close even if ctx is cancelled.
func New(ctx context.Context, c Config) (*Service, error) {
	c.Log = c.Log.Named("handback")
	s := &Service{Config: c, wake: make(chan struct{}, 1)}
	s.runs.Store(&map[string]*run{})
	if err := s.serveCalls(); err != nil {
		s.Close()
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var supervisor sync.WaitGroup
	supervisor.Go(func() { s.supervise(ctx) })
	supervisor.Go(func() { s.watchTargets(ctx) })
	s.closers = append(s.closers, cancel, supervisor.Wait, s.stopLingering, c.Store.Subscribe(func(d metadata.Delta) {
		if d.Handbacks || d.Old.Offset() < 0 {
			s.wakeSupervisor()
		}
	}))
	s.wakeSupervisor()
	return s, nil
}

// Close stops the handbacks on this node. They continue on the next controller.
func (s *Service) Close() {
	for _, stop := range s.closers {
		stop()
	}
	s.closers = nil
}

func (s *Service) wakeSupervisor() { wakeup.Send(s.wake) }

// supervise runs the unfinished handbacks while this node is the controller.
func (s *Service) supervise(ctx context.Context) {
	stopTimer := func() bool { return false }
	for ctx.Err() == nil {
		select {
		case <-s.wake:
		case <-ctx.Done():
		}
		stopTimer()
		wanted := map[string]*metadata.Handback{}
		for _, h := range s.Store.Image().Handbacks() {
			if !h.Phase.Ended() {
				wanted[h.Mirror] = h
			}
		}
		if len(wanted) > 0 && ctx.Err() == nil {
			stopTimer = s.Clock.AfterFunc(superviseInterval, s.wakeSupervisor)
		}
		if ctx.Err() != nil || !s.IsController() {
			clear(wanted)
		}
		s.reconcileRuns(ctx, wanted)
	}
	s.reconcileRuns(ctx, nil)
}

func (s *Service) reconcileRuns(ctx context.Context, wanted map[string]*metadata.Handback) {
	runs := map[string]*run{}
	for mirror, r := range *s.runs.Load() {
		if h := wanted[mirror]; h != nil && h.ID == r.id && !r.hasOldSettings() {
			runs[mirror] = r
			r.notePhase(h.Phase)
		} else {
			r.stop()
		}
	}
	for mirror, h := range wanted {
		if runs[mirror] == nil {
			runs[mirror] = s.startRun(ctx, h)
		}
	}
	s.runs.Store(&runs)
}

// hasOldSettings reports whether a standing target's settings have been replaced. They are deleted when it ends.
func (r *run) hasOldSettings() bool {
	stored := r.sealedSettings(r.mirror)
	return r.feed != nil && len(stored) > 0 && !maps.Equal(r.sealed, stored)
}

func (s *Service) sealedSettings(mirror string) map[string]string {
	return cmp.Or(s.Store.Image().Mirror(mirror), &metadata.Mirror{}).HandbackSettings
}

// Handle carries out an operator's request. Start, finish and abort return once the request is
// stored, and the work continues in the background. Errors wrap messages.ErrUnknownMirror,
// ErrResourceNotFound if the mirror has no handback, ErrInvalidRequest or ErrInvalidConfig.
func (s *Service) Handle(ctx context.Context, who messages.Requester, req messages.HandbackRequest) (messages.HandbackReport, error) {
	image := s.Store.Image()
	if image.Mirror(req.Mirror) == nil {
		return messages.HandbackReport{}, fmt.Errorf("%w: %q", messages.ErrUnknownMirror, req.Mirror)
	}
	if req.ThrottleBytes < 0 || req.ReplicationFactor < 0 {
		return messages.HandbackReport{}, fmt.Errorf("%w: the throttle and the replication factor must not be negative", messages.ErrInvalidRequest)
	}
	if err := checkDecisions(req.Decisions); err != nil {
		return messages.HandbackReport{}, err
	}
	h, starts := image.Handback(req.Mirror), req.Action == messages.HandbackPlan || req.Action == messages.HandbackStart
	switch {
	case starts && req.Standing && h != nil && h.Feeds():
		return s.replaceSettings(ctx, who, h, req)
	case starts:
		return s.planAndStart(ctx, who, req)
	case req.Standing && (h == nil || !h.Standing):
		return messages.HandbackReport{}, fmt.Errorf("%w: mirror %s has no target", messages.ErrResourceNotFound, req.Mirror)
	case !req.Standing && (h == nil || h.Standing):
		return messages.HandbackReport{}, fmt.Errorf("%w: mirror %s has no handback; see kagami handback plan", messages.ErrResourceNotFound, req.Mirror)
	case h.Standing && (req.Action == messages.HandbackFinish || req.Action == messages.HandbackDecide):
		return messages.HandbackReport{}, fmt.Errorf("%w: topics move to a target with kagami switchover or kagami failover", messages.ErrInvalidRequest)
	}
	change, err := requestedChange(h, req)
	if err == nil && change != nil {
		change.Mirror, change.ID = h.Mirror, h.ID
		err = s.submit(ctx, who, *change).Err
	}
	if err != nil {
		return messages.HandbackReport{}, err
	}
	return s.status(ctx, req.Mirror)
}

// requestedChange returns the command that carries out a request, or nil if nothing has to change.
func requestedChange(h *metadata.Handback, req messages.HandbackRequest) (*messages.ChangeHandback, error) {
	refuse := func(format string, args ...any) (*messages.ChangeHandback, error) {
		return nil, fmt.Errorf("%w: %s", messages.ErrInvalidRequest, fmt.Sprintf(format, args...))
	}
	aborted := h.Phase == messages.HandbackAborting || h.Phase == messages.HandbackAborted
	finish, abort := req.Action == messages.HandbackFinish, req.Action == messages.HandbackAbort
	switch {
	case req.Action == messages.HandbackThrottle:
		return &messages.ChangeHandback{ThrottleBytes: &req.ThrottleBytes}, nil
	case req.Action == messages.HandbackDecide && !slices.Contains([]messages.HandbackPhase{messages.HandbackPreparing, messages.HandbackCopying, messages.HandbackVerifying}, h.Phase):
		return refuse("the handback is %s, so it takes no further decisions", h.Phase)
	case req.Action == messages.HandbackDecide:
		return &messages.ChangeHandback{Decisions: req.Decisions}, nil
	case finish && aborted:
		return refuse("the handback was aborted; start a new one")
	case finish && h.Phase == messages.HandbackPreparing:
		return refuse("the handback is still preparing the target; see kagami handback status")
	case finish && h.Phase == messages.HandbackCopying:
		if err := firstFailure(h); err != nil {
			return refuse("%s", err)
		}
		return &messages.ChangeHandback{Event: handback.Finish}, nil
	case abort && h.Phase == messages.HandbackFinished:
		return refuse("the handback has finished and the target is writable; to move the topics here again, use kagami switchover")
	case abort && req.Force && !h.Phase.Ended():
		return &messages.ChangeHandback{Event: handback.Abandon}, nil
	case abort && !aborted:
		return &messages.ChangeHandback{Event: handback.Abort}, nil
	case finish, abort, req.Action == messages.HandbackStatus:
		return nil, nil
	default:
		return refuse("unknown handback action %q", req.Action)
	}
}

// firstFailure returns an error if a partition has failed.
func firstFailure(h *metadata.Handback) error {
	var first error
	for tp, p := range h.Partitions {
		if p.State != messages.PartitionFailed {
			continue
		}
		if err := fmt.Errorf("partition %s has failed: %s; abort the handback and start a new one", tp, p.Error); first == nil || err.Error() < first.Error() {
			first = err
		}
	}
	return first
}

// submit sends a command to the controller and waits until this node has applied it.
func (s *Service) submit(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome {
	ctx, cancel := context.WithTimeoutCause(ctx, callTimeout, messages.ErrTimedOut)
	defer cancel()
	out := s.Submit(ctx, who, cmd)
	if out.Err == nil && out.Offset > 0 {
		out.Err = s.Store.WaitFor(ctx, out.Offset)
	}
	return out
}

func (s *Service) planAndStart(ctx context.Context, who messages.Requester, req messages.HandbackRequest) (messages.HandbackReport, error) {
	report, settings, err := s.plan(ctx, req)
	if err != nil || req.Action == messages.HandbackPlan {
		return report, err
	}
	report.RefuseMirrored()
	if len(report.Refusals) > 0 || len(report.Risks) > 0 && !req.AcceptRisks {
		return report, nil
	}
	cmd := messages.StartHandback{Handback: report.Handback, Settings: settings}
	cmd.Handback.ID, cmd.Handback.Principal, cmd.Handback.Notes = messages.NewTopicID().String(), who.Principal, nil
	if req.Standing {
		cmd.Handback.Topics = nil // the feed adds them like any later topic
	}
	for _, p := range report.Partitions {
		cmd.Partitions = append(cmd.Partitions, p.HandbackPartition)
	}
	if err := s.submit(ctx, who, cmd).Err; err != nil {
		return messages.HandbackReport{}, err
	}
	return s.status(ctx, req.Mirror)
}

// settings combines the settings that an operator gave with the configs of a mirror. If given is nil, it uses
// those of the running handback.
func (s *Service) settings(mirror string, given map[string]string) (target.Settings, error) {
	m := s.Store.Image().Mirror(mirror)
	if m == nil {
		return target.Settings{}, fmt.Errorf("%w: %q", messages.ErrUnknownMirror, mirror)
	}
	configs, err := metadata.OpenConfigs(s.Secrets, messages.ResourceClusterMirror, mirror, m.Configs)
	if err == nil && given == nil {
		given, err = metadata.OpenHandbackSettings(s.Secrets, m)
	}
	if err != nil {
		return target.Settings{}, err
	}
	return target.ParseSettings(given, configs)
}

// status reports on a handback. Only the controller's node knows the progress of a running one.
func (s *Service) status(ctx context.Context, mirror string) (messages.HandbackReport, error) {
	image := s.Store.Image()
	h := image.Handback(mirror)
	if h == nil || h.Phase.Ended() {
		return s.localStatus(ctx, mirror)
	}
	bounded, cancel := context.WithTimeoutCause(ctx, statusTimeout, messages.ErrTimedOut)
	defer cancel()
	report, err := statusCall.Call(bounded, s.Bus, image.Controller(), mirror)
	if err != nil {
		report = storedReport(h)
		report.Problem = fmt.Sprintf("node %d, which runs the handback, does not respond: %s", image.Controller(), err)
	}
	return report, nil
}

func (s *Service) localStatus(ctx context.Context, mirror string) (messages.HandbackReport, error) {
	h := s.Store.Image().Handback(mirror)
	if h == nil {
		return messages.HandbackReport{}, fmt.Errorf("%w: mirror %s has no handback", messages.ErrResourceNotFound, mirror)
	}
	report := storedReport(h)
	for deadline := s.Clock.Now().Add(time.Second); !h.Phase.Ended(); {
		if r := (*s.runs.Load())[mirror]; r != nil && r.id == h.ID {
			r.addProgress(&report)
			break
		}
		if now := s.Store.Image().Handback(mirror); now == nil || now.ID != h.ID || now.Phase.Ended() {
			return s.localStatus(ctx, mirror)
		}
		// The supervisor starts a new handback shortly after it is stored, so wait briefly.
		if s.Clock.Now().After(deadline) || s.Clock.Sleep(ctx, delayMin) != nil {
			report.Problem = "no node is running the handback, because this cluster is changing its controller"
			break
		}
	}
	if err := firstFailure(h); err != nil && !h.Phase.Ended() && h.Phase != messages.HandbackAborting {
		report.Problem = cmp.Or(report.Problem, err.Error())
	}
	return report, nil
}

func storedReport(h *metadata.Handback) messages.HandbackReport {
	report := messages.HandbackReport{Handback: h.Handback, Node: messages.NoNode}
	if h.Standing { // the mirror's status has its progress
		return report
	}
	for _, p := range h.SortedPartitions() {
		report.Partitions = append(report.Partitions, messages.HandbackProgress{
			HandbackPartition: p, LocalStart: messages.NoOffset, LocalEnd: messages.NoOffset, Copied: messages.NoOffset,
		})
	}
	return report
}
