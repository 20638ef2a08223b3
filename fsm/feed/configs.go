package feed

// A host applies retention and compaction by itself, so configs that keep more must reach it before the records, and
// configs that keep less after them. An adopted topic therefore has [messages.RetentionHold] from its lock on, gets the
// other configs once its tails are saved, and loses the hold last.

import (
	"errors"
	"maps"
	"strings"
	"time"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/targets"
)

// syncConfigs gives the topics their local configs, and sets their lock again if someone has changed it.
func (p *pass) syncConfigs() {
	a := &SetConfigs{Locks: ConfigChanges{}, Others: ConfigChanges{}}
	for t := range p.topicsThat(topic.isManaged) {
		var differences map[string]*string
		if t.isFollowed() {
			if !t.keepsOwnConfigs() {
				differences = differingConfigs(p.configs(t), t.there, isFollowedKey)
			}
			if changes := p.nextConfigs(t, differences); len(changes) > 0 {
				a.Others[t.Name] = changes
			}
		}
		p.withhold(t, endangersRecords(t.there, differences))

		if t.state == TopicReleasing || p.isGivenBack(t) { // see unlockTopics
			continue
		}
		if changes := missingConfigs(targetLock, t.there); len(changes) > 0 && p.live {
			a.Locks[t.Name] = changes
			p.note(t.Name, errors.New("something keeps removing its lock on the target; "+
				"stop the tools that manage the topic there"))
		}
	}

	f := p.Feed
	if len(a.Locks)+len(a.Others) > 0 && p.isFree(laneConfigs) {
		p.start(laneConfigs, a, func(time.Time) { f.dropUnsupported(&a.Outcome) })
	}
}

// nextConfigs returns the changes that are safe now. differences would give the topic its final configs.
func (p *pass) nextConfigs(t topic, differences map[string]*string) map[string]*string {
	keepsHold := t.keepsOwnConfigs() || p.Stored.IsAdopting(t.stored)
	switch {
	case t.adopted == nil:
		return differences
	case keepsHold && (t.adopted.Retention == nil || !p.live):
		return nil
	case keepsHold:
		return missingConfigs(retentionHold, t.there)
	case len(differences) == 0 || !messages.HasRetentionHold(t.there.Configs):
		return differences
	}

	others := maps.Clone(differences)
	maps.DeleteFunc(others, func(key string, _ *string) bool { return isHoldKey(key) })
	if !p.hasCaughtUp(t) || len(others) > 0 {
		return others
	}
	return differences
}

// hasCaughtUp reports whether each partition of a topic has at some time had the local log and nothing else.
func (p *pass) hasCaughtUp(t topic) bool {
	all := true
	for tp := range t.partitions {
		part := p.partition(p.View.Partitions[tp])
		if copied, known := p.copied(tp); known && (part.cycle != nil || copied >= p.logs.Of[tp].Limit) {
			part.hasCaughtUp = true
		}
		all = all && part.hasCaughtUp
	}
	return all
}

// endangersRecords reports whether a topic could remove or reject records that it keeps after the changes. The target's
// default counts as harmful in either role.
func endangersRecords(t targets.Topic, changes map[string]*string) bool {
	for key, wanted := range changes {
		now, set := t.Configs[key]
		isKnown := set && wanted != nil
		if key == config.SegmentBytes && isKnown && config.ParseLimit(now) < config.ParseLimit(*wanted) {
			return true // a follower gives up a partition if a batch exceeds its segments
		}
		removes := config.DecidesRemoval(key) && !messages.HasRetentionHold(t.Configs)
		if removes && (!isKnown || config.KeepsLess(key, now, *wanted)) {
			return true
		}
	}
	return false
}

func (p *pass) withhold(t topic, withheld bool) {
	for n := range t.there.Partitions {
		if part := p.partitions[partitionKey{t.there.ID, n}]; part != nil && part.withheld != withheld {
			part.withheld = withheld
			p.serves = true
		}
	}
}

var retentionHold = messages.RetentionHold()

func isHoldKey(key string) bool { return retentionHold[key] != "" }

var targetLock = messages.TargetLock()

func isLockKey(key string) bool { return targetLock[key] != "" }

// isFollowedKey reports whether a topic config is copied to the target. It excludes the lock, the throttles of the
// target's own reassignments, and tiered storage, which Kafka turns off only by deleting records.
func isFollowedKey(key string) bool {
	isTargets := strings.HasSuffix(key, ".replication.throttled.replicas") || strings.HasPrefix(key, "remote.")
	return !isLockKey(key) && !isTargets
}

// ReleasingChanges returns the changes that replace a topic's configs, including its lock, with the wanted ones.
func ReleasingChanges(want map[string]string, t targets.Topic) map[string]*string {
	return differingConfigs(want, t, func(key string) bool { return isLockKey(key) || isFollowedKey(key) })
}

// differingConfigs returns the changes that give the selected keys of a topic the wanted values.
func differingConfigs(want map[string]string, t targets.Topic, selected func(key string) bool) map[string]*string {
	changes := missingConfigs(want, t)
	for key := range t.Configs {
		if _, wanted := want[key]; !wanted {
			changes[key] = nil
		}
	}
	maps.DeleteFunc(changes, func(key string, _ *string) bool { return !selected(key) })
	return changes
}

// missingConfigs returns the wanted values that a topic does not have.
func missingConfigs(want map[string]string, t targets.Topic) map[string]*string {
	changes := map[string]*string{}
	for key, value := range want {
		if now, set := t.Configs[key]; !set || now != value {
			changes[key] = new(value)
		}
	}
	return changes
}
