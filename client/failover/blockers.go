package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/client"
	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/groups"
)

// offsets holds one offset per partition.
type offsets map[messages.TopicPartition]int64

// sourceState is what a switchover has read from the source about some topics.
type sourceState struct {
	topics       []string           // sorted
	readAt       time.Time          // when the first request was sent
	groups       []kadm.ListedGroup // the source's groups whose offsets the mirror copies
	ends, stable offsets            // high watermarks and last stable offsets
	committed    map[string]offsets // by group; only mirrored groups that have offsets in the topics
	active       []string           // mirrored groups that have members and consume any of the topics
	inTxn        []string           // mirrored groups whose offsets are part of an open transaction
}

// without returns the state that would have been read without some topics.
func (s sourceState) without(topics map[string]bool) sourceState {
	s.topics = slices.DeleteFunc(slices.Clone(s.topics), func(topic string) bool { return topics[topic] })
	s.committed = maps.Clone(s.committed)
	for group, committed := range s.committed {
		s.committed[group] = maps.Clone(committed)
		maps.DeleteFunc(s.committed[group], func(tp messages.TopicPartition, _ int64) bool { return topics[tp.Topic] })
	}
	return s
}

// groupsChangedSince returns the groups whose committed offsets differ from those in before.
func (s sourceState) groupsChangedSince(before sourceState) (changed []string) {
	for _, group := range slices.Sorted(maps.Keys(s.committed)) {
		if !maps.Equal(s.committed[group], before.committed[group]) {
			changed = append(changed, group)
		}
	}
	return changed
}

// activity tracks when the source last changed.
type activity struct {
	last  sourceState
	since time.Time // when the source was last seen to change; zero before the first observation
	// changed maps the description of a change, such as "group g is committing offsets", to the
	// time at which that change was last seen.
	changed  map[string]time.Time
	quietFor time.Duration // how long the source has been unchanged at the latest observation
}

// observe records the source's state. It returns descriptions of the changes that were seen now or
// less than quiet ago.
func (a *activity) observe(state sourceState, now time.Time, quiet time.Duration) (recent []string) {
	if a.since.IsZero() {
		a.last = state
		a.since = now
		a.changed = map[string]time.Time{}
	}
	for tp, end := range state.ends {
		if before, known := a.last.ends[tp]; !known {
			a.since = now
		} else if end != before {
			a.changed["a producer is writing to topic "+tp.Topic] = now
			a.since = now
		}
	}
	for _, group := range state.groupsChangedSince(a.last) {
		a.changed["group "+group+" is committing offsets"] = now
		a.since = now
	}
	// Measure the idle time only up to the start of the read. The end offsets are read first, so
	// they may have changed unnoticed during the rest of a slow read.
	a.last = state
	a.quietFor = max(0, state.readAt.Sub(a.since))
	maps.DeleteFunc(a.changed, func(_ string, at time.Time) bool { return now.Sub(at) >= quiet && at.Before(now) })
	return slices.Sorted(maps.Keys(a.changed))
}

// findClients reads the source's state, and describes the clients that still use the sorted topics there. name is what
// the operator calls that cluster.
func (s *switchover) findClients(
	ctx context.Context, topics []string, watch *activity, name string,
) (state sourceState, clients []string, err error) {
	if state, err = s.readSource(ctx, topics); err != nil {
		return state, nil, err
	}
	for _, group := range state.active {
		clients = append(clients, "group "+group+" has members on "+name)
	}
	clients = append(clients, watch.observe(state, s.clock.Now(), s.quiet)...)
	for _, group := range state.inTxn {
		clients = append(clients, "an open transaction has offsets of group "+group)
	}
	for _, tp := range slices.SortedFunc(maps.Keys(state.ends), messages.TopicPartition.Compare) {
		if state.stable[tp] < state.ends[tp] {
			clients = append(clients, describeOpenTransaction(tp, state.stable[tp], name))
		}
	}
	return state, clients, nil
}

// findBlockers reads the source's state and describes everything that stopping the mirror now would
// lose or interrupt. Active producers and consumers are listed first, because the operator has to
// stop them.
func (s *switchover) findBlockers(
	ctx context.Context, m client.MirrorStatus, watch *activity,
) (sourceState, []string, error) {
	state, blockers, err := s.findClients(ctx, mirroredTopics(m), watch, "the source")
	if err != nil {
		return state, nil, err
	}
	var behind []string
	mirrored := map[messages.TopicPartition]bool{}
	for _, p := range m.Details {
		tp := messages.TopicPartition{Topic: p.Topic, Partition: p.Partition}
		end, onSource := state.ends[tp]
		mirrored[tp] = true
		switch _, wanted := slices.BinarySearch(state.topics, p.Topic); {
		case !wanted, state.stable[tp] < end:
		case p.State != messages.StateMirroring.String():
			behind = append(behind, describeState(p))
		case !onSource:
			behind = append(behind, fmt.Sprintf("%s does not exist on the source", tp))
		case p.LogEnd != end:
			behind = append(behind, fmt.Sprintf("%s has not been copied to its end", tp))
		}
	}
	for tp := range state.ends {
		if !mirrored[tp] {
			behind = append(behind, fmt.Sprintf("the new partition %s is not mirrored yet", tp))
		}
	}
	undiscovered, err := s.findUndiscovered(ctx, m)
	for _, topic := range undiscovered {
		behind = append(behind, "the new topic "+topic+" is not mirrored yet")
	}
	slices.Sort(behind)
	blockers = slices.Concat(blockers, behind, findUncopied(m))
	if err != nil || len(blockers) > 0 {
		return state, blockers, err
	}
	blockers, err = s.findGroupBlockers(ctx, m, state)
	return state, blockers, err
}

// checkISRs describes the source partitions of m that may hide acknowledged records above their high
// watermark. If the operator accepts that, it returns their topics instead.
func (s *switchover) checkISRs(
	ctx context.Context, m client.MirrorStatus,
) (blockers []string, waived map[string]bool, _ error) {
	// nil would read all topics.
	shortfalls, err := fetch.ReadISRShortfalls(ctx, s.src, append([]string{}, mirroredTopics(m)...))
	if err != nil {
		return nil, nil, fmt.Errorf("read the source's ISRs: %w", err)
	}
	waived = map[string]bool{}
	for tp, shortfall := range shortfalls {
		waived[tp.Topic] = s.allowUnderMinISR
		if !s.allowUnderMinISR {
			blockers = append(blockers, fmt.Sprintf("%s: %s; --allow-under-min-isr accepts their loss", tp, shortfall))
		}
	}
	slices.Sort(blockers)
	return blockers, waived, nil
}

// isBehind reports whether a partition of m is not protected. The topics in waived are excused for their ISR
// on the source, but not for a damaged copy.
func isBehind(m client.MirrorStatus, waived map[string]bool) bool {
	return slices.ContainsFunc(m.Details, func(p client.DescribedPartition) bool {
		return p.Protection.Level != protection.Protected && p.Protection.Level != protection.FailedOver &&
			!isExcused(p, waived)
	})
}

func isExcused(p client.DescribedPartition, waived map[string]bool) bool {
	return waived[p.Topic] && !p.Protection.Damaged
}

// findUncopied describes the selected source topics that the mirror will not copy, or not completely, until the
// operator acts.
func findUncopied(m client.MirrorStatus) (problems []string) {
	for _, f := range m.Findings {
		uncopied := []protection.Kind{
			protection.KindSkipped, protection.KindDenied, protection.KindConflict, protection.KindRecreated,
			protection.KindDeleted,
		}
		isOrdinaryDeletion := f.Kind == protection.KindDeleted && !f.Risk
		if slices.Contains(uncopied, f.Kind) && !isOrdinaryDeletion {
			problems = append(problems, strings.TrimSuffix(f.String()+
				"; if it is not needed, leave it out with --topics or kagami retire. "+f.Fix, ". "))
		}
		if f.Kind == protection.KindRecordsMissing && f.Risk {
			problems = append(problems, f.String())
		}
	}
	return problems
}

const suspendedAdvice = "; resume or recover it with kagami mirror"

// findSuspended describes the paused and held partitions of m, except those that [findUncopied] explains.
func findSuspended(m client.MirrorStatus) []string {
	problems := findPaused(m)
	for _, p := range m.Details {
		explained := slices.ContainsFunc(m.Findings, func(f protection.Finding) bool {
			return slices.Contains([]protection.Kind{
				protection.KindDeleted, protection.KindRecreated, protection.KindNotStarted,
			}, f.Kind) && f.Names(p.Topic)
		})
		if p.Hold != "" && !explained {
			problems = append(problems, describeState(p)+suspendedAdvice)
		}
	}
	return problems
}

func findPaused(m client.MirrorStatus) (problems []string) {
	for _, p := range m.Details {
		if p.State == messages.StatePaused.String() {
			problems = append(problems, describeState(p)+suspendedAdvice)
		}
	}
	return problems
}

// findHolder describes a paused or held partition outside the selection, if it keeps group offsets or progress topics
// of m from being copied. That would last for five minutes.
func (s *switchover) findHolder(ctx context.Context, m client.MirrorStatus) ([]string, error) {
	held, _ := protection.Find(m.Findings, protection.KindProgressHeld)
	i := slices.IndexFunc(m.Suspended, func(p client.DescribedPartition) bool { return held.Names(p.Topic) })
	if i < 0 {
		return nil, nil
	}
	c, err := s.readGroups(ctx, mirroredTopics(m))
	if err != nil {
		return nil, err
	}
	progress, err := messages.CompilePatterns(messages.ParseList(s.configs[config.MirrorProgressTopics]))
	waits := len(c.groupsWhere(c.differs)) > 0 ||
		slices.ContainsFunc(m.Details, func(p client.DescribedPartition) bool {
			return progress.Match(p.Topic) &&
				p.LogEnd < c.source.ends[messages.TopicPartition{Topic: p.Topic, Partition: p.Partition}]
		})
	if !waits {
		return nil, err
	}
	return []string{
		describeState(m.Suspended[i]) + "; it is not selected, but the group offsets and progress topics of the " +
			"whole mirror wait for it" + suspendedAdvice,
	}, nil
}

// coveredSince reports whether the window of every mirrored partition of m is at most idle. The
// switchover's own reads may come from a broker with stale metadata, but the mirror's rounds ask several.
func coveredSince(m client.MirrorStatus, idle time.Duration) bool {
	return !slices.ContainsFunc(m.Details, func(p client.DescribedPartition) bool {
		return p.State == messages.StateMirroring.String() &&
			(p.Protection.RPO < 0 || p.Protection.RPO-p.Protection.TargetDelay > idle)
	})
}

// findUndiscovered returns the source topics that match both the mirror's and the switchover's
// topic patterns, but that the mirror has not started to copy yet.
func (s *switchover) findUndiscovered(ctx context.Context, m client.MirrorStatus) (found []string, _ error) {
	selector, err := s.selection.Compile()
	if err != nil {
		return nil, err
	}
	onSource, err := kadm.NewClient(s.src).ListTopics(ctx)
	if err != nil {
		return nil, fmt.Errorf("list the source's topics: %w", err)
	}
	if f, found := protection.Find(m.Findings, protection.KindLeftover); found { // the stop's patterns end it
		s.leftovers = f.Topics
	}
	mirrored := slices.AppendSeq(slices.Concat(topicNames(m), s.leftovers), maps.Keys(s.leftAlone))
	for _, f := range slices.Concat(s.others, ofOtherMirrors(m)) {
		mirrored = append(mirrored, f.Topics...)
	}
	slices.Sort(mirrored)
	for _, topic := range onSource.Names() {
		if _, ok := slices.BinarySearch(mirrored, topic); !ok && selector.Discovers(topic) && s.patterns.Match(topic) {
			found = append(found, topic)
		}
	}
	return found, nil
}

// readSource reads the offsets and groups of the sorted topics from the source.
func (s *switchover) readSource(ctx context.Context, topics []string) (state sourceState, err error) {
	state.topics = topics
	state.readAt = s.clock.Now()
	if len(topics) == 0 {
		return state, nil
	}
	src := kadm.NewClient(s.src)
	if state.ends, state.stable, err = s.readEnds(ctx, topics); err != nil {
		return state, err
	}
	if state.groups, err = s.listMirroredGroups(ctx, src); err != nil {
		return state, fmt.Errorf("list the source's groups: %w", err)
	}
	if state.committed, state.inTxn, err = fetchCommitted(kadm.RequireStable(ctx), src, state.groups,
		topics); err != nil {
		return state, fmt.Errorf("source: %w", err)
	}
	if state.active, err = findActiveGroups(ctx, src, state); err != nil {
		return state, fmt.Errorf("describe the source's groups: %w", err)
	}
	return state, nil
}

// listMirroredGroups returns the source's groups whose offsets the mirror copies.
func (s *switchover) listMirroredGroups(ctx context.Context, src *kadm.Client) ([]kadm.ListedGroup, error) {
	listed, err := src.ListGroups(ctx)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(listed.Sorted(), func(g kadm.ListedGroup) bool { return !s.copiesGroup(g.Group) }), nil
}

// findActiveGroups returns the groups that have members, and that either have committed offsets in
// the topics of state or are assigned one of those topics.
func findActiveGroups(ctx context.Context, src *kadm.Client, state sourceState) ([]string, error) {
	byType := map[string][]string{}
	for _, g := range state.groups {
		// Skip groups that are known to have no members. Before Kafka 2.6, ListGroups reports no
		// state, so no group is skipped.
		if g.State != "Empty" && g.State != "Dead" {
			kind := cmp.Or(g.GroupType, groups.TypeClassic)
			byType[kind] = append(byType[kind], g.Group)
		}
	}
	// assigned has an entry for each group with members. The value lists the topics that the group
	// is known to consume.
	assigned := map[string][]string{}
	for kind, names := range byType {
		if err := describeMembers(ctx, src, kind, names, assigned); err != nil {
			return nil, err
		}
	}
	maps.DeleteFunc(assigned, func(group string, topics []string) bool {
		return len(state.committed[group]) == 0 && !slices.ContainsFunc(topics, func(topic string) bool {
			return slices.Contains(state.topics, topic)
		})
	})
	return slices.Sorted(maps.Keys(assigned)), nil
}

// describeMembers adds each of the named groups that has members to assigned, with its topics.
func describeMembers(
	ctx context.Context, src *kadm.Client, kind string, names []string, assigned map[string][]string,
) error {
	var errs []error
	add := func(group string, members int, topics []string, err error) {
		if members > 0 {
			assigned[group] = topics
		}
		if err != nil && !errors.Is(err, kerr.GroupIDNotFound) {
			errs = append(errs, fmt.Errorf("group %s: %w", group, err))
		}
	}
	switch kind {
	case groups.TypeClassic:
		described, err := src.DescribeGroups(ctx, names...)
		for _, g := range described {
			add(g.Group, len(g.Members), append(g.JoinTopics(), g.AssignedPartitions().Topics()...), g.Err)
		}
		errs = append(errs, err)
	case groups.TypeConsumer:
		described, err := src.DescribeConsumerGroups(ctx, names...)
		for _, g := range described {
			add(g.Group, len(g.Members), append(g.SubscribedTopics(), g.AssignedPartitions().Topics()...), g.Err)
		}
		errs = append(errs, err)
	case groups.TypeShare:
		described, err := src.DescribeShareGroups(ctx, names...)
		for _, g := range described {
			add(g.GroupID, len(g.Members), g.AssignedPartitions().Topics(), g.Err)
		}
		errs = append(errs, err)
	default:
		// Assigned topics are not read for other group types, such as streams groups. The caller
		// infers their topics from their committed offsets.
		for _, name := range names {
			add(name, 1, nil, nil)
		}
	}
	return errors.Join(errs...)
}

// fetchCommitted returns the groups' committed offsets in the sorted topics, without the groups that
// have none. For a share group, those are its start offsets. inTxn lists the groups for which the
// cluster reports an uncommitted offset.
func fetchCommitted(
	ctx context.Context, adm *kadm.Client, listed []kadm.ListedGroup, topics []string,
) (committed map[string]offsets, inTxn []string, _ error) {
	fetched, err := client.FetchGroupOffsets(ctx, adm, listed)
	if err != nil {
		return nil, nil, err
	}
	committed = map[string]offsets{}
	for _, l := range listed {
		group := l.Group
		g, ok := fetched[group]
		if !ok {
			return nil, nil, fmt.Errorf("read offsets of group %s: the response lacks the group", group)
		}
		for _, o := range g.Fetched.Sorted() {
			if _, wanted := slices.BinarySearch(topics, o.Topic); !wanted {
				continue
			}
			g.Err = cmp.Or(g.Err, o.Err)
			if o.Err == nil && o.At >= 0 {
				if committed[group] == nil {
					committed[group] = offsets{}
				}
				committed[group][messages.TopicPartition{Topic: o.Topic, Partition: o.Partition}] = o.At
			}
		}
		switch {
		case errors.Is(g.Err, kerr.UnstableOffsetCommit):
			inTxn = append(inTxn, group)
		case g.Err != nil && !errors.Is(g.Err, kerr.GroupIDNotFound):
			return nil, nil, fmt.Errorf("read offsets of group %s: %w", group, g.Err)
		}
	}
	return committed, inTxn, nil
}

// listOffsets calls one of kadm's List*Offsets methods. It fails if any partition has an error.
func listOffsets(
	ctx context.Context, list func(context.Context, ...string) (kadm.ListedOffsets, error), topics []string,
) (offsets, error) {
	listed, err := list(ctx, topics...)
	out := offsets{}
	listed.Each(func(o kadm.ListedOffset) {
		out[messages.TopicPartition{Topic: o.Topic, Partition: o.Partition}] = o.Offset
		if o.Err != nil && err == nil {
			err = fmt.Errorf("topic %s: %w", o.Topic, o.Err)
		}
	})
	return out, err
}

// isPermanent reports whether err is a refusal for lack of permissions, which a retry cannot fix.
func isPermanent(err error) bool {
	_, denied := errors.AsType[*kadm.AuthError](err)
	return denied || slices.ContainsFunc([]error{
		kerr.TopicAuthorizationFailed, kerr.GroupAuthorizationFailed, kerr.ClusterAuthorizationFailed,
		messages.ErrTopicNotAuthorized, messages.ErrMirrorNotAuthorized, messages.ErrClusterNotAuthorized,
	}, func(target error) bool { return errors.Is(err, target) })
}

// readEnds returns the high watermarks and the last stable offsets of the topics on the source.
func (s *switchover) readEnds(ctx context.Context, topics []string) (ends, stable offsets, err error) {
	src := kadm.NewClient(s.src)
	// Read the last stable offsets after the high watermarks. In the opposite order, a write
	// between the two requests would look like an open transaction.
	if ends, err = listOffsets(ctx, src.ListEndOffsets, topics); err == nil {
		stable, err = listOffsets(ctx, src.ListCommittedOffsets, topics)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("read the source's end offsets: %w", err)
	}
	return ends, stable, nil
}

func describeOpenTransaction(tp messages.TopicPartition, firstOffset int64, cluster string) string {
	return fmt.Sprintf("%s has an open transaction from offset %d; if it does not end, run kagami transaction list "+
		"%s on %s", tp, firstOffset, tp.Topic, cluster)
}
