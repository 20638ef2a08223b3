package target

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kagami/actors/guest"
	"kagami/cluster/disk"
	"kagami/fetch/kraft"
	"kagami/fsm/cycle"
	"kagami/fsm/cycle/locate"
	"kagami/fsm/feed"
	"kagami/fsm/protection"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// watchInterval is how often every node asks the controller about the targets.
const watchInterval = 500 * time.Millisecond

// news is what the node that runs a target knows about it.
type news struct {
	ID string
	feed.Status
	// Standby is the version of the result of standbyCall. It is zero while there is no result.
	Standby    standbyVersion
	Resurveyed int    // see resurveyCall
	Doubt      string // see [protection.Target]
}

type standbyVersion struct {
	RunStarted int64
	Number     int
}

func (s *Service) localNews(_ context.Context, id string) (news, error) {
	r, err := s.runByID(id)
	if err != nil {
		return news{}, err
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	n := news{
		ID:         r.first.ID,
		Status:     r.seen.addTo(r.status, r.stored()),
		Resurveyed: r.seen.resurveyed,
		Doubt:      r.seen.doubt,
	}
	if r.first.Return != nil {
		n.Findings = slices.Concat(n.Findings, r.seen.compared.findings)
		return n, nil
	}

	n.Findings = slices.Concat(n.Findings, r.seen.users, r.early.findings(r.stored().Topics))
	if r.seen.standby != nil {
		n.Standby = standbyVersion{r.started.UnixNano(), r.seen.standbyVersion}
	}
	return n, nil
}

func (s *Service) localStandby(_ context.Context, mirror string) (*protection.Standby, error) {
	r, err := s.runOf(mirror)
	if err != nil {
		return nil, err
	}
	return r.observations().standby, nil
}

// Targets holds what a node has last heard about the targets. The zero value has heard nothing. Its methods are
// safe for concurrent use, and do not block.
type Targets struct {
	byID      sync.Map                        // of *heard
	unwritten atomic.Pointer[map[stopID]bool] // has an entry for each stop that has been examined
	down      atomic.Pointer[map[string]bool] // by ID; see watchEnded
}

// heard is what a node has last heard about one target. It is never modified.
type heard struct {
	news
	standby *protection.Standby // nil until it is known
	at      time.Time           // when the news arrived, or when the first attempt to get any began
	err     error               // of the last attempt
}

// heardOf returns what is known about t. If nothing is known, it returns an empty value whose time is now.
func (ts *Targets) heardOf(t *metadata.Target, now time.Time) *heard {
	stored, _ := ts.byID.Load(t.ID)
	if h, ok := stored.(*heard); ok {
		return h
	}
	return &heard{news: news{ID: t.ID}, at: now}
}

// watch keeps the node's [Targets] up to date until ctx ends.
func (s *Service) watch(ctx context.Context) {
	for clock.Tick(ctx, s.node.Clock, watchInterval) == nil {
		image := s.node.Store.Image()
		targets := running(image)
		for id := range s.config.Targets.byID.Range {
			if !slices.ContainsFunc(targets, func(t *metadata.Target) bool { return t.ID == id }) {
				s.config.Targets.byID.Delete(id)
			}
		}
		for _, t := range targets {
			s.config.Targets.byID.Store(t.ID, s.ask(ctx, image.Controller(), t))
		}
	}
}

func (s *Service) ask(ctx context.Context, controller messages.NodeID, t *metadata.Target) *heard {
	ctx, cancel := context.WithTimeoutCause(ctx, guest.StatusTimeout, messages.ErrTimedOut)
	defer cancel()
	h := *s.config.Targets.heardOf(t, s.node.Clock.Now())
	n, err := guest.CallNode(ctx, s.node, newsCall, controller, t.ID)
	if err == nil && n.Standby != h.Standby && n.Standby != (standbyVersion{}) {
		var standby *protection.Standby
		if standby, err = guest.CallNode(ctx, s.node, standbyCall, controller, t.Mirror); err == nil {
			if h.standby == nil {
				defer s.config.Mirrors.Resync(t.Mirror) // what the mirror must ask its source depends on the standby
			}
			h.standby = standby
		}
	}

	h.err = err
	if err == nil && n.ID == t.ID {
		h.news = n
		h.at = s.node.Clock.Now()
	}
	return &h
}

// Standby describes a mirror's target. onTarget is true if the mirror's applications would start on the target after a
// failover, or already have. standby is nil until the target has been read.
func (ts *Targets) Standby(image *metadata.Image, mirror string) (standby *protection.Standby, onTarget bool) {
	t := image.Target(mirror)
	if !t.Feeds() {
		return nil, t != nil && t.Phase == messages.TargetFinished && image.HasFailedOver(mirror)
	}
	return ts.heardOf(t, time.Time{}).standby, true
}

// Lacks returns the offset from which a target may lack a partition's records, or math.MaxInt64. Tombstones and
// transaction markers from there on must be kept, or the target would never apply them.
func (ts *Targets) Lacks(image *metadata.Image, tp messages.TopicPartition) int64 {
	t := image.Topic(tp.Topic)
	if t == nil || !t.Fed {
		return math.MaxInt64
	}
	target := image.Target(t.Mirror)
	if !target.Feeds() || target.Topic(t).Stage != messages.TargetFed {
		return math.MaxInt64
	}
	return ts.heardOf(target, time.Time{}).committed(tp)
}

func (h *heard) committed(tp messages.TopicPartition) int64 {
	if committed := h.Topics[tp.Topic].Committed; int(tp.Partition) < len(committed) {
		return committed[tp.Partition]
	}
	return 0
}

// RetainFrom returns the offset from which a partition's records are kept for a target, or math.MaxInt64.
// Otherwise the target could get a log start beyond its groups' offsets, and they would skip work after a promotion.
// Nothing is kept while a disk is nearly full, so that a target that is down cannot stop the mirror.
func (ts *Targets) RetainFrom(image *metadata.Image, tp messages.TopicPartition, disks func() []disk.Usage) int64 {
	if lacks := ts.Lacks(image, tp); lacks < math.MaxInt64 && !slices.ContainsFunc(disks(), disk.Usage.IsTight) {
		return lacks
	}
	return math.MaxInt64
}

// Copy returns how much of a partition of t the mirror's target has. It returns false if the topic's applications would
// start on this cluster instead. ageMax is the largest window that counts as protected.
func (ts *Targets) Copy(
	image *metadata.Image, t *metadata.Topic, partition int32, now time.Time, ageMax time.Duration,
) (protection.Copy, bool) {
	target := image.Target(t.Mirror)
	if !target.Feeds() || !t.IsMirrored() {
		return protection.Copy{}, false
	}

	h := ts.heardOf(target, now)
	c := protection.Copy{End: h.committed(messages.TopicPartition{Topic: t.Name, Partition: partition})}
	if h.standby != nil && !target.Topic(t).Taken { // without a standby, the checks have not seen the target
		c.CompleteAt = h.Topics[t.Name].CompleteAt
	}
	if target.Topic(t).Stage == messages.TargetPromoted {
		c.Risk = "it was unlocked on the target without this cluster, and is no longer fed"
	}

	for _, f := range h.findings(now, ageMax) {
		if f.Kind == protection.KindTargetStalled && (len(f.Topics) == 0 || f.Names(t.Name)) {
			c.Risk = cmp.Or(c.Risk, f.Headline())
		}
	}
	return c, true
}

// findings returns the feed's findings, and a risk if the news or the last sync cycle is too old. The caller must not
// modify the result.
func (h *heard) findings(now time.Time, ageMax time.Duration) []protection.Finding {
	stalled := protection.Finding{Kind: protection.KindTargetStalled, Risk: true}
	switch {
	case h.err != nil && now.Sub(h.at) >= feed.StalledAfter:
		stalled.Since = h.at
		stalled.Text = "the target is not being fed: " + h.err.Error()
		return []protection.Finding{stalled}
	case !h.CycleAt.IsZero() && now.Sub(h.CycleAt) > ageMax:
		stalled.Since = h.CycleAt
		stalled.Text = "the target has not caught up with this cluster"
		return append(slices.Clip(h.Findings), stalled)
	}
	return h.Findings
}

// AddToReport adds a mirror's target, if it has one, to the report of its coordinator. A target that is more
// than ageMax behind this cluster is a risk.
func (ts *Targets) AddToReport(
	r *protection.Report, image *metadata.Image, mirror string, now time.Time, ageMax time.Duration,
) {
	ts.addReturn(r, image, mirror, now)
	t := image.Target(mirror)
	if t == nil {
		return
	}

	h := ts.heardOf(t, now)
	r.Target = &protection.Target{
		Address:   t.Address,
		ClusterID: t.ClusterID,
		Phase:     t.Phase,
		Problem:   h.Problem,
		Stuck:     h.Stuck,
	}
	if down := ts.down.Load(); down != nil && needsProbe(image, t) {
		r.TargetDown = (*down)[t.ID]
	}

	if t.Feeds() {
		r.Target.Remaining = h.Remaining
		r.Target.Doubt = h.Doubt
	}
	if t.Feeds() && h.err == nil {
		r.Target.UnderReplicated = h.UnderReplicated
	}
	if h.err != nil && now.Sub(h.at) >= feed.StalledAfter {
		r.Target.Problem = h.err.Error()
		r.Target.Stuck = guest.Names(image.TopicsOfMirror(mirror))
	}

	for _, local := range image.TopicsOfMirror(mirror) {
		if t.Topic(local).Stage == messages.TargetPromoted {
			r.Target.Promoted = append(r.Target.Promoted, local.Name)
		}
		if t.KeepsEarlierCopy(local) {
			r.Target.Adopting = append(r.Target.Adopting, local.Name)
		}
	}

	r.Target.Stuck = slices.Compact(slices.Sorted(slices.Values(slices.Concat(r.Target.Stuck, r.Target.Adopting))))
	r.Target.Stuck = slices.DeleteFunc(r.Target.Stuck, func(name string) bool {
		return !awaitsHandover(t, image.Topic(name))
	})
	r.Findings = append(r.Findings, describeStages(image, t, r.Target.Problem)...)
	r.Findings = append(r.Findings, r.Target.DescribeUsableCopy()...)
	switch {
	case t.Phase == messages.TargetRemoving:
		text := "the target is being removed; if it will not return, end that with kagami target remove --force"
		r.Findings = append(r.Findings, protection.Finding{Kind: protection.KindTarget, Text: text})
	case t.Feeds() && !image.HasFailedOver(mirror):
		// The applications log in to the target instead.
		r.Findings = slices.DeleteFunc(r.Findings, func(f protection.Finding) bool {
			isOfStoppedTopics := f.Kind == protection.KindTargetUsers || f.Kind == protection.KindUsersLockedOut
			return f.Kind.Check() == protection.CheckUsers && !isOfStoppedTopics
		})
		_, promoted := protection.Find(r.Findings, protection.KindTargetPromoted)
		if !promoted && len(r.Target.Adopting) == 0 {
			r.Findings = append(r.Findings, protection.Finding{
				Kind: protection.KindTarget,
				Text: "a failover or switchover makes the topics writable on the target " + t.Address,
			})
		}
		if !h.Checked {
			r.Pending = append(r.Pending, protection.CheckRecords, protection.CheckOffsets, protection.CheckUsers,
				protection.CheckACLs)
		}
		for _, f := range h.findings(now, ageMax) {
			f.Topics = slices.Clone(f.Topics)
			f.Groups = slices.Sorted(slices.Values(f.Groups))
			r.Findings = append(r.Findings, f)
		}
	}
}

// awaitsHandover is false for a topic that has moved to the target t, or has failed over to this cluster instead. local
// may be nil.
func awaitsHandover(t *metadata.Target, local *metadata.Topic) bool {
	if local == nil {
		return false
	}
	return local.IsMirrored() || (t.Moves(local) && !t.Topic(local).Stage.Ended())
}

// describeStages returns the findings about the topics that have left the feed, or are leaving it.
func describeStages(image *metadata.Image, t *metadata.Target, problem string) []protection.Finding {
	pending := protection.Finding{
		Kind: protection.KindTargetPending,
		Risk: true,
		Text: "stopped here, and not writable on the target " + t.Address + " yet",
	}
	if problem != "" {
		pending.Text += ": " + problem
	}
	if t.Phase.Ended() {
		pending.Text = "the target was removed during the handover, so neither cluster may be taking writes; " +
			"unlock each topic there with kagami target promote"
	}

	moved := protection.Finding{
		Kind: protection.KindTargetMoved,
		Text: "writable on the target " + t.Address + ", and read-only here",
	}
	promoted := protection.Finding{
		Kind: protection.KindTargetPromoted,
		Risk: true,
		Text: "unlocked on the target without this cluster, and no longer fed; if the applications run there, " +
			"use kagami reverse, and otherwise see docs/reference/target.md#after-a-needless-promotion",
	}

	if t.Phase.Ended() {
		promoted.Text = "unlocked on the target without this cluster, so a failover leaves each topic read-only here"
	}
	split := protection.Finding{
		Kind: protection.KindTargetSplit,
		Risk: true,
		Text: "both this cluster and the target " + t.Address + " accept writes, and neither gets those of the other",
	}
	leftOut := protection.Finding{
		Kind: protection.KindTargetLeftOut,
		Text: "writable on this cluster, and not on the target",
	}
	unlocked := protection.Finding{
		Kind: protection.KindTargetUnlocked,
		Text: "taken back from the target " + t.Address + ", which can still accept writes whenever it runs; " +
			"keep clients away from it, because nothing copies what they write there",
	}

	for _, local := range image.TopicsOfMirror(t.Mirror) {
		var f *protection.Finding
		switch p := locate.Topic(image, t.Mirror, local, 0); {
		case p.State == cycle.OnTarget:
			f = &moved
		case p.State == cycle.Split && !p.Has(cycle.Retired):
			f = &split
		case p.State == cycle.Promoted:
			f = &promoted
		case t.Moves(local):
			f = &pending
		case local.IsReclaimed() && t.Topic(local).Stage != messages.TargetFed:
			f = &unlocked
		case p.State == cycle.OnKagami:
			f = &leftOut
		default:
			continue
		}
		f.Topics = append(f.Topics, local.Name)
	}

	if !t.Feeds() && len(moved.Topics) == 0 { // the target no longer matters
		leftOut.Topics = nil
	}
	findings := slices.DeleteFunc([]protection.Finding{split, promoted, pending, moved, unlocked, leftOut},
		func(f protection.Finding) bool { return len(f.Topics) == 0 })
	if len(t.SkippedGroups) > 0 && len(moved.Topics) > 0 {
		findings = append(findings, protection.Finding{
			Kind:   protection.KindTargetSkipped,
			Groups: slices.Clone(t.SkippedGroups),
			For:    slices.Clone(moved.Topics),
			Text: "members ran on the target before it was writable, or it refused the final offsets, " +
				"so they may have skipped work or may repeat it; " + kraft.MembersAdvice,
		})
	}
	return findings
}
