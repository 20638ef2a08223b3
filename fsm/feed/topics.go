package feed

import (
	"errors"
	"iter"
	"maps"
	"slices"
	"strconv"
	"time"

	"kagami/fsm/plan"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/targets"
)

// topicsAtOnce limits the topics that one request creates or deletes.
const topicsAtOnce = 100

// deniedDelay is the pause before a denied deletion is tried again.
const deniedDelay = time.Second

// TopicState says what the feed does with a topic of the mirror. It follows from the two clusters and the stored stage.
type TopicState string

// The states of a topic. A topic that moves goes through the first five in order.
const (
	TopicAwaited   TopicState = "AWAITED"   // the topic is about to be created on the target
	TopicFed       TopicState = "FED"       // the topic is locked on the target, and follows this cluster
	TopicDraining  TopicState = "DRAINING"  // the topic has been stopped, and the target gets its remaining records
	TopicReleasing TopicState = "RELEASING" // the guest leaves the topic, and the lock is removed
	TopicReleased  TopicState = "RELEASED"
	TopicPromoted  TopicState = "PROMOTED" // the topic was unlocked without this cluster
	TopicBlocked   TopicState = "BLOCKED"  // the target has another topic of that name
	TopicTaken     TopicState = "TAKEN"    // the topic has failed over to this cluster, and the target keeps it locked
	TopicLeaving   TopicState = "LEAVING"  // the target is being removed, and keeps the topic locked
	TopicAbsent    TopicState = "ABSENT"   // the topic is not on the target, and will not be created
)

// topic combines a topic of the mirror with its state on the target.
type topic struct {
	LocalTopic
	state  TopicState
	stored messages.TargetTopic // what the metadata must store about the topic, or the zero value
	there  targets.Topic
	// adopted is nil unless the topic already existed on the target when the target was added.
	adopted *messages.AdoptedTopic
}

// isFollowed reports whether the topic on the target must be kept equal to the local one.
func (t topic) isFollowed() bool { return t.state == TopicFed || t.state == TopicDraining }

// isManaged reports whether the target has the topic, and the guest has yet to hand it over.
func (t topic) isManaged() bool {
	return t.isFollowed() || slices.Contains([]TopicState{TopicReleasing, TopicTaken, TopicLeaving}, t.state)
}

func (t topic) partitions(yield func(messages.TopicPartition) bool) {
	for n := range t.Partitions {
		if !yield(messages.TopicPartition{Topic: t.Name, Partition: n}) {
			return
		}
	}
}

// topicsThat yields the matching topics in order.
func (f *Feed) topicsThat(match func(topic) bool) iter.Seq[topic] {
	return func(yield func(topic) bool) {
		for _, t := range f.topics {
			if match(t) && !yield(t) {
				return
			}
		}
	}
}

// partitionsOf yields the partitions of the matching topics in order.
func (f *Feed) partitionsOf(match func(topic) bool) iter.Seq[messages.TopicPartition] {
	return func(yield func(messages.TopicPartition) bool) {
		for t := range f.topicsThat(match) {
			for tp := range t.partitions {
				if !yield(tp) {
					return
				}
			}
		}
	}
}

func namesOf(topics iter.Seq[topic]) (names []string) {
	for t := range topics {
		names = append(names, t.Name)
	}
	return names
}

// hasTopic reports whether some topic is in one of the states.
func (f *Feed) hasTopic(states ...TopicState) bool {
	return slices.ContainsFunc(f.topics, func(t topic) bool { return slices.Contains(states, t.state) })
}

// sortTopics finds the state of each topic.
func (p *pass) sortTopics() {
	p.topics = make([]topic, len(p.Topics))
	factor := ReplicationFactor(p.Stored.Target, p.View, p.DefaultReplicas)
	for i, local := range p.Topics {
		local.ReplicationFactor = factor
		t := topic{LocalTopic: local, there: p.View.Topics[local.Name]}
		if stored := p.Stored.Named(local.Name); stored.CreatedAt == local.CreatedAt {
			t.stored = stored
		}
		t.adopted = p.Stored.Adoption(t.Name, t.there.ID)
		if own, err := strconv.Atoi(t.kept()[config.MinInsyncReplicas]); err == nil {
			t.MinISR = own
		}

		isStoredAsFed := t.isOurs() && t.stored.Stage == messages.TargetFed
		if isStoredAsFed && !p.isGivenBack(t) && p.wasPromoted(t) {
			t.stored.Stage = messages.TargetPromoted
		}
		if t.isOurs() && t.stored.Stage == messages.TargetPromoted {
			p.promoted = true
		}
		p.topics[i] = t
	}

	// A promoted topic affects the states of the others, so those come second.
	for i := range p.topics {
		t := &p.topics[i]
		t.state = p.classify(t)
		if p.Stored.Feeds() && t.isOurs() && t.stored.Stage == messages.TargetFed {
			t.stored.Replicas = p.View.CountReplicas(t.Name, p.guestID)
		}
	}
}

func (t topic) isOurs() bool { return !t.there.ID.IsZero() && t.there.ID == t.stored.TargetID }

func (t topic) isLocked() bool { return hasWriteLock(t.there) }

// wasJustCreated reports whether an earlier decision has created the target's topic. A topic that has been locked for
// its replacement has the retention hold too.
func (t topic) wasJustCreated() bool {
	isExpected := t.stored.Name != "" && t.stored.TargetID.IsZero()
	isHeld := messages.HasRetentionHold(t.there.Configs) && !messages.HasRetentionHold(t.Configs)
	return isExpected && t.isLocked() && !isHeld
}

func hasWriteLock(t targets.Topic) bool {
	return messages.IsWriteLock(t.Configs[messages.LockSize])
}

// wasPromoted reports whether the target's own brokers may have accepted records. A lock that is removed while the
// guest leads is merely set again.
func (p *pass) wasPromoted(t topic) bool {
	if p.hasGuestLeft() {
		return false
	}
	for n := range t.there.Partitions {
		there := p.View.Partitions[messages.TopicPartition{Topic: t.Name, Partition: n}]
		part := p.partition(there)
		guestLeads := p.live && part.leads(there)
		mayAcceptWrites := !t.isLocked() && !guestLeads
		if part.hasOwnRecords || mayAcceptWrites {
			return true
		}
	}
	return false
}

// classify returns the state of a topic, and updates what must be stored about it.
func (p *pass) classify(t *topic) TopicState {
	exists := !t.there.ID.IsZero()
	wanted := p.Stored.Feeds() && (t.Mirrored || t.Moves)
	if p.isReturn() { // it creates a topic only once
		wanted = p.Stored.Feeds() && t.stored.TargetID.IsZero()
	}
	// A promoted topic is fed again only once the target has deleted it, and all other promoted topics.
	mayBeFedAgain := wanted && !t.isOurs() && !p.promoted

	switch stage := t.stored.Stage; {
	case stage == messages.TargetReleased:
		return TopicReleased
	case stage == messages.TargetPromoted && !mayBeFedAgain:
		return TopicPromoted
	case t.isOurs():
		return p.classifyPresent(*t)
	case stage == messages.TargetReleasing:
		p.note(t.Name, errors.New("a topic was deleted on the target during the handover"))
	case wanted && p.hasConsent(*t) && !p.isQuarantined(*t):
		return TopicAwaited
	case t.wasJustCreated() && !p.hasConsent(*t):
		t.stored.TargetID = t.there.ID
		return TopicAwaited
	case p.isQuarantined(*t):
		// No creation is in flight and the view is newer than the last one, so the target really lacks the topic.
		if !p.promoted && !p.lanes[lanePlace].busy && !p.ViewAt.Before(p.createdAt) {
			t.stored = messages.TargetTopic{}
		}
	case !wanted:
	case exists:
		if !t.stored.TargetID.IsZero() { // its copy was deleted there, and someone else has used the name
			t.stored = messages.TargetTopic{Name: t.Name, CreatedAt: t.CreatedAt}
		}
		p.note(t.Name, errors.New("the target has another topic of that name; replace it with "+
			"kagami target add --replace "+t.Name+". Otherwise, "+plan.NameConflictAdvice))
		return TopicBlocked
	case p.promoted:
		p.note(t.Name, errors.New("no topic is created on a target that has been promoted"))
	default:
		// Wait for the source's configs. With the defaults, the target could delete records that the source keeps.
		if !t.Mirrored || !t.ConfigsPending {
			t.stored = messages.TargetTopic{Name: t.Name, CreatedAt: t.CreatedAt}
		}
		return TopicAwaited
	}
	return TopicAbsent
}

func (p *pass) classifyPresent(t topic) TopicState {
	switch {
	case t.stored.Stage == messages.TargetReleasing:
		return TopicReleasing
	case !p.Stored.Feeds():
		return TopicLeaving
	case t.stored.Taken:
		return TopicTaken
	case t.Moves:
		return TopicDraining
	}
	return TopicFed
}

func (p *pass) isQuarantined(t topic) bool { return t.Quarantined && t.Mirrored && p.Stored.Feeds() }

// storedTopics returns the topics as they must be stored. The topics in names, which is sorted, get the given stage.
func (p *pass) storedTopics(names []string, stage messages.TargetStage) []messages.TargetTopic {
	stored := []messages.TargetTopic{}
	for t := range p.topicsThat(func(t topic) bool { return t.stored.Name != "" }) {
		if contains(names, t.Name) {
			t.stored.Stage = stage
		}
		stored = append(stored, t.stored)
	}
	return stored
}

func (p *pass) storeTopics() {
	if next := p.storedTopics(nil, ""); !slices.Equal(next, p.Stored.Topics) {
		p.store(messages.ChangeTarget{Topics: next})
	}
}

// store requests a change that applies only to the current revision of the stored state. It does nothing while another
// change is in flight.
func (p *pass) store(c messages.ChangeTarget) {
	p.waiting = true
	if p.isFree(laneStore) {
		c.IfRevision = new(p.Stored.Revision)
		p.start(laneStore, &Store{Change: c}, nil)
	}
}

// configs returns the configs that a topic has on the target once it is released. The caller must not modify them.
func (f *Feed) configs(t topic) map[string]string {
	if t.keepsOwnConfigs() {
		configs := t.Followed.Apply(t.ownConfigs())
		maps.DeleteFunc(configs, func(key, _ string) bool { return f.unsupported[key] })
		return configs
	}

	if len(f.unsupported)+len(t.kept()) == 0 {
		return t.Configs
	}
	configs := maps.Clone(t.Configs)
	maps.Copy(configs, t.kept())
	maps.DeleteFunc(configs, func(key, _ string) bool { return f.unsupported[key] })
	return configs
}

// dropUnsupported removes the errors that name a topic config which the target does not know, and omits those configs
// from now on. An error remains if its config was omitted already.
func (f *Feed) dropUnsupported(o *Outcome) {
	omitted := maps.Clone(f.unsupported)
	for topic, err := range o.ByTopic {
		if key := targets.UnknownConfig(err); key != "" && !omitted[key] {
			f.unsupported[key] = true
			delete(o.ByTopic, topic)
		}
	}
}

// placeTopics creates the stored topics that the target lacks, and adds the partitions that the local topics have
// gained.
func (p *pass) placeTopics(r *requests) {
	for _, t := range p.topics {
		switch {
		case t.state == TopicAwaited:
			isStored := t.stored.Name != "" && t.stored == p.Stored.Named(t.Name)
			isDue := isStored && t.there.ID.IsZero()
			if isDue && len(r.place.Create) < topicsAtOnce {
				t.Configs = p.configs(t)
				p.note(t.Name, r.place.create(p.View, p.guestID, t.PlannedTopic))
			}
		case !t.isFollowed() || t.there.Partitions == t.Partitions || p.keepsEarlierCopy(t):
		case t.there.Partitions > t.Partitions:
			p.note(t.Name, errors.New("there are more partitions on the target; delete each such topic there, and it "+
				"is copied again"))
		case p.live:
			p.note(t.Name, r.place.grow(p.View, p.guestID, t))
			p.waiting = true
		}
	}
}

func (p *pass) place(a *Place) {
	if len(a.Create)+len(a.Grow)+len(a.Join) == 0 || !p.isFree(lanePlace) {
		return
	}
	f := p.Feed
	p.start(lanePlace, a, func(now time.Time) {
		if len(a.Create) > 0 {
			f.createdAt = now
		}
		f.dropUnsupported(&a.Outcome)
	})
}

// deleteTopics deletes the quarantined topics on the target, unless applications may have begun to use the target.
func (p *pass) deleteTopics() {
	a := &DeleteTopics{IDs: map[string]messages.TopicID{}}
	for t := range p.topicsThat(topic.isFollowed) {
		isDue := p.isQuarantined(t) && t.isLocked() && !p.keepsEarlierCopy(t)
		if isDue && p.Now.Sub(p.deletionDeniedAt[t.there.ID]) >= deniedDelay && len(a.IDs) < topicsAtOnce {
			a.IDs[t.Name] = t.there.ID
		}
	}

	mayBeInUse := !p.live || p.promoted
	if len(a.IDs) == 0 || mayBeInUse || !p.isFree(laneDelete) {
		return
	}
	f := p.Feed
	p.start(laneDelete, a, func(now time.Time) {
		for name, id := range a.IDs {
			if errors.Is(a.ByTopic[name], targets.ErrTopicDenied) {
				f.deletionDeniedAt[id] = now
				delete(a.ByTopic, name)
			}
		}
	})
}

// describeUndeletable returns a risk for the quarantined topics that the guest may not delete. Waiting does not help,
// so its kind is one with which a switchover refuses to begin.
func (f *Feed) describeUndeletable() []protection.Finding {
	isDenied := func(t topic) bool { return t.Quarantined && !f.deletionDeniedAt[t.there.ID].IsZero() }
	names := namesOf(f.topicsThat(isDenied))
	return withNames([]protection.Finding{{
		Kind:   protection.KindDeleted,
		Risk:   true,
		Topics: names,
		Text: "the copy is to be removed, but the guest's user may not delete it on the target; " +
			"grant it DELETE on each topic there, or delete the topic there",
	}})
}
