package feed

// A return ends in two stored steps. First the guest leaves the target. After a release, the target then gets the ACLs.
// After a removal that came earlier, its topics get their own configs back.

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"kagami/messages"
	"kagami/messages/targets"
)

// hasGuestLeft reports whether a return no longer watches its topics on the target.
func (p *pass) hasGuestLeft() bool { return p.isReturn() && p.Stored.Return.Left }

// leaveReleased unregisters the guest once all topics are unlocked.
func (p *returnPass) leaveReleased() {
	if !p.hasTopic(TopicReleasing) && p.stopGuest() && p.deleteOriginals() {
		p.store(messages.ChangeTarget{Return: &messages.ReturnChange{Leave: true}, Notes: p.describeLeftovers()})
	}
}

// finishReturn changes the target's ACLs and quotas. That comes last, so that an abort has none to restore, and needs
// no view of the target, because the ACLs may deny the guest's user further access. A removal tries it only once.
func (p *returnPass) finishReturn() {
	r := &p.returning
	switch {
	case r.access != nil && !p.Stored.Feeds():
		p.store(messages.ChangeTarget{Phase: messages.TargetRemoved, Notes: r.access.Notes})
	case r.access != nil && r.access.Err == nil:
		change := &messages.ReturnChange{Delivered: r.access.Delivered}
		p.store(messages.ChangeTarget{Phase: messages.TargetFinished, Notes: r.access.Notes, Return: change})
	case p.isFree(laneAccess):
		a := &CopyAccess{}
		p.start(laneAccess, a, func(time.Time) { r.access = a })
	}
}

func (p *returnPass) describeLeftovers() []string {
	if len(p.assigned) == 0 {
		return nil
	}
	var names []string
	for _, there := range p.assigned {
		names = append(names, there.TopicPartition.String())
	}
	slices.Sort(names)
	return []string{fmt.Sprintf("broker %d is still among the replicas of %s on the target; "+
		"start their other brokers, and reassign those that keep it", p.guestID, messages.ShortList(names))}
}

// abort cleans up the target of a return that was removed before its release. The removal itself has made the topics
// writable on this cluster.
func (p *returnPass) abort() {
	p.waiting = true
	switch r := &p.returning; {
	case r.restored:
		p.store(messages.ChangeTarget{Phase: messages.TargetRemoved})
	case p.hasGuestLeft():
		p.restoreConfigs()
	case !p.hasLeftAll():
	case !p.stopGuest():
	case r.inspected == nil:
		p.inspect()
	default:
		p.storeInspection(r.inspected)
	}
}

// hasLeftAll reports whether the guest has left all partitions. It is false until the view shows the effect of earlier
// requests, which could still add the guest to a partition, set a lock or commit offsets.
func (p *returnPass) hasLeftAll() bool {
	for _, l := range []lane{lanePlace, laneConfigs, laneGroups} {
		if p.lanes[l].busy || p.ViewAt.Before(p.lanes[l].notBefore) {
			return false
		}
	}

	isAssigned := func(there targets.Partition) bool {
		_, removable := p.View.Removal(there, p.guestID)
		return p.topic(there.Topic).isOurs() && removable && !p.dependsOnGuest(there)
	}
	hasGuest := func(t topic) bool { return t.isManaged() && !p.hasLeft(t) }
	return !slices.ContainsFunc(p.assigned, isAssigned) && !slices.ContainsFunc(p.topics, hasGuest)
}

func (p *returnPass) inspect() {
	a := &Inspect{}
	for tp := range p.partitionsOf(topic.isOurs) {
		if stored := p.Stored.Partitions[tp]; stored.Touched() {
			a.Partitions = append(a.Partitions, &Inspection{
				Stored: stored,
				Leader: p.View.Partitions[tp].LeaderReplica(),
			})
		}
	}

	r := &p.returning
	if p.isFree(laneCompare) {
		p.start(laneCompare, a, func(time.Time) {
			if a.Err == nil {
				r.inspected = a
			}
		})
	}
}

// With sets i.Stored.Holding from the leader's log. Its last batch tells whether the guest has served it, because no
// copied batch follows one of the target's own beyond CopyFrom.
func (i *Inspection) With(host HostLog) error {
	p := &i.Stored
	hasLater := host.End > max(host.Start, p.CopyFrom)
	endsWithCopy := false
	if hasLater {
		last, err := host.header(host.End - 1)
		if err != nil {
			return err
		}
		endsWithCopy = slices.Contains(p.GuestEpochs(), last.LeaderEpoch)
	}

	wasEmptied := host.Start == host.End && p.TargetStart < p.TargetEnd
	p.End = host.End
	p.HasEnd = true
	p.Unchanged = !endsWithCopy && host.End == p.TargetEnd && !wasEmptied
	p.Unverified = hasLater && !endsWithCopy
	return nil
}

// storeInspection stores what the partitions hold. A topic that may have only part of the records keeps its lock. It
// gets no new one, because the operator may have taken it back into use.
func (p *returnPass) storeInspection(a *Inspect) {
	found := map[messages.TopicPartition]messages.Holding{}
	touched := map[string]bool{}
	for _, i := range a.Partitions {
		found[i.Stored.TopicPartition()] = i.Stored.Holding
		touched[i.Stored.Topic] = touched[i.Stored.Topic] || i.Stored.Touched()
	}
	change := &messages.ReturnChange{Leave: true, Holdings: p.holdings(func(h *messages.PartitionHolding) {
		h.Holding = cmp.Or(found[h.TopicPartition], h.Holding)
		h.Missing = !p.topic(h.Topic).isOurs()
	})}

	var unlocked []string
	for t := range p.topicsThat(topic.isOurs) {
		switch isIntact := t.adopted != nil && !t.adopted.WasLocked && !touched[t.Name]; {
		case isIntact:
		case t.isLocked():
			change.LeftLocked = append(change.LeftLocked, t.Name)
		default:
			unlocked = append(unlocked, t.Name)
		}
	}

	notes := p.describeLeftovers()
	if unreplaced := namesOf(p.topicsThat(p.hasConsent)); len(unreplaced) > 0 {
		notes = append(notes, "the target's own topics of these names were to be replaced, and stay locked; "+
			"to use them, run kagami target promote --accept-data-loss: "+messages.ShortList(unreplaced))
	}
	if len(unlocked) > 0 {
		notes = append(notes, "someone has unlocked these topics on the target, so both clusters accept writes and "+
			"the target's copy may be incomplete: "+messages.ShortList(unlocked))
	}
	p.store(messages.ChangeTarget{Return: change, Notes: notes})
}

func (p *returnPass) restoreConfigs() {
	a := &Unlock{Changes: ConfigChanges{}}
	for t := range p.topicsThat(topic.isOurs) {
		changes := differingConfigs(p.configs(t), t.there, isLockKey)
		if t.adopted != nil {
			changes = differingConfigs(t.ownConfigs(), t.there, t.isTemporaryKey)
		}
		a.Changes[t.Name] = changes
		if contains(p.Stored.Return.LeftLocked, t.Name) {
			delete(changes, messages.LockSize)
			delete(changes, messages.LockCompression)
			continue
		}

		a.Topics = append(a.Topics, t.Name)
		for tp := range t.partitions {
			if there, exists := p.View.Partitions[tp]; exists && there.Leader >= 0 {
				a.Leaders = append(a.Leaders, there.LeaderReplica())
			}
		}
	}

	r := &p.returning
	if p.isFree(laneUnlock) {
		p.start(laneUnlock, a, func(time.Time) { r.restored = a.succeeded() })
	}
}
