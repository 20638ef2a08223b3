package feed

// A topic that has failed over to this cluster is taken from the target. The guest leaves it, and the target keeps it
// locked and marked as incomplete. Once the topic is mirrored again, it rejoins: the feed adopts the target's copy. It
// cannot simply continue the lineages, because the topic may have another ID on the source, may have been rewound, and
// may have lost tombstones and records that the target never got or still has.

import (
	"errors"
	"slices"
	"time"

	"kagami/internal/config"
	"kagami/messages"
)

// awaitRelock keeps the feed from using a view that is older than the lock of a topic whose handover has been undone.
// The topic would count as promoted.
func (p *pass) awaitRelock() {
	isLockedAgain := func(t topic) bool {
		now := p.Stored.Named(t.Name)
		return now.Taken && now.Stage == messages.TargetFed && t.stored.Stage != messages.TargetFed
	}
	if p.revision != p.Stored.Revision && slices.ContainsFunc(p.topics, isLockedAgain) {
		p.relockedAt = p.Now
	}
	p.revision = p.Stored.Revision
	if p.Unready == nil && p.ViewAt.Before(p.relockedAt) {
		p.Unready = errors.New("still reading the target's metadata log")
	}
}

// rejoinTopics begins the adoption of the taken topics that the target is to follow again.
func (p *pass) rejoinTopics() {
	if len(p.adoption.topics) > 0 { // an adoption moves offsets back, which the next sync cycle must see
		p.cycles.readBackAt = time.Time{}
	}

	holds := ConfigChanges{}
	var ready []topic
	for t := range p.topicsThat(p.mayRejoin) {
		if missing := missingConfigs(retentionHold, t.there); len(missing) > 0 {
			holds[t.Name] = missing
		} else {
			ready = append(ready, t)
		}
	}
	if len(holds) > 0 && p.isFree(laneConfigs) {
		p.start(laneConfigs, &SetConfigs{Locks: holds}, nil)
	}

	if len(ready) == 0 || p.lanes[laneLineages].busy {
		return
	}
	// This cluster has caught up, and the target has no usable copy that the adoption would have to preserve.
	change := messages.ChangeTarget{CaughtUp: true, Topics: p.storedTopics(nil, "")}
	for _, t := range ready {
		change.Adopted = append(change.Adopted, p.readopted(t))
		p.forgetTopic(t)
	}

	rejoining := namesOf(slices.Values(ready))
	for i, t := range change.Topics {
		if contains(rejoining, t.Name) {
			change.Topics[i] = messages.TargetTopic{Name: t.Name, CreatedAt: t.CreatedAt, TargetID: t.TargetID}
		}
	}
	p.store(change)
}

// mayRejoin reports whether a topic is taken, and both clusters are ready for its adoption. An earlier adoption would
// hold back the sync cycles of the other topics while this cluster catches up.
func (p *pass) mayRejoin(t topic) bool {
	if t.state != TopicTaken || p.promoted || p.adoption.catchesUp {
		return false
	}

	for tp := range t.partitions {
		log := p.logs.Of[tp]
		hasCaughtUp := t.Mirrored && !log.Writable && log.CompleteAt > 0
		isFinal := t.Moves && log.Final
		if !hasCaughtUp && !isFinal {
			return false
		}
	}

	awaitsConfigs := t.Mirrored && t.ConfigsPending
	return !awaitsConfigs && p.originals.marksIncomplete(t) && p.hasLeft(t)
}

// readopted returns the adoption of a taken topic. It keeps what an earlier adoption has kept.
func (p *pass) readopted(t topic) messages.AdoptedTopic {
	next := messages.AdoptedTopic{
		Name:       t.Name,
		TargetID:   t.there.ID,
		Partitions: t.there.Partitions,
		Kept:       t.kept(),
		Retention:  messages.RetentionOf(p.configs(t)),
		Compacted:  slices.Contains(messages.ParseList(t.there.Configs[config.CleanupPolicy]), "compact"),
		HandedOver: true,
		WasLocked:  true,
		Rewound:    t.stored.Rewound,
	}
	next.GuestEpochs = next.GuestSpans(p.Stored.Partitions)
	if earlier := t.adopted; earlier != nil {
		next.SourceLacks = earlier.SourceLacks || !earlier.HandedOver
		next.KeepBelow = earlier.KeepBelow
	}
	return next
}

// forgetTopic discards what the feed knows about a topic from before it was taken.
func (p *pass) forgetTopic(t topic) {
	delete(p.unlocked, t.there.ID)
	delete(p.epochs.covered, t.there.ID)
	for tp := range t.partitions {
		delete(p.partitions, partitionKey{t.there.ID, tp.Partition})
	}
	if r := p.cycles.current; r != nil && r.final == nil {
		p.cycles.current = nil
	}
}
