package feed

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"kagami/messages"
	"kagami/messages/targets"
)

const (
	// releasePatience is how long the topics that are complete on the target wait for the other topics of the same
	// stop. They then wait up to as long again for the coordinators of their groups. Topics are released together if
	// possible, because an application that starts on some of its topics keeps its group from getting the offsets of
	// the rest.
	releasePatience = 20 * time.Second
	// logStartPatience is how long complete topics wait for the sync cycle that passes on their last log start offsets.
	logStartPatience = 5 * time.Second
	// hostFetchTime is the time within which every host has had a Fetch response. It exceeds the default of
	// replica.fetch.wait.max.ms.
	hostFetchTime = time.Second
)

// beginRelease copies the last group offsets of the stopped topics that are complete on the target, and stores that
// these topics may accept writes on the target. From then on, removing the target no longer makes them writable on this
// cluster.
func (p *pass) beginRelease() {
	ready, incomplete := p.findComplete()
	g := &p.cycles
	isUnready := func(name string) bool { return !contains(ready, name) }
	if r := g.current; r != nil && slices.ContainsFunc(r.final, isUnready) {
		g.current = nil
	}

	if len(ready) == 0 {
		p.readyAt = time.Time{}
		return
	}

	p.readyAt = cmp.Or(p.readyAt, p.Now)
	p.waiting = true

	waited := p.Now.Sub(p.readyAt)
	// The wait for ACLs and quotas is limited, because they must not block a failover. The status reports those that
	// cannot be copied.
	copiesAccess := !p.access.syncedSince(p.readyAt)
	awaitsRest := (incomplete || copiesAccess) && waited < releasePatience

	switch r := g.current; {
	case awaitsRest:
	case waited < logStartPatience && !p.hostsHaveLogStarts(ready):
	case r == nil || !slices.Equal(r.final, ready):
		g.current = &cycle{final: ready}
	case r.step != cycleComplete: // the last offsets are being copied
	case r.err != nil && waited < 2*releasePatience: // the next decision copies them again
		g.current = nil
	default:
		var notes []string
		for _, f := range p.describeReplicas(p.topicsThat(r.includes)) {
			notes = append(notes, f.String())
		}
		p.store(messages.ChangeTarget{
			Notes:         notes,
			Topics:        p.storedTopics(ready, messages.TargetReleasing),
			SkippedGroups: slices.Concat(r.skipped.active, r.skipped.denied, r.skipped.failed),
		})
	}
}

// findComplete returns the sorted stopped topics that could accept writes on the target without losing a record, and
// whether other stopped topics are still incomplete. Once no topic with results is incomplete, or after
// releasePatience, it also allows the rest of the stopped progress topics to be served.
func (p *pass) findComplete() (ready []string, incomplete bool) {
	resultsMissing := false
	for t := range p.topicsThat(func(t topic) bool { return t.Moves }) {
		switch {
		case t.state == TopicDraining && p.isComplete(t):
			ready = append(ready, t.Name)
		case t.state == TopicDraining, t.state == TopicAwaited, t.state == TopicBlocked, t.state == TopicTaken:
			incomplete = true
			p.waiting = true
			resultsMissing = resultsMissing || !p.logs.Of[messages.TopicPartition{Topic: t.Name}].Progress
		}
	}

	hasWaitedEnough := len(ready) > 0 && !p.readyAt.IsZero() && p.Now.Sub(p.readyAt) >= releasePatience
	if resultsMissing && !hasWaitedEnough {
		return ready, incomplete
	}

	for tp := range p.partitionsOf(func(t topic) bool { return t.state == TopicDraining }) {
		if there, exists := p.View.Partitions[tp]; exists && p.logs.Of[tp].Final {
			p.release(p.partition(there), p.logs.Of[tp])
		}
	}
	return ready, incomplete
}

func (p *pass) isComplete(t topic) bool {
	complete := p.hasEnoughInSync(t)
	for tp := range t.partitions {
		log := p.logs.Of[tp]
		copied, known := p.copied(tp)
		hasAllRecords := known && log.Final && copied >= log.Limit
		complete = complete && hasAllRecords
	}
	return complete
}

// hasEnoughInSync reports whether the partitions that the guest serves could accept writes once it has left.
func (p *pass) hasEnoughInSync(t topic) bool {
	for tp := range t.partitions {
		there := p.View.Partitions[tp]
		inSync := len(without(there.ISR, p.guestID))
		needed := t.neededInSync(there, p.guestID)
		if there.Leader == p.guestID && inSync < needed {
			p.note(t.Name, fmt.Errorf("partition %d has %d of the %d in-sync replicas that writes need on the target",
				tp.Partition, inSync, needed))
			return false
		}
	}
	return true
}

// neededInSync returns how many hosts must be in the ISR of a partition for it to accept writes without the guest.
func (t topic) neededInSync(there targets.Partition, guest int32) int {
	return max(1, min(t.MinISR, len(without(there.Replicas, guest))))
}

// hostsHaveLogStarts reports whether the hosts have received the topics' local log start offsets. After the guest has
// left, they would never receive them, and would keep records that this cluster has deleted.
func (p *pass) hostsHaveLogStarts(topics []string) bool {
	have := p.Now.Sub(p.cycles.raisedAt) >= hostFetchTime
	for _, name := range topics {
		for tp := range p.topic(name).partitions {
			have = have && p.partition(p.View.Partitions[tp]).logStart >= p.logs.Of[tp].Start
		}
	}
	return have
}

// unlockTopics removes the lock from the topics that the guest has left. Once their leaders accept writes, it stores
// the topics as released.
func (p *pass) unlockTopics() {
	a := &Unlock{Changes: ConfigChanges{}}
	var unlocked []string
	// A topic whose Moves is no longer set has been reclaimed and is writable on this cluster, so it stays locked on
	// the target.
	for t := range p.topicsThat(func(t topic) bool { return t.state == TopicReleasing && t.Moves && p.hasLeft(t) }) {
		if p.unlocked[t.there.ID] {
			unlocked = append(unlocked, t.Name)
			continue
		}

		a.Topics = append(a.Topics, t.Name)
		for tp := range t.partitions {
			a.Leaders = append(a.Leaders, p.View.Partitions[tp].LeaderReplica())
		}
		// Once the lock is gone, the configs belong to the target's operator.
		if t.isLocked() || (t.keepsOwnConfigs() && messages.HasRetentionHold(t.there.Configs)) {
			a.Changes[t.Name] = ReleasingChanges(p.configs(t), t.there)
		}
	}

	for t := range p.topicsThat(func(t topic) bool { return p.isGivenBack(t) && t.isLocked() && p.hasLeft(t) }) {
		a.Topics = append(a.Topics, t.Name)
		original := targets.Original{Configs: t.adopted.Replaced, Retention: t.adopted.Retention}
		a.Changes[t.Name] = original.Unlock(t.there.Configs)
	}

	if len(unlocked) > 0 {
		p.store(messages.ChangeTarget{Topics: p.storedTopics(unlocked, messages.TargetReleased)})
	}

	p.waiting = p.waiting || len(a.Topics) > 0
	f := p.Feed
	if len(a.Topics) > 0 && p.isFree(laneUnlock) {
		p.start(laneUnlock, a, func(time.Time) {
			for _, leader := range a.Leaders {
				f.unlocked[leader.TopicID] = a.succeededFor(leader.Topic)
			}
			f.dropUnsupported(&a.Outcome)
		})
	}
}

// hasLeft reports whether the target's own brokers lead all partitions of a topic without the guest.
func (p *pass) hasLeft(t topic) bool {
	for tp := range t.partitions {
		there, exists := p.View.Partitions[tp]
		_, removable := p.View.Removal(there, p.guestID)
		hasGuest := removable || slices.Contains(there.ISR, p.guestID)
		if exists && (there.Leader < 0 || hasGuest) {
			return false
		}
	}
	return true
}

// isUnfinished reports whether the feed still has work to do on a topic.
func (p *pass) isUnfinished(t topic) bool {
	switch {
	case t.state == TopicTaken:
		return !p.hasLeft(t)
	case t.state == TopicAwaited:
		return true
	case p.isGivenBack(t) && t.isLocked():
		return true
	case !t.isManaged():
		return false
	}

	// Even a target that is being removed unlocks the topics whose handover has been stored.
	awaitsUnlock := t.state == TopicReleasing && t.Moves
	return p.Stored.Feeds() || awaitsUnlock || !p.hasLeft(t)
}

// end unregisters the guest once no topic needs it. It then ends the target, if the target is being removed or all
// topics have been handed over.
func (p *pass) end() {
	if slices.ContainsFunc(p.topics, p.isUnfinished) || !p.stopGuest() {
		return
	}

	change := messages.ChangeTarget{Phase: messages.TargetRemoved, Topics: p.storedTopics(nil, "")}
	if strays := p.strays(); len(strays) > 0 {
		change.Notes = []string{describeStrays(strays, p.guestID)}
	}

	remains := func(t topic) bool {
		mayReturn := t.stored.Taken && !t.Retired
		isMoving := t.Moves && t.state != TopicReleased
		return t.Mirrored || isMoving || mayReturn
	}
	switch {
	case !p.Stored.Feeds() && len(Leftovers(p.Stored)) > 0:
		p.waiting = true
		p.note("", p.access.err)
	case !p.Stored.Feeds():
		p.store(change)
	case !p.hasTopic(TopicReleased), slices.ContainsFunc(p.topics, remains): // the source may create other topics
	case p.deleteOriginals():
		change.Phase = messages.TargetFinished
		p.store(change)
	}
}

// deleteOriginals tries once to delete [messages.OriginalsGroup], and reports whether that is over. After a failure,
// the group expires.
func (p *pass) deleteOriginals() bool {
	o := &p.originals
	if !o.deleted && p.isIdle(laneOriginals) {
		p.start(laneOriginals, &DeleteOriginals{}, func(time.Time) { o.deleted = true })
	}
	return o.deleted
}

// stopGuest stops and unregisters the guest, and reports whether that is complete.
func (p *pass) stopGuest() bool {
	if !p.registered && !p.Guest.Running {
		return true
	}
	p.waiting = true
	if p.isFree(laneGuest) {
		p.start(laneGuest, &StopGuest{Registered: p.registered}, nil)
	}
	return false
}
