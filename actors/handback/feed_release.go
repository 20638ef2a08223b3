package handback

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"kagami/fetch/target"
	"kagami/fsm/handback"
	"kagami/messages"
)

// releasePatience is how long complete topics wait for the others of their stop, and then for the coordinators of their
// groups. An application that starts on some of its topics keeps its group from getting the offsets of the rest.
const releasePatience = 20 * time.Second

const (
	// logStartPatience is how long complete topics wait for the round that passes on their last log start offsets.
	logStartPatience = 5 * time.Second
	// hostFetchTime exceeds the default of replica.fetch.wait.max.ms, so every host has had a response by then.
	hostFetchTime = time.Second
)

// releaseTopics moves the stopped topics to the target.
func (p *pass) releaseTopics(ctx context.Context) error {
	return cmp.Or(p.unlockTopics(ctx), p.beginRelease(ctx))
}

// beginRelease copies the last group offsets of the stopped topics that the target has completely, and stores that they
// may accept writes there. From then on, removing the target no longer makes them writable here.
func (p *pass) beginRelease(ctx context.Context) error {
	var ready []fedTopic
	waiting := slices.ContainsFunc(slices.Concat(p.awaited, p.blocked), func(name string) bool { return p.h.Moves(p.image.Topic(name)) })
	for _, t := range p.fedTopics() {
		if !p.h.Feeds() || !p.h.Moves(t.local) {
			continue
		}
		err := p.checkComplete(t)
		p.note(t.Name, err)
		if err != nil {
			waiting = true
		} else {
			ready = append(ready, t)
		}
	}
	if len(ready) == 0 {
		p.readyAt = time.Time{}
		return nil
	}
	if p.readyAt.IsZero() {
		p.readyAt = p.Clock.Now()
	}
	waited := p.Clock.Now().Sub(p.readyAt)
	if waiting && waited < releasePatience || waited < logStartPatience && !p.hostsHaveLogStarts(ready) {
		return nil
	}
	p.copyAccess(ctx) // the status reports what is missing, which must not block a failover
	local, err := p.allLocalGroups(ctx, namesOf(ready))
	if err != nil {
		return err
	}
	p.groups.pending = nil
	clear(p.groups.committed)
	skipped, err := p.commitGroups(ctx, local, p.reading, ready)
	if err != nil && waited < 2*releasePatience {
		return err
	}
	p.readyAt = time.Time{}
	return p.setStage(ctx, ready, messages.TargetReleasing, slices.Concat(skipped.active, skipped.denied, skipped.failed))
}

// hostsHaveLogStarts reports whether the target has deleted what this cluster has. Once the guest has left, it never would.
func (p *pass) hostsHaveLogStarts(topics []fedTopic) bool {
	have := p.Clock.Now().Sub(p.groups.raisedAt) >= hostFetchTime
	for _, t := range topics {
		t.each(func(tp messages.TopicPartition) {
			now, _ := p.view.Partition(tp)
			have = have && p.partition(now).logStart.Load() >= p.reading.of[tp].Start
		})
	}
	return have
}

// checkComplete returns nil if the target could accept writes to a stopped topic without having lost anything.
func (p *pass) checkComplete(t fedTopic) (err error) {
	t.each(func(tp messages.TopicPartition) {
		now, _ := p.view.Partition(tp)
		committed, known := p.committed(tp)
		if log := p.reading.of[tp]; !known || !log.final || committed < log.limit {
			err = cmp.Or(err, errPending)
		}
		if inSync, needed := len(p.withoutGuest(now.ISR)), p.minISR(t, now); known && inSync < needed {
			err = fmt.Errorf("partition %d has %d of the %d in-sync replicas that writes need on the target", tp.Partition, inSync, needed)
		}
	})
	return err
}

func (p *pass) minISR(t fedTopic, now target.Partition) int {
	return max(1, min(p.plan(t.local).MinISR, len(p.withoutGuest(now.Replicas))))
}

func (p *pass) setStage(ctx context.Context, topics []fedTopic, stage messages.TargetStage, skippedGroups []string) error {
	stored, names := slices.Clone(p.h.Topics), namesOf(topics)
	for i, t := range stored {
		if _, found := slices.BinarySearch(names, t.Name); found {
			stored[i].Stage = stage
		}
	}
	return p.store(ctx, messages.ChangeHandback{Topics: stored, SkippedGroups: skippedGroups})
}

// unlockTopics makes the topics writable that the guest has left, and stores that once their brokers accept writes.
func (p *pass) unlockTopics(ctx context.Context) error {
	var left []fedTopic
	var leaders []target.Replica
	changes := map[string]map[string]*string{}
	for _, t := range p.topics {
		if t.Stage != messages.TargetReleasing || !p.hasLeft(t) || !p.h.Moves(t.local) { // without the fence, the topic is writable here
			continue
		}
		left, p.busy = append(left, t), true
		t.each(func(tp messages.TopicPartition) {
			now, _ := p.view.Partition(tp)
			leaders = append(leaders, now.LeaderReplica())
		})
		if unlock := differingConfigs(p.plan(t.local).Configs, t.there, isLockKey); len(unlock) > 0 {
			changes[t.Name] = unlock
		}
	}
	if len(left) == 0 {
		return nil
	}
	if err := p.controller.SetConfigs(ctx, changes, false); err != nil {
		return err
	}
	// A new leader does not report its end offset until its high watermark has caught up.
	if _, err := p.cluster.Offsets(ctx, leaders); err != nil {
		return err
	}
	for _, b := range p.hosts() {
		if !slices.ContainsFunc(leaders, func(r target.Replica) bool { return r.Broker == b.BrokerID }) {
			continue
		}
		if err := p.cluster.CheckUnlocked(ctx, b.BrokerID, namesOf(left)); err != nil {
			return err
		}
	}
	return p.setStage(ctx, left, messages.TargetReleased, nil)
}

// hasLeft reports whether the target's own brokers lead all partitions of a topic without the guest.
func (p *pass) hasLeft(t fedTopic) bool {
	guest, left := p.guest.BrokerID, true
	t.each(func(tp messages.TopicPartition) {
		now, exists := p.view.Partition(tp)
		assigned := slices.Contains(now.Replicas, guest) && !slices.Contains(now.Removing, guest)
		left = left && (!exists || now.Leader >= 0 && !slices.Contains(now.ISR, guest) && !assigned)
	})
	return left
}

// end unregisters the guest once no topic needs it, and then ends the target if it is being removed or has all topics.
func (p *pass) end(ctx context.Context) error {
	unfinished := func(t fedTopic) bool {
		return p.h.Feeds() || t.Stage == messages.TargetReleasing && p.h.Moves(t.local) || !p.hasLeft(t)
	}
	if len(p.awaited) > 0 || slices.ContainsFunc(p.topics, unfinished) {
		return nil
	}
	if s := p.session.Load(); s != nil {
		s.leaving.Store(true)
	}
	p.stopSession()
	if _, registered := p.view.Brokers()[p.guest.BrokerID]; registered {
		p.busy = true
		return cmp.Or(p.controller.Unregister(ctx, p.guest.BrokerID), errPending)
	}
	change := messages.ChangeHandback{Event: handback.Restored}
	if strays := p.strays(); len(strays) > 0 {
		change.Notes = []string{describeStrays(strays, p.guest.BrokerID)}
	}
	if !p.h.Feeds() {
		return p.store(ctx, change)
	}
	topics := p.image.TopicsOfMirror(p.mirror)
	if !slices.ContainsFunc(topics, p.h.Moves) { // the source has deleted all topics, and may create others
		return nil
	}
	for _, t := range topics {
		if t.IsMirrored() || p.h.Moves(t) && p.h.TargetTopic(t).Stage != messages.TargetReleased {
			return nil
		}
	}
	p.deleteOriginals(ctx)
	change.Event = handback.Moved
	return p.store(ctx, change)
}

// deleteOriginals deletes [target.OriginalsGroup], unless another target needs it. A failure is harmless, because the group expires.
func (p *pass) deleteOriginals(ctx context.Context) {
	originals, err := p.cluster.Originals(ctx)
	for name := range originals {
		if there, _ := p.view.Topic(name); hasWriteLock(there) {
			return
		}
	}
	if err == nil {
		_ = p.cluster.DeleteOriginals(ctx)
	}
}

// strays returns the partitions of other topics that the target has assigned to the guest, in order.
func (p *pass) strays() (names []string) {
	for _, now := range p.view.Partitions(func(now target.Partition) bool {
		return slices.Contains(now.Replicas, p.guest.BrokerID) && p.h.Topic(now.Topic).Name == ""
	}) {
		names = append(names, now.TopicPartition.String())
	}
	slices.Sort(names)
	return names
}
