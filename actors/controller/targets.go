package controller

import (
	"fmt"
	"maps"
	"slices"

	"kagami/fsm/cycle"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// targetPlanner starts and changes standing targets and returns.
type targetPlanner struct {
	*draft
}

// startTarget stores a new target.
func (p *targetPlanner) startTarget(c messages.StartTarget) error {
	t := c.Target
	if _, err := findMirror(p.img, t.Mirror); err != nil {
		return err
	}
	if t.Return != nil {
		return p.startReturn(c)
	}
	if err := CheckAddTarget(p.img, t.Mirror); err != nil {
		return err
	}
	for _, local := range p.img.TopicsOfMirror(t.Mirror) { // a handover justifies only one adoption
		if start := local.Start; start.ByReversal() {
			start.Reversal = new(*start.Reversal)
			start.Reversal.HandedOverBy = messages.TopicID{}
			p.setStart(local.ID, start)
		}
	}
	p.addRecords(newTargetRecords(c)...)
	return nil
}

func newTargetRecords(c messages.StartTarget) []metadata.Record {
	t := c.Target
	t.Phase = messages.TargetFeeding
	records := []metadata.Record{
		metadata.SettingsRecord(t.Mirror, t.Return != nil, c.Settings), metadata.TargetRecord(t),
	}
	for _, part := range c.Partitions {
		records = append(records, metadata.TargetPartitionRecord(t, part))
	}
	for _, change := range c.Copies {
		records = append(records, metadata.TargetCopyRecord(t.Mirror, change))
	}
	return records
}

// changeTarget updates a running target.
func (p *targetPlanner) changeTarget(c messages.ChangeTarget) error {
	if len(c.Promoted) > 0 || (c.CaughtUp && !metadata.FindTarget(p.img, c.Mirror, c.ID).Runs()) {
		return p.changeEndedTarget(c)
	}
	stored := metadata.FindTarget(p.img, c.Mirror, c.ID)
	switch {
	case !stored.Runs():
		return fmt.Errorf("%w: mirror %s has no running target with ID %s",
			messages.ErrResourceNotFound, c.Mirror, c.ID)
	case c.IfRevision != nil && *c.IfRevision != stored.Revision, c.Phase == messages.TargetFinished && !stored.Feeds():
		return fmt.Errorf("%w: the target of mirror %s has changed meanwhile", messages.ErrInvalidRequest, c.Mirror)
	case c.DownSince != nil:
		next := stored.Target
		next.DownSince = *c.DownSince
		p.addRecords(metadata.TargetRecord(next))
		return nil
	}
	for _, part := range c.Partitions {
		err := checkLaterLineage(stored.Partitions[part.TopicPartition()], part)
		if err == nil {
			part.Holding = stored.Partitions[part.TopicPartition()].Holding
			p.addRecords(metadata.TargetPartitionRecord(stored.Target, part))
		}
		p.addResult(part.TopicPartition().String(), err)
	}
	for _, change := range c.Copies {
		p.addRecords(metadata.TargetCopyRecord(c.Mirror, change))
	}
	changesState := c.Phase != "" || c.Topics != nil || c.CaughtUp
	changesState = changesState || len(c.Replaced) > 0
	changesSettings := c.Connection != nil || c.TargetOptions != messages.TargetOptions{}
	if !changesState && !changesSettings && c.Return == nil {
		return nil
	}
	next := &metadata.Target{Target: changedTarget(stored.Target, c)}
	if next.Return != nil {
		return p.changeReturn(stored, next, c)
	}
	hasTakenOver := slices.ContainsFunc(next.Topics, func(t messages.TargetTopic) bool {
		return t.Stage != messages.TargetFed
	})
	switch {
	case next.Phase.Ended() && (hasTakenOver || metadata.WasReversed(p.img.TopicsOfMirror(c.Mirror))):
		// A reversal needs them.
	case next.Phase.Ended():
		p.addRecords(metadata.TargetSettingsRecord(c.Mirror, nil))
	case c.Connection != nil:
		p.addRecords(metadata.TargetSettingsRecord(c.Mirror, c.Connection.Settings))
	}
	p.addRecords(metadata.TargetRecord(next.Target))
	// A removal makes the topics writable here even if the target is unreachable, unless they may accept writes there.
	for _, t := range p.img.TopicsOfMirror(c.Mirror) {
		isInterrupted := !next.Feeds() && next.Moves(t) && next.Topic(t).Stage == stored.Topic(t).Stage
		if isInterrupted && destinationAfter(p.img, cycle.Remove, t) == cycle.Kagami {
			p.addRecords(metadata.TopicMoveRecord(t.ID, messages.TopicMove{}))
		}
	}
	if c.Topics != nil {
		removeAfterTarget(p.draft, next)
	}
	return nil
}

// mayLeaveAdoption reports whether an operator has excluded a topic of which the target still has its own, unchanged
// copy.
func mayLeaveAdoption(img *metadata.Image, t *metadata.Topic) bool {
	if !img.Target(t.Mirror).KeepsEarlierCopy(t) {
		return false
	}
	selector, err := img.Mirror(t.Mirror).Patterns().Compile()
	return err == nil && selector.Exclude.Match(t.Name)
}

// checkLaterLineage rejects the lineage of a guest that another one has replaced.
func checkLaterLineage(stored, next messages.TargetPartition) error {
	if next.Epoch() <= stored.Epoch() {
		return fmt.Errorf("%w: the lineage already has epoch %d", messages.ErrFencedLeaderEpoch, stored.Epoch())
	}
	return nil
}

func changedTarget(t messages.Target, c messages.ChangeTarget) messages.Target {
	t.Revision++
	t.CaughtUp = t.CaughtUp || c.CaughtUp
	t.Notes = slices.Concat(t.Notes, c.Notes)
	t.SkippedGroups = slices.Compact(slices.Sorted(slices.Values(slices.Concat(t.SkippedGroups, c.SkippedGroups))))
	if c.Phase != "" {
		t.Phase = c.Phase
		t.Abandoned = c.Abandon
	}
	if c.Topics != nil {
		t.Topics = c.Topics
		t.Adopted = withAdopted(t.Adopted, c.Adopted)
	}
	if len(c.Replaced) > 0 {
		t.Replaced = maps.Collect(maps.All(t.Replaced))
		maps.Copy(t.Replaced, c.Replaced)
	}
	if c.Connection != nil {
		t.Address = c.Connection.Address
		t.Controllers = c.Connection.Controllers
	}
	return c.ApplyTo(t)
}
