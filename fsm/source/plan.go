package source

import (
	"fmt"
	"slices"
	"strings"

	"kagami/fsm"
	"kagami/messages"
	"kagami/messages/sources"
	"kagami/persistence/metadata"
)

// Names returns the topics that the source must describe for a plan: the mirror's active topics, and the topics that
// the mirror may have to start. The latter come from listing and are described again, because the listing may be a few
// seconds old. listing is nil on the nodes that do not coordinate the mirror. The result is never nil.
func (l Local) Names(listing *Listing) []string {
	names := []string{}
	for _, t := range l.topics() {
		if t.Desired == messages.DesiredActive {
			names = append(names, t.Name)
		}
	}
	if listing == nil {
		return names
	}
	// The source does not list the topics that the mirror's user may not describe.
	for _, name := range slices.Compact(slices.Sorted(slices.Values(l.selector.Include.Names()))) {
		if l.isUnlisted(listing, name) {
			names = append(names, name)
		}
	}
	return append(names, l.selected(listing)[startable]...)
}

// isUnlisted reports whether the mirror selects a topic that is neither here nor in the listing.
func (l Local) isUnlisted(listing *Listing, name string) bool {
	_, listed := listing.Topics[name]
	return !listed && l.Lacks(name)
}

// Lacks reports whether the mirror selects a topic that does not exist here.
func (l Local) Lacks(name string) bool {
	return l.Image.Topic(name) == nil && l.selector.Discovers(name)
}

// Described is what the source has said about the topics of [Local.Names].
type Described struct {
	ClusterID string
	Topics    map[string]sources.Topic
	// All is a list of all source topics that was read after Topics, to confirm a deletion. If it is nil,
	// no topic counts as deleted.
	All map[string]sources.Topic
	// Confirmed means that two of the source's brokers have described Topics, or that the source has only one broker.
	// Without that confirmation, no copy is removed, and every deletion is a risk.
	Confirmed bool
	// Listing is the argument of Names, or nil if it is from another cluster. Without it no topic is started.
	Listing     *Listing
	Coordinator bool // this node coordinates the mirror
}

// LacksTopic reports whether the source did not know one of the mirror's topics, so that a plan needs d.All.
func (l Local) LacksTopic(d Described) bool {
	return slices.ContainsFunc(l.topics(), func(t *metadata.Topic) bool {
		return d.Topics[t.Name].IsUnknown()
	})
}

// isDeleted reports whether the source has no topic of a name. A broker with stale metadata also reports a topic as
// unknown, so the list of all source topics must lack it too.
func (d Described) isDeleted(name string) bool {
	_, listed := d.All[name]
	return d.Topics[name].IsUnknown() && d.All != nil && !listed
}

// isCertain reports whether the description is known to be current, and to come from the mirror's source.
func (d Described) isCertain() bool { return d.Confirmed && d.ClusterID != "" }

// isGone reports whether the source has deleted the original of t, whether or not it has used the name again.
func (d Described) isGone(t *metadata.Topic) bool {
	src, requested := d.Topics[t.Name]
	isRecreated := requested && src.Err == nil && !t.IsCopyOf(src.ID)
	return d.isDeleted(t.Name) || isRecreated
}

// Fault is a problem with a source topic, such as its deletion, that suspends the mirroring of its partitions.
type Fault struct {
	Topic string
	Hold  messages.Hold
	Text  string
}

// Plan lists the actions that follow from a description of the source's topics.
type Plan struct {
	Grow       []messages.PartitionCount
	Discovered []messages.MirrorTopic
	Identified []messages.StartUpdate // stores the ids that source topics report for the first time
	Faults     []Fault
	// Removed lists the ephemeral topics that the source has deleted or recreated. They do not count as faults.
	Removed []messages.MirrorTopic
	// Healthy lists the topics that still exist on the source, with the same topic id and at least
	// as many partitions as the local topic.
	Healthy   []string
	Bumps     []messages.EpochBump
	Conflicts []string // source topics skipped because a local topic has the same name
}

// Plan compares source and local metadata. Every node detects deleted and recreated topics.
// The mirror's coordinator also plans topic discovery, partition expansion and epoch bumps.
func (l Local) Plan(in Described) (plan Plan) {
	for _, t := range l.topics() {
		switch {
		case t.Desired != messages.DesiredActive:
		case !in.isGone(t) || !in.isCertain() || !l.isEphemeral(t):
			plan.addActive(in, t)
		case in.Coordinator:
			plan.Removed = append(plan.Removed, messages.MirrorTopic{Name: t.Name, ID: t.ID})
		}
	}
	if !in.Coordinator || in.Listing == nil {
		return plan
	}
	for name, t := range in.Topics {
		if l.classify(t) == startable {
			plan.Discovered = append(plan.Discovered, messages.MirrorTopic{
				Name:          name,
				ID:            t.ID,
				NumPartitions: int32(len(t.Partitions)),
			})
		}
	}
	slices.SortFunc(plan.Discovered, func(a, b messages.MirrorTopic) int { return strings.Compare(a.Name, b.Name) })
	plan.Conflicts = l.selected(in.Listing)[conflicting]
	return plan
}

func (plan *Plan) addActive(in Described, t *metadata.Topic) {
	src, requested := in.Topics[t.Name]
	switch {
	case in.isDeleted(t.Name):
		plan.Faults = append(plan.Faults, Fault{
			Topic: t.Name,
			Hold:  messages.HoldTopicMissing,
			Text:  "the source no longer lists topic " + t.Name,
		})
		return
	case !requested || src.Err != nil:
		return
	case !t.IsCopyOf(src.ID):
		plan.Faults = append(plan.Faults, Fault{Topic: t.Name, Hold: messages.HoldTopicMismatch, Text: fmt.Sprintf(
			"topic %s was recreated on the source: its id there is %s, here %s",
			t.Name, src.ID, t.SourceID())})
		return
	case len(src.Partitions) < len(t.Partitions):
		plan.Faults = append(plan.Faults, Fault{Topic: t.Name, Hold: messages.HoldTopicMismatch, Text: fmt.Sprintf(
			"topic %s has %d partitions here, %d on the source: a mirror topic cannot have more than its source",
			t.Name, len(t.Partitions), len(src.Partitions))})
		return
	}
	plan.Healthy = append(plan.Healthy, t.Name)
	if !in.Coordinator {
		return
	}
	if t.SourceID().IsZero() && !src.ID.IsZero() {
		// The id cannot tell whether this is still the same topic. Each fetcher finds that out by
		// comparing the logs, as it does for a source without ids.
		plan.Identified = append(plan.Identified, messages.StartUpdate{Topic: t.Name, SourceID: src.ID})
	}
	if len(src.Partitions) > len(t.Partitions) {
		plan.Grow = append(plan.Grow, messages.PartitionCount{Topic: t.Name, Count: int32(len(src.Partitions))})
	}
	for i, p := range t.Partitions {
		if sourceEpoch := src.Partitions[i].Leader.Epoch; src.Partitions[i].Err == nil &&
			sourceEpoch > p.LeaderEpoch-fsm.BumpThreshold {
			if target, err := fsm.BumpTarget(sourceEpoch); err == nil {
				plan.Bumps = append(plan.Bumps, messages.EpochBump{
					TopicID:        t.ID,
					Partition:      int32(i),
					MinLeaderEpoch: target,
				})
			}
		}
	}
}
