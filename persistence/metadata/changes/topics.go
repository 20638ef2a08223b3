package changes

import (
	"fmt"
	"strings"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// topicCreated begins the part of a start's detail that describes the topic which it has created.
const topicCreated = "topic created"

// OptionsOfStart returns the stored detail of a start without the part that describes its topic.
func OptionsOfStart(detail string) string {
	options, _, _ := strings.Cut(detail, topicCreated)
	return strings.TrimSpace(options)
}

// MembershipOf says how t, which may be nil, belongs to a mirror.
func MembershipOf(t *metadata.Topic, mirror string) messages.Membership {
	if mirrorOf(t) != mirror {
		return messages.Membership{}
	}
	return messages.Membership{Desired: t.Desired, Partitions: int32(len(t.Partitions)), CreatedAt: t.CreatedAt}
}

// ofTopic describes a topic that belongs to the mirror before or after the batch.
func (b Batch) ofTopic(mirror, name string) (out []change) {
	before := b.step.Delta.Old.Topic(name)
	now := b.step.Delta.New.Topic(name)
	was := MembershipOf(before, mirror)
	is := MembershipOf(now, mirror)
	if before != nil && isQuarantined(b.step.Delta.New, before) && !isQuarantined(b.step.Delta.Old, before) {
		out = append(out, change{Kind: messages.AuditQuarantined})
	}
	isDeleted := mirrorOf(before) == mirror && (now == nil || before.CreatedAt != now.CreatedAt)
	if isDeleted {
		out = append(out, change{Kind: messages.AuditTopicDeleted, Detail: "id " + before.ID.String(), Was: new(was)})
		before = nil
		was = messages.Membership{}
	}
	if was.Desired != is.Desired {
		out = append(out, b.ofDesiredState(mirror, before, now))
	}
	if mirrorOf(before) == mirror && mirrorOf(now) == mirror {
		out = append(out, b.ofMember(before, now)...)
	}
	for i := range out {
		out[i].Topic = name
	}
	return out
}

func isQuarantined(image *metadata.Image, t *metadata.Topic) bool {
	_, found := image.Quarantined(t.Key(0))
	return found
}

func (b Batch) ofDesiredState(mirror string, before, now *metadata.Topic) change {
	c := change{Was: new(MembershipOf(before, mirror)), Partitions: int32(len(now.Partitions))}
	switch {
	case now.Mirror != mirror:
		c.Kind = messages.AuditLeft
	case now.Desired == messages.DesiredPaused:
		c.Kind = messages.AuditPause
	case now.Desired == messages.DesiredStopped:
		c.Kind = messages.AuditStop
		c.WasDeleted = now.Start.Deletion.IsSettled()
		c.Moves = !now.Move.IsZero() && !b.step.Delta.New.Target(mirror).Topic(now).Stage.Ended()
	case c.Was.Desired == messages.DesiredPaused:
		c.Kind = messages.AuditResume
	default:
		c.Kind = messages.AuditStart
		c.Detail = describeStart(before, now)
	}
	return c
}

func describeStart(before, now *metadata.Topic) string {
	var created string
	if before == nil {
		created = fmt.Sprintf("%s, id %s, partitions: %d", topicCreated, now.ID, len(now.Partitions))
	}
	if now.Start.Forced && !now.Start.AfterReturn && !now.Start.ByReversal() {
		return strings.TrimSpace("--force " + created)
	}
	return created
}

// ofMember describes a topic that stays in its mirror.
func (b Batch) ofMember(before, now *metadata.Topic) (out []change) {
	staysStopped := before.Desired == messages.DesiredStopped && now.Desired == messages.DesiredStopped
	if now.Stop.Retired && !before.Stop.Retired {
		out = append(out, change{Kind: messages.AuditRetired})
	}
	if now.Stop.Lossless && !before.Stop.Lossless {
		out = append(out, change{Kind: messages.AuditLossless})
	}
	if staysStopped && now.Stop.AcceptsLoss && !before.Stop.AcceptsLoss {
		out = append(out, change{Kind: messages.AuditLossAccepted})
	}
	if staysStopped && now.Move.IsZero() && !before.Move.IsZero() {
		out = append(out, change{Kind: messages.AuditReclaimed, Detail: "from cluster " + before.Move.ClusterID})
	}
	if configs := b.configs[resource{messages.ResourceTopic, now.Name}]; len(configs) > 0 {
		out = append(out, change{Kind: messages.AuditTopicConfigs, Configs: configs})
	}
	if len(now.Partitions) > len(before.Partitions) {
		out = append(out, change{
			Kind: messages.AuditPartitionsAdded, Was: new(MembershipOf(before, now.Mirror)),
			Detail: fmt.Sprintf("increased to %d from %d", len(now.Partitions), len(before.Partitions)),
		})
	}
	return out
}

func (b Batch) ofLeaders(mirror string) (out []change) {
	for _, name := range b.topics[mirror] {
		before := b.step.Delta.Old.Topic(name)
		now := b.step.Delta.New.Topic(name)
		if mirrorOf(before) != mirrorOf(now) || before.CreatedAt != now.CreatedAt {
			continue
		}
		for i, old := range before.Partitions {
			p := now.Partitions[i]
			if p.Leader == old.Leader && p.LeaderEpoch == old.LeaderEpoch {
				continue
			}
			c := change{
				Kind: messages.AuditLeader, Topic: name, Partition: new(int32(i)), LeaderEpoch: new(p.LeaderEpoch),
				Detail: fmt.Sprintf("epoch was %d", old.LeaderEpoch),
			}
			if p.Leader != old.Leader {
				c.From = fmt.Sprintf("node %d", old.Leader)
				c.To = fmt.Sprintf("node %d", p.Leader)
			}
			out = append(out, c)
		}
	}
	return out
}
