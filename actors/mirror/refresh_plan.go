package mirror

import (
	"fmt"
	"slices"
	"strings"

	"kagami/fsm"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// sourcePartition is what the source's metadata says of one partition.
type sourcePartition struct {
	epoch int32 // source leader epoch (SLE), -1 if the source doesn't tell
}

// sourceTopic is what the source's metadata says of one topic.
type sourceTopic struct {
	name       string
	id         messages.TopicID // zero before 2.8
	partitions []sourcePartition
	missing    bool  // UNKNOWN_TOPIC_OR_PARTITION
	err        error // any other error: nothing is known of the topic this time
}

// refreshInput is everything that one cycle of a mirror has learned.
type refreshInput struct {
	image     *metadata.Image
	mirror    string
	described map[string]sourceTopic // answer for the mirror's topics
	// listed is a fresh list of all topics of the source, internal ones left out;
	// nil when it wasn't asked for or failed: then nothing is taken for deleted and
	// nothing is discovered.
	listed      map[string]sourceTopic
	coordinator bool                    // this node coordinates the mirror
	included    func(topic string) bool // discovery selects the topic
	excluded    func(topic string) bool // the topic must not be mirrored
	discovering bool                    // there is an effective include pattern
}

// topicFault stops a topic's partitions without a retry timer.
type topicFault struct {
	topic string
	hold  messages.Hold
	text  string
}

// refreshPlan is what the cycle leads to.
type refreshPlan struct {
	grow       []messages.PartitionCount
	excluded   []messages.MirrorTopic // active topics that match an exclude pattern
	discovered []messages.MirrorTopic
	faults     []topicFault
	healthy    []string // topics whose earlier fault is over, if they had one
	bumps      []messages.EpochBump
	conflicts  []string // see SourceView.Conflicts
}

// planRefresh decides what one cycle leads to (spec: workflows.md, Auto-discovery,
// Partition expansion, Topic deleted or recreated; metadata-sync.md, Cycle).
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
	here := messages.MirrorTopic{Name: t.Name, ID: t.ID}
	if in.coordinator && in.excluded(t.Name) {
		plan.excluded = append(plan.excluded, here)
		return
	}
	src, asked := in.described[t.Name]
	switch {
	case !asked || src.err != nil:
		return
	case src.missing:
		// A stale answer looks alike, so only a second, complete list decides.
		if _, still := in.listed[t.Name]; in.listed != nil && !still {
			plan.faults = append(plan.faults, topicFault{topic: t.Name, hold: messages.HoldTopicMissing, text: "the source no longer lists topic " + t.Name})
		}
		return
	case !src.id.IsZero() && src.id != t.ID:
		plan.faults = append(plan.faults, topicFault{topic: t.Name, hold: messages.HoldTopicMismatch, text: fmt.Sprintf(
			"topic %s was made anew on the source: its id there is %s, here %s",
			t.Name, src.id, t.ID)})
		return
	case len(src.partitions) < len(t.Partitions):
		plan.faults = append(plan.faults, topicFault{topic: t.Name, hold: messages.HoldTopicMismatch, text: fmt.Sprintf(
			"topic %s has %d partitions here, %d on the source: a mirror topic can't have more than its source",
			t.Name, len(t.Partitions), len(src.partitions))})
		return
	}
	plan.healthy = append(plan.healthy, t.Name)
	if !in.coordinator {
		return
	}
	if len(src.partitions) > len(t.Partitions) {
		plan.grow = append(plan.grow, messages.PartitionCount{Topic: t.Name, Count: int32(len(src.partitions))})
	}
	for i, p := range t.Partitions {
		if sle := src.partitions[i].epoch; sle > p.LeaderEpoch-fsm.BumpThreshold {
			if target, err := fsm.BumpTarget(sle); err == nil {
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
		if here := in.image.Topic(name); here != nil {
			// Discovery only creates topics: an existing one may be in use.
			if here.Mirror != in.mirror {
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
