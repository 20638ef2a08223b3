package mirrorservice

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"kagami/actors/mirror"
	"kagami/internal/config"
	"kagami/internal/protection"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// kindUnconfirmed is the note that explains why rounds are not being covered.
const kindUnconfirmed protection.Kind = "single-broker"

// kindMirrorsFile is the note that the coordinator's node cannot apply its mirrors file.
const kindMirrorsFile protection.Kind = "mirrors-file"

// Report returns what this node knows about the protection of a mirror as a whole, or nil unless it
// coordinates the mirror. It does not block. The caller may modify the result.
func (n *Node) Report(name string) *protection.Report {
	image := n.config.Store.Image()
	m := image.Mirror(name)
	if m == nil || !n.Coordinators.Coordinates(name) {
		return nil
	}
	topics := image.TopicsOfMirror(name)
	failedOver := len(topics) > 0 && !slices.ContainsFunc(topics, func(t *metadata.Topic) bool { return t.Desired != messages.DesiredStopped })
	view := cmp.Or(n.Mirrors.View(name), &mirror.SourceView{})
	selector, _ := messages.EffectiveTopicPatterns(m.Configs).Compile() // the controller stores only valid patterns
	r := &protection.Report{Pending: view.Listed == nil || n.Mirrors.ComparingUsers(name), OffsetsAge: n.offsetsAge(name)}
	rounds := n.Mirrors.Rounds(name)
	outage := currentOutage(m, rounds)
	if outage.Down() {
		r.Findings = []protection.Finding{{Kind: protection.KindSourceDown, Risk: true, Since: time.UnixMilli(outage.Since), Text: protection.SourceDown + ": " + outage.Error}}
	}
	reachable := rounds != nil && !outage.Down()
	if reachable && rounds.Unconfirmed && !failedOver {
		r.Findings = append(r.Findings, protection.Finding{Kind: kindUnconfirmed, Text: "only one broker of the source responds and its metadata may be stale, so the window grows; check that this cluster can reach the other brokers"})
	}
	for _, f := range view.Findings {
		named := len(f.Topics) > 0
		f.Topics = slices.DeleteFunc(slices.Clone(f.Topics), func(topic string) bool { return isResolved(f.Kind, name, topic, image.Topic(topic), selector) })
		if len(f.Topics) > 0 || !named {
			r.Findings = append(r.Findings, f)
		}
	}
	addStoppedTopics(r, topics, func(topic string) bool { return view.Reversed[topic] || selector.Exclude.Match(topic) })
	for _, f := range slices.Concat(n.Mirrors.Findings(name), n.Mirrors.AccessFindings(name)) {
		if !failedOver || f.AfterFailover {
			r.Findings = append(r.Findings, f)
		}
	}
	addPendingOffsets(r, topics)
	n.Points.AddToReport(r, name, n.ProtectionLimits().RPO)
	if at, result, ok := strings.Cut(m.Configs[config.MirrorLastDrill], " "); ok && !failedOver {
		r.Findings = append(r.Findings, protection.Finding{Kind: protection.KindDrill, Text: "the last drill " + result + " at " + at})
	}
	if n.config.FileFails != nil && n.config.FileFails(name) { // The reason may concern a mirror that the reader must not see.
		r.Findings = append(r.Findings, protection.Finding{
			Kind: kindMirrorsFile, Text: fmt.Sprintf("node %d cannot apply its mirrors file, so changes to the file are not in effect; its log has the reason", n.config.Node),
		})
	}
	for i := range r.Findings {
		f := &r.Findings[i]
		f.Topics, f.Groups = slices.Sorted(slices.Values(f.Topics)), slices.Sorted(slices.Values(f.Groups))
		// After a failover from a lost source, there is nothing left to protect.
		f.Risk = f.Risk && (reachable || !failedOver)
	}
	r.Findings = append(r.Findings, n.findDamage(image, name, topics)...)
	return r
}

// findDamage returns a risk for each topic of which this node leads a partition that is offline because
// of damage, and one for all topics if the log with the mirror's states is damaged. No partition actor
// can report either.
func (n *Node) findDamage(image *metadata.Image, mirrorName string, topics []*metadata.Topic) (found []protection.Finding) {
	add := func(problem string, names ...string) {
		found = append(found, protection.Finding{
			Kind: protection.KindDamaged, Risk: true, Topics: names, Text: problem + `; follow "A log is damaged" in docs/how-to/troubleshoot.md`,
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
			if _, err := n.config.Replicas.Get(messages.TopicPartition{Topic: t.Name, Partition: int32(i)}); persistence.IsDamage(err) {
				offline = append(offline, strconv.Itoa(i))
			}
		}
		if len(offline) > 0 {
			add("the log of partition "+strings.Join(offline, ", ")+" is damaged and offline, which blocks its failover", t.Name)
		}
	}
	if t := image.Topic(messages.MirrorStateTopic); t != nil {
		tp := messages.TopicPartition{Topic: t.Name, Partition: messages.CoordinatorShard(mirrorName, int32(len(t.Partitions)))}
		if r, err := n.config.Replicas.Get(tp); persistence.IsDamage(err) || err == nil && r.Log().Damaged() {
			slices.Sort(names)
			add("the mirror's state log "+tp.String()+" is damaged, which can block mirroring and a failover", names...)
		}
	}
	return found
}

// isResolved reports whether a finding of the last metadata refresh no longer applies to a topic,
// because the operator has acted since. local is nil if the topic does not exist here.
func isResolved(kind protection.Kind, mirrorName, topic string, local *metadata.Topic, selector messages.TopicSelector) bool {
	mirrored := local != nil && local.Mirror == mirrorName && local.Desired != messages.DesiredStopped
	if kind == protection.KindDeleted || kind == protection.KindMissingPartitions {
		return !mirrored
	}
	return mirrored || kind == protection.KindConflict && local == nil || kind.NotCopied() && selector.Exclude.Match(topic)
}

// addStoppedTopics adds a risk for the stopped topics that are still expected to follow the source, one
// for each stop request. Topics that are retired, in a handback or exempt do not count.
func addStoppedTopics(r *protection.Report, topics []*metadata.Topic, exempt func(topic string) bool) {
	byTime := map[int64][]string{}
	for _, t := range topics {
		if t.Desired != messages.DesiredStopped {
			continue
		}
		if t.Stop.Retired || t.Handback != "" || exempt(t.Name) {
			continue
		}
		byTime[t.Stop.At] = append(byTime[t.Stop.At], t.Name)
	}
	for _, at := range slices.Sorted(maps.Keys(byTime)) {
		f := protection.Finding{Kind: protection.KindStopped, Risk: true, Topics: byTime[at], Text: "mirroring is stopped; records that the source accepts are not copied; after a failover, keep clients away from the source and hand back or fail back, and otherwise run kagami mirror start"}
		if at != 0 {
			f.Since = time.UnixMilli(at)
		}
		r.Findings = append(r.Findings, f)
	}
}

// addPendingOffsets names the topics that have started again and whose groups still have the offsets from before.
// The start may have removed the results of that work.
func addPendingOffsets(r *protection.Report, topics []*metadata.Topic) {
	f := protection.Finding{
		Kind: protection.KindOffsetsPending,
		Text: "group offsets have not been copied since mirroring started again, so groups have those that they committed here, and may skip or repeat work after a failover",
	}
	for _, t := range topics {
		if t.Desired != messages.DesiredStopped && t.Start.OffsetsPending != 0 {
			f.Topics = append(f.Topics, t.Name)
		}
	}
	if len(f.Topics) > 0 {
		r.Findings = append(r.Findings, f)
	}
}
