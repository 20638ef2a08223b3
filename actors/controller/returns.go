package controller

import (
	"cmp"
	"fmt"
	"slices"

	"kagami/fsm/cycle/locate"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// startReturn stores a new return.
func (p *targetPlanner) startReturn(c messages.StartTarget) error {
	if err := CheckNoReturn(p.img, c.Target.Mirror); err != nil {
		return err
	}
	for _, planned := range c.Target.Topics {
		t := p.img.Topic(planned.Name)
		if t == nil || t.CreatedAt != planned.CreatedAt || t.IsMirrored() {
			return fmt.Errorf("%w: topic %s has been deleted or is mirrored again",
				messages.ErrInvalidRequest, planned.Name)
		}
		if err := CheckReturnable(t); err != nil {
			return err
		}
	}
	p.addRecords(newTargetRecords(c)...)
	m := p.img.Mirror(c.Target.Mirror)
	return p.storePatterns(m, m.Patterns().Retire(c.Exclude))
}

// checkJoined fails if the feed has decided on next without knowing that a topic was created or deleted. Once next
// rejects commits, its topics are final, and it gets a note about the new ones that stay.
func (p *targetPlanner) checkJoined(stored, next *metadata.Target) error {
	isGone := func(t messages.TargetTopic) bool {
		local := p.img.Topic(t.Name)
		return stored.Named(t.Name).Name == "" && (local == nil || local.CreatedAt != t.CreatedAt)
	}
	becomesFinal := next.Rejects(messages.PlainCommits) && !stored.Rejects(messages.PlainCommits)
	if slices.ContainsFunc(next.Topics, isGone) || (becomesFinal && len(locate.Joining(p.img, stored)) > 0) {
		return fmt.Errorf("%w: the topics of the return have changed meanwhile", messages.ErrInvalidRequest)
	}
	if !becomesFinal {
		return nil
	}

	var staying []string
	for _, t := range locate.Unattached(p.img, stored.Return.PlannedAt) {
		staying = append(staying, t.Name)
	}
	if len(staying) > 0 {
		next.Notes = append(slices.Clip(next.Notes), "these topics were created during the return, and stay on Kagami "+
			"because the mirror's patterns or --topics leave them out: "+messages.ShortList(staying))
	}
	return nil
}

// checkNotMoving refuses a new topic that would belong into a return whose topics are final.
func checkNotMoving(image *metadata.Image, name string) error {
	for _, m := range image.Mirrors() {
		if t := image.Return(m.Name); t.Runs() && t.Rejects(messages.PlainCommits) && locate.WouldJoin(image, t)(name) {
			return fmt.Errorf("%w: the topics of mirror %s are moving to the target cluster %s; create topic %s there",
				messages.ErrPolicyViolation, m.Name, t.ClusterID, name)
		}
	}
	return nil
}

// CheckReturnable returns an error unless a new return may include t once it has failed over.
func CheckReturnable(t *metadata.Topic) error {
	if t.IsWriteFenced() {
		return fmt.Errorf("%w: topic %s has moved to another cluster (%s), and this cluster lacks what has been "+
			"written there since; leave it out with --topics",
			messages.ErrInvalidRequest, t.Name, cmp.Or(t.Move.ClusterID, t.Configs[config.MirrorWriteFence]))
	}
	return checkNotFed(t)
}

// checkNotFed returns an error if a standing target or a return includes t. Deleting, growing or mirroring the topic
// would then leave the target with a wrong copy.
func checkNotFed(t *metadata.Topic) error {
	switch {
	case t.Fed:
		return fmt.Errorf("%w: topic %s is being copied to the target of mirror %s; see kagami target remove",
			messages.ErrInvalidRequest, t.Name, t.Mirror)
	case t.Returning != "":
		return fmt.Errorf("%w: topic %s is part of the return of mirror %s; %s",
			messages.ErrInvalidRequest, t.Name, t.Returning, endReturnAdvice)
	}
	return nil
}

const endReturnAdvice = "first finish that with kagami switchover, or abort it with kagami target remove"

// CheckNoTarget returns an error if a mirror has a standing target that has not ended.
func CheckNoTarget(image *metadata.Image, mirror string) error {
	if t := image.Target(mirror); t.Runs() {
		return fmt.Errorf("%w: mirror %s still has the target %s; kagami target remove ends it, and waits for that",
			messages.ErrInvalidRequest, mirror, t.Address)
	}
	return nil
}

// CheckNoReturn returns an error if a mirror has a return that has not ended.
func CheckNoReturn(image *metadata.Image, mirror string) error {
	switch t := image.Return(mirror); {
	case t.Feeds():
		return fmt.Errorf("%w: mirror %s is returning topics to %s; %s",
			messages.ErrInvalidRequest, mirror, t.Address, endReturnAdvice)
	case t.Runs():
		return fmt.Errorf("%w: the return of mirror %s to %s is still being removed; see kagami target status",
			messages.ErrInvalidRequest, mirror, t.Address)
	}
	return nil
}

// CheckNoGuest combines [CheckNoTarget] and [CheckNoReturn].
func CheckNoGuest(image *metadata.Image, mirror string) error {
	return cmp.Or(CheckNoTarget(image, mirror), CheckNoReturn(image, mirror))
}

// changeReturn stores the return next, which follows from c. Its write fence is set and lifted in the same batch, so
// that the two clusters are never both writable, and so that a removal does not need the target. The settings stay for
// the mirror's next return.
func (p *targetPlanner) changeReturn(stored, next *metadata.Target, c messages.ChangeTarget) error {
	if c.Return != nil {
		next.Target = c.Return.ApplyTo(next.Target)
	}
	if next.Step() != stored.Step() && !stored.Feeds() {
		return fmt.Errorf("%w: the return of mirror %s has been removed", messages.ErrInvalidRequest, c.Mirror)
	}
	if err := p.checkJoined(stored, next); err != nil {
		return err
	}
	if c.Connection != nil {
		p.addRecords(metadata.SettingsRecord(c.Mirror, true, c.Connection.Settings))
	}
	p.addRecords(metadata.TargetRecord(next.Target))
	for _, h := range cmp.Or(c.Return, &messages.ReturnChange{}).Holdings {
		part := stored.Partition(h.TopicPartition)
		part.Holding = h.Holding
		p.addRecords(metadata.TargetPartitionRecord(next.Target, part))
	}
	var move messages.TopicMove
	if next.IsFenced() {
		move = next.Move()
	}
	for _, t := range p.img.TopicsOf(next) {
		if t.Move != move {
			p.addRecords(metadata.TopicMoveRecord(t.ID, move))
		}
	}
	return nil
}
