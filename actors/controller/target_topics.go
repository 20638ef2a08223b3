package controller

// Single topics can leave a target that stays the standby of the others, and join it again. See
// docs/design/target.md#taking-topics-from-the-target.

import (
	"cmp"
	"slices"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// targetTopicChange returns what a target is to store about a topic. The zero value makes it forget the topic.
type targetTopicChange func(messages.TargetTopic) messages.TargetTopic

// changeTargetTopics stores target with a change of the named topics, unless it is nil.
// The new revision rejects whatever the feed has decided before.
func changeTargetTopics(out *draft, target *metadata.Target, names []string, change targetTopicChange) {
	if target == nil || len(names) == 0 {
		return
	}
	names = slices.Sorted(slices.Values(names))
	topics := []messages.TargetTopic{}
	for _, t := range target.Topics {
		if _, isNamed := slices.BinarySearch(names, t.Name); isNamed {
			t = change(t)
		}
		if t.Name != "" {
			topics = append(topics, t)
		}
	}
	out.addRecords(metadata.TargetRecord(changedTarget(target.Target, messages.ChangeTarget{Topics: topics})))
}

// reclaimTopics makes topics writable that have moved to a target.
func (p *targetPlanner) reclaimTopics(c messages.ReclaimTopics) error {
	for _, name := range c.Topics {
		t, err := findMirrorTopic(p.img, c.Mirror, messages.MirrorTopic{Name: name})
		if created := p.img.Topic(name); created != nil && p.img.Return(c.Mirror).HasReturned(created) {
			t, err = created, nil // it need not be in the mirror
		}
		if err != nil {
			return err
		}
		if t.Returning != "" { // the return would still unlock its target
			return checkNotFed(t)
		}
		p.addRecords(metadata.TopicMoveRecord(t.ID, messages.TopicMove{}))
		if t.Desired == messages.DesiredStopped && !t.Move.IsZero() {
			stop := t.Stop
			stop.Reclaimed = true
			p.setStop(t, stop)
		}
	}
	target := p.img.Target(c.Mirror)
	hasMoved := func(name string) bool { return target.Moves(p.img.Topic(name)) }
	hasFinished := target != nil && target.Phase == messages.TargetFinished
	if hasFinished && slices.ContainsFunc(c.Topics, hasMoved) { // it is to be their standby again
		target = &metadata.Target{Target: target.Target}
		target.Phase = messages.TargetFeeding
	}
	changeTargetTopics(p.draft, target, c.Topics, func(t messages.TargetTopic) messages.TargetTopic {
		t.Taken = true
		return t
	})
	return nil
}

// forgetMoved is for topics whose mirroring starts. Those that may accept writes on the target count as its own
// from now on, so that no later failover takes them for complete copies, and only an operator can have them replaced.
func forgetMoved(out *draft, mirror string, names []string) {
	target := resumedTarget(out.img, mirror)
	if target == out.img.Target(mirror) { // new topics alone are no reason to store it again
		names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return out.img.Topic(name) == nil })
	}
	changeTargetTopics(out, target, names, func(t messages.TargetTopic) messages.TargetTopic {
		if t.Stage != messages.TargetFed {
			return messages.TargetTopic{}
		}
		return t
	})
}

// withAdopted returns the sorted topics of both lists. Those of added replace their namesakes.
func withAdopted(adopted, added []messages.AdoptedTopic) []messages.AdoptedTopic {
	all := slices.Concat(added, adopted)
	slices.SortStableFunc(all, func(a, b messages.AdoptedTopic) int { return cmp.Compare(a.Name, b.Name) })
	return slices.CompactFunc(all, func(a, b messages.AdoptedTopic) bool { return a.Name == b.Name })
}
