package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/zap"

	"kagami/client"
	"kagami/fetch"
	"kagami/fsm/cycle"
	"kagami/fsm/protection"
	"kagami/internal/escape"
	"kagami/internal/plural"
	"kagami/messages"
)

// SwitchoverOptions configures [Switchover].
type SwitchoverOptions struct {
	Options
	// ConnectSource returns a client for the source, which Switchover closes. It is given the mirror's
	// settings without passwords, which the cluster does not reveal. If it is nil, those settings are used.
	ConnectSource func(ctx context.Context, mirror string, configs map[string]string) (*kgo.Client, error)
	// Overtime, if not nil, is called before the write fence is set or lifted, and its result afterwards.
	// Those requests continue for up to 30 s after the context has ended, and the process should not exit
	// meanwhile: a write fence that stays is an outage.
	Overtime func() (end func())
	// Quiet is how long the source's end offsets and group offsets must stay unchanged before its
	// clients count as stopped. The command uses 5 s.
	Quiet time.Duration
	// AllowUnderMinISR moves topics even if their ISR on the source is below min.insync.replicas, which
	// may lose records that were acknowledged with acks=1.
	AllowUnderMinISR bool
	// Reverse, if not nil, makes the old source mirror the topics from the destination afterwards. It
	// holds the settings of that mirror. bootstrap.servers defaults to the destination's nodes.
	Reverse map[string]string
	// Explicit has the options that an operator has given, if their fields also have a default. They are refused where
	// they do not apply.
	Explicit []cycle.Option
}

// switchover is one run of [Switchover].
type switchover struct {
	*operation
	quiet            time.Duration
	allowUnderMinISR bool
	overtime         func() (end func())
	src              *kgo.Client
	configs          map[string]string      // the mirror's settings
	selection        messages.TopicPatterns // the mirror's patterns before the stop
	others           []protection.Finding   // the topics of other mirrors, as of the stop
	// The topics that an earlier switchover has moved, and that the source still has.
	earlier       []string
	deleted       []string // the stopped topics that still count, although the source has deleted them
	leftovers     []string // the source's copies of deleted topics
	copiesGroup   func(group string) bool
	clusterID     string   // of the destination
	canWriteFence bool     // true if the source is a Kagami cluster, which can be told to reject writes
	writeFenced   []string // topics for which this run has tried to block writes on the source before the stop
}

// Switchover moves topics to the destination without loss. It fences writes on a Kagami source,
// waits until the source is idle and the copy is complete, and then stops mirroring. If it gives up
// before the stop, it lifts the write fence and the mirror keeps running.
//
// If the topics are those of a return, it moves them from this cluster to Apache Kafka instead. Once the copy is
// verified and this cluster's clients are idle, the cluster does so by itself, and continues if ctx ends. That needs
// ALTER on the cluster.
//
// Switchover returns both a report and an error if the topics are writable but a later step failed,
// such as the check that the source accepted no late write. Its errors include [ErrNoTopics],
// [ErrWrongDestination], [ErrNotPermitted], [ErrWouldLose], [ErrNotDrained], [ErrStopPending] and [ErrSourceInUse].
func Switchover(ctx context.Context, dst *client.Client, o SwitchoverOptions) (*Report, error) {
	op, back, err := chooseDirection(ctx, dst, o)
	if err != nil {
		return nil, err
	}
	if back != nil {
		return back.run(ctx)
	}
	m, err := op.checkDestination(false)
	if err != nil || op.unchanged != nil {
		return op.unchanged, err
	}
	s, err := op.beginSwitchover(ctx, o)
	if err != nil {
		return nil, err
	}
	defer s.src.Close()
	if m, err = s.checkPreconditions(ctx, m, o.Reverse != nil); err != nil {
		return nil, err
	}
	if err := s.confirmPlan(m); err != nil {
		return nil, err
	}
	var idle sourceState
	if len(mirroredTopics(m)) > 0 {
		if m, idle, err = s.drain(ctx); err != nil {
			return nil, errors.Join(err, s.liftWriteFence(ctx))
		}
	}
	results, err := s.requestStop(ctx, m, client.StopOptions{Switchover: true})
	switch {
	case isPermanent(err):
		// The request may have stopped some topics, which must keep their write fence on the source. Clear the
		// list, so that liftWriteFence relies only on what the destination reports.
		s.writeFenced = nil
		return nil, errors.Join(err, s.liftWriteFence(ctx))
	case err != nil:
		return nil, fmt.Errorf("%w; the stop may still take effect, so any write fence on the source remains; "+
			"repeat the command", err)
	}
	s.others = ofOtherMirrors(m) // the stop's patterns end these findings
	before := m
	if m, err = s.awaitWritable(ctx, m); err != nil {
		return nil, err
	}
	report := s.reviewACLs(ctx, newReport(m, results))
	report.OtherMirrors = s.others
	report.Repeated = s.isRepeated(before)
	if err := s.awaitTarget(ctx, before, m, report); err != nil {
		return nil, err
	}
	report.addNotes(before, m)
	return report, s.finishWhatIsLeft(ctx, m, idle, o.Reverse, report)
}

// chooseDirection is like begin. It also returns the switchover of the mirror's return, if the options mean that.
func chooseDirection(
	ctx context.Context, dst *client.Client, o SwitchoverOptions,
) (*operation, *returnSwitchover, error) {
	op, _, err := begin(ctx, dst, o.Options)
	if err != nil {
		return nil, nil, err
	}
	needsTargets := o.destination() != "" || len(stoppedTopics(op.selected)) > 0
	if needsTargets && !op.awaitCoordinator(ctx) {
		return nil, nil, newError(ErrNotDrained, nil,
			"%w, and nothing was changed, because the mirror's coordinator does not respond", context.Cause(ctx))
	}
	returns, err := choosesReturn(op.selected, o.destination(), op.patterns.Match)
	if !returns {
		return op, nil, cmp.Or(err, cycle.SwitchOver.Check(o.given(), nil))
	}
	if err := cycle.FinishReturn.Check(o.given(), nil); err != nil {
		return nil, nil, err
	}
	back := returnSwitchover{
		Options: op.Options,
		cluster: dst,
		clock:   op.clock,
		status:  op.selected,
		quiet:   o.Quiet,
	}
	back.findClients, err = op.watchOwnClients(ctx, o.Quiet)
	return op, &back, err
}

// beginSwitchover connects to the source. The caller must close that client.
func (op *operation) beginSwitchover(ctx context.Context, o SwitchoverOptions) (_ *switchover, err error) {
	if err := op.askTable(op.selected, cycle.Switchover); err != nil {
		return nil, err
	}
	op.To = op.destination()
	op.ToKagami = false // it only names the destination, because only a failover takes topics from a target
	s := &switchover{operation: op, quiet: o.Quiet, allowUnderMinISR: o.AllowUnderMinISR, overtime: o.Overtime}
	if s.overtime == nil {
		s.overtime = func() func() { return func() {} }
	}
	if o.ConnectSource == nil {
		o.ConnectSource = connectSource
	}
	if s.configs, err = op.dst.MirrorConfigs(ctx, op.Mirror); err != nil {
		return nil, err
	}
	if s.selection, err = op.dst.MirrorPatterns(ctx, op.Mirror, s.configs); err != nil {
		return nil, err
	}
	if s.copiesGroup, err = groupFilter(s.configs); err != nil {
		return nil, err
	}
	if s.src, err = o.ConnectSource(ctx, op.Mirror, s.configs); err != nil {
		return nil, err
	}
	return s, nil
}

// checkPreconditions fails if the switchover cannot succeed, however long it waits. It returns m with the topics to
// move.
func (s *switchover) checkPreconditions(
	ctx context.Context, m client.MirrorStatus, reverse bool,
) (client.MirrorStatus, error) {
	if err := s.identifyClusters(ctx, m, reverse); err != nil {
		return m, err
	}
	m, err := s.leaveOutFinished(ctx, m)
	if err != nil {
		return m, err
	}
	if err := s.checkPermissions(ctx, m, nil); err != nil {
		return m, err
	}
	return m, s.preflight(ctx, withoutDeleted(m))
}

// withoutDeleted returns m without the mirrored topics that the source has deleted. They move as they are, because
// there is nothing to wait for or to compare. [findUncopied] refuses those whose deletion is a risk.
func withoutDeleted(m client.MirrorStatus) client.MirrorStatus { return without(m, deletedTopics(m)) }

// deletedTopics returns the sorted topics of m that the source has deleted, and for which no stop has been requested.
func deletedTopics(m client.MirrorStatus) []string {
	return topicsWhere(m, func(t client.TopicStatus) bool {
		return !t.DeletedAt.IsZero() && t.Status != protection.FailedOver
	})
}

// confirmPlan asks the operator, unless the switchover has nothing left to stop or fence.
func (s *switchover) confirmPlan(m client.MirrorStatus) error {
	plan := Plan{Status: m, Topics: mirroredTopics(m), FenceSource: s.canWriteFence}
	if s.canWriteFence { // the source gets the write fence even for topics that have already failed over
		plan.Topics = topicNames(m)
	}
	if len(plan.Topics) == 0 {
		return nil
	}
	if blockers := standbyBlockers(m); len(blockers) > 0 && len(mirroredTopics(m)) > 0 {
		s.logf("Warning: the standby is not ready, and the mirror keeps running until it is: %s",
			escape.OneLine(blockers[0]))
	}
	return s.Confirm(plan)
}

// startSync makes the mirror copy the source's configs, ACLs, quotas and users now, because the stop ends that, and the
// last regular sync may be half a minute old. The returned function waits for it, but not for long.
func (s *switchover) startSync(ctx context.Context) (await func()) {
	const patience = 10 * time.Second
	bounded, cancel := context.WithTimeoutCause(ctx, patience, messages.ErrTimedOut)
	done := make(chan error, 1)
	go func() {
		defer cancel()
		_, err := s.dst.CheckMirrorSource(bounded, messages.SourceCheck{Mirror: s.Mirror})
		done <- err
	}()
	return func() {
		if err := <-done; err != nil && ctx.Err() == nil {
			s.logf("The latest changes of the source's configs, ACLs and quotas may not have been copied: %s",
				escape.OneLine(err.Error()))
		}
	}
}

func connectSource(ctx context.Context, mirror string, configs map[string]string) (*kgo.Client, error) {
	cfg, err := fetch.ParseConfig(configs)
	if err != nil {
		return nil, fmt.Errorf("settings of mirror %s: %w (the cluster does not reveal passwords: set ConnectSource)",
			mirror, err)
	}
	return fetch.NewClient(ctx, cfg.Reachable(ctx), "kagami-admin", zap.NewNop())
}

// explainUnreachable recommends a failover only if the cluster gets no response from the source either. The
// command's own error proves nothing, because it may have other credentials and another route.
func (s *switchover) explainUnreachable(ctx context.Context, m client.MirrorStatus, err error) error {
	const noticeTime = 5 * time.Second // for the cluster to notice an outage that has just begun
	for until := s.clock.Now().Add(noticeTime); s.clock.Now().Before(until); {
		if now, err := s.readStatus(ctx); err == nil {
			m = now
		}
		if _, noticed := protection.FindOutage(m.Findings); noticed || s.clock.Sleep(ctx, pollInterval) != nil {
			break
		}
	}
	advice := "the source may still take writes, and kagami status says whether the cluster reaches it"
	if _, down := protection.Find(m.Findings, protection.KindSourceDown); down {
		advice = "if the source is lost, use kagami failover"
	}
	return fmt.Errorf("reach the source %s: %w; %s", m.Source, fetch.ExplainClosed(err), advice)
}

// identifyClusters finds out which cluster the source is, and whether it supports a write fence and a reversal.
func (s *switchover) identifyClusters(ctx context.Context, m client.MirrorStatus, reverse bool) error {
	here, err := kadm.NewClient(s.dst.Kgo()).BrokerMetadata(ctx)
	if err != nil {
		return fmt.Errorf("read cluster metadata: %w", err)
	}
	s.clusterID = here.Cluster
	there, err := kadm.NewClient(s.src).BrokerMetadata(ctx)
	if err != nil {
		return s.explainUnreachable(ctx, m, err)
	}
	if m.SourceClusterID != "" && there.Cluster != m.SourceClusterID {
		return fmt.Errorf("the source address leads to cluster %s, but mirror %s copies cluster %s",
			there.Cluster, m.Name, m.SourceClusterID)
	}
	if s.canWriteFence, err = supportsWriteFence(ctx, s.src); err != nil {
		return err
	}
	if reverse && m.Target.Fed() {
		return fmt.Errorf("--reverse would mirror this cluster, but the topics move to the target %s", m.Target.Address)
	}
	if reverse && !s.canWriteFence {
		return fmt.Errorf("--reverse needs a Kagami source, and %s is not one", m.Source)
	}
	return nil
}

// leaveOutFinished takes the stopped topics out of the switchover about which the source has nothing to say: those that
// it has deleted, and those whose loss an operator has accepted by retiring them.
func (s *switchover) leaveOutFinished(ctx context.Context, m client.MirrorStatus) (client.MirrorStatus, error) {
	stopped := slices.Compact(slices.Sorted(slices.Values(append(stoppedTopics(s.selected), stoppedTopics(m)...))))
	s.earlier = nil
	if len(stopped) == 0 {
		return m, nil
	}
	here, err := s.dst.ListMirrorTopics(ctx, stopped)
	if err != nil {
		return m, err
	}
	// The option bypasses the client's cache.
	there, err := kadm.NewClient(s.src).ListTopics(kadm.WithAuthorizedOps(ctx))
	if err != nil {
		return m, fmt.Errorf("list the source's topics: %w", err)
	}
	var gone, accepted []string
	for _, topic := range stopped {
		local := here[topic]
		id := messages.TopicID(there[topic].ID)
		isRecreated := !id.IsZero() && !local.SourceID.IsZero() && id != local.SourceID
		switch {
		case !there.Has(topic) || isRecreated:
			gone = append(gone, topic)
			if !local.Retired && !s.leftAlone[topic] && s.isDeleted(ctx, topic) {
				s.deleted = append(s.deleted, topic)
			}
		case local.Lossless && s.leftAlone[topic]:
			s.earlier = append(s.earlier, topic)
		case local.Retired && !local.Lossless:
			accepted = append(accepted, topic)
		}
	}
	m = s.leaveAlone(m, gone...)
	if rest := except(topicNames(m), accepted); len(rest) > 0 {
		m = s.leaveAlone(m, accepted...)
	}
	moving := deletedTopics(s.selected) // the report lists them
	note := protection.Finding{
		Topics: except(slices.Sorted(maps.Keys(s.leftAlone)), moving),
		Text:   "moved, retired or deleted on the source earlier, and left alone",
	}
	if len(note.Topics) > 0 {
		s.logf("Note: %s.", escape.OneLine(note.String()))
	}
	return m, nil
}

// isDeleted tells a topic that the source lacks from one that it hides.
func (s *switchover) isDeleted(ctx context.Context, topic string) bool {
	described, err := kadm.NewClient(s.src).ListTopics(kadm.WithAuthorizedOps(ctx), topic)
	return err == nil && errors.Is(described[topic].Err, kerr.UnknownTopicOrPartition)
}

// preflight returns an error for problems that waiting cannot solve, such as a paused partition.
func (s *switchover) preflight(ctx context.Context, m client.MirrorStatus) error {
	away, err := s.findMovedAway(ctx, m)
	problems := groupByReason(away)
	if err != nil {
		return err
	}
	skipping, err := s.findGroupsBelowStart(ctx, m)
	if err != nil {
		return err
	}
	holding, err := s.findHolder(ctx, m)
	if err != nil {
		return err
	}
	problems = slices.Concat(problems, findUncopied(m), skipping, findSuspended(m), holding)
	// If some topics have already failed over, refuse to continue if they lack any of the source's
	// records, or if the source can still commit some. Skip this check if all topics have failed over,
	// because the finish method then reports the missing records.
	if mirrored := mirroredTopics(m); len(mirrored) > 0 {
		// The partitions of a mirrored topic are still STOPPED for a moment after it has been started again.
		missing, undecided, err := s.readMissing(ctx, without(m, mirrored))
		if err != nil {
			return err
		}
		problems = append(problems, undecided...)
		maps.DeleteFunc(missing, func(_ string, count int64) bool { return count < 0 })
		for _, topic := range slices.Sorted(maps.Keys(missing)) {
			problems = append(problems,
				fmt.Sprintf("topic %s has already failed over and lacks %s; start mirroring it again, "+
					"or leave it out with --topics",
					topic, plural.Count(missing[topic], "record")))
		}
	}
	if len(problems) > 0 {
		return newError(ErrWouldLose, problems, "cannot switch over without loss, so nothing was changed:%s",
			bulletList(problems))
	}
	// ListGroups silently omits the groups that the user may not describe. Request the offsets of a
	// made-up group to find out whether the user may describe all groups.
	if _, err := kadm.NewClient(s.src).FetchOffsets(ctx, "kagami-permission-probe"); isPermanent(err) {
		s.logf("Warning: the source does not grant DESCRIBE on all groups, or this cluster does not grant it to you. " +
			"A group without it is neither waited for nor copied.")
	}
	return nil
}

// drain waits until the source is idle and the destination has all of its records and group
// offsets. If the source is a Kagami cluster, drain also makes it reject writes to the topics.
func (s *switchover) drain(ctx context.Context) (m client.MirrorStatus, idle sourceState, _ error) {
	awaitSync := sync.OnceFunc(s.startSync(ctx))
	defer awaitSync()
	var synced bool
	var blockers []string
	var watch activity
	for {
		readAt := s.clock.Now()
		now, err := s.readStatus(ctx)
		var found []string
		var waived map[string]bool
		if err == nil {
			m = withoutDeleted(now)
			if err := s.askTable(m, cycle.Switchover); err != nil { // the target may be removed during the wait
				return m, idle, err
			}
			found, waived, err = s.checkISRs(ctx, m)
			found = append(found, standbyBlockers(m)...)
			holding, _ := s.findHolder(ctx, m) // findBlockers reports the errors of the same requests
			if stuck := append(findPaused(m), holding...); len(stuck) > 0 {
				return m, idle, newError(ErrWouldLose, stuck,
					"cannot switch over without loss, so the mirror keeps running:%s", bulletList(stuck))
			}
		}
		// Block writes on the source only once the copy has nearly caught up, so that producers are
		// not blocked for long. If the mirror picks up a new topic, a later iteration blocks that
		// one too.
		behind := isBehind(m, waived) || len(standbyBlockers(m)) > 0
		readyToFence := err == nil && s.canWriteFence && !behind
		if topics := mirroredTopics(m); readyToFence && !slices.Equal(topics, s.writeFenced) {
			s.writeFenced = topics
			watch = activity{}
			if _, err := s.setWriteFence(ctx, topics); err != nil {
				return m, idle, errors.Join(context.Cause(ctx), err)
			}
		}
		if err == nil && len(found) == 0 {
			idle, found, err = s.findBlockers(ctx, m, &watch)
		}
		switch {
		case err != nil && isPermanent(err):
			return m, idle, err
		case err != nil && (ctx.Err() == nil || blockers == nil):
			blockers = []string{err.Error()}
		case err == nil && len(found) > 0:
			blockers = found
		case err == nil && behind:
			blockers = []string{m.Reason}
		case err == nil && watch.quietFor < s.quiet:
			blockers = []string{fmt.Sprintf("the source has not yet been idle for %s", s.quiet)}
		case err == nil && !coveredSince(m, readAt.Sub(watch.since)):
			blockers = []string{"the source's brokers have not yet confirmed that the copy is complete"}
		case err == nil && !synced: // the sync also runs the checks, so only a later status may allow the stop
			awaitSync()
			synced = true
			continue
		case err == nil:
			s.logf("The source is idle, and all records and group offsets have been copied.")
			return now, idle, nil
		}
		s.showWait(m, blockers)
		if s.clock.Sleep(ctx, pollInterval) != nil {
			blockers = append(blockers, m.DiskWarnings...)
			return m, idle, newError(ErrNotDrained, blockers, "%w, and the mirror keeps running. Still waiting for:%s",
				context.Cause(ctx), bulletList(blockers))
		}
	}
}

func (s *switchover) showWait(m client.MirrorStatus, blockers []string) {
	if m.Status == protection.CatchingUp && m.Lag > 0 {
		s.Progress(Event{Copying, "Copying the remaining records", m.Lag})
	} else {
		s.Progress(Event{Blocked, "Waiting: " + escape.OneLine(blockers[0]), -1})
	}
}

// finishWhatIsLeft calls finish, and again without the topics that the source has deleted meanwhile.
func (s *switchover) finishWhatIsLeft(
	ctx context.Context, m client.MirrorStatus, idle sourceState, reverse map[string]string, report *Report,
) error {
	for {
		err := s.finish(ctx, m, idle.without(s.leftAlone), reverse, report)
		if !errors.Is(err, kerr.UnknownTopicOrPartition) {
			return err
		}
		left, listErr := s.leaveOutFinished(ctx, m)
		if listErr != nil || len(left.Topics) == len(m.Topics) {
			return err
		}
		m = left
	}
}

// finish checks that the source did not change around the stop, and then starts the reverse mirror.
// idle is the source's state before the stop, and is empty if an earlier run stopped the topics.
func (s *switchover) finish(
	ctx context.Context, m client.MirrorStatus, idle sourceState, reverse map[string]string, report *Report,
) error {
	if err := s.checkNothingLost(ctx, m, idle, report); err != nil {
		return err
	}
	if !s.canWriteFence {
		return s.retire(ctx, m)
	}
	// Block writes on the source, in case an earlier failover stopped the topics without doing so.
	// This follows the check above, so that a source that is still in use stays writable. If a
	// fence is added, check again for writes that arrived just before it.
	added, err := s.setWriteFence(ctx, topicNames(m))
	if err != nil {
		return fmt.Errorf("the topics are writable, but the source is not fenced; repeat the command: %w", err)
	}
	report.SourceFenced = true
	if added > 0 {
		if err := s.checkNothingLost(ctx, m, idle, report); err != nil {
			return err
		}
	}
	if err := s.retire(ctx, m); err != nil || reverse == nil {
		return err
	}
	if report.ReverseMirror, err = s.startReverse(ctx, m, reverse); err != nil {
		return fmt.Errorf("the topics are writable, but the reverse mirror was not started; repeat the command: %w",
			err)
	}
	return nil
}

// retire records that the topics have moved without loss, so that they no longer count against the mirror's protection.
func (s *switchover) retire(ctx context.Context, m client.MirrorStatus) error {
	results, err := s.dst.StopMirrorTopicsWith(ctx, m.Name, append(topicNames(m), s.deleted...), client.StopOptions{
		Retire:     true,
		Switchover: true,
	})
	if err = errors.Join(err, results.Err()); err != nil {
		return fmt.Errorf("the topics are writable, but are not recorded as moved; repeat the command: %w", err)
	}
	return nil
}

// checkNothingLost fails if the source has records, topics or group offsets that the stopped copy
// lacks. It stores the number of missing records in report.
func (s *switchover) checkNothingLost(
	ctx context.Context, m client.MirrorStatus, idle sourceState, report *Report,
) error {
	// Pause so that all of the source's nodes learn of a new write fence, and so that the client's
	// cached metadata expires.
	_ = s.clock.Sleep(ctx, pollInterval) // if ctx has ended, the next request fails
	missing, undecided, err := s.readMissing(ctx, m)
	if err != nil {
		return fmt.Errorf("the topics are writable, but the check for late writes failed; repeat the command: %w", err)
	}
	var late []string
	stoppedBefore := stoppedTopics(s.selected)
	for i := range report.Topics {
		t := &report.Topics[i]
		if !t.DeletedAt.IsZero() {
			continue
		}
		t.Missing = missing[t.Name]
		t.Final = true
		t.MissingAfter = time.Time{}
		switch {
		case t.Missing > 0 && t.RolledBack > 0:
			late = append(late, fmt.Sprintf("topic %s lacks %s that a failover has rolled back, "+
				"or that %s written to the source too late",
				t.Name, plural.Count(t.Missing, "record"), plural.Word(t.Missing, "was", "were")))
		case t.Missing > 0 && slices.Contains(stoppedBefore, t.Name):
			late = append(late, fmt.Sprintf("topic %s lacks %s not copied before its earlier stop, "+
				"or that %s written to the source too late",
				t.Name, plural.Phrase(t.Missing, "record that was", "records that were"),
				plural.Word(t.Missing, "was", "were")))
		case t.Missing > 0:
			late = append(late, fmt.Sprintf("topic %s lacks %s written to the source too late",
				t.Name, plural.Phrase(t.Missing, "record that was", "records that were")))
		}
	}
	var producers string
	if len(late) > 0 {
		producers = ". Otherwise restart the producers of those topics, because some, such as librdkafka's, " +
			"fail for good if the log lacks one of their batches. The counts include any transaction markers"
	}
	late = append(late, undecided...)
	undiscovered, topicsErr := s.findUndiscovered(ctx, m)
	for _, topic := range undiscovered {
		late = append(late, fmt.Sprintf("topic %s was created on the source too late, and has not been copied", topic))
	}
	groups, groupsErr := s.findLateCommits(ctx, m, idle)
	for _, group := range groups {
		late = append(late,
			fmt.Sprintf("group %s committed offsets on the source too late, and will process records again", group))
	}
	return judgeLateUse(late, cmp.Or(topicsErr, groupsErr), report.Target, producers)
}

// judgeLateUse returns the error for what the source has accepted too late, or nil. checkErr means that late may lack
// topics and groups. producers is further advice for topics that have not moved to a target.
func judgeLateUse(late []string, checkErr error, target, producers string) error {
	if len(late) > 0 {
		remedy := "To copy its writes, start the topics again before anything is written here, " +
			"and repeat the switchover" + producers
		if target != "" {
			remedy = "Its writes cannot be copied to the target any more. Once it has no open transaction, kagami " +
				"reverse saves them in the quarantine; see docs/how-to/return.md"
		}
		if checkErr != nil {
			remedy += "\nThe list may lack topics and groups, because their check failed: " +
				escape.OneLine(checkErr.Error())
		}
		return newError(ErrSourceInUse, late, "the topics are writable, but a client is still using the source, "+
			"or has used it:%s\nStop that client if it still runs. %s", bulletList(late), remedy)
	}
	if checkErr != nil {
		return fmt.Errorf("the topics are writable, but the check for late topics and offset commits failed; "+
			"repeat the command: %w", checkErr)
	}
	return nil
}

// findLateCommits returns the groups that have committed offsets on the source since the state idle
// was read. If an earlier run stopped the topics, idle is empty. The result is then the groups
// whose offsets on the destination are missing or lower than on the source. Both include the groups with offsets in an
// open transaction.
func (s *switchover) findLateCommits(ctx context.Context, m client.MirrorStatus, idle sourceState) ([]string, error) {
	if idle.ends != nil {
		now, err := s.readSource(ctx, idle.topics)
		return slices.Compact(slices.Sorted(slices.Values(append(now.groupsChangedSince(idle), now.inTxn...)))), err
	}
	reversed, _, err := s.readReversed(ctx)
	if err != nil {
		return nil, err
	}
	c, err := s.readGroups(ctx, slices.DeleteFunc(topicNames(m), func(topic string) bool { return reversed[topic] }))
	if err != nil {
		return nil, err
	}
	return slices.Compact(slices.Sorted(slices.Values(append(c.groupsWhere(c.isLower), c.source.inTxn...)))), nil
}
