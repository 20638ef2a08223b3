package targetcli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/client"
	"kagami/cmd/internal/progress"
	"kagami/internal/escape"
	"kagami/messages"
	"kagami/messages/wire"
)

const (
	pollInterval = 250 * time.Millisecond
	// obstacleInterval is the minimum time between two messages about what a handback waits for.
	obstacleInterval = 2 * time.Second
	// caughtUpWithin is how far the target may be behind, in time, to count as caught up.
	caughtUpWithin = 10 * time.Second
)

// A step returns the next request to send, or nil to end the wait. r is the latest report, which
// was requested at readAt.
type step func(r *Report, readAt time.Time) (*messages.HandbackRequest, error)

func statusRequest() *messages.HandbackRequest {
	return &messages.HandbackRequest{Action: messages.HandbackStatus}
}

// isTransient reports whether a request may succeed later, for example after a node has restarted.
func isTransient(err error) bool {
	if _, responded := errors.AsType[*wire.Error](err); responded {
		return kerr.IsRetriable(err) || errors.Is(err, kerr.UnknownServerError)
	}
	return !errors.Is(err, client.ErrNoMirroring)
}

// await sends the requests that next selects, and returns the latest report. r is the initial one.
func (c Command) await(ctx context.Context, r *Report, next step) (*Report, error) {
	meter := progress.New(c.Log)
	defer meter.Clear()
	var shown string
	var shownAt time.Time
	var failure error // of the latest request
	for readAt := c.Clock.Now(); ; {
		request, err := next(r, readAt)
		if request == nil {
			return r, err
		}
		if text := r.obstacle(failure); text != shown && c.Clock.Now().Sub(shownAt) >= obstacleInterval {
			shown = text
			if text != "" {
				meter.Clear()
				c.logf("  %s", escape.OneLine(text))
				shownAt = c.Clock.Now()
			}
		}
		meter.Show(r.task())
		if c.Clock.Sleep(ctx, pollInterval) != nil {
			return r, r.explainTimeout(context.Cause(ctx), request.Action, failure)
		}
		sentAt := c.Clock.Now()
		latest, err := c.send(ctx, request.Action, *request)
		switch {
		case err == nil && latest.ID == r.ID:
			r, readAt, failure = latest, sentAt, nil
		case err == nil && !latest.Phase.Ended():
			return latest, errors.New("the handback has ended, and another one has started")
		case err == nil: // a node that is behind still reports the previous handback
		case ctx.Err() != nil:
			failure = cmp.Or(failure, errors.New("no response"))
		case isTransient(err), errors.Is(err, kerr.ResourceNotFound):
			failure = err
		default:
			return nil, err
		}
	}
}

func (r *Report) explainTimeout(cause error, pending messages.HandbackAction, failure error) error {
	if failure != nil {
		return fmt.Errorf("%w; the current state is unknown, and writes may be paused if a finish was requested (%w). "+
			"The handback continues while Kagami runs, so repeat the command", cause, failure)
	}
	unsent := ""
	if pending != messages.HandbackStatus {
		unsent = fmt.Sprintf(" The request to %s has not been confirmed.", pending)
	}
	if r.Phase == messages.HandbackVerifying {
		unsent = " Kagami will reject writes as soon as the copy is verified; to prevent that, abort."
	}
	return fmt.Errorf("%w; the handback continues on the cluster in phase %s.%s %s Repeat the command to keep waiting", cause, r.Phase, unsent, r.writable())
}

// obstacle says what the handback is waiting for, or returns "". failure is the error of the latest
// request.
func (r *Report) obstacle(failure error) string {
	switch {
	case failure != nil:
		return "Retrying: " + failure.Error()
	case r.Problem != "":
		return "Problem: " + r.Problem
	}
	for _, p := range r.Partitions {
		if p.Waiting != "" {
			return fmt.Sprintf("%s: %s", p.TopicPartition(), p.Waiting)
		}
	}
	return ""
}

// task returns the arguments of progress.Meter.Show for the current phase.
func (r *Report) task() (task string, left int64, unit string) {
	task = string(r.Phase) + ": " + activity(r.Phase)
	if r.Phase != messages.HandbackCopying {
		return task, -1, ""
	}
	for _, p := range r.Partitions {
		left += copyRange(p, max(p.CopyFrom, p.Copied)).size()
	}
	return task, max(left, 1), "offset" // the progress bar needs a positive total
}

// caughtUp returns a step that ends the wait once the target has caught up. Applications keep
// writing, so the step makes repeated attempts: it notes Kagami's end offsets and waits until the target
// reaches them. The target has caught up if an attempt takes at most caughtUpWithin.
func (c Command) caughtUp() step {
	goals, attemptStart := map[messages.TopicPartition]int64{}, c.Clock.Now()
	return func(r *Report, readAt time.Time) (*messages.HandbackRequest, error) {
		if err := r.checkViable(); err != nil || r.Phase != messages.HandbackPreparing && r.Phase != messages.HandbackCopying {
			return nil, err
		}
		reached := r.Phase == messages.HandbackCopying && r.Problem == ""
		for _, p := range r.Partitions {
			goal, known := goals[p.TopicPartition()]
			if !known && p.LocalEnd != messages.NoOffset {
				goal, known, goals[p.TopicPartition()] = p.LocalEnd, true, p.LocalEnd
			}
			reached = reached && known && p.State == messages.PartitionServing && p.Copied >= goal
		}
		if reached && readAt.Sub(attemptStart) <= caughtUpWithin {
			return nil, nil //nolint:nilnil // nil ends the wait
		}
		if reached {
			clear(goals)
			attemptStart = readAt
		}
		return statusRequest(), nil
	}
}
