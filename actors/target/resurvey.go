package target

// A switchover must not stop the topics on the word of a survey that is ten seconds old. This file lets a check ask for
// a new one.

import (
	"context"
	"sync"
	"time"

	"kagami/cluster/bus"
	"kagami/fsm/feed"
	"kagami/internal/clock"
	"kagami/internal/wakeup"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// resurveyCall takes a target's ID. It returns the number of the request, which the news reports once a later survey
// has ended.
const resurveyCall bus.Method[string, int] = "target.resurvey"

// resurveyPatience limits how long an address that does not respond delays a check.
const resurveyPatience = 5 * time.Second

// Resurvey has the targets that a mirror feeds surveyed now, and waits a few seconds at most until this node has the
// results.
func (ts *Targets) Resurvey(ctx context.Context, b *bus.Bus, clk clock.Clock, image *metadata.Image, mirror string) {
	var surveys sync.WaitGroup
	for _, t := range image.Targets(mirror) {
		if t.Feeds() {
			surveys.Go(func() { ts.resurvey(ctx, b, clk, image.Controller(), t) })
		}
	}
	surveys.Wait()
}

func (ts *Targets) resurvey(ctx context.Context, b *bus.Bus, clk clock.Clock, on messages.NodeID, t *metadata.Target) {
	ctx, cancel := context.WithTimeoutCause(ctx, resurveyPatience, messages.ErrTimedOut)
	defer cancel()
	request, err := resurveyCall.Call(ctx, b, on, t.ID) // the status reports a feed that does not run
	for err == nil && ts.heardOf(t, time.Time{}).Resurveyed < request {
		err = clk.Sleep(ctx, decideDelay)
	}
}

func (s *Service) requestSurvey(_ context.Context, id string) (request int, _ error) {
	r, err := s.runByID(id)
	if err != nil {
		return 0, err
	}
	r.observe(func(o *observations) {
		o.resurveyRequests++
		request = o.resurveyRequests
	})
	wakeup.Send(r.surveyDue)
	return request, nil
}

// awaitTurn waits for delay or a request, and returns false once ctx has ended.
func (s *surveyor) awaitTurn(ctx context.Context, delay time.Duration) bool {
	defer s.node.Clock.AfterFunc(delay, func() { wakeup.Send(s.surveyDue) })()
	return wakeup.Receive(ctx, s.surveyDue)
}

// takeRequests returns the number of the latest request. For a new one, it also reads the target's ACLs or compares
// the clusters of a return, which the feed otherwise does on its own schedule.
func (s *surveyor) takeRequests(ctx context.Context, topics []string) int {
	seen := s.observations()
	if seen.resurveyRequests > seen.resurveyed && s.view.CurrentAt(s.started) {
		ctx, cancel := context.WithTimeoutCause(ctx, resurveyPatience/2, messages.ErrTimedOut)
		defer cancel()
		// The feed's own reading reports an error.
		if s.first.Return != nil {
			_, _ = s.compareClusters(ctx)
		} else {
			_ = s.readAccess(ctx, &feed.ReadAccess{Topics: topics})
		}
	}
	return seen.resurveyRequests
}
