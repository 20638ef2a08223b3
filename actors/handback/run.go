package handback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/guest"
	"kagami/actors/target"
	"kagami/fetch/kraft"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// run holds what the actor, the workers and the feed of one handback share on the controller's node.
type run struct {
	*Service
	log        *zap.Logger
	first      *metadata.Handback // as it was at the start of the run
	partitions []messages.TopicPartition
	started    time.Time
	feed       *target.HandbackFeed // nil if the settings are unusable

	job     *actor.PID
	phase   messages.HandbackPhase            // the last phase that the actor was told; only the supervisor accesses it
	ends    map[messages.TopicPartition]int64 // the final offsets, or nil; only the steps access it
	cancel  context.CancelFunc
	workers sync.WaitGroup

	mu        sync.Mutex
	problem   error       // of the last step
	undecided *comparison // the differences for which a request to finish last had to wait
}

// startRun continues a handback on this node. If its settings are unusable, the run only reports
// that problem.
func (s *Service) startRun(ctx context.Context, h *metadata.Handback) *run {
	r := &run{
		Service: s, first: h, phase: h.Phase, started: s.Clock.Now(), partitions: slices.SortedFunc(maps.Keys(h.Partitions), messages.TopicPartition.Compare),
		log: s.Log.Named("handback").With(zap.String(messages.FieldMirror, h.Mirror)),
	}
	ctx, r.cancel = context.WithCancel(ctx)
	r.feed, r.problem = target.StartHandbackFeed(ctx, s.Service, s.System, &feedJob{run: r}, r.log)
	if r.problem == nil {
		r.job = s.System.Root.SpawnPrefix(actors.Props(s.Clock, r.log, func() actor.Actor { return newJobActor(ctx, r) }), "handback")
	}
	return r
}

// stop ends the run and waits for its actors and workers.
func (r *run) stop() {
	r.cancel()
	if r.feed == nil {
		return
	}
	_ = r.System.Root.StopFuture(r.job).Wait() // the actor never blocks
	r.workers.Wait()
	r.feed.Stop()
}

// notePhase tells the actor if the handback's phase has changed.
func (r *run) notePhase(phase messages.HandbackPhase) {
	if phase != r.phase && r.job != nil {
		r.phase = phase
		r.System.Root.Send(r.job, phaseChanged{})
	}
}

// storedIn returns the state of the handback that r runs. If a newer handback has replaced it,
// the result has the phase ABORTED, so that r does no further work.
func (r *run) storedIn(image *metadata.Image) *metadata.Handback {
	if h := image.Handback(r.first.Mirror); h != nil && h.ID == r.first.ID {
		return h
	}
	ended := *r.first
	ended.Phase = messages.HandbackAborted
	return &ended
}

func (r *run) handback() *metadata.Handback { return r.storedIn(r.Store.Image()) }

func (r *run) change(ctx context.Context, c messages.ChangeHandback) messages.Outcome {
	c.Mirror, c.ID = r.first.Mirror, r.first.ID
	return r.Apply(ctx, messages.NodeRequester(r.Node, "handback"), c)
}

func (r *run) readPolicy(ctx context.Context) (guest.Policy, error) {
	return guest.ReadPolicy(ctx, r.feed.Cluster, r.feed.Controller, guest.Hosts(r.feed.View.Brokers()))
}

func topicNames(topics []messages.HandbackTopic) []string {
	names := make([]string, len(topics))
	for i, t := range topics {
		names[i] = t.Name
	}
	return names
}

// checkView returns an error unless the run has read the target's metadata log and is following it.
func (r *run) checkView() error {
	if _, err := r.feed.View.Status(); err != nil {
		return fmt.Errorf("cannot reach the target's active controller: %w", err)
	}
	switch {
	case r.feed.View.CurrentAt(r.started):
		return nil
	case r.Clock.Now().Sub(r.started) < guest.ViewAgeMax:
		return errPending
	default:
		return errors.New("still reading the target's metadata log")
	}
}

func explain(err error) string {
	if err == nil {
		return ""
	}
	return kraft.Explain(err)
}

// addProgress adds the state that exists only in memory, such as current offsets and errors, to a
// report of the stored state.
func (r *run) addProgress(report *messages.HandbackReport) {
	r.mu.Lock()
	defer r.mu.Unlock()
	report.Node, report.Problem = r.Node, explain(r.problem)
	if r.feed == nil {
		return
	}
	status := r.feed.Status()
	report.GuestAddress, report.Problem = r.feed.GuestAddress(), cmp.Or(report.Problem, status.Problem)
	for _, f := range status.Findings {
		report.Problem = cmp.Or(report.Problem, f.Text)
	}
	if c := r.undecided; c != nil && report.Phase == messages.HandbackVerifying && maps.Equal(c.decisions, report.Decisions) {
		report.Differences = c.open
	}
	for i := range report.Partitions {
		p := &report.Partitions[i]
		c, known := status.Copies[p.TopicPartition()]
		if !known {
			continue
		}
		p.State, p.LocalStart, p.LocalEnd, p.Copied, p.Waiting = messages.HandbackState(c.State), c.LocalStart, c.LocalEnd, c.Copied, explain(c.Problem)
		if c.Failure != nil && !report.Released && report.Phase != messages.HandbackAborting {
			p.State, p.Error = messages.PartitionFailed, explain(c.Failure)
			report.Problem = cmp.Or(report.Problem, fmt.Sprintf("partition %s has failed: %s; abort the handback and start a new one", p.TopicPartition(), p.Error))
		}
	}
}
