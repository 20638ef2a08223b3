package controller

import (
	"fmt"
	"slices"

	"kagami/fsm/cycle"
	"kagami/fsm/cycle/locate"
	"kagami/internal/config"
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

// resumeTarget feeds a finished target again if new topics have been started while the others are on it. The new ones
// could otherwise not follow them, which the reversal requires.
func (p *plan) resumeTarget(mirror string, started map[string]messages.Desired) {
	target := p.img.Target(mirror)
	if target == nil || target.Phase != messages.TargetFinished || len(started) == 0 {
		return
	}
	hasMoved := false
	for _, t := range p.img.TopicsOfMirror(mirror) {
		if _, restarts := started[t.Name]; (restarts || t.IsMirrored()) && target.Topic(t).Stage.Ended() {
			return // a forced start has given that cluster up
		}
		hasMoved = hasMoved || target.Moves(t)
	}
	if hasMoved {
		p.addRecords(metadata.TargetRecord(changedTarget(target.Target, messages.ChangeTarget{Phase: messages.TargetFeeding})))
	}
}

// noteFirstSource must precede the records that replace the source, because those change the mirror's state too.
func (p *plan) noteFirstSource(m *metadata.Mirror) {
	if state := m.State; state.FirstSource == "" {
		state.FirstSource = m.Configs[config.MirrorSourceClusterID]
		p.addRecords(metadata.MirrorStateRecord(m.Name, state))
	}
}

// notePromoted stores that topics were unlocked on a target that has ended.
func (p *plan) notePromoted(c messages.ChangeTarget) error {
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
	p.addRecords(metadata.TargetRecord(changedTarget(stored.Target, messages.ChangeTarget{Topics: topics})))
	return nil
}
