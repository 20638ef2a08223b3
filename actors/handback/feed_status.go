package handback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/fetch/target"
	"kagami/internal/config"
	"kagami/internal/protection"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// problemAfter is how long a problem lasts before it is shown. Every change of a leader causes errors for a moment.
	problemAfter = 5 * time.Second
	// stalledAfter is how long a problem lasts before it is a risk. It exceeds the target's default session timeout, for
	// which a guest on another node must wait. Until then, only the window shows the problem.
	stalledAfter = 15 * time.Second
	// removalsWindow is the time within which removalsKept lost registrations are a risk.
	removalsWindow = time.Hour
)

// targetStatus is the result of a feed's last pass.
type targetStatus struct {
	ID         string
	CompleteAt map[string]int64 // see [protection.Target]; it lacks the topics that have not caught up
	RoundAt    time.Time        // when this cluster had what the target has, or zero until a round is complete
	Problem    string           // why topics do not advance, even if that is not a risk yet
	Findings   []protection.Finding
	// Committed has the offsets below which the target is known to have the records, by topic and partition.
	Committed map[string][]int64
}

// problem returns [targetStatus].Problem.
func (f *feed) problem() string { return cmp.Or(f.status.Load(), &targetStatus{}).Problem }

// publish stores the status after a pass.
func (p *pass) publish() {
	status := &targetStatus{ID: p.id, CompleteAt: map[string]int64{}, Committed: p.lastCommitted()}
	reached := cmp.Or(p.groups.reached, &localLogs{})
	if p.covers(reached) { // the first copy of a topic may take long
		status.RoundAt = reached.began
	}
	for _, t := range p.topics {
		status.CompleteAt[t.Name] = math.MaxInt64
		t.each(func(tp messages.TopicPartition) {
			status.CompleteAt[t.Name] = min(status.CompleteAt[t.Name], reached.of[tp].CompleteAt)
		})
	}
	if earlier := p.status.Load(); earlier != nil && !p.sorted { // the target still has what it had
		status.CompleteAt, status.RoundAt = earlier.CompleteAt, earlier.RoundAt
	}
	status.Findings = p.describeProblems(status)
	if p.h.Feeds() && p.planned != nil {
		status.Findings = slices.Concat(status.Findings, p.describeISRs(), p.describeDifferences(), p.describeGuest(), p.access.copyFindings, p.access.userFindings, p.access.settingFindings)
	}
	if len(p.topics) > 0 {
		status.Findings = append(status.Findings, p.groups.skipped.findings()...)
	}
	if p.groups.outrun && p.Clock.Now().Sub(reached.began) >= stalledAfter {
		text := "records that the target lacks are no longer kept here, as happens when a disk is nearly full; until it has caught up, its groups could skip them after a promotion"
		status.Findings = append(status.Findings, protection.Finding{Kind: protection.KindTargetStalled, Risk: true, Text: text})
	}
	p.status.Store(status)
}

// lastCommitted returns [targetStatus].Committed. A target that is down keeps what it had, so that retention goes on below that.
func (p *pass) lastCommitted() map[string][]int64 {
	byTopic, reached := map[string][]int64{}, cmp.Or(p.groups.reached, &localLogs{})
	for _, local := range p.image.TopicsOfMirror(p.mirror) {
		t, offsets := fedTopic{HandbackTopic: p.h.TargetTopic(local), local: local}, make([]int64, len(local.Partitions))
		t.each(func(tp messages.TopicPartition) {
			now, exists := p.view.Partition(tp)
			log, read := p.reading.of[tp]
			if !exists || !read || now.TopicID != t.TargetID {
				return
			}
			last := &p.partition(now).lastCommitted
			if offset, known := p.committed(tp); known {
				*last = committedAt{offset, log.Generation}
			}
			if last.generation == log.Generation { // the local log cannot have been truncated since
				offsets[tp.Partition] = last.offset
			}
			goal, included := reached.of[tp]
			p.groups.outrun = p.groups.outrun || included && goal.Generation == log.Generation && log.Start > last.offset
		})
		byTopic[local.Name] = offsets
	}
	return byTopic
}

func (s skippedGroups) findings() []protection.Finding {
	return slices.DeleteFunc([]protection.Finding{
		{Kind: protection.KindTargetGroups, Risk: true, Groups: s.active, Text: "it has members on the target, so its offsets are not copied there; stop them"},
		{Kind: protection.KindTargetGroups, Risk: true, Groups: s.denied, Text: "its offsets are not copied to the target; grant the guest's user READ on the group there"},
	}, func(f protection.Finding) bool { return len(f.Groups) == 0 })
}

// describeProblems sets status.Problem, and returns a risk if the problems have lasted.
func (p *pass) describeProblems(status *targetStatus) []protection.Finding {
	var topics []string
	for _, name := range slices.Sorted(maps.Keys(p.problems)) {
		if err := reportable(p.problems[name]); err != nil && status.Problem == "" {
			status.Problem = describe(err)
			if errors.Is(err, target.ErrTopicDenied) {
				status.Problem = "the guest's user lacks permissions there; grant it CREATE, READ, ALTER and ALTER_CONFIGS on the topic"
			}
		}
		if name != "" {
			topics = append(topics, name)
		}
	}
	if reportable(p.problems[""]) != nil {
		topics = nil
	}
	if len(p.problems) == 0 || p.stalledAt.IsZero() {
		p.stalledAt = p.Clock.Now()
	}
	if p.Clock.Now().Sub(p.stalledAt) < problemAfter {
		status.Problem = ""
	}
	if status.Problem == "" || p.Clock.Now().Sub(p.stalledAt) < stalledAfter {
		return nil
	}
	if earlier := p.status.Load(); earlier == nil || !slices.ContainsFunc(earlier.Findings, func(f protection.Finding) bool { return f.Kind == protection.KindTargetStalled }) {
		p.log.Warn("the target is not being fed", zap.String("reason", status.Problem), zap.Strings("topics", topics[:min(len(topics), findingsMax)]))
	}
	f := protection.Finding{Kind: protection.KindTargetStalled, Risk: true, Topics: topics, Since: p.stalledAt, Text: "the target is not being fed: " + status.Problem}
	if len(topics) > 0 && len(p.awaited)+len(p.blocked) > 0 { // any group may have written to the missing topics
		f.Text, f.For = f.Text+"; until then, the target gets no group offsets for any topic", namesOf(p.fedTopics())
	}
	return []protection.Finding{f}
}

func (p *pass) describeISRs() (findings []protection.Finding) {
	var short []string
	for _, t := range p.fedTopics() {
		t.each(func(tp messages.TopicPartition) {
			if now, exists := p.view.Partition(tp); exists && len(p.withoutGuest(now.ISR)) < p.minISR(t, now) {
				short = append(short, t.Name)
			}
		})
	}
	if len(short) > 0 {
		findings = append(findings, protection.Finding{
			Kind: protection.KindTargetISR, Risk: true, Topics: slices.Compact(short), Text: "it has fewer in-sync replicas on the target than min.insync.replicas, so a failover would wait for the target's brokers",
		})
	}
	return findings
}

func (p *pass) describeGuest() (findings []protection.Finding) {
	if strays := p.strays(); len(strays) > 0 {
		findings = append(findings, protection.Finding{
			Kind: protection.KindTargetGuest, Risk: true, Text: describeStrays(strays, p.guest.BrokerID), GenericText: "the target has assigned partitions of other topics to the guest",
		})
	}
	if s := p.session.Load(); s != nil {
		if times := s.removedAt.Load(); times != nil && len(*times) == removalsKept && p.Clock.Now().Sub((*times)[0]) < removalsWindow {
			findings = append(findings, protection.Finding{
				Kind: protection.KindTargetGuest, Risk: true,
				Text: "something keeps unregistering the guest from the target, as Strimzi does with brokers that it does not know; each time pauses the copy, so pause its reconciliation",
			})
		}
	}
	return findings
}

func (s *Service) localTargetStatus(_ context.Context, mirror string) (targetStatus, error) {
	r := (*s.runs.Load())[mirror]
	switch {
	case r == nil || r.feed == nil:
		return targetStatus{}, fmt.Errorf("node %d does not run the guest yet", s.Node)
	case r.job == nil:
		return targetStatus{}, fmt.Errorf("node %d cannot run the guest: %s", s.Node, text(&r.problem))
	}
	return *cmp.Or(r.feed.status.Load(), &targetStatus{ID: r.id}), nil
}

// AddToReport adds a mirror's standing target, if it has one, to the report of its coordinator. A target that is more
// than ageMax behind this cluster is a risk. It does not block.
func (s *Service) AddToReport(r *protection.Report, mirror string, ageMax time.Duration) {
	image := s.Store.Image()
	h := image.Handback(mirror)
	if h == nil || !h.Standing {
		return
	}
	seen, now := s.Targets.seen(h, s.Clock.Now()), s.Clock.Now()
	r.Target = &protection.Target{Address: h.Target, Phase: h.Phase, Fence: h.WriteFence(), Now: now.UnixMilli(), CompleteAt: map[string]int64{}}
	for _, t := range image.TopicsOfMirror(mirror) {
		if t.IsMirrored() && h.Feeds() {
			r.Target.CompleteAt[t.Name] = seen.CompleteAt[t.Name]
		}
	}
	if seen.err != nil && now.Sub(seen.at) >= stalledAfter {
		seen.Problem = seen.err.Error()
		seen.Findings = []protection.Finding{{Kind: protection.KindTargetStalled, Risk: true, Since: seen.at, Text: "the target is not being fed: " + seen.Problem}}
	}
	r.Findings = append(r.Findings, describeStages(image, h, seen.Problem)...)
	switch {
	case h.Phase == messages.HandbackAborting:
		text := "the target is being removed; if it will not return, end that with kagami target remove --force"
		r.Findings = append(r.Findings, protection.Finding{Kind: protection.KindTarget, Text: text})
	case h.Feeds() && !image.HasFailedOver(mirror):
		// The applications log in to the target instead.
		r.Findings = slices.DeleteFunc(r.Findings, func(f protection.Finding) bool { return f.Kind.Check() == protection.CheckUsers })
		if _, promoted := protection.Find(r.Findings, protection.KindTargetPromoted); !promoted {
			r.Findings = append(r.Findings, protection.Finding{Kind: protection.KindTarget, Text: "a failover or switchover makes the topics writable on the target " + h.Target})
		}
		for _, f := range seen.Findings {
			f.Topics, f.Groups = slices.Clone(f.Topics), slices.Sorted(slices.Values(f.Groups))
			r.Findings = append(r.Findings, f)
		}
		if !seen.RoundAt.IsZero() && now.Sub(seen.RoundAt) > ageMax {
			r.Findings = append(r.Findings, protection.Finding{Kind: protection.KindTargetStalled, Risk: true, Since: seen.RoundAt, Text: "the target has not caught up with this cluster"})
		}
	}
}

// describeStages returns the findings about the topics that have left the feed, or are leaving it.
func describeStages(image *metadata.Image, h *metadata.Handback, problem string) []protection.Finding {
	pending := protection.Finding{Kind: protection.KindTargetPending, Risk: true, Text: "stopped here, and not writable on the target " + h.Target + " yet"}
	if problem != "" {
		pending.Text += ": " + problem
	}
	moved := protection.Finding{Kind: protection.KindTargetMoved, Text: "writable on the target " + h.Target + ", and read-only here"}
	promoted := protection.Finding{
		Kind: protection.KindTargetPromoted, Risk: true,
		Text: "it was unlocked on the target without this cluster, and is no longer fed; if the applications run there, remove the target, and otherwise delete the topic there to have it copied again",
	}
	leftOut := protection.Finding{Kind: protection.KindTargetLeftOut, Text: "stopped before the target was added, so the target does not have it"}
	for _, t := range image.TopicsOfMirror(h.Mirror) {
		switch stage := h.TargetTopic(t).Stage; {
		case h.Moves(t) && (stage == messages.TargetReleased || stage == messages.TargetPromoted && h.Phase.Ended()):
			moved.Topics = append(moved.Topics, t.Name)
		case stage == messages.TargetPromoted && !h.Phase.Ended():
			promoted.Topics = append(promoted.Topics, t.Name)
		case h.Moves(t):
			pending.Topics = append(pending.Topics, t.Name)
		case !t.IsMirrored() && (h.Feeds() || h.Phase == messages.HandbackFinished):
			leftOut.Topics = append(leftOut.Topics, t.Name)
		}
	}
	if h.Phase.Ended() {
		pending.Text = "the target was removed during the handover; unlock the topic there with kagami target promote, or else delete its config " + config.MirrorWriteFence + " here"
	}
	findings := slices.DeleteFunc([]protection.Finding{promoted, pending, moved, leftOut}, func(f protection.Finding) bool { return len(f.Topics) == 0 })
	if len(h.SkippedGroups) > 0 && len(moved.Topics) > 0 {
		findings = append(findings, protection.Finding{
			Kind: protection.KindTargetSkipped, Groups: slices.Clone(h.SkippedGroups), For: slices.Clone(moved.Topics),
			Text: "it did not get its final offsets on the target, where it had members or refused them, so it may repeat or skip work",
		})
	}
	return findings
}
