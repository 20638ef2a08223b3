package feed

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"kagami/fsm/plan"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/targets"
)

const (
	// problemAfter is how long a problem lasts before it is shown. Every change of a leader causes errors for a moment.
	problemAfter = 5 * time.Second
	// StalledAfter is how long a problem must last to become a risk. It exceeds the target's default broker session
	// timeout, for which the guest must wait after it moves to another node. Until then, only the window shows the
	// problem.
	StalledAfter = 15 * time.Second
	// If the guest loses its registration removalsMax times within removalsWindow, the status gets a note. Each loss
	// pauses the copy for a moment, which the window shows.
	removalsMax    = 3
	removalsWindow = time.Hour

	differencesShown = 50
)

// Status is what a decision has found out about the target. It must not be modified.
type Status struct {
	Topics map[string]TopicStatus // omits the topics that the target does not have
	// CycleAt is the time up to which the target has caught up with this cluster. It is zero until a sync cycle has
	// included every partition.
	CycleAt time.Time
	Problem string // why topics do not advance, even if that is not a risk yet
	// Checked is false until the feed has run long enough to rediscover the findings of an earlier controller.
	Checked bool
	// Stuck lists the topics whose handover could not finish at present, in order.
	Stuck     []string
	Remaining protection.Remaining `json:",omitzero"`
	Findings  []protection.Finding
	// UnderReplicated is that of [protection.Target].
	UnderReplicated *int         `json:",omitempty"`
	Return          ReturnStatus `json:",omitzero"`
}

// TopicStatus says how much of a topic the target has.
type TopicStatus struct {
	// CompleteAt is the Unix time in milliseconds before which the target has everything that the source committed, or
	// 0.
	CompleteAt int64
	// Committed holds, for each partition, the offset below which the target is known to have the records.
	Committed []int64
}

// reporter describes the outcome of a decision, and tracks how long its problems have lasted. It starts no action.
type reporter struct{ *pass }

// describe returns the status of a standing target.
func (p reporter) describe() Status {
	s := Status{Topics: map[string]TopicStatus{}, CycleAt: p.cycles.completeAt}
	p.beganAt = cmp.Or(p.beganAt, p.Now)

	hasSeenGroups := !s.CycleAt.IsZero() && (p.earlier.checked || !p.adoption.truncates)
	s.Checked = !p.access.syncedAt.IsZero() && (hasSeenGroups || p.Now.Sub(p.beganAt) > StalledAfter+problemAfter)
	s.Checked = s.Checked && !p.epochs.awaited

	for _, t := range p.topics {
		if t.isManaged() {
			s.Topics[t.Name] = TopicStatus{CompleteAt: p.completeAt(t), Committed: p.lastCommitted(t)}
		}
		// The first copy of a topic may take long. That of a deleted topic may never finish.
		isExpected := t.isFollowed() || t.state == TopicAwaited
		if isExpected && !t.Deleted && s.Topics[t.Name].CompleteAt == 0 {
			s.CycleAt = time.Time{}
		}
	}

	s.Problem, s.Findings = p.describeProblems()
	if !p.Stored.Feeds() {
		return s
	}

	s.Remaining = p.remaining()
	s.Findings = slices.Concat(p.describeConflicts(), s.Findings)
	s.Findings = slices.Concat(s.Findings, p.catchUp.findings(p.adoption), p.describeEarlierGroups())
	var short protection.Finding
	if p.Unready == nil {
		s.Findings = slices.Concat(s.Findings, p.describeISRs(), p.describeGuest())
		s.Findings = append(s.Findings, p.describeReplicas(p.topicsThat(topic.isFollowed))...)
		short, _ = protection.Find(s.Findings, protection.KindTargetISR)
		p.addUnderReplicated(&s)
	}

	for _, t := range p.Topics {
		hasProblem := s.Problem != "" && cmp.Or(p.problems[""], p.problems[t.Name]) != nil
		if short.Names(t.Name) || hasProblem {
			s.Stuck = append(s.Stuck, t.Name)
		}
	}

	s.Findings = slices.Concat(s.Findings, p.describeDifferences(), p.describeUndeletable(), p.access.findings)
	s.Findings = append(s.Findings, p.epochs.findings...)
	if len(s.Topics) > 0 {
		s.Findings = append(s.Findings, p.cycles.findings(p.Stored.Address)...)
	}
	if p.cycles.outrun && p.Now.Sub(p.cycles.completeAt) >= StalledAfter {
		text := "records that the target lacks are no longer kept here, as happens when a disk is nearly full; " +
			"until it has caught up, its groups could skip them after a promotion"
		s.Findings = append(s.Findings, protection.Finding{Kind: protection.KindTargetStalled, Risk: true, Text: text})
	}
	return s
}

// lastCommitted returns [TopicStatus].Committed. While the target is down, the last known offsets remain, so that local
// retention can continue below them.
func (p reporter) lastCommitted(t topic) []int64 {
	offsets := make([]int64, t.Partitions)
	for tp := range t.partitions {
		part := p.partitions[partitionKey{t.there.ID, tp.Partition}]
		log, read := p.logs.Of[tp]
		if part == nil || !read {
			continue
		}

		if offset, known := p.committed(tp); known && p.View.Partitions[tp].TopicID == t.there.ID {
			part.committed = mark{offset, log.Generation}
		}
		if part.committed.generation == log.Generation { // the local log cannot have been truncated since
			offsets[tp.Partition] = part.committed.offset
		}

		hasHadCycle := part.cycle != nil && part.cycle.Generation == log.Generation
		if hasHadCycle && log.Start > part.committed.offset {
			p.cycles.outrun = true
		}
	}
	return offsets
}

// Progress describes each partition of the mirror as of the last decision, in order.
func (f *Feed) Progress(guest int32) (out []messages.TargetProgress) {
	for _, t := range f.topics {
		for tp := range t.partitions {
			row := messages.TargetProgress{
				Topic:     t.Name,
				Partition: tp.Partition,
				State:     string(t.state),
				LocalEnd:  messages.NoOffset,
				Copied:    messages.NoOffset,
				Limit:     messages.NoOffset,
			}
			if log, read := f.logs.Of[tp]; read {
				row.LocalStart = log.Start
				row.LocalEnd = log.End
				row.Limit = log.Limit
			}
			if there, exists := f.view.Partitions[tp]; exists && t.isOurs() {
				row.InSync = slices.Sorted(slices.Values(without(there.ISR, guest)))
				row.MinISR = t.neededInSync(there, guest)
			}

			part := f.partitions[partitionKey{t.there.ID, tp.Partition}]
			if part != nil && t.isManaged() && t.state != TopicTaken {
				part.addProgress(&row)
			}
			if t.isFollowed() {
				f.addHosts(&row, f.view.Partitions[tp], guest)
			}
			if f.blind && t.isManaged() {
				row.State = string(PartitionWaiting)
				row.InSync = nil
				row.MinISR = 0
			}
			out = append(out, row)
		}
	}
	return out
}

func (part *partition) addProgress(row *messages.TargetProgress) {
	row.State = string(part.state)
	if part.leader != nil || part.committed.offset > 0 {
		row.Copied = part.committed.offset
	}
	if part.cycle != nil {
		row.CompleteAt = part.cycle.CompleteAt
	}
	if problem := cmp.Or(part.difference, part.problem); problem != nil {
		row.Problem = oneLine(problem)
	}
}

// withNames returns those of the findings that name a topic or a group.
func withNames(findings []protection.Finding) []protection.Finding {
	return slices.DeleteFunc(findings, func(f protection.Finding) bool { return len(f.Topics)+len(f.Groups) == 0 })
}

func (g *cycles) findings(target string) []protection.Finding {
	return withNames([]protection.Finding{
		{
			Kind:   protection.KindTargetGroups,
			Risk:   true,
			Groups: g.skipped.active,
			Text:   "members run on the target, so offsets are not copied there; stop them",
		},
		{
			Kind:   protection.KindTargetGroups,
			Risk:   true,
			Groups: g.skipped.denied,
			Text:   "offsets are not copied to the target; grant the guest's user READ on each group there",
			Fix:    plan.GrantAdvice(target),
		},
		{
			Kind:   protection.KindTargetGroups,
			Risk:   true,
			Groups: g.pending,
			Text: "there are offsets in an open transaction on the target, so consumers would not start there; " +
				plan.PendingAdvice,
		},
	})
}

// problemTimes says since when each topic, or with "" the whole target, has had a problem in every decision.
type problemTimes map[string]time.Time

// dropBrief updates the times. If some problems have lasted, it deletes those that have just begun. Otherwise, while
// one topic is stalled, every change of a leader would put the other topics at risk.
func (since problemTimes) dropBrief(problems map[string]error, now time.Time) {
	maps.DeleteFunc(since, func(topic string, _ time.Time) bool { return problems[topic] == nil })
	isBrief := func(topic string, _ error) bool { return now.Sub(since[topic]) < problemAfter }
	someLast := false
	for topic, err := range problems {
		since[topic] = cmp.Or(since[topic], now)
		someLast = someLast || !isBrief(topic, err)
	}
	if someLast {
		maps.DeleteFunc(problems, isBrief)
	}
}

// describeProblems returns [Status].Problem, and a risk if the problems have lasted.
func (p reporter) describeProblems() (problem string, _ []protection.Finding) {
	if (len(p.problems) == 0 && !p.waiting) || p.stalledAt.IsZero() {
		p.stalledAt = p.Now
	}
	p.problemsSince.dropBrief(p.problems, p.Now)
	topics := slices.Sorted(maps.Keys(p.problems))
	mayPass := p.Now.Sub(p.stalledAt) < problemAfter && !p.hasTopic(TopicBlocked)
	if len(topics) == 0 || mayPass {
		return "", nil
	}

	problem = oneLine(p.problems[topics[0]])
	var fix string
	if errors.Is(p.problems[topics[0]], targets.ErrTopicDenied) {
		fix = plan.GrantAdvice(p.Stored.Address)
		problem = "the guest's user lacks permissions there; " +
			"grant it CREATE, READ, ALTER and ALTER_CONFIGS on the topic"
	}
	if p.Now.Sub(p.stalledAt) < StalledAfter {
		return problem, nil
	}

	f := protection.Finding{
		Kind:  protection.KindTargetStalled,
		Risk:  true,
		Since: p.stalledAt,
		Text:  "the target is not being fed: " + problem,
		Fix:   fix,
	}
	if topics[0] != "" {
		f.Topics = topics
	}
	// Any group may have written to the missing topics.
	if len(f.Topics) > 0 && p.hasTopic(TopicAwaited, TopicBlocked) {
		f.Text += "; until then, the target gets no group offsets for any topic"
		f.For = namesOf(p.topicsThat(topic.isFollowed))
	}
	return problem, []protection.Finding{f}
}

func (p reporter) describeISRs() []protection.Finding {
	short := namesOf(p.topicsThat(func(t topic) bool {
		for tp := range t.partitions {
			there, exists := p.View.Partitions[tp]
			if exists && t.isFollowed() && len(without(there.ISR, p.guestID)) < t.neededInSync(there, p.guestID) {
				return true
			}
		}
		return false
	}))
	return withNames([]protection.Finding{{
		Kind:   protection.KindTargetISR,
		Risk:   true,
		Topics: short,
		Text: "there are fewer in-sync replicas on the target than min.insync.replicas, so a failover would wait for " +
			"the target's brokers",
	}})
}

func (p reporter) describeGuest() (findings []protection.Finding) {
	strays := p.strays()
	if len(strays) == 0 || p.strayedAt.IsZero() {
		p.strayedAt = p.Now
	}
	if p.Now.Sub(p.strayedAt) >= StalledAfter {
		findings = append(findings, protection.Finding{
			Kind:        protection.KindTargetGuest,
			Risk:        true,
			Text:        describeStrays(strays, p.guestID),
			GenericText: "partitions of other topics on the target have the guest among their replicas",
		})
	}

	times := p.Guest.RemovedAt
	isRemovedOften := len(times) >= removalsMax && p.Now.Sub(times[len(times)-removalsMax]) < removalsWindow
	if isRemovedOften {
		findings = append(findings, protection.Finding{
			Kind: protection.KindTargetGuest,
			Text: "something keeps unregistering the guest from the target, as Strimzi does with brokers that it " +
				"does not know; the guest registers again each time, and the window includes the pause",
		})
	}
	return findings
}

func (p reporter) describeDifferences() (findings []protection.Finding) {
	for t := range p.topicsThat(topic.isFollowed) {
		var text string
		if strings.EqualFold(t.there.Configs[config.RemoteStorageEnable], "true") {
			text = "it uses tiered storage on the target, where the guest cannot truncate remote segments; " +
				"delete the topic there to have it copied again"
		}
		for tp := range t.partitions {
			switch part := p.partitions[partitionKey{t.there.ID, tp.Partition}]; {
			case part == nil || text != "":
			case part.difference != nil:
				text = "its copy on the target differs (" + part.difference.Error() +
					"); replace that replica, or delete the topic there to have it copied again"
			}
		}
		if text != "" && len(findings) < differencesShown {
			findings = append(findings, protection.Finding{
				Kind:   protection.KindTargetDiffers,
				Risk:   true,
				Topics: []string{t.Name},
				Text:   text,
			})
		}
	}
	return findings
}

// oneLine returns the text of an error, which may join several, in one line.
func oneLine(err error) string { return strings.ReplaceAll(err.Error(), "\n", "; ") }
