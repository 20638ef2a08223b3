package controller

import (
	"fmt"
	"maps"
	"slices"

	"kagami/fsm/handback"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// startHandback stores a new handback.
func (p *plan) startHandback(c messages.StartHandback) error {
	h := c.Handback
	if _, err := p.findMirror(h.Mirror); err != nil {
		return err
	}
	if err := CheckNoGuest(p.img, h.Mirror); err != nil {
		return err
	}
	for _, planned := range h.Topics {
		t := p.img.Topic(planned.Name)
		if t == nil || len(t.Partitions) != int(planned.Partitions) {
			return fmt.Errorf("%w: topic %s has changed since the handback was planned; start it again", messages.ErrInvalidRequest, planned.Name)
		}
		if t.IsMirrored() {
			return fmt.Errorf("%w: topic %s is still being mirrored; fail over first, or leave it out with --topics", messages.ErrInvalidRequest, t.Name)
		}
		if err := CheckHandbackTopic(t); err != nil {
			return err
		}
	}
	h.Phase = messages.HandbackPreparing
	p.addRecords(metadata.TargetSettingsRecord(h.Mirror, c.Settings))
	p.addRecords(metadata.HandbackRecord(handback.Start, h))
	for _, part := range c.Partitions {
		p.addRecords(metadata.HandbackPartitionRecord(h.Mirror, handback.Start, part))
	}
	return nil
}

// CheckHandbackTopic returns an error unless a new handback may include t once it has failed over.
func CheckHandbackTopic(t *metadata.Topic) error {
	switch fence := t.Configs[config.MirrorWriteFence]; {
	case !t.Move.IsZero():
		return fmt.Errorf("%w: topic %s has moved to the target cluster %s, and this cluster lacks what has been written there since; leave it out with --topics. "+
			"To return it, see docs/how-to/return.md", messages.ErrInvalidRequest, t.Name, t.Move.ClusterID)
	case fence != "":
		return fmt.Errorf("%w: topic %s has moved to another cluster (%s), and this cluster lacks what has been written there since; leave it out with --topics",
			messages.ErrInvalidRequest, t.Name, fence)
	}
	return checkNotInHandback(t)
}

// checkNotInHandback returns an error if t is being handed back, or fed to a target. Deleting, growing or mirroring the
// topic would then leave the target with a wrong copy.
func checkNotInHandback(t *metadata.Topic) error {
	switch {
	case t.Fed:
		return fmt.Errorf("%w: topic %s is being copied to the target of mirror %s; see kagami target remove", messages.ErrInvalidRequest, t.Name, t.Mirror)
	case t.Handback != "":
		return fmt.Errorf("%w: topic %s is part of the handback of mirror %s; finish or abort that first", messages.ErrInvalidRequest, t.Name, t.Handback)
	}
	return nil
}

// CheckNoGuest returns an error if a mirror has a handback or a target that has not ended.
func CheckNoGuest(image *metadata.Image, mirror string) error {
	if t := image.Target(mirror); t != nil && !t.Phase.Ended() {
		return fmt.Errorf("%w: mirror %s has the target %s; see kagami target remove", messages.ErrInvalidRequest, mirror, t.Address)
	}
	if h := image.Handback(mirror); h != nil && !h.Phase.Ended() {
		return fmt.Errorf("%w: mirror %s has a handback in phase %s; finish or abort that first", messages.ErrInvalidRequest, mirror, h.Phase)
	}
	return nil
}

// changeHandback updates a running handback.
func (p *plan) changeHandback(c messages.ChangeHandback) error {
	stored := p.img.Handback(c.Mirror)
	if stored == nil || stored.ID != c.ID || stored.Phase.Ended() {
		return fmt.Errorf("%w: mirror %s has no running handback with ID %s", messages.ErrResourceNotFound, c.Mirror, c.ID)
	}
	for _, part := range c.Partitions {
		part.TargetPartition = stored.Partitions[part.TopicPartition()].TargetPartition
		p.addRecords(metadata.HandbackPartitionRecord(c.Mirror, c.Event, part))
	}
	for _, next := range c.Lineages {
		part := stored.Partitions[next.TopicPartition()]
		err := checkLaterLineage(part.TargetPartition, next)
		if err == nil {
			part.TargetPartition = next
			p.addRecords(metadata.HandbackPartitionRecord(c.Mirror, "", part))
		}
		p.addResult(next.TopicPartition().String(), err)
	}
	if c.Event == "" && c.Topics == nil && c.ThrottleBytes == nil && c.Decisions == nil && !c.Unlocked {
		return nil
	}
	h := stored.Handback
	h.Notes, h.Unlocked = slices.Concat(h.Notes, c.Notes), h.Unlocked || c.Unlocked
	if c.Topics != nil {
		h.Topics = c.Topics
	}
	if c.ThrottleBytes != nil {
		h.ThrottleBytes = *c.ThrottleBytes
	}
	if c.Decisions != nil {
		h.Decisions = maps.Collect(maps.All(h.Decisions))
		maps.Copy(h.Decisions, c.Decisions)
	}
	if c.Event != "" {
		var err error
		if h.Phase, err = handback.Next(h.Phase, c.Event); err != nil {
			return fmt.Errorf("%w: handback of mirror %s: %w", messages.ErrInvalidRequest, c.Mirror, err)
		}
		h.Released = h.Released || h.Phase == messages.HandbackReleasing
		h.Abandoned = c.Event == handback.Abandon
		if err := p.enterHandbackPhase(h, c); err != nil {
			return err
		}
	}
	p.addRecords(metadata.HandbackRecord(c.Event, h))
	return nil
}

// enterHandbackPhase makes the changes to this cluster's topics that the new phase of h requires.
// They are committed together with the phase, so that the two clusters are never both writable, and
// so that an abort makes the topics writable again even if the target is unreachable.
func (p *plan) enterHandbackPhase(h messages.Handback, c messages.ChangeHandback) error {
	switch c.Event {
	case handback.FenceWrites:
		for _, t := range h.Topics {
			p.updateTopicConfig(t.Name, config.MirrorWriteFence, h.WriteFence())
		}
	case handback.Abort, handback.Abandon:
		p.liftWriteFences(h)
	}
	if h.Phase.Ended() {
		p.addRecords(metadata.TargetSettingsRecord(h.Mirror, nil))
	}
	if h.Phase == messages.HandbackFinished {
		return p.mirrorBack(h, c.LastEpochs)
	}
	return nil
}

// liftWriteFences makes the topics writable on which h has set the write fence, except those that may accept writes on its target.
func (p *plan) liftWriteFences(h messages.Handback) {
	for _, t := range h.Topics {
		if !h.Released && p.img.Topic(t.Name).Configs[config.MirrorWriteFence] == h.WriteFence() {
			p.updateTopicConfig(t.Name, config.MirrorWriteFence, "")
		}
	}
}

// mirrorBack starts mirroring the topics of a finished handback from its target.
func (p *plan) mirrorBack(h messages.Handback, lastEpochs map[string]messages.Epochs) error {
	m, err := p.findMirror(h.Mirror)
	if err != nil {
		return err
	}
	desired := desiredStates{plan: p, mirror: h.Mirror}
	var names []string
	for _, t := range h.Topics {
		if !t.MirrorBack {
			continue
		}
		names = append(names, t.Name)
		p.updateTopicConfig(t.Name, config.MirrorConfigsPending, "true")
		local := p.img.Topic(t.Name)
		start := withLastEpochs(local.Start, lastEpochs[t.Name])
		start.Principal, start.Forced, start.AfterHandback, start.Reversal = h.Principal, true, true, nil
		start.SourceID, start.OffsetsPending = &t.TargetID, p.img.Offset()
		p.setStart(local.ID, start)
		desired.set(t.Name, messages.DesiredActive)
	}
	return p.storePatterns(m, m.Patterns().Restart(names))
}
