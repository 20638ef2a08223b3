package mirror

import (
	"fmt"
	"slices"
	"strings"

	"kagami/fsm"
	"kagami/messages"
	"kagami/persistence/metadata"
)

type sourcePartition struct {
	epoch int32 // leader epoch on the source, or -1 if unknown
}

// sourceTopic is the part of a source topic's metadata that planRefresh needs.
type sourceTopic struct {
	name       string
	id         messages.TopicID // zero for sources older than Kafka 2.8
	partitions []sourcePartition
	missing    bool  // the source returned UNKNOWN_TOPIC_OR_PARTITION for the topic
	err        error // any other error that the source returned; the refresh then skips the topic
}

// refreshInput holds everything that planRefresh decides from.
type refreshInput struct {
	image     *metadata.Image
	mirror    string
	described map[string]sourceTopic // source metadata of the mirror's active topics
	// listed holds all non-internal source topics. It is nil if listing them was skipped or failed.
	// In that case no topic is discovered or considered deleted.
	listed      map[string]sourceTopic
	coordinator bool                    // this node coordinates the mirror
	included    func(topic string) bool // reports whether the mirror's patterns select a source topic for mirroring
	discovering bool                    // the mirror has include patterns, so it looks for new source topics
}

// topicFault is a problem with a source topic, such as its deletion, that suspends the mirroring
// of its partitions.
type topicFault struct {
	topic string
	hold  messages.Hold
	text  string
}

// refreshPlan lists the actions that follow from one refresh.
type refreshPlan struct {
	grow       []messages.PartitionCount
	discovered []messages.MirrorTopic
	identified []messages.StartUpdate // stores the ids that source topics report for the first time
	faults     []topicFault
	// healthy lists the topics that still exist on the source, with the same topic id and at least
	// as many partitions as the local topic.
	healthy   []string
	bumps     []messages.EpochBump
	conflicts []string // source topics skipped because a local topic has the same name
}

// planRefresh compares source and local metadata. Every node detects deleted and recreated topics.
// The mirror's coordinator also plans topic discovery, partition expansion and epoch bumps.
func planRefresh(in refreshInput) refreshPlan {
	var plan refreshPlan
	for _, t := range in.image.TopicsOfMirror(in.mirror) {
		if t.Desired == messages.DesiredActive {
			planActiveTopic(in, t, &plan)
		}
	}
	if in.coordinator {
		planDiscovery(in, &plan)
	}
	return plan
}

func planActiveTopic(in refreshInput, t *metadata.Topic, plan *refreshPlan) {
	src, requested := in.described[t.Name]
	switch {
	case !requested || src.err != nil:
		return
	case src.missing:
		// A broker with stale metadata also reports a topic as unknown, so the topic counts as
		// deleted only if the list of all source topics lacks it too.
		if _, listed := in.listed[t.Name]; in.listed != nil && !listed {
			plan.faults = append(plan.faults, topicFault{topic: t.Name, hold: messages.HoldTopicMissing, text: "the source no longer lists topic " + t.Name})
		}
		return
	case !t.IsCopyOf(src.id):
		plan.faults = append(plan.faults, topicFault{topic: t.Name, hold: messages.HoldTopicMismatch, text: fmt.Sprintf(
			"topic %s was recreated on the source: its id there is %s, here %s",
			t.Name, src.id, t.SourceID())})
		return
	case len(src.partitions) < len(t.Partitions):
		plan.faults = append(plan.faults, topicFault{topic: t.Name, hold: messages.HoldTopicMismatch, text: fmt.Sprintf(
			"topic %s has %d partitions here, %d on the source: a mirror topic cannot have more than its source",
			t.Name, len(t.Partitions), len(src.partitions))})
		return
	}
	plan.healthy = append(plan.healthy, t.Name)
	if !in.coordinator {
		return
	}
	if t.SourceID().IsZero() && !src.id.IsZero() {
		// The id cannot tell whether this is still the same topic. Each fetcher finds that out by
		// comparing the logs, as it does for a source without ids.
		plan.identified = append(plan.identified, messages.StartUpdate{Topic: t.Name, SourceID: src.id})
	}
	if len(src.partitions) > len(t.Partitions) {
		plan.grow = append(plan.grow, messages.PartitionCount{Topic: t.Name, Count: int32(len(src.partitions))})
	}
	for i, p := range t.Partitions {
		if sourceEpoch := src.partitions[i].epoch; sourceEpoch > p.LeaderEpoch-fsm.BumpThreshold {
			if target, err := fsm.BumpTarget(sourceEpoch); err == nil {
				plan.bumps = append(plan.bumps, messages.EpochBump{TopicID: t.ID, Partition: int32(i), MinLeaderEpoch: target})
			}
		}
	}
}

func planDiscovery(in refreshInput, plan *refreshPlan) {
	if !in.discovering || in.listed == nil {
		return
	}
	for name, src := range in.listed {
		if src.err != nil || src.missing || len(src.partitions) == 0 {
			continue
		}
		if messages.IsInternalTopic(name) || !in.included(name) {
			continue
		}
		if local := in.image.Topic(name); local != nil {
			// Never start mirroring into an existing topic automatically, because clients may be
			// using it.
			if local.Mirror != in.mirror {
				plan.conflicts = append(plan.conflicts, name)
			}
			continue
		}
		plan.discovered = append(plan.discovered, messages.MirrorTopic{
			Name: name, ID: src.id, NumPartitions: int32(len(src.partitions)),
		})
	}
	sortTopics(plan.discovered)
	slices.Sort(plan.conflicts)
}

func sortTopics(topics []messages.MirrorTopic) {
	slices.SortFunc(topics, func(a, b messages.MirrorTopic) int { return strings.Compare(a.Name, b.Name) })
}
