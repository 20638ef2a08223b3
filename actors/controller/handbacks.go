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
	if err := p.checkNoHandback(h.Mirror); err != nil {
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
	h.Phase, h.AfterTarget = messages.HandbackPreparing, p.img.HasHadTarget(h.Mirror)
	if h.Standing {
		h.Phase = messages.HandbackCopying
	}
	p.addRecords(metadata.HandbackSettingsRecord(h.Mirror, c.Settings))
	p.addRecords(metadata.HandbackRecord(handback.Start, h))
	for _, part := range c.Partitions {
		part.State = messages.PartitionPlanned
		p.addRecords(metadata.HandbackPartitionRecord(h.Mirror, handback.Start, part))
	}
	return nil
}

// CheckHandbackTopic returns an error unless a new handback may include t once it has failed over.
func CheckHandbackTopic(t *metadata.Topic) error {
	if t.Configs[config.MirrorWriteFence] != "" {
		return fmt.Errorf("%w: topic %s has moved to another cluster (%s); leave it out with --topics, or delete its config %s",
			messages.ErrInvalidRequest, t.Name, t.Configs[config.MirrorWriteFence], config.MirrorWriteFence)
	}
	return checkNotInHandback(t)
}

// feedingTarget returns a mirror's standing target, or nil if it has none or the target is being removed.
func (p *plan) feedingTarget(mirror string) *metadata.Handback {
	if h := p.img.Handback(mirror); h != nil && h.Feeds() {
		return h
	}
	return nil
}

// checkNotMoved returns an error if t, which may be nil, is writable on the mirror's target. The target could not follow it again.
func (p *plan) checkNotMoved(mirror string, t *metadata.Topic) error {
	if h := p.feedingTarget(mirror); h != nil && t != nil && h.TargetTopic(t).Stage == messages.TargetReleased {
		return fmt.Errorf("%w: topic %s has moved to the target of mirror %s; to mirror it again, first delete it there and here", messages.ErrInvalidRequest, t.Name, mirror)
	}
	return nil
}

// checkNotInHandback returns an error if t is being handed back. Deleting, growing or mirroring the
// topic would then leave the target with a wrong copy.
func checkNotInHandback(t *metadata.Topic) error {
	if t.Handback != "" {
		return fmt.Errorf("%w: topic %s is part of the handback of mirror %s; finish or abort that first, or remove the mirror's target", messages.ErrInvalidRequest, t.Name, t.Handback)
	}
	return nil
}

func (p *plan) checkNoHandback(mirror string) error {
	return CheckNoHandback(p.img.Handback(mirror))
}

// CheckNoHandback returns an error unless a mirror's latest handback or target h is nil or has ended.
func CheckNoHandback(h *metadata.Handback) error {
	switch {
	case h == nil || h.Phase.Ended():
		return nil
	case h.Standing:
		return fmt.Errorf("%w: mirror %s has the target %s; see kagami target remove", messages.ErrInvalidRequest, h.Mirror, h.Target)
	}
	return fmt.Errorf("%w: mirror %s has a handback in phase %s; finish or abort that first", messages.ErrInvalidRequest, h.Mirror, h.Phase)
}

// changeHandback updates a running handback.
func (p *plan) changeHandback(c messages.ChangeHandback) error {
	stored := p.img.Handback(c.Mirror)
	if stored == nil || stored.ID != c.ID || stored.Phase.Ended() {
		return fmt.Errorf("%w: mirror %s has no running handback with ID %s", messages.ErrResourceNotFound, c.Mirror, c.ID)
	}
	if c.IfRevision != nil && *c.IfRevision != stored.Revision {
		return fmt.Errorf("%w: the target of mirror %s has changed meanwhile", messages.ErrInvalidRequest, c.Mirror)
	}
	for _, change := range c.Partitions {
		var err error
		switch now := stored.Partitions[change.To.TopicPartition()]; {
		case now.State != change.From:
			err = fmt.Errorf("%w: the partition is %s, not %s", messages.ErrInvalidRequest, now.State, change.From)
		case len(now.Lineage) > 0 && change.To.Epoch <= now.Epoch:
			err = fmt.Errorf("%w: the lineage already has epoch %d", messages.ErrFencedLeaderEpoch, now.Epoch)
		default:
			p.addRecords(metadata.HandbackPartitionRecord(c.Mirror, change.Event, change.To))
		}
		p.addResult(change.To.TopicPartition().String(), err)
	}
	if c.Event == "" && c.Topics == nil && c.ThrottleBytes == nil && c.Decisions == nil && c.CopiedAccess == nil && c.Connection == nil && !c.Unlocked {
		return nil
	}
	h := stored.Handback
	h.Notes, h.Unlocked = slices.Concat(h.Notes, c.Notes), h.Unlocked || c.Unlocked
	h.Revision++
	h.SkippedGroups = slices.Compact(slices.Sorted(slices.Values(slices.Concat(h.SkippedGroups, c.SkippedGroups))))
	if c.StuckCoordinators != nil {
		h.StuckCoordinators = c.StuckCoordinators
	}
	if c.CopiedAccess != nil {
		h.CopiedAccess = *c.CopiedAccess
	}
	if c.Connection != nil {
		h.Target, h.Controllers = c.Connection.Target, c.Connection.Controllers
		p.addRecords(metadata.HandbackSettingsRecord(h.Mirror, c.Connection.Settings))
	}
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
		if h.Phase, err = handback.NewJob(h.Phase).Propose(c.Event); err != nil {
			return fmt.Errorf("%w: handback of mirror %s: %w", messages.ErrInvalidRequest, c.Mirror, err)
		}
		h.Released = h.Released || h.Phase == messages.HandbackReleasing
		h.Abandoned = c.Event == handback.Abandon
		if err := p.enterHandbackPhase(h, c); err != nil {
			return err
		}
	}
	p.addRecords(metadata.HandbackRecord(c.Event, h))
	if h.Standing && c.Topics != nil {
		p.removeAfterTarget(&metadata.Handback{Handback: h})
	}
	return nil
}

// enterHandbackPhase makes the changes to this cluster's topics that the new phase of h requires.
// They are committed together with the phase, so that the two clusters are never both writable, and
// so that an abort makes the topics writable again even if the target is unreachable.
func (p *plan) enterHandbackPhase(h messages.Handback, c messages.ChangeHandback) error {
	switch c.Event {
	case handback.Fence:
		for _, t := range h.Topics {
			p.updateTopicConfig(t.Name, config.MirrorWriteFence, h.WriteFence())
		}
	case handback.Abort, handback.Abandon:
		p.liftFences(&metadata.Handback{Handback: h})
	}
	if h.Phase.Ended() {
		p.addRecords(metadata.HandbackSettingsRecord(h.Mirror, nil))
	}
	if h.Phase == messages.HandbackFinished && !h.Standing {
		return p.mirrorBack(h, c.LastEpochs)
	}
	return nil
}

// liftFences makes the topics writable that h has fenced, except those that may accept writes on its target.
func (p *plan) liftFences(h *metadata.Handback) {
	if h.Standing {
		for _, t := range p.img.TopicsOfMirror(h.Mirror) {
			if h.Moves(t) && h.TargetTopic(t).Stage == messages.TargetFed {
				p.updateTopicConfig(t.Name, config.MirrorWriteFence, "")
			}
		}
		return
	}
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
		start.Principal, start.Forced, start.AfterHandback = h.Principal, true, true
		start.SourceID, start.OffsetsPending = &t.TargetID, p.img.Offset()
		p.setStart(local.ID, start)
		desired.set(t.Name, messages.DesiredActive)
	}
	return p.storePatterns(m, m.Patterns().Restart(names))
}
