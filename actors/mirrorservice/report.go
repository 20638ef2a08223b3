package mirrorservice

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"kagami/actors/target"
	"kagami/fsm/cycle/locate"
	"kagami/fsm/oldsource"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// Report returns what this node knows about the protection of a mirror as a whole, or nil unless it
// coordinates the mirror. It does not block. The caller may modify the result.
func (n *Node) Report(name string) *protection.Report {
	image := n.config.Store.Image()
	m := image.Mirror(name)
	if m == nil || !n.Coordinators.Coordinates(name) {
		return nil
	}
	topics := image.TopicsOfMirror(name)
	failedOver := image.HasFailedOver(name)
	checked := n.Mirrors.Checked(image, name)
	r := &protection.Report{Pending: checked.Pending, Source: checked.Source, OffsetsAge: n.offsetsAge(name)}
	r.OffsetsMayBeOlder = n.Mirrors.Progress(name).InEffect.IsZero()
	r.FailbackMirror = checked.FailbackMirror
	rounds := n.Mirrors.Rounds(name)
	outage := rounds.Outage(m.State.Outage)
	if outage.Down() {
		r.Findings = []protection.Finding{protection.OutageFinding(outage)}
	}
	reachable := rounds != nil && !outage.Down()
	if reachable && rounds.Unconfirmed && !failedOver {
		r.Findings = append(r.Findings, protection.Finding{
			Kind: protection.KindSingleBroker,
			Text: "only one broker of the source responds and its metadata may be stale, so the window grows; " +
				"check that this cluster can reach the other brokers",
		})
	}
	r.Findings = append(r.Findings, checked.Topics...)
	for _, f := range checked.Others {
		stillApplies := !failedOver || f.AfterFailover
		isExplainedByOutage := f.Kind == protection.KindLoginFails && outage.Down()
		if stillApplies && !isExplainedByOutage {
			r.Findings = append(r.Findings, f)
		}
	}
	for _, f := range checked.Earlier {
		if !reachable && (!failedOver || f.Kind.NotCopied()) {
			r.Findings = append(r.Findings, f)
		}
	}
	addMissingRecords(r, image, m, topics)
	addPendingOffsets(r, topics)
	addPendingConfigs(r, topics)
	n.Points.AddToReport(r, name, n.ProtectionLimits().RPO)
	n.Rewinds.AddToReport(r, name)
	if at, result, ok := strings.Cut(m.Configs[config.MirrorLastDrill], " "); ok && !failedOver {
		text := "the last drill " + result + " at " + at
		if result == "unused" {
			text = "the last drill, at " + at + ", tested nothing, because no application used its copy"
		}
		note := protection.Finding{Kind: protection.KindDrill, Text: text, Passed: result == "passed"}
		r.Findings = append(r.Findings, note)
	}
	r.Findings = append(r.Findings, n.fileFindings(image, name)...)
	if n.config.Custody != nil {
		r.Findings = append(r.Findings, n.config.Custody.Findings(image, name)...)
	}
	mayTakeWrites := outage.Cause == messages.OutageRefused || outage.Cause == messages.OutageUnreadable
	for i := range r.Findings {
		f := &r.Findings[i]
		f.Topics = slices.Sorted(slices.Values(f.Topics))
		f.Groups = slices.Sorted(slices.Values(f.Groups))
		// After a failover from a lost source, there is nothing left to protect.
		leftLostSource := !reachable && failedOver
		mayMissWrites := f.Kind == protection.KindStopped && mayTakeWrites
		f.Risk = f.Risk && (!leftLostSource || mayMissWrites)
	}
	r.Findings = append(oldsource.Findings(m, topics), r.Findings...) // they are more urgent than the stop itself
	n.config.Targets.AddToReport(r, image, name, n.config.Clock.Now(), n.ProtectionLimits().RPO)
	waivers := protection.Waivers(config.MirrorValues(m.Configs).List(config.MirrorChecksWaived))
	r.Findings = append(waivers.Apply(r.Findings), n.findDamage(image, name, topics)...)
	r.Unwritten, r.Unexamined = n.config.Targets.Unwritten(topics)
	r.Cycle = locate.Mirror(image, name, r.Observer())
	r.Joining = locate.JoiningNext(image, name, r.Cycle)
	target.NoteMissingLogins(r.Cycle, image, m, n.config.Secrets)
	r.AddFixes(m.Configs[config.BootstrapServers])
	r.Pending = slices.DeleteFunc(protection.Checks(), func(c protection.Check) bool {
		return !slices.Contains(r.Pending, c)
	})
	return r
}

// CheckNow runs the checks of a mirror and of its target if this node coordinates the mirror, and waits until
// [Node.Report] has their results. The error is that of ctx.
func (n *Node) CheckNow(ctx context.Context, name string) error {
	// This comes first, because what the mirror asks its source depends on the target.
	if n.Coordinators.Coordinates(name) {
		n.config.Targets.Resurvey(ctx, n.config.Bus, n.config.Clock, n.config.Store.Image(), name)
	}
	return n.Mirrors.CheckNow(ctx, name)
}

// MirrorsFile is what this node knows about its mirrors file.
type MirrorsFile interface {
	// Fails reports whether the node cannot apply what the file declares for a mirror.
	Fails(mirror string) bool
	// DeclaresTarget reports whether the file gives a mirror a target.
	DeclaresTarget(mirror string) bool
}

// fileFindings gives no reasons, because they may concern a mirror that the reader must not see.
func (n *Node) fileFindings(image *metadata.Image, name string) (findings []protection.Finding) {
	file := n.config.File
	if file == nil {
		return nil
	}
	if file.Fails(name) {
		findings = append(findings, protection.Finding{
			Kind: protection.KindMirrorsFile,
			Text: fmt.Sprintf("node %d cannot apply its mirrors file, so changes to the file are not in effect; "+
				"its log has the reason", n.config.Node),
		})
	}
	lacksTarget := file.DeclaresTarget(name) && image.Target(name) == nil
	if lacksTarget && !image.HasFailedOver(name) && !metadata.WasReversed(image.TopicsOfMirror(name)) {
		findings = append(findings, protection.Finding{
			Kind: protection.KindTargetStalled, Risk: true,
			Text: fmt.Sprintf("the target in the mirrors file has not been added, so a failover would make the "+
				"topics writable here; if this lasts, see the log of node %d", image.Controller()),
		})
	}
	return findings
}

// CompleteAt returns [protection.Partition].CompleteAt of a partition that this node leads, or 0. It is also 0 until a
// start has truncated the log, which may have come from another source.
func (n *Node) CompleteAt(tp messages.TopicPartition) int64 {
	if h := n.Partitions.Get(tp); h != nil && h.IsAligned() {
		return h.Health(n.config.Clock.Now()).CompleteAt()
	}
	return 0
}

// findDamage returns a risk for each topic of which this node leads a partition that is offline because
// of damage, and one for all topics if the log with the mirror's states is damaged. No partition actor
// can report either.
func (n *Node) findDamage(
	image *metadata.Image, mirrorName string, topics []*metadata.Topic,
) (found []protection.Finding) {
	add := func(problem string, names ...string) {
		found = append(found, protection.Finding{
			Kind: protection.KindDamaged, Risk: true, Topics: names,
			Text: problem + "; follow docs/how-to/troubleshoot.md#a-log-is-damaged",
		})
	}
	var names []string
	for _, t := range topics {
		names = append(names, t.Name)
		var offline []string
		for i := range t.Partitions {
			if t.Partitions[i].Leader != n.config.Node {
				continue
			}
			led := messages.TopicPartition{Topic: t.Name, Partition: int32(i)}
			if _, err := n.config.Replicas.Get(led); persistence.IsDamage(err) {
				offline = append(offline, strconv.Itoa(i))
			}
		}
		if len(offline) > 0 {
			add("the log of partition "+strings.Join(offline, ", ")+
				" is damaged and offline, which blocks its failover", t.Name)
		}
	}
	if t := image.Topic(messages.MirrorStateTopic); t != nil {
		tp := messages.TopicPartition{
			Topic:     t.Name,
			Partition: messages.CoordinatorShard(mirrorName, int32(len(t.Partitions))),
		}
		if r, err := n.config.Replicas.Get(tp); persistence.IsDamage(err) || (err == nil && r.Log().Damaged()) {
			slices.Sort(names)
			add("the mirror's state log "+tp.String()+" is damaged, which can block mirroring and a failover", names...)
		}
	}
	return found
}

// addPendingOffsets names the topics that have started again and whose groups still have the offsets from before.
// The start may have removed the results of that work.
func addPendingOffsets(r *protection.Report, topics []*metadata.Topic) {
	f := protection.Finding{
		Kind: protection.KindOffsetsPending,
		Text: "group offsets have not been copied since mirroring started again, so groups have those that they " +
			"committed here, and may skip or repeat work after a failover",
	}
	reversed := protection.Finding{
		Kind: protection.KindOffsetsPending,
		Text: "group offsets have not been copied since the reversal, so after a failover to this cluster, groups " +
			"without a consistent point repeat all of their work since the move, even in exactly-once applications, " +
			"and may skip some if the move was a promotion",
	}
	for _, t := range topics {
		switch {
		case t.Desired == messages.DesiredStopped || t.Start.OffsetsPending == 0:
		case t.Start.ByReversal():
			reversed.Topics = append(reversed.Topics, t.Name)
		default:
			f.Topics = append(f.Topics, t.Name)
		}
	}
	for _, f := range []protection.Finding{f, reversed} {
		if len(f.Topics) > 0 {
			r.Findings = append(r.Findings, f)
		}
	}
}

// addPendingConfigs names the topics that are writable here although they never got the source's configs.
func addPendingConfigs(r *protection.Report, topics []*metadata.Topic) {
	f := protection.Finding{
		Kind: protection.KindConfigsPending,
		Text: "the configs were not copied after the last start, so retention and compaction are suspended; " +
			"to set them, see docs/how-to/failover.md#if-configs-were-never-copied",
	}
	for _, t := range topics {
		if t.Desired == messages.DesiredStopped && t.Configs[config.MirrorConfigsPending] == "true" &&
			!t.IsWriteFenced() {
			f.Topics = append(f.Topics, t.Name)
		}
	}
	if len(f.Topics) > 0 {
		r.Findings = append(r.Findings, f)
	}
}
