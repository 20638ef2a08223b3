package controller

import (
	"cmp"
	"fmt"
	"slices"

	"kagami/fsm/cycle"
	"kagami/fsm/cycle/locate"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// CheckStart returns the cycle's refusal to start a topic, or nil. A topic that is new or still mirrored passes,
// because [CheckAdoptable] has the KIP's errors for those.
func CheckStart(image *metadata.Image, c messages.StartMirrorTopics, topic string, observed cycle.Facts) error {
	t := image.Topic(topic)
	if t == nil || t.IsMirrored() {
		return nil
	}
	command := cycle.Start
	if c.Force {
		command = cycle.ForceStart
	}
	return cycle.Decide(locate.Topic(image, c.Mirror, t, observed), command).Err(topic)
}

// CheckAddTarget returns an error unless a mirror may get a new standing target.
func CheckAddTarget(image *metadata.Image, mirror string) error {
	row, topics := locate.Mirror(image, mirror, nil).Refused(cycle.AddTarget)
	return cmp.Or(CheckNoTarget(image, mirror), row.Err(topics...))
}

// checkCycle returns the cycle's refusal of a command for a topic of a mirror, or nil.
func checkCycle(img *metadata.Image, c cycle.Command, t *metadata.Topic) error {
	return cycle.Decide(locate.Topic(img, t.Mirror, t, 0), c).Err(t.Name)
}

// destinationAfter returns the cluster that takes the writes of a mirror's topic after a command.
func destinationAfter(img *metadata.Image, c cycle.Command, t *metadata.Topic) cycle.Cluster {
	return cycle.Destination(locate.Topic(img, t.Mirror, t, 0), c)
}

// stopsToTarget reports whether the stop of a mirrored topic leaves it read-only here. A stop always succeeds, so a
// topic that the table does not let this cluster take stays with the target.
func stopsToTarget(img *metadata.Image, t *metadata.Topic, toKagami bool) bool {
	command := cycle.Stop
	if toKagami {
		command = cycle.ToKagami
	}
	return destinationAfter(img, command, t) == cycle.Target
}

// resumedTarget returns a mirror's standing target as it is once topics start, or nil. A target that has finished is
// fed again while topics are on it. The others could otherwise not follow them, which a reversal requires.
func resumedTarget(img *metadata.Image, mirror string) *metadata.Target {
	target := img.Target(mirror)
	hasFinished := target != nil && target.Phase == messages.TargetFinished
	if hasFinished && slices.ContainsFunc(img.TopicsOfMirror(mirror), target.Moves) {
		target = &metadata.Target{Target: target.Target}
		target.Phase = messages.TargetFeeding
	}
	return target
}

// changeEndedTarget stores that topics were unlocked on a target after its end, or that this cluster has caught up.
func (p *targetPlanner) changeEndedTarget(c messages.ChangeTarget) error {
	stored := p.img.Target(c.Mirror)
	if stored == nil || stored.ID != c.ID || stored.Runs() {
		return fmt.Errorf("%w: the target of mirror %s has changed meanwhile", messages.ErrInvalidRequest, c.Mirror)
	}
	topics := slices.Clone(stored.Topics)
	for i, t := range topics {
		if slices.Contains(c.Promoted, t.Name) {
			topics[i].Stage = messages.TargetPromoted
		}
	}
	next := changedTarget(stored.Target, messages.ChangeTarget{Topics: topics, CaughtUp: c.CaughtUp})
	p.addRecords(metadata.TargetRecord(next))
	return nil
}
