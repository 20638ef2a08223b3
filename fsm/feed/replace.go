package feed

// With an operator's consent, a topic of the target that has only its name in common with the mirror's is quarantined
// and deleted, and the mirror's is then created like any other. Nothing of the old topic's partitions, configs,
// producers and group offsets remains. The consent names the topic's ID, so it never applies to a later topic.

import (
	"errors"
	"maps"
	"time"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/targets"
)

// SaveTopics quarantines all records that this cluster lacks of the given partitions. It may take hours.
type SaveTopics struct {
	Leaders []targets.Replica

	Outcome
}

// hasConsent reports whether the target's topic may be replaced. Whoever unlocks it withdraws the consent.
func (p *pass) hasConsent(t topic) bool {
	return t.isLocked() && p.Stored.Replaced[t.Name] == t.there.ID
}

// replaceTopics takes the next step for each topic that is being replaced. While an adoption leaves the target's
// earlier copy usable, these topics are part of that copy.
func (p *pass) replaceTopics() {
	isReplaced := func(t topic) bool { return t.state == TopicAwaited && p.hasConsent(t) }
	maps.DeleteFunc(p.saved, func(id messages.TopicID, _ bool) bool { return !isReplaced(p.topic(p.View.Names[id])) })
	if p.promoted || p.adoption.mustWait {
		return
	}

	save := &SaveTopics{}
	deletion := &DeleteTopics{IDs: map[string]messages.TopicID{}}
	for t := range p.topicsThat(isReplaced) {
		p.waiting = true
		if !p.saved[t.there.ID] {
			for n := range t.there.Partitions {
				there := p.View.Partitions[messages.TopicPartition{Topic: t.Name, Partition: n}]
				save.Leaders = append(save.Leaders, there.LeaderReplica())
			}
		} else if len(deletion.IDs) < topicsAtOnce {
			deletion.IDs[t.Name] = t.there.ID
		}
	}

	saved := p.saved
	if len(save.Leaders) > 0 && p.isFree(laneSave) {
		p.start(laneSave, save, func(time.Time) {
			for _, leader := range save.Leaders {
				saved[leader.TopicID] = save.succeededFor(leader.Topic)
			}
		})
	}
	if len(deletion.IDs) > 0 && p.isFree(laneDelete) {
		p.start(laneDelete, deletion, func(time.Time) {
			for name, err := range deletion.ByTopic {
				if errors.Is(err, targets.ErrTopicDenied) {
					deletion.ByTopic[name] = errors.New("to replace a topic, grant the guest's user DELETE on it there")
				}
			}
		})
	}
}

// describeConflicts returns a risk for the topics whose names are taken on the target.
func (p reporter) describeConflicts() []protection.Finding {
	names := namesOf(p.topicsThat(func(t topic) bool { return t.state == TopicBlocked }))
	return withNames([]protection.Finding{{
		Kind:   protection.KindTargetConflict,
		Risk:   true,
		Topics: names,
		Text:   "the target has another topic of that name, so it gets neither this one nor any group offsets",
		Fix: "To move such a topic's records to the quarantine and replace it, " +
			"run kagami target add --replace TOPICS.",
	}})
}
