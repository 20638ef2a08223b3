// Package targetcli implements "kagami handback" and "kagami target". Their work is done on the cluster. This
// package sends the operator's requests, waits for their effect and describes the result. It keeps
// no state, so an interrupted command can be repeated.
package targetcli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/internal/clock"
	"kagami/internal/plural"
	"kagami/messages"
)

// Cluster is the Kagami cluster that runs the handback. *client.Client implements it.
type Cluster interface {
	Handback(ctx context.Context, request messages.HandbackRequest) (messages.HandbackReport, error)
}

// Command holds what all subcommands share. Its methods return the report to print, if there is
// one, even together with an error.
type Command struct {
	Cluster Cluster
	Mirror  string
	// Confirm is called before anything is changed. An error cancels the command.
	Confirm func(question string) error
	Log     io.Writer // receives previews and progress
	Clock   clock.Clock
	All     bool // the reports shorten nothing
}

// Report is the result of a subcommand.
type Report struct {
	messages.HandbackReport
	// PausedMillis is an upper bound on how long both clusters rejected writes. [Command.Finish] sets
	// it only if it has observed the whole pause.
	PausedMillis *int64 `json:"writesPausedMs,omitempty"`
	all          bool
}

// StartOptions configures [Command.Start].
type StartOptions struct {
	Request     messages.HandbackRequest // without Action and Mirror
	SetThrottle bool                     // apply Request.ThrottleBytes if the handback is already running
	NoWait      bool
}

func (c Command) logf(format string, args ...any) { _, _ = fmt.Fprintf(c.Log, format+"\n", args...) }

func (c Command) send(ctx context.Context, action messages.HandbackAction, request messages.HandbackRequest) (*Report, error) {
	request.Action, request.Mirror = action, c.Mirror
	report, err := c.Cluster.Handback(ctx, request)
	if err != nil {
		return nil, err
	}
	return &Report{HandbackReport: report, all: c.All}, nil
}

// Plan reports what a handback would do, and fails if the handback could not start once the topics have
// failed over.
func (c Command) Plan(ctx context.Context, request messages.HandbackRequest) (*Report, error) {
	plan, err := c.inspect(ctx, request)
	if err != nil {
		return nil, err
	}
	return plan, plan.checkPlan(messages.HandbackRequest{AcceptRisks: plan.RiskKinds(), AcceptDataLoss: true})
}

func (c Command) inspect(ctx context.Context, request messages.HandbackRequest) (*Report, error) {
	c.logf("Inspecting the target...")
	return c.send(ctx, messages.HandbackPlan, request)
}

func (r *Report) checkPlan(request messages.HandbackRequest) error {
	if len(r.Refusals) > 0 {
		return errors.New("the handback cannot start, and nothing was changed; resolve the refusals in the plan")
	}
	return checkConsent(r.Verdict, request.AcceptRisks, request.AcceptDataLoss)
}

// Status reports the mirror's latest handback. It returns an error unless that handback has finished
// or is running without a problem.
func (c Command) Status(ctx context.Context) (*Report, error) {
	r, err := c.send(ctx, messages.HandbackStatus, messages.HandbackRequest{})
	if err != nil || r.Phase == messages.HandbackFinished {
		return r, err
	}
	if err = r.checkViable(); err == nil && r.Problem != "" {
		err = errors.New("the handback has a problem")
	}
	return r, err
}

// checkViable returns an error if the handback can no longer finish.
func (r *Report) checkViable() error {
	if r.aborted() {
		return fmt.Errorf("the handback is %s", r.Phase)
	}
	if failed := r.failed(); len(failed) > 0 {
		return fmt.Errorf("%s failed, so the handback cannot finish; run kagami handback abort",
			plural.Count(len(failed), "partition"))
	}
	return nil
}

// Start shows the plan, asks for confirmation, starts the handback and waits until the target has
// caught up. If the handback is already running, Start changes its throttle or resumes the wait.
func (c Command) Start(ctx context.Context, o StartOptions) (*Report, error) {
	r, err := c.send(ctx, messages.HandbackStatus, messages.HandbackRequest{})
	switch {
	case errors.Is(err, kerr.ResourceNotFound), err == nil && r.Phase.Ended():
		if r, err = c.startNew(ctx, o.Request); err != nil {
			return r, err
		}
		return c.awaitCopy(ctx, r, o)
	case err != nil:
		return nil, err
	case len(o.Request.Config) > 0:
		c.logf("Warning: --target and --target-config are ignored, because a running handback keeps its settings. To change them, abort it and start again.")
	}
	return c.resume(ctx, r, o)
}

// resume changes the throttle of a running handback or waits for it again.
func (c Command) resume(ctx context.Context, r *Report, o StartOptions) (*Report, error) {
	if o.SetThrottle {
		c.logf("The handback is already running. Only its throttle is changed.")
		return c.send(ctx, messages.HandbackThrottle, messages.HandbackRequest{ThrottleBytes: o.Request.ThrottleBytes})
	}
	c.logf("The handback is already running, with the options that started it.")
	return c.awaitCopy(ctx, r, o)
}

func (c Command) awaitCopy(ctx context.Context, r *Report, o StartOptions) (_ *Report, err error) {
	if o.NoWait {
		return r, r.checkViable()
	}
	if r, err = c.await(ctx, r, c.caughtUp()); err == nil && r.Phase == messages.HandbackCopying {
		c.logf("The target has caught up, and keeps following.\n")
	}
	return r, err
}

func (c Command) startNew(ctx context.Context, request messages.HandbackRequest) (*Report, error) {
	plan, err := c.inspect(ctx, request)
	if err != nil {
		return nil, err
	}
	plan.RefuseMirrored()
	if err := plan.checkPlan(request); err != nil {
		return plan, err
	}
	c.logf("%s", plan)
	if err := c.Confirm(fmt.Sprintf("Lock %s on %s and replace %s records as shown?",
		plural.Count(len(plan.Topics), "topic"), plan.Target, plural.Word(len(plan.Topics), "its", "their"))); err != nil {
		return nil, err
	}
	r, err := c.send(ctx, messages.HandbackStart, request)
	switch {
	case err != nil && isTransient(err):
		return nil, fmt.Errorf("%w; the handback may have started, so repeat the command", err)
	case err != nil:
		return nil, err
	case r.Phase == "":
		return r, errors.Join(errors.New("the target has changed since the first plan"), r.checkPlan(request))
	}
	return r, nil
}

// Decide adds decisions to a running handback. It does nothing once writes have been paused, so that a
// command to finish can be repeated.
func (c Command) Decide(ctx context.Context, decisions messages.HandbackDecisions) error {
	if len(decisions) == 0 {
		return nil
	}
	r, err := c.send(ctx, messages.HandbackStatus, messages.HandbackRequest{})
	if err == nil && r.beforePause() {
		_, err = c.send(ctx, messages.HandbackDecide, messages.HandbackRequest{Decisions: decisions})
	}
	return err
}

// Finish asks for confirmation, moves the topics to the target and waits until they are writable
// there.
func (c Command) Finish(ctx context.Context) (*Report, error) {
	r, err := c.send(ctx, messages.HandbackStatus, messages.HandbackRequest{})
	if err != nil {
		return nil, err
	}
	if err := r.checkViable(); err != nil {
		return r, err
	}
	if r.Phase == messages.HandbackFinished && r.Problem != "" {
		return nil, fmt.Errorf("no handback is running, so run kagami handback start first. The last one is outdated, because %s", r.Problem)
	}
	if r.Phase == messages.HandbackPreparing || r.Phase == messages.HandbackCopying {
		c.logf("%s", r)
		if err := c.Confirm(fmt.Sprintf("Reject writes to %s on Kagami and make %s writable on %s?",
			plural.Count(len(r.Topics), "topic"), plural.Word(len(r.Topics), "it", "them"), r.Target)); err != nil {
			return nil, err
		}
	}
	var lastWritable time.Time
	r, err = c.await(ctx, r, func(r *Report, readAt time.Time) (*messages.HandbackRequest, error) {
		if r.beforePause() {
			lastWritable = readAt
		}
		switch err := r.checkViable(); {
		case err != nil:
			return nil, err
		case r.Phase == messages.HandbackFinished:
			return nil, nil //nolint:nilnil // nil ends the wait
		case slices.ContainsFunc(r.Differences, func(d messages.HandbackDifference) bool { return d.Keep == "" }):
			return nil, errors.New("the clusters have changed since the plan; repeat the command with --keep-kagami or --keep-target")
		case r.Phase == messages.HandbackCopying && !slices.ContainsFunc(r.Partitions, isJoining):
			return &messages.HandbackRequest{Action: messages.HandbackFinish}, nil
		}
		return statusRequest(), nil
	})
	if err == nil && !lastWritable.IsZero() {
		r.PausedMillis = new(c.Clock.Now().Sub(lastWritable).Milliseconds())
	}
	return r, err
}

// isJoining reports whether the target has yet to start copying a partition. That can need an operator's
// help. A request to finish would stay pending meanwhile, and then pause writes at an unexpected time.
func isJoining(p messages.HandbackProgress) bool {
	return p.Copied == messages.NoOffset
}

// Abort asks for confirmation, aborts the handback and waits until it has ended. With force, the
// handback ends at once and the target is not cleaned up.
func (c Command) Abort(ctx context.Context, force bool) (*Report, error) {
	r, err := c.send(ctx, messages.HandbackStatus, messages.HandbackRequest{})
	if err != nil {
		return nil, err
	}
	question := "Abort the handback? Topics with a partial copy stay locked on the target."
	if force {
		question = "End the handback without cleaning up the target? Its topics stay locked until you repair them."
	}
	if !r.Phase.Ended() && (force || !r.aborted()) {
		c.logf("%s", r)
		if err := c.Confirm(question); err != nil {
			return nil, err
		}
	}
	return c.await(ctx, r, func(r *Report, _ time.Time) (*messages.HandbackRequest, error) {
		var next *messages.HandbackRequest
		switch {
		case r.Phase == messages.HandbackFinished:
			return nil, errors.New("the handback has finished and cannot be aborted")
		case r.Phase == messages.HandbackAborted:
			return nil, nil //nolint:nilnil // nil ends the wait
		case force || !r.aborted():
			next = &messages.HandbackRequest{Action: messages.HandbackAbort, Force: force}
		default:
			next = statusRequest()
		}
		return next, nil
	})
}
