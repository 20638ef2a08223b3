package handback

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kagami/actors"
	"kagami/actors/guest"
	"kagami/fsm/handback"
	"kagami/internal/wakeup"
	"kagami/messages"
	"kagami/messages/txns"
	"kagami/persistence/metadata"
)

// superviseInterval is how often a node with an unfinished handback checks whether it is the controller.
const superviseInterval = 200 * time.Millisecond

// Config holds what a Service needs from the node besides a [guest.Service]. All fields are required.
type Config struct {
	System *actors.System
	// LastMirrorEpochs returns this cluster's last mirror epochs of a stopped topic.
	LastMirrorEpochs func(context.Context, *metadata.Topic) (messages.Epochs, error)
	// CopiedEnds returns where the mirrored records of a mirror's stopped topics end, by topic and partition.
	CopiedEnds func(ctx context.Context, mirror string, topics []*metadata.Topic) (map[string][]messages.CopiedEnd, error)

	Transactions Transactions
}

// Transactions is this node's transaction coordinator.
type Transactions interface {
	List(context.Context) ([]txns.Listed, error)
	Handle(context.Context, txns.Request) txns.Response
}

// Service handles handback requests and runs handbacks. It is safe for concurrent use.
type Service struct {
	*guest.Service
	Config
	// runs holds the handbacks that this node runs, by mirror name. Only supervise replaces the map.
	runs    atomic.Pointer[map[string]*run]
	wake    chan struct{}
	closers []func()
}

// New starts a service, which runs until Close even if ctx is cancelled.
func New(ctx context.Context, guests *guest.Service, c Config) (*Service, error) {
	s := &Service{Service: guests, Config: c, wake: make(chan struct{}, 1)}
	s.runs.Store(&map[string]*run{})
	if err := s.serveCalls(); err != nil {
		s.Close()
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var supervisor sync.WaitGroup
	supervisor.Go(func() { s.supervise(ctx) })
	s.closers = append(s.closers, cancel, supervisor.Wait, s.Store.Subscribe(func(d metadata.Delta) {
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
		if h := wanted[mirror]; h != nil && h.ID == r.first.ID {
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
	case starts:
		return s.planAndStart(ctx, who, req)
	case h == nil:
		return messages.HandbackReport{}, fmt.Errorf("%w: mirror %s has no handback; see kagami handback plan", messages.ErrResourceNotFound, req.Mirror)
	}
	change, err := requestedChange(h, req)
	if err == nil && change != nil {
		change.Mirror, change.ID = h.Mirror, h.ID
		err = s.Apply(ctx, who, *change).Err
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

func (s *Service) planAndStart(ctx context.Context, who messages.Requester, req messages.HandbackRequest) (messages.HandbackReport, error) {
	report, settings, err := s.plan(ctx, req)
	if err != nil || req.Action == messages.HandbackPlan {
		return report, err
	}
	report.RefuseMirrored()
	if !report.Allows(req.AcceptRisks, req.AcceptDataLoss) {
		return report, nil
	}
	cmd := messages.StartHandback{Handback: report.Handback, Settings: settings}
	cmd.Handback.ID, cmd.Handback.Principal, cmd.Handback.Notes = messages.NewTopicID().String(), who.Principal, nil
	for _, p := range report.Partitions {
		cmd.Partitions = append(cmd.Partitions, p.HandbackPartition)
	}
	if err := s.Apply(ctx, who, cmd).Err; err != nil {
		return messages.HandbackReport{}, err
	}
	return s.status(ctx, req.Mirror)
}

// writableTopics returns the names of those topics that accept writes on this cluster.
func writableTopics(image *metadata.Image, topics []messages.HandbackTopic) (names []string) {
	for _, t := range topics {
		if local := image.Topic(t.Name); local != nil && !local.IsMirrored() && !local.IsWriteFenced() {
			names = append(names, t.Name)
		}
	}
	return names
}

// status reports on a handback. Only the controller's node knows the progress of a running one.
func (s *Service) status(ctx context.Context, mirror string) (messages.HandbackReport, error) {
	image := s.Store.Image()
	h := image.Handback(mirror)
	if h == nil || h.Phase.Ended() {
		return s.localStatus(ctx, mirror)
	}
	bounded, cancel := context.WithTimeoutCause(ctx, guest.StatusTimeout, messages.ErrTimedOut)
	defer cancel()
	report, err := statusCall.Call(bounded, s.Bus, image.Controller(), mirror)
	if err != nil {
		report = h.Report()
		report.Problem = fmt.Sprintf("node %d, which runs the handback, does not respond: %s", image.Controller(), err)
	}
	return report, nil
}

func (s *Service) localStatus(ctx context.Context, mirror string) (messages.HandbackReport, error) {
	image := s.Store.Image()
	h := image.Handback(mirror)
	if h == nil {
		return messages.HandbackReport{}, fmt.Errorf("%w: mirror %s has no handback", messages.ErrResourceNotFound, mirror)
	}
	report := h.Report()
	if again := writableTopics(image, h.Topics); h.Phase == messages.HandbackFinished && len(again) > 0 {
		report.Problem = "these topics have become writable on Kagami again since it finished: " + messages.ShortList(again)
	}
	for deadline := s.Clock.Now().Add(time.Second); !h.Phase.Ended(); {
		if r := (*s.runs.Load())[mirror]; r != nil && r.first.ID == h.ID {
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
	return report, nil
}
