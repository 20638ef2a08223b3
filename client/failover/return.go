package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/client"
	"kagami/fsm/protection"
	"kagami/internal/clock"
	"kagami/internal/escape"
	"kagami/internal/plural"
	"kagami/messages"
)

// choosesReturn reports whether a switchover to the cluster to, which may be empty, concerns the return of m. It fails
// if that is ambiguous, or if only some of the return's topics are selected.
func choosesReturn(m client.MirrorStatus, to string, isSelected func(topic string) bool) (bool, error) {
	if m.Return == nil {
		return false, nil
	}
	namesSource := m.Return.ToSource && client.ShareAddress(to, m.Source) // the guest may use another listener
	if to != "" && !namesSource && !client.ShareAddress(to, m.Return.Address) {
		return false, nil
	}
	address := escape.OneLine(m.Return.Address)
	if mirrored := mirroredTopics(m); to == "" && len(mirrored) > 0 {
		return false, newError(ErrWrongDestination, mirrored, "nothing was changed, because the direction is "+
			"ambiguous: the return to %s has %s, and the mirror copies %s; choose with --topics or --to",
			address, messages.ShortList(m.Return.Topics), messages.ShortList(mirrored))
	}
	if missing := slices.DeleteFunc(slices.Clone(m.Return.Topics), isSelected); len(missing) > 0 && m.Return.Runs() {
		return false, newError(ErrWrongDestination, missing, "nothing was changed, because the topics of the "+
			"return to %s move together; add these to --topics:%s", address, bulletList(missing))
	}
	return true, nil
}

// returnCluster is the part of [client.Client] that the switchover of a return needs.
type returnCluster interface {
	Target(context.Context, messages.TargetRequest) (messages.TargetReport, error)
	AuthorizeCluster(context.Context, ...messages.ACLOperation) error
}

// returnSwitchover moves the topics of a return from this cluster to Apache Kafka. The cluster does the work, so this
// only waits for the clients, sends the requests and follows them.
type returnSwitchover struct {
	Options
	cluster     returnCluster
	clock       clock.Clock
	status      client.MirrorStatus
	quiet       time.Duration
	findClients clientFinder
	watch       activity
}

// clientFinder describes the clients that use the sorted topics on this cluster.
type clientFinder func(ctx context.Context, topics []string, watch *activity) ([]string, error)

// watchOwnClients applies the rule of any switchover to this cluster, which is the source of a return.
func (op *operation) watchOwnClients(ctx context.Context, quiet time.Duration) (clientFinder, error) {
	configs, err := op.dst.MirrorConfigs(ctx, op.Mirror)
	if err != nil {
		return nil, explainDenial(err)
	}
	s := &switchover{operation: op, src: op.dst.Kgo(), quiet: quiet}
	s.copiesGroup, err = groupFilter(configs)
	return func(ctx context.Context, topics []string, watch *activity) ([]string, error) {
		_, clients, err := s.findClients(ctx, topics, watch, "Kagami")
		return clients, err
	}, err
}

// listClients describes the clients that use the topics of r. It fails only if waiting cannot help.
func (s *returnSwitchover) listClients(ctx context.Context, r messages.TargetReport) ([]string, error) {
	var topics []string
	for _, t := range r.Topics {
		topics = append(topics, t.Name)
	}
	clients, err := s.findClients(ctx, topics, &s.watch)
	if err != nil && !isPermanent(err) {
		return []string{err.Error()}, nil
	}
	return clients, explainDenial(err)
}

func (s *returnSwitchover) send(ctx context.Context, action messages.TargetAction) (messages.TargetReport, error) {
	return s.cluster.Target(ctx, messages.TargetRequest{Action: action, Mirror: s.Mirror, Return: true})
}

// begin checks the user's permissions, and has the clusters compared.
func (s *returnSwitchover) begin(ctx context.Context) (r messages.TargetReport, err error) {
	if err := explainDenial(s.cluster.AuthorizeCluster(ctx, messages.ACLAlter)); err != nil {
		return r, err
	}
	if r, err = s.send(ctx, messages.TargetPlanSwitchover); err != nil {
		return r, err
	}
	return r, checkReturn(r)
}

// checkReturn fails if waiting cannot finish the return, or if a switchover that has not begun would harm applications.
func checkReturn(r messages.TargetReport) error {
	var failed []string
	for _, p := range r.Partitions {
		if p.Failed {
			failed = append(failed, fmt.Sprintf("%s-%d: %s", p.Topic, p.Partition, p.Problem))
		}
	}
	switch {
	case r.Phase == messages.TargetFinished:
	case !r.Feeds():
		return newError(ErrNotReady, nil, "the return was aborted. %s For the next step, run: kagami status",
			DescribeWrites(r.Target))
	case len(failed) > 0:
		return newError(ErrWouldLose, failed, "the return cannot finish, because partitions have failed:%s\n"+
			"To abort it, run: %s", bulletList(failed), abortCommand(r))
	case len(r.Switchover.Risks) > 0 && r.Step() == messages.ReturnCopying:
		risks := r.Switchover.Risks
		return newError(ErrNotReady, risks, "nothing was changed, because of %s:%s\nTo accept %s, run: %s",
			plural.Word(len(risks), "this risk", "these risks"), bulletList(risks),
			plural.Word(len(risks), "it", "them"),
			protection.CommandLine("waive", r.Switchover.Waivers...))
	}
	return nil
}

func abortCommand(r messages.TargetReport) string {
	return protection.CommandLine("target remove", "--target", escape.OneLine(r.Address))
}

func (s *returnSwitchover) preview(ctx context.Context) (*Rehearsal, error) {
	r, err := s.begin(ctx)
	if err != nil {
		return nil, err
	}
	rehearsal := &Rehearsal{Mirror: s.Mirror, DryRun: true, Topics: []string{}, Target: r.Address, Return: true}
	switch {
	case r.Phase.Ended():
		return rehearsal, nil
	case r.Problem != "":
		problems := []string{r.Problem}
		return nil, newError(ErrNotReady, problems, "a switchover would not finish:%s", bulletList(problems))
	case !r.Ready:
		rehearsal.WaitsFor = []string{"the target has not caught up"}
	}
	rehearsal.WaitsFor = append(rehearsal.WaitsFor, r.Switchover.WaitsFor...)
	rehearsal.Topics = s.status.Return.Topics
	if r.Step() != messages.ReturnCopying {
		return rehearsal, nil
	}
	if _, err := s.listClients(ctx, r); err != nil {
		return nil, err
	}
	s.Progress(Event{Notice, fmt.Sprintf("Watching Kagami's clients for %s.", s.quiet), -1})
	if s.clock.Sleep(ctx, s.quiet) != nil {
		return nil, context.Cause(ctx)
	}
	clients, err := s.listClients(ctx, r)
	rehearsal.WaitsFor = append(clients, rehearsal.WaitsFor...)
	return rehearsal, err
}

func (s *returnSwitchover) run(ctx context.Context) (*Report, error) {
	r, err := s.begin(ctx)
	if err == nil && r.Step() == messages.ReturnCopying {
		err = s.Confirm(Plan{Status: s.status, Topics: s.status.Return.Topics, Return: true})
	}
	if err != nil {
		return nil, err
	}
	report := &Report{Mirror: s.Mirror, Target: r.Address, Repeated: r.Phase.Ended()}
	if r, err = s.drain(ctx, r); err != nil {
		return nil, err
	}
	idle := s.watch.last
	r, writableAt, err := s.await(ctx, r)
	if err != nil {
		return nil, err
	}
	report.Return = &ReturnReport{Notes: r.Notes}
	if idle.ends == nil && s.quiet > 0 {
		report.Return.Notes = append(report.Return.Notes, uncheckedCommits)
	}
	if !writableAt.IsZero() {
		report.Return.PausedMillis = new(s.clock.Now().Sub(writableAt).Milliseconds())
	}
	for i, p := range r.Partitions {
		if i == 0 || r.Partitions[i-1].Topic != p.Topic {
			report.Topics = append(report.Topics, TopicReport{Name: p.Topic, Final: true})
		}
		report.Topics[len(report.Topics)-1].Partitions++
	}
	return report, s.checkLateCommits(ctx, idle)
}

// uncheckedCommits replaces the result of [returnSwitchover.checkLateCommits] in a repeated run.
const uncheckedCommits = "an earlier run has waited for the clients, so this one cannot tell whether a group has " +
	"committed since; if an application has reported a rejected write, check its offsets, because it may skip that job"

// checkLateCommits fails if groups have committed since the clients were found idle. No wait for their results is long
// enough for every application. idle is empty if an earlier run has waited for the clients.
func (s *returnSwitchover) checkLateCommits(ctx context.Context, idle sourceState) error {
	if idle.ends == nil || s.quiet == 0 {
		return nil
	}
	if _, err := s.findClients(ctx, idle.topics, &s.watch); err != nil {
		return fmt.Errorf("the topics are writable, but the check for late offset commits failed: %w", err)
	}
	var late []string
	for _, group := range s.watch.last.groupsChangedSince(idle) {
		var earlier []string
		for tp, offset := range idle.committed[group] {
			if offset != s.watch.last.committed[group][tp] {
				earlier = append(earlier, fmt.Sprintf("%s at %d", tp, offset))
			}
		}
		slices.Sort(earlier)
		late = append(late, fmt.Sprintf("group %s, which had %s", group, cmp.Or(messages.ShortList(earlier), "none")))
	}
	if len(late) == 0 {
		return nil
	}
	const format = "the topics are writable, but groups committed offsets on Kagami just before it rejected writes:" +
		"%s\nAn application that commits a job before it sends the result may skip that job. " +
		"If one reports a rejected write, reset its group to the earlier offsets."
	return newError(ErrSourceInUse, late, format, bulletList(late))
}

// drain has the copy read back, and waits until that keeps up and the clients have stopped. r is the result of a plan.
// An earlier request for the move would stay pending, and pause writes at an unexpected time.
func (s *returnSwitchover) drain(ctx context.Context, r messages.TargetReport) (messages.TargetReport, error) {
	var readsBack bool
	var blockers []string
	var failure error // of the latest request
	for isPlan := true; r.Step() == messages.ReturnCopying; {
		if err := checkReturn(r); err != nil {
			return r, err
		}
		clients, err := s.listClients(ctx, r)
		if err != nil {
			return r, err
		}
		if len(clients) == 0 && s.watch.quietFor < s.quiet {
			clients = []string{fmt.Sprintf("Kagami has not yet been idle for %s", s.quiet)}
		}

		// Each request follows a new plan, because the clusters may have changed during the wait.
		isVerified := readsBack && r.Ready && r.Verified && failure == nil
		action := messages.TargetStatus
		switch isIdle := isVerified && len(clients) == 0; {
		case isIdle && isPlan:
			return r, nil
		case !readsBack && r.Ready && isPlan:
			action = messages.TargetReadBack
		case isIdle, !readsBack && r.Ready:
			action = messages.TargetPlanSwitchover
		}

		event := describeReturn(r, failure)
		if isVerified && len(clients) > 0 {
			event = Event{Blocked, "Waiting: " + escape.OneLine(clients[0]), -1}
		} else {
			clients = append(clients, event.Text)
		}
		if ctx.Err() == nil || blockers == nil {
			blockers = clients
		}
		s.Progress(event)
		if s.clock.Sleep(ctx, pollInterval) != nil {
			return r, newError(ErrNotDrained, blockers, "%w, and the return keeps copying. %s Still waiting for:%s",
				context.Cause(ctx), DescribeWrites(r.Target), bulletList(blockers))
		}

		var isNew bool
		if isNew, failure = s.refresh(ctx, &r, action); isFatal(failure) {
			return r, failure
		}
		isPlan = isNew && action == messages.TargetPlanSwitchover
		readsBack = readsBack || (isNew && action == messages.TargetReadBack)
	}
	return r, nil
}

// refresh sends a request, and replaces r unless it fails or a node that is behind still reports the previous return.
func (s *returnSwitchover) refresh(
	ctx context.Context, r *messages.TargetReport, action messages.TargetAction,
) (isNew bool, _ error) {
	switch latest, err := s.send(ctx, action); {
	case err != nil && ctx.Err() != nil && action != messages.TargetSwitchover:
	case err != nil:
		return false, err
	case latest.ID == r.ID:
		*r = latest
		return true, nil
	case !latest.Phase.Ended():
		return false, errors.New("the return has ended, and another one has started; see kagami status")
	}
	return false, nil
}

// isFatal reports whether repeating a request about a return cannot help. err may be nil.
func isFatal(err error) bool {
	return err != nil && !client.IsTransient(err) && !errors.Is(err, kerr.ResourceNotFound)
}

// await requests the move, and returns the report of the finished return. It also returns when this cluster last
// accepted writes for certain, or zero if that was before the call.
func (s *returnSwitchover) await(
	ctx context.Context, r messages.TargetReport,
) (messages.TargetReport, time.Time, error) {
	var writableAt time.Time
	action := messages.TargetSwitchover
	for r.Phase != messages.TargetFinished {
		if err := checkReturn(r); err != nil {
			return r, writableAt, err
		}
		sentAt := s.clock.Now()
		if writableAt.IsZero() && !r.IsFenced() {
			writableAt = sentAt
		}
		isNew, failure := s.refresh(ctx, &r, action)
		switch {
		case isFatal(failure):
			return r, writableAt, failure
		case r.Phase.Ended():
			continue
		case isNew && !r.IsFenced():
			writableAt = sentAt
		}
		if isNew {
			action = messages.TargetStatus
		}
		s.Progress(describeReturn(r, failure))
		if s.clock.Sleep(ctx, pollInterval) != nil {
			return r, writableAt, explainReturnTimeout(r, context.Cause(ctx), failure)
		}
	}
	return r, writableAt, nil
}

func explainReturnTimeout(r messages.TargetReport, cause, failure error) error {
	waiting := []string{describeReturn(r, failure).Text}
	switch {
	case failure != nil:
		return newError(ErrStopPending, waiting, "%w; the current state is unknown, and writes may be paused (%w). "+
			"A switchover continues while Kagami runs, so repeat the command", cause, failure)
	case !r.IsFenced():
		return newError(ErrStopPending, waiting, "%w; the switchover continues on the cluster.%s\nKagami will reject "+
			"writes as soon as the copy is verified. Repeat the command to keep waiting. To abort instead, run: %s",
			cause, bulletList(waiting), abortCommand(r))
	}
	return newError(ErrStopPending, waiting, "%w; the switchover continues on the cluster, so repeat the command to "+
		"keep waiting. %s%s", cause, DescribeWrites(r.Target), bulletList(waiting))
}

var returnActivities = map[messages.ReturnStep]string{
	messages.ReturnCopying:   "Copying records to the target",
	messages.ReturnVerifying: "Comparing the copy with Kagami's records",
	messages.ReturnDraining:  "Copying the last records and the group offsets",
	messages.ReturnReleasing: "Unlocking the target's topics",
}

// describeReturn says what the switchover of r is waiting for. failure is the error of the latest request.
func describeReturn(r messages.TargetReport, failure error) Event {
	var left int64
	problem := r.Problem
	for _, p := range r.Partitions {
		left += max(0, p.LocalEnd-max(p.Copied, p.LocalStart, p.Stored.CopyFrom))
		if problem == "" && p.Problem != "" {
			problem = fmt.Sprintf("%s-%d: %s", p.Topic, p.Partition, p.Problem)
		}
	}
	switch {
	case failure != nil:
		return Event{Blocked, "Retrying: " + escape.OneLine(failure.Error()), -1}
	case problem != "":
		return Event{Blocked, "Waiting: " + escape.OneLine(problem), -1}
	case r.Step() == messages.ReturnCopying && left > 0:
		return Event{Copying, returnActivities[r.Step()], left}
	case r.Step() == messages.ReturnCopying && r.Return.ReadsBack:
		return Event{Blocked, returnActivities[messages.ReturnVerifying], -1}
	}
	return Event{Blocked, returnActivities[r.Step()], -1}
}

// DescribeWrites says in a sentence which cluster accepts writes to the topics of the return t. If that has ended, the
// sentence is about its result, which later commands may have changed.
func DescribeWrites(t messages.Target) string {
	isLocked := func(topic messages.TargetTopic) bool { return topic.Stage != messages.TargetReleased }
	switch fenced := t.IsFenced(); {
	case !fenced && t.Phase.Ended():
		return "The return left the topics writable on Kagami."
	case !fenced:
		return "The topics are writable on Kagami."
	case t.Step() == messages.ReturnDraining:
		return "Writes are paused on both clusters."
	case slices.ContainsFunc(t.Topics, isLocked):
		return "Writes are paused until the topics are unlocked on the target."
	}
	return "The switchover made the topics writable on the target and read-only on Kagami."
}
