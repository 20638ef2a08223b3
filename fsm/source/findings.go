package source

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"kagami/fsm/protection"
	"kagami/internal/escape"
	"kagami/messages"
	"kagami/messages/sources"
	"kagami/persistence/metadata"
)

// Checks holds the facts that no listing shows, which the coordinator learns by carrying out a plan. It is immutable.
type Checks struct {
	clusterID string
	listed    bool     // the plan had a listing
	deleted   []string // the deleted topics, confirmed by a list of all source topics
	// deletedForCertain means that the description which lacked them was certain; see [Described.isCertain].
	deletedForCertain bool
	recreated         map[string]sources.Topic
	denied            []string
	unmatched         []unmatched
	// notStarted holds the listed topics that the plan failed to create. tooSmall holds the partition counts that the
	// plan failed to reach.
	notStarted map[string]bool
	tooSmall   []messages.PartitionCount
	outcome    Outcome
}

// Outcome is the result of carrying out a plan.
type Outcome struct {
	// StartRefused and GrowRefused say why this cluster has refused new topics or partitions, if it has.
	StartRefused, GrowRefused string
	// Reversed says for each topic of [Local.MayBeReversed] whether the source mirrors it from this cluster.
	Reversed map[string]bool
	// Leftovers is the result of fetch.Mirrors.Leftovers, or nil if the source was not asked or did not answer.
	Leftovers map[string]bool
}

// MayBeReversed returns the topics that are no risk if the source mirrors them from this cluster, as it
// does during a failback.
func (l Local) MayBeReversed(in Described, plan Plan) (names []string) {
	for _, t := range l.topics() {
		if t.Desired == messages.DesiredStopped && !t.Stop.Retired {
			names = append(names, t.Name)
		}
	}
	for _, name := range plan.Conflicts {
		if l.mayBeOwnCopy(in.Listing.Topics[name]) {
			names = append(names, name)
		}
	}
	return names
}

// Check returns the [Checks] after a plan has been carried out. l is the metadata from which the plan was made, and
// after is the current metadata. previous may be nil.
func (l Local) Check(in Described, plan Plan, outcome Outcome, after *metadata.Image, previous *Checks) *Checks {
	c := &Checks{
		clusterID:         in.ClusterID,
		listed:            in.Listing != nil,
		unmatched:         l.findUnmatched(in),
		notStarted:        map[string]bool{},
		outcome:           outcome,
		deletedForCertain: in.isCertain(),
	}
	c.recreated = map[string]sources.Topic{}
	for _, f := range plan.Faults {
		if f.Hold == messages.HoldTopicMissing {
			c.deleted = append(c.deleted, f.Topic)
		} else if l.isRecreated(in.Topics[f.Topic]) {
			c.recreated[f.Topic] = in.Topics[f.Topic]
		}
	}
	if previous != nil && in.All == nil && l.LacksTopic(in) {
		// The deletions could not be confirmed again. The source may have just died, and a failover must still report
		// them.
		c.deleted = previous.deleted
		c.deletedForCertain = previous.deletedForCertain
	}
	for name, t := range in.Topics {
		if in.Listing == nil || l.Image.Topic(name) != nil || after.Topic(name) != nil {
			continue
		}
		if _, listed := in.Listing.Topics[name]; listed || t.Err == nil {
			c.notStarted[name] = true
		}
		if sources.IsDenied(t.Err) {
			c.denied = append(c.denied, name)
		}
	}
	if previous != nil && outcome.Leftovers == nil && len(plan.Discovered) > 0 {
		c.outcome.Leftovers = previous.outcome.Leftovers
	}
	for _, want := range plan.Grow {
		if t := after.Topic(want.Topic); t != nil && t.Desired == messages.DesiredActive &&
			len(t.Partitions) < int(want.Count) {
			c.tooSmall = append(c.tooSmall, want)
		}
	}
	return c
}

// isPending reports whether the mirror still waits for its first plan. If the mirror discovers topics, only a plan that
// had a listing of the current source counts.
func (l Local) isPending(listing *Listing, c *Checks) bool {
	hadListing := c != nil && c.listed && listing != nil && listing.ClusterID == c.clusterID
	return c == nil || (l.discovers && !hadListing)
}

// isUnchecked reports whether only a further plan can tell what to report about a listed topic.
func (l Local) isUnchecked(t sources.Topic, s standing, c *Checks) bool {
	_, asked := c.outcome.Reversed[t.Name]
	awaitsStart := s == startable && !c.notStarted[t.Name]
	return awaitsStart || (s == conflicting && !asked && l.mayBeOwnCopy(t))
}

// Findings describes the selected topics and partitions that are not being copied. pending means that findings may be
// missing, because the source's topics have not been compared with the mirror's yet. listing and c may be nil. The
// caller may modify the result.
func (l Local) Findings(listing *Listing, c *Checks) (found []protection.Finding, pending bool) {
	pending = l.isPending(listing, c)
	if c == nil || (listing != nil && listing.ClusterID != c.clusterID) {
		listing = nil
	}
	c = cmp.Or(c, &Checks{})
	var small []string
	for _, want := range c.tooSmall {
		if t := l.Image.Topic(want.Topic); l.follows(t) && len(t.Partitions) < int(want.Count) {
			small = append(small, t.Name)
		}
	}
	listed := l.selected(listing)
	// A topic that leaves or enters the listing may only have lost or gained a permission, so its finding stays
	// until the next plan.
	notStarted := filter(slices.Sorted(maps.Keys(c.notStarted)), func(name string) bool {
		return listing != nil && (l.classify(listing.Topics[name]) == startable || l.isUnlisted(listing, name))
	})
	leftovers := filter(notStarted, func(name string) bool { return c.outcome.Leftovers[name] })
	notStarted = filter(notStarted, func(name string) bool { return !c.outcome.Leftovers[name] })
	// A change on this cluster, such as the deletion of a conflicting topic, can select a topic with old records.
	awaited := filter(listed[startable], func(name string) bool {
		return !listing.New[name] && !c.notStarted[name] && !slices.Contains(c.denied, name)
	})
	replaced, removing := l.findRecreated(listing, listed[recreated], c)
	awaited = append(awaited, removing...)
	conflicts := filter(listed[conflicting], func(name string) bool {
		reversed, asked := c.outcome.Reversed[name]
		return (asked && !reversed) || !l.mayBeOwnCopy(listing.Topics[name])
	})
	denied := filter(c.denied, func(name string) bool { return listing != nil && l.Lacks(name) })
	const seeLog = "see the log of the mirror's coordinator"
	reversed := filter(slices.Sorted(maps.Keys(c.outcome.Reversed)), func(name string) bool {
		t := l.Image.Topic(name)
		isStopped := t != nil && t.Mirror == l.Mirror && t.Desired == messages.DesiredStopped
		return c.outcome.Reversed[name] && isStopped && !t.Stop.Retired
	})
	return slices.Concat(
		topicFinding(protection.KindMissingPartitions, small,
			"the source has more partitions than the copy: "+cmp.Or(c.outcome.GrowRefused, seeLog)),
		topicFinding(protection.KindNotStarted, notStarted,
			"mirroring could not be started: "+cmp.Or(c.outcome.StartRefused, seeLog)),
		topicFinding(protection.KindLeftover, leftovers, leftoverText),
		topicNote(protection.KindNotStarted, awaited, "mirroring has not started yet"),
		l.describeRecreated(replaced),
		l.describeDeleted(c, listed[recreated]),
		l.takenNames(listing, slices.Concat(conflicts, listed[copiedByOther])),
		topicFinding(protection.KindSkipped, listed[skipped], skippedText),
		topicFinding(protection.KindLocalNamesake, listed[shadowed], shadowedText),
		topicFinding(protection.KindDenied, denied, DeniedText),
		topicFinding(protection.KindDefaultExclude, listed[defaultExcluded],
			"not mirrored, because "+messages.DefaultExcludeAdvice),
		l.describeExcluded(l.excludedByName(listing)),
		stoppedTopics(l.topics(), func(topic string) bool {
			return c.outcome.Reversed[topic] || l.selector.Exclude.Match(topic)
		}),
		topicFinding(protection.KindReversed, reversed, "the source mirrors each such topic from this cluster"),
		l.describeSelection(listing, c.unmatched),
	), pending || len(awaited) > 0
}

// removalPatience is how long the removal of a recreated topic may wait for the mirror's target before that is a risk.
const removalPatience = 5 * time.Second

// describeRecreated returns one risk for the recreated topics that need an operator, and one for those that wait for
// the target. The command is in Fix and not in Text, because a failover's report repeats the text after the command no
// longer applies.
func (l Local) describeRecreated(names []string) []protection.Finding {
	const problem = "deleted and created again on the source; the new topic is not mirrored, so groups that write to " +
		"it may skip work after a failover"
	isWaiting := func(name string) bool {
		_, requested := l.Image.Quarantined(l.Image.Topic(name).Key(0))
		return requested
	}
	found := topicFinding(protection.KindRecreated, slices.DeleteFunc(slices.Clone(names), isWaiting), problem)
	for i := range found {
		found[i].Fix = "To keep the old records in the quarantine and mirror the new topic, " +
			"run kagami retire --quarantine --topics " +
			escape.Shell(protection.RetirePatterns(found))
	}
	return append(found, topicFinding(protection.KindRecreated, filter(names, isWaiting),
		problem+"; the old copy is removed once it has been deleted on the target")...)
}

// findRecreated splits the recreated topics of a listing and of the last plan into those that are a risk, and those
// whose copies are about to be removed. listing is nil only if listed is empty.
func (l Local) findRecreated(listing *Listing, listed []string, c *Checks) (kept, removing []string) {
	for name, t := range c.recreated {
		if l.isRecreated(t) {
			kept = append(kept, name)
		}
	}
	for _, name := range listed {
		local := l.Image.Topic(name)
		q, requested := l.Image.Quarantined(local.Key(0))
		switch overdue := requested && listing.At.Sub(time.UnixMilli(q.AtMillis)) > removalPatience; {
		case slices.Contains(kept, name):
		case l.isEphemeral(local) && !overdue:
			removing = append(removing, name)
		default:
			kept = append(kept, name)
		}
	}
	slices.Sort(kept)
	return kept, removing
}

// filter returns a new slice with the names to keep.
func filter(names []string, keep func(name string) bool) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !keep(name) })
}

// These texts are shared with the findings of "kagami check".
const (
	DeniedText = "not mirrored, because the source denies access"
	LoopText   = "the source mirrors each such topic from this cluster, directly or through others; " +
		"stop that, or exclude it here"
)

// topicFinding returns a finding about the topics, or none if there are no topics. It is a risk unless the kind is
// always a note.
func topicFinding(kind protection.Kind, topics []string, text string) []protection.Finding {
	if len(topics) == 0 {
		return nil
	}
	return []protection.Finding{{Kind: kind, Risk: kind.CanBeRisk(), Topics: topics, Text: text}}
}

// topicNote is like topicFinding, but returns a note of a kind that is a risk in other cases.
func topicNote(kind protection.Kind, topics []string, text string) []protection.Finding {
	found := topicFinding(kind, topics, text)
	for i := range found {
		found[i].Risk = false
	}
	return found
}

// describeExcluded returns one note for the topics that can be started, which has a fix, and one for the others.
func (l Local) describeExcluded(names []string) []protection.Finding {
	isFree := func(name string) bool { return l.Image.Topic(name) == nil }
	found := topicFinding(protection.KindExcluded, filter(names, isFree), excludedText)
	for i := range found {
		found[i].Fix = "To mirror them, run kagami mirror start --topics TOPICS."
	}
	return append(found, topicFinding(protection.KindExcluded, slices.DeleteFunc(names, isFree), excludedText)...)
}

const excludedText = "not mirrored, because of an entry in " + messages.MirrorTopicsExcludeConfig + "; to mirror " +
	"such a topic, delete any topic of that name here unless it has records that the source lacks, and run " +
	"kagami mirror start --topics TOPICS"

const leftoverText = "not mirrored, because the source only has the copy of a deleted topic; " +
	"move that to its quarantine by retiring it there with --quarantine, or see docs/how-to/restore-a-deleted-topic.md"

const skippedText = "not mirrored, because of the pattern of an earlier stop; start each topic with kagami mirror " +
	"start, unless its applications have deleted it here (docs/how-to/return.md#topics-that-were-deleted-meanwhile)"

const shadowedText = "created on this cluster, while the source has another topic with the same name; see " +
	"docs/how-to/return.md#topics-that-were-deleted-meanwhile"

const stoppedText = "mirroring is stopped; records that the source accepts are not copied"

const movedText = "there is no standby; see docs/how-to/return.md"

// stoppedTopics returns a risk for the stopped topics that are still expected to follow the source, one
// for each stop request. Topics that are retired, in a return or exempt do not count.
func stoppedTopics(topics []*metadata.Topic, exempt func(topic string) bool) []protection.Finding {
	moved := map[int64][]string{}
	here := map[int64][]string{}
	for _, t := range topics {
		if t.Desired != messages.DesiredStopped {
			continue
		}
		if t.Stop.Retired || t.Returning != "" || exempt(t.Name) {
			continue
		}
		byTime := here
		if !t.Move.IsZero() {
			byTime = moved
		}
		byTime[t.Stop.At] = append(byTime[t.Stop.At], t.Name)
	}
	return slices.Concat(stopFindings(here, stoppedText), stopFindings(moved, movedText))
}

func stopFindings(byTime map[int64][]string, text string) (out []protection.Finding) {
	for _, at := range slices.Sorted(maps.Keys(byTime)) {
		f := protection.Finding{Kind: protection.KindStopped, Risk: true, Topics: byTime[at], Text: text}
		if at != 0 {
			f.Since = time.UnixMilli(at)
		}
		out = append(out, f)
	}
	return out
}
