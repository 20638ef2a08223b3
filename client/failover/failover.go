// Package failover makes mirror topics writable. [Failover] does so at once and needs no source.
// [Switchover] first makes sure that the copy is complete. They are what the commands kagami failover
// and kagami switchover run.
//
// Both keep no state of their own. They read everything from the clusters, so an interrupted run
// can be repeated. Both wait until their context ends, so give it a deadline. They print nothing:
// see [Options.Progress], [Report] and [Error]. Package client has examples of both.
package failover

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/client"
	"kagami/fsm/cycle"
	"kagami/fsm/protection"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/escape"
	"kagami/messages"
)

const (
	// pollInterval is the pause between two reads of the clusters' state.
	pollInterval = 250 * time.Millisecond
	// targetPollInterval replaces it while a target is about to accept writes.
	targetPollInterval = 100 * time.Millisecond
	// stopPatience is how long the nodes wait for a stop to finish before they report its progress.
	stopPatience = 2 * time.Second
	// A status costs the nodes time for every partition, which the stop then lacks. The pause before the next one
	// therefore grows with the partitions that are not writable yet.
	stopPausePerPartition = 50 * time.Microsecond
	stopPauseMax          = 5 * time.Second
	// countPatience is the longest that a failover waits to learn what its rollback would undo.
	countPatience = 3 * time.Second
)

// Options configures [Failover] and [Switchover]. A function refuses the fields that it would ignore, except for
// AcceptDataLoss, with an error that wraps [messages.ErrInvalidRequest].
type Options struct {
	Mirror string   // may be empty if the cluster has exactly one mirror
	Topics []string // names or patterns that select the mirror's topics, such as ".*"; required
	// Latest keeps all copied records instead of rolling back to the consistent point, and selects the newest
	// known group offsets instead of those whose results have been copied.
	Latest bool
	// To, unless it is empty, has bootstrap servers of the cluster on which the topics must become writable, as the
	// status names it. If they are writable there already, nothing changes, so a late repetition is harmless. To name
	// this cluster, also for [Switchover], set ToKagami instead.
	To string
	// ToKagami makes the topics writable on this cluster instead of the mirror's target. The target keeps them locked,
	// and stays the standby of the other topics.
	ToKagami bool
	// AcceptDataLoss lets ToKagami include topics that accept writes on the target. This cluster lacks those writes.
	// With At, it instead lets a rewind continue although a log cannot reach the restore point.
	AcceptDataLoss bool
	// At, if not nil, makes [Failover] rewind the topics to a restore point. Keep has names or patterns of those that
	// keep their later records.
	At   *messages.RewindTime
	Keep []string
	// Confirm, if not nil, is called before anything is changed. An error cancels the operation and is
	// returned as it is.
	Confirm func(Plan) error
	// Progress, if not nil, receives events in the caller's goroutine. It must not block.
	Progress func(Event)
}

// Plan is what an operation is about to do.
type Plan struct {
	Status      client.MirrorStatus  // of the selected topics, with the expected loss
	Topics      []string             // the topics that will be moved
	FenceSource bool                 // the source will be made to reject writes to them
	Return      bool                 // the topics move from this cluster to the target of Status.Return
	Rewind      *messages.RewindPlan // nil unless the operation is a rewind
}

// Event reports progress. Each kind except Notice repeats at least every few seconds while its wait lasts.
type Event struct {
	Kind      EventKind
	Text      string // one line for an operator
	Remaining int64  // records for Copying, partitions for Stopping, and otherwise -1
}

// EventKind says what an [Event] reports.
type EventKind int

// The kinds of events.
const (
	Notice   EventKind = iota + 1 // a step has completed, a check had to be skipped, or a log is damaged
	Copying                       // a switchover waits for the mirror to catch up
	Blocked                       // the operation waits for something else, such as a client of the source or the controller
	Stopping                      // the stop is requested, but not all partitions are writable yet
)

// operation holds what the steps of a failover or switchover share.
type operation struct {
	Options
	dst      *client.Client
	patterns *messages.Patterns
	clock    clock.Clock
	// selected is the first status, with all selected topics. leftAlone has those that later ones omit.
	selected  client.MirrorStatus
	leftAlone map[string]bool
	// unchanged is the result if the topics are at their destination already, and otherwise nil.
	unchanged *Report
}

// leaveAlone takes topics out of the operation, and returns m without them.
func (op *operation) leaveAlone(m client.MirrorStatus, topics ...string) client.MirrorStatus {
	for _, topic := range topics {
		op.leftAlone[topic] = true
	}
	return without(m, slices.Sorted(maps.Keys(op.leftAlone)))
}

// without returns m without the topics, which must be sorted.
func without(m client.MirrorStatus, topics []string) client.MirrorStatus {
	isNamed := func(topic string) bool {
		_, found := slices.BinarySearch(topics, topic)
		return found
	}
	m.Topics = slices.DeleteFunc(slices.Clone(m.Topics), func(t client.TopicStatus) bool { return isNamed(t.Name) })
	m.Details = slices.DeleteFunc(slices.Clone(m.Details), func(p client.DescribedPartition) bool {
		return isNamed(p.Topic)
	})
	return m
}

// begin resolves the mirror's name and reads its status. It fails if no topic is selected. The operation leaves
// the topics alone that no longer count, unless there are no others, as when a command is repeated.
func begin(ctx context.Context, dst *client.Client, o Options) (*operation, client.MirrorStatus, error) {
	patterns, err := messages.CompilePatterns(o.Topics)
	if err != nil {
		return nil, client.MirrorStatus{}, err
	}
	m, err := readMirror(ctx, dst, o.Mirror, patterns)
	if err != nil {
		return nil, m, err
	}
	if unused := client.UnusedPattern([]client.MirrorStatus{m}, patterns); unused != "" || len(o.Topics) == 0 {
		var others []string
		for _, f := range ofOtherMirrors(m) {
			others = append(others, f.String())
		}
		return nil, m, newError(ErrNoTopics, others, "mirror %s has no topic that matches %q, so nothing was changed%s",
			m.Name, unused, bulletList(others))
	}
	o.Mirror = m.Name
	if o.Confirm == nil {
		o.Confirm = func(Plan) error { return nil }
	}
	if o.Progress == nil {
		o.Progress = func(Event) {}
	}
	op := &operation{Options: o, dst: dst, patterns: patterns, clock: clock.Wall{}}
	return op, op.selectTopics(m, nil), nil
}

// selectTopics makes the operation apply to the topics of m apart from the omitted ones. It returns the status of those
// that it does not leave alone.
func (op *operation) selectTopics(m client.MirrorStatus, omitted []string) client.MirrorStatus {
	op.leftAlone = map[string]bool{}
	m = op.leaveAlone(m, omitted...)
	op.selected = m
	uncounted := m.Uncounted()
	if op.reclaims() { // a topic that a switchover has moved does not count either, but its applications need it
		uncounted = slices.DeleteFunc(uncounted, func(topic string) bool { return !m.Cycle[topic].Has(cycle.Retired) })
	}
	if len(uncounted) < len(m.Topics) {
		m = op.leaveAlone(m, uncounted...)
	}
	return m
}

// Failover stops mirroring and waits until the topics are writable, on the mirror's target if it has one. Records that
// have not been copied are lost, and topics with a consistent point roll back to it. New records follow an offset jump.
// Its errors include [ErrNoTopics], [ErrWrongDestination], [ErrSplitsTransactions], [ErrCannotRewind], [ErrStopPending]
// and [ErrMovedAway]. With the last, it also reports the topics that are writable, if any.
func Failover(ctx context.Context, dst *client.Client, o Options) (*Report, error) {
	op, m, err := beginFailover(ctx, dst, o)
	if err != nil {
		return nil, err
	}
	if op.unchanged != nil {
		return op.unchanged, nil
	}
	op.announceRemaining(m)
	rewind, err := op.planRewind(ctx, m)
	if err != nil {
		return nil, err
	}
	results, err := op.confirmAndStop(ctx, m, rewind)
	if err != nil {
		return nil, err
	}
	after, err := op.awaitWritable(ctx, m)
	if err != nil {
		return nil, err
	}
	// This is checked after the stop, so that a topic which has moved to another cluster cannot delay the failover of
	// the others.
	away := op.findReadOnly(ctx)
	after = op.leaveAlone(after, slices.Collect(maps.Keys(away))...)
	promoted := op.findPromoted(after)
	own := op.withoutEarlierStops(without(after, promoted))
	report := newReport(own, results)
	report.addTopics(op.describeCreated(ctx))
	op.reviewACLs(ctx, report)
	report.Promoted = promoted
	report.Repeated = op.isRepeated(m)
	report.addJumps(own)
	report.addUnknowns(m, findUnbounded(m, own, rewind))
	report.addPoints(own)
	report.addWarnings(m)
	report.addRewind(rewind)
	report.excuseDeleted()
	report.addWarnings(after)
	if err := op.awaitTarget(ctx, m, after, report); err != nil {
		return nil, err
	}
	report.addNotes(m, after)
	if len(away) == 0 {
		return report, nil
	}
	reasons := groupByReason(away)
	err = newError(ErrMovedAway, reasons, "mirroring has stopped, but not all topics are writable:%s",
		bulletList(reasons))
	if len(report.Topics)+len(promoted) == 0 {
		return nil, err
	}
	return report, err
}

// isRepeated reports whether earlier commands have requested everything that the operation asks for.
func (op *operation) isRepeated(m client.MirrorStatus) bool {
	_, isMoving := protection.Find(m.Findings, protection.KindTargetPending)
	endsHandover := op.ToKagami && isMoving
	return len(mirroredTopics(m)) == 0 && !op.AcceptDataLoss && !endsHandover
}

// confirmAndStop makes the changes of a failover. rewind may be nil.
func (op *operation) confirmAndStop(
	ctx context.Context, m client.MirrorStatus, rewind *messages.RewindPlan,
) (client.TopicResults, error) {
	if !op.isRepeated(m) {
		if err := op.Confirm(Plan{Status: m, Topics: mirroredTopics(m), Rewind: rewind}); err != nil {
			return nil, err
		}
	}
	if rewind != nil {
		return op.requestRewind(ctx, m, rewind)
	}
	results, err := op.requestStop(ctx, m, client.StopOptions{Consistent: !op.Latest, OffsetJump: true})
	if err == nil && op.reclaims() {
		err = op.reclaim(ctx)
	}
	return results, err
}

// Preview returns the report that [Failover] would give now, and the status behind it. It changes nothing and does
// not call Options.Confirm. While the source accepts writes, the figures keep changing. It fails with [ErrStopPending]
// if the mirror's target could not take over. If the caller may not fail over, the report comes with [ErrNotPermitted].
// It returns [ErrMovedAway] as the failover would.
func Preview(ctx context.Context, dst *client.Client, o Options) (*Report, client.MirrorStatus, error) {
	op, m, err := beginFailover(ctx, dst, o)
	if err != nil {
		return nil, m, err
	}
	if op.unchanged != nil {
		op.unchanged.DryRun = true
		return op.unchanged, m, nil
	}
	rewind, err := op.planRewind(ctx, m)
	if err != nil {
		return nil, m, err
	}
	stopped := op.describeCreated(ctx)
	var staysAway error
	if away := op.predictReadOnly(ctx); len(away) > 0 {
		reasons := groupByReason(away)
		staysAway = newError(ErrMovedAway, reasons, "nothing was changed, and a failover would not make all topics "+
			"writable:%s", bulletList(reasons))
		m = op.leaveAlone(m, slices.Collect(maps.Keys(away))...)
		if len(m.Topics)+len(stopped) == 0 {
			return nil, m, staysAway
		}
	}
	promoted := op.findPromoted(m)
	own := op.withoutEarlierStops(without(m, promoted))
	if o.ToKagami && rewind == nil { // it also moves topics that are stopped already
		stopped = append(stopped, newReport(without(own, mirroredTopics(own)), nil).Topics...)
	}
	report := op.reviewACLs(ctx, newPreview(own, stopped, o.Latest))
	report.addRewind(rewind)
	report.Promoted = promoted
	report.Repeated = op.isRepeated(m)
	switch {
	case m.Target.Fed() && !o.ToKagami:
		report.Target = m.Target.Address
		report.addWarnings(m)
	case len(promoted) > 0:
		report.Target = m.Target.Address
		report.Here = mirroredTopics(without(m, promoted))
	}
	report.addNotes(m, m)
	op.announceRemaining(m)
	denied := op.checkPermissions(ctx, m, rewind)
	if m.Target.IsStuck() && !o.ToKagami {
		stall := newError(ErrStopPending, m.Target.Stuck, "%s These would wait:%s",
			DescribeStall(m), bulletList(m.Target.Stuck))
		return nil, m, errors.Join(stall, denied)
	}
	return report, m, errors.Join(staysAway, denied)
}

// beginFailover is like begin. It waits briefly until the cost of the rollback is known, which it is not for a moment
// after a restart, and fails if the cycle refuses the failover or if the selection would split a set.
func beginFailover(ctx context.Context, dst *client.Client, o Options) (*operation, client.MirrorStatus, error) {
	kind := cycle.FailOver
	if o.At != nil {
		kind = cycle.RewindTopics
	}
	if err := kind.Check(o.given(), nil); err != nil {
		return nil, client.MirrorStatus{}, err
	}
	o.AcceptDataLoss = o.AcceptDataLoss && (o.ToKagami || o.At != nil) // otherwise nothing needs it
	op, m, err := begin(ctx, dst, o)
	if err != nil {
		return op, m, err
	}
	waiting, cancel := context.WithTimeoutCause(ctx, countPatience, messages.ErrTimedOut)
	defer cancel()
	if o.To != "" && !op.awaitCoordinator(waiting) {
		op.logf("Warning: the mirror's coordinator does not respond, so %s may not be the standby.", o.To)
	}
	op.unchanged = op.findLateRepetition()
	if op.unchanged != nil {
		return op, op.selected, nil
	}
	m, err = op.checkDestination(o.ToKagami)
	if err != nil || op.unchanged != nil {
		return op, m, err
	}
	if err := op.askTable(m, kind.Command); err != nil || o.Latest {
		return op, m, err
	}
	for slices.Contains(slices.Collect(maps.Values(m.RollsBack())), -1) &&
		op.clock.Sleep(waiting, pollInterval) == nil {
		if now, err := op.readStatus(waiting); err == nil && len(now.Topics) >= len(m.Topics) {
			m = now
		}
	}
	isLeftAlone := func(topic string) bool {
		return op.leftAlone[topic]
	}
	if missing := slices.DeleteFunc(UnselectedPeers(m), isLeftAlone); len(missing) > 0 {
		return nil, m, newError(ErrSplitsTransactions, missing,
			"nothing was changed, because the selected topics share transactions with others. "+
				"Add these to --topics, or pass --latest, after which exactly-once applications may repeat work:%s",
			bulletList(missing))
	}
	return op, m, nil
}

// UnselectedPeers returns the topics that share a consistent point with those of m, but are not among them.
func UnselectedPeers(m client.MirrorStatus) (missing []string) {
	selected := topicNames(m)
	for _, p := range m.Points {
		for _, name := range p.Topics {
			if _, found := slices.BinarySearch(selected, name); !found {
				missing = append(missing, name)
			}
		}
	}
	return missing
}

// findMovedAway describes the topics of m that have failed over, but reject writes because a later
// switchover moved them to another cluster. The keys are their names. After an error, the map is empty but not nil.
func (op *operation) findMovedAway(ctx context.Context, m client.MirrorStatus) (map[string]string, error) {
	found := map[string]string{}
	stopped := stoppedTopics(m)
	if len(stopped) == 0 {
		return found, nil
	}
	fences, err := readWriteFences(ctx, op.dst.Kgo(), stopped)
	if err != nil {
		return found, fmt.Errorf("destination: %w", err)
	}
	moves := op.findMoves(ctx, stopped)
	for _, topic := range stopped {
		mayHaveTarget := m.Target != nil || m.Situation.Name == protection.StatusUnknown
		awaited := isMoveTo(m.Target, moves[topic]) && mayHaveTarget && !op.ToKagami
		switch {
		case op.skipsRetired(topic):
		case fences[topic] != "":
			found[topic] = fmt.Sprintf("writes are fenced here (%s); start mirroring again. Only if that cluster "+
				"is lost, delete the topic config %s, and do without the records that it has accepted since",
				fences[topic], config.MirrorWriteFence)
		case moves[topic] != "" && !awaited:
			found[topic] = describeMove(moves[topic])
		}
	}
	return found, nil
}

// groupByReason returns one line for each distinct reason, which names its topics.
func groupByReason(reasonOf map[string]string) (lines []string) {
	topicsOf := map[string][]string{}
	for _, topic := range slices.Sorted(maps.Keys(reasonOf)) {
		reason := reasonOf[topic]
		topicsOf[reason] = append(topicsOf[reason], topic)
	}
	for _, reason := range slices.Sorted(maps.Keys(topicsOf)) {
		lines = append(lines, protection.Finding{Topics: topicsOf[reason], Text: reason}.String())
	}
	return lines
}

// topicsWhere returns the sorted names of the topics of m that match.
func topicsWhere(m client.MirrorStatus, match func(client.TopicStatus) bool) (names []string) {
	for _, t := range m.Topics {
		if match(t) {
			names = append(names, t.Name)
		}
	}
	return names
}

// mirroredTopics returns the topics of m for which no stop has been requested.
func mirroredTopics(m client.MirrorStatus) []string {
	return topicsWhere(m, func(t client.TopicStatus) bool { return t.Status != protection.FailedOver })
}

// stoppedTopics returns the other topics of m.
func stoppedTopics(m client.MirrorStatus) []string {
	return topicsWhere(m, func(t client.TopicStatus) bool { return t.Status == protection.FailedOver })
}

func topicNames(m client.MirrorStatus) []string {
	return topicsWhere(m, func(client.TopicStatus) bool { return true })
}

// except returns the names that are not among the omitted ones.
func except(names, omitted []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(omitted, name) })
}

func (op *operation) logf(format string, args ...any) {
	op.Progress(Event{Notice, fmt.Sprintf(format, args...), -1})
}

func (op *operation) readStatus(ctx context.Context) (client.MirrorStatus, error) {
	m, err := readMirror(ctx, op.dst, op.Mirror, op.patterns)
	return op.leaveAlone(m), err
}

// requestStop asks the destination to stop mirroring the topics of m. The request includes
// op.Topics, so that new source topics that match those patterns are not mirrored either.
func (op *operation) requestStop(
	ctx context.Context, m client.MirrorStatus, stop client.StopOptions,
) (client.TopicResults, error) {
	op.Progress(Event{Blocked, "Requesting the stop", -1})
	stop.Patterns = op.Topics
	stop.LatestOffsets = op.Latest
	stop.ToKagami = op.ToKagami
	results, err := op.dst.StopMirrorTopicsWith(ctx, op.Mirror, topicNames(m), stop)
	// A stop can be repeated.
	for lacksController(errors.Join(err, results.Err())) && op.clock.Sleep(ctx, pollInterval) == nil {
		m.NodeWarnings = op.announceNodes(ctx, m.NodeWarnings)
		results, err = op.dst.StopMirrorTopicsWith(ctx, op.Mirror, topicNames(m), stop)
	}
	results = slices.DeleteFunc(results, func(r client.TopicResult) bool {
		removed := errors.Is(r.Err, kerr.UnknownTopicOrPartition) // an ephemeral topic can go at any moment
		if removed {
			op.leftAlone[r.Topic] = true
		}
		return removed
	})
	warnings := slices.Concat(m.NodeWarnings, m.DiskWarnings)
	if err = errors.Join(err, results.Err()); err != nil {
		err = fmt.Errorf("stop mirroring: %w%s", err, bulletList(warnings))
	}
	if err != nil && !isPermanent(err) {
		err = newError(ErrStopPending, warnings, "%w", err)
	}
	return results, err
}

// lacksController reports whether a request has failed because the controller failed meanwhile, or because there is
// none.
func lacksController(err error) bool {
	return errors.Is(err, kerr.RequestTimedOut) || errors.Is(err, kerr.NotController)
}

// announceNodes returns the current warnings about the cluster's nodes, and sends a notice for each warning that has
// not been announced yet. If it cannot read the status, it returns the warnings that it was given.
func (op *operation) announceNodes(ctx context.Context, announced []string) []string {
	m, err := op.readStatus(ctx)
	if err != nil {
		return announced
	}
	for _, warning := range m.NodeWarnings {
		if !slices.Contains(announced, warning) {
			op.logf("Warning: %s.", warning)
		}
	}
	return m.NodeWarnings
}

// awaitWritable polls until all selected partitions are STOPPED, and returns their status. before is
// the status from before the stop.
func (op *operation) awaitWritable(ctx context.Context, before client.MirrorStatus) (client.MirrorStatus, error) {
	before = op.leaveAlone(before)
	pending := notWritable(before, before)
	damage := op.announceDamage(before, nil)
	if len(pending) > 0 {
		op.showStopping(len(pending))
	}
	pending = slices.Concat(damage, before.NodeWarnings, before.DiskWarnings, pending)
	var failedSince time.Time
	for {
		m, err := onlyMirror(op.dst.StatusAfterStops(ctx, op.Mirror, op.patterns, stopPatience))
		m = op.leaveAlone(m)
		switch {
		case err != nil && (ctx.Err() == nil || len(pending) == 0):
			pending = []string{err.Error()} // a node may be restarting, so keep polling
		case err == nil:
			if pending = notWritable(before, m); len(pending) == 0 {
				return m, nil
			}
			if err := op.checkRewinding(m, &failedSince); err != nil {
				return m, err
			}
			damage = op.announceDamage(m, damage)
			op.showStopping(len(pending))
			pending = slices.Concat(damage, m.NodeWarnings, m.DiskWarnings, pending)
		}
		pause := min(max(pollInterval, time.Duration(len(pending))*stopPausePerPartition), stopPauseMax)
		if op.clock.Sleep(ctx, pause) != nil {
			return m, newError(ErrStopPending, pending, "%w; the stop continues on the cluster, "+
				"so repeat the command to keep waiting. Not yet writable:%s", context.Cause(ctx), bulletList(pending))
		}
	}
}

func (op *operation) showStopping(partitions int) {
	op.Progress(Event{Stopping, "Waiting until the partitions are writable", int64(partitions)})
}

// announceDamage describes the damaged logs of m, and sends a notice for each that is not in announced.
func (op *operation) announceDamage(m client.MirrorStatus, announced []string) (damage []string) {
	for _, f := range m.Findings {
		if f.Kind != protection.KindDamaged {
			continue
		}
		damage = append(damage, f.String())
		if !slices.Contains(announced, f.String()) {
			op.logf("Warning: %s.", escape.OneLine(f.String()))
		}
	}
	return damage
}

// notWritable describes each partition that is not STOPPED in the current status (now), and each
// topic that was in the earlier status (before) but is missing from the current one.
func notWritable(before, now client.MirrorStatus) (pending []string) {
	for _, p := range now.Details {
		if p.State != messages.StateStopped.String() {
			pending = append(pending, describeState(p))
		}
	}
	names := topicNames(now)
	for _, t := range before.Topics {
		if _, found := slices.BinarySearch(names, t.Name); !found {
			pending = append(pending, "no node reports topic "+t.Name)
		}
	}
	return pending
}

func describeState(p client.DescribedPartition) string {
	if p.State == client.StateUnavailable {
		return fmt.Sprintf("%s-%d has no leader that responds", p.Topic, p.Partition)
	}
	return strings.TrimSuffix(fmt.Sprintf("%s-%d is %s: %s", p.Topic, p.Partition, p.State, p.ErrorText), ": ")
}
