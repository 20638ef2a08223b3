package target

// A locked topic can be read whenever the guest does not lead it. An application that has started early can then commit
// its input although the lock has rejected its results, as Kafka Streams 4.1.0 does (KAFKA-19479). A worker looks for
// such groups, and a handover stores what it has found without waiting for it.

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"kagami/fetch/kraft"
	"kagami/fsm/protection"
	"kagami/messages"
)

const (
	// membersInterval is the shortest pause between two searches. A target with many groups gets longer ones, so that
	// only one part in membersDuty of the time is spent searching.
	membersInterval = time.Second
	membersDuty     = 20
	// handoverMembersInterval replaces both during a handover.
	handoverMembersInterval = 100 * time.Millisecond
)

// earlyGroups knows the groups whose members use locked topics. The zero value is ready, and safe for concurrent use.
type earlyGroups struct {
	mu       sync.Mutex
	byTopic  map[string][]string
	unlocked map[string]bool // the topics whose lock may be gone
}

// update takes the result of a search, by topic. locked has the stages of the topics that were locked after it.
func (e *earlyGroups) update(active map[string][]string, complete bool, locked map[string]messages.TargetStage) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.byTopic == nil {
		e.byTopic = map[string][]string{}
	}
	for topic, stage := range locked {
		switch {
		case stage == messages.TargetFed && complete: // the feed repairs the offsets of a group whose members have left
			e.byTopic[topic] = active[topic]
		case !e.unlocked[topic]:
			groups := slices.Concat(e.byTopic[topic], active[topic])
			e.byTopic[topic] = slices.Compact(slices.Sorted(slices.Values(groups)))
		}
	}
}

// beforeUnlock makes e ignore the groups that later searches find in the topics.
func (e *earlyGroups) beforeUnlock(topics []string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.unlocked == nil {
		e.unlocked = map[string]bool{}
	}
	for _, topic := range topics {
		e.unlocked[topic] = true
	}
}

// ofHandedOver returns the groups of the topics that are being handed over or have been, with repetitions.
func (e *earlyGroups) ofHandedOver(topics []messages.TargetTopic) (names []string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, t := range topics {
		if t.Stage == messages.TargetReleasing || t.Stage == messages.TargetReleased {
			names = append(names, e.byTopic[t.Name]...)
		}
	}
	return names
}

// findings returns a note for the groups of each set of topics that are still fed, so that a failover of other topics
// omits it.
func (e *earlyGroups) findings(topics []messages.TargetTopic) (found []protection.Finding) {
	e.mu.Lock()
	defer e.mu.Unlock()
	byGroup := map[string][]string{}
	for _, t := range topics {
		for _, group := range e.byTopic[t.Name] {
			if t.Stage == messages.TargetFed {
				byGroup[group] = append(byGroup[group], t.Name)
			}
		}
	}

	index := map[string]int{}
	for _, group := range slices.Sorted(maps.Keys(byGroup)) {
		set := strings.Join(byGroup[group], ",")
		if _, known := index[set]; !known {
			index[set] = len(found)
			found = append(found, protection.Finding{
				Kind: protection.KindTargetMembers,
				For:  byGroup[group],
				Text: "members are running on the target while the topics reject writes, and may have skipped work; " +
					kraft.MembersAdvice,
			})
		}
		f := &found[index[set]]
		f.Groups = append(f.Groups, group)
	}
	return found
}

// watchMembers keeps r.early up to date until ctx ends.
func (r *run) watchMembers(ctx context.Context) {
	var due time.Time
	for r.node.Clock.Sleep(ctx, handoverMembersInterval) == nil {
		began := r.node.Clock.Now()
		if !r.view.CurrentAt(r.started) || (began.Before(due) && !r.isHandingOver()) {
			continue
		}
		bounded, cancel := context.WithTimeoutCause(ctx, actionTimeout, messages.ErrTimedOut)
		active, err := r.conn.Cluster.ActiveGroups(bounded)
		cancel()
		locked := map[string]messages.TargetStage{}
		for _, t := range r.stored().Topics {
			there, _ := r.view.Topic(t.Name)
			if !t.Stage.Ended() && messages.IsWriteLock(there.Configs[messages.LockSize]) {
				locked[t.Name] = t.Stage
			}
		}
		r.early.update(active, err == nil, locked)
		pause := max(membersInterval, membersDuty*r.node.Clock.Now().Sub(began))
		due = began.Add(min(pause, surveyInterval))
	}
}

func (r *run) isHandingOver() bool {
	image := r.node.Store.Image()
	stored := r.job.Stored(image)
	return slices.ContainsFunc(stored.Topics, func(t messages.TargetTopic) bool {
		local := image.Topic(t.Name)
		return local != nil && !t.Stage.Ended() && stored.Moves(local)
	})
}
