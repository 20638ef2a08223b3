package controller

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"

	"kagami/fsm/cycle"
	"kagami/fsm/cycle/locate"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// startTarget stores a new target.
func (p *plan) startTarget(c messages.StartTarget) error {
	t := c.Target
	if _, err := p.findMirror(t.Mirror); err != nil {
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

// reverseMirror exchanges a mirror's source and target in one batch.
func (p *plan) reverseMirror(c messages.ReverseMirror) error {
	m, err := p.findMirror(c.Mirror)
	if err != nil {
		return err
	}
	former := p.img.Target(c.Mirror)
	if former == nil || former.ID != c.TargetID {
		return fmt.Errorf("%w: the target of mirror %s has changed meanwhile", messages.ErrInvalidRequest, c.Mirror)
	}
	p.leaveSource(m)
	if err := cmp.Or(CheckNoGuest(p.img, c.Mirror), p.replaceSource(m, c.Source, former.ClusterID)); err != nil {
		return err
	}
	names := slices.Sorted(maps.Keys(c.SourceIDs))
	desired := desiredStates{plan: p, mirror: c.Mirror}
	positions := locate.Excluding(p.img, c.Mirror, c.Exclude)
	for _, name := range names {
		if err := cycle.Decide(positions[name], cycle.Reverse).Err(name); err != nil {
			return err
		}
		t := p.img.Topic(name)
		if t == nil || t.Mirror != c.Mirror || !former.HasHandedOver(t) {
			return fmt.Errorf("%w: topic %s has not moved to the target", messages.ErrInvalidRequest, name)
		}
		start := former.StartAfterReversal(t, c.SourceIDs[name], c.Handovers[name])
		start.Principal = c.Principal
		start.OffsetsPending = p.img.Offset()
		if c.Next.Target.ID != "" {
			start.Reversal.HandedOverBy = messages.TopicID{}
		}
		p.setStart(t.ID, start)
		p.updateTopicConfig(name, config.MirrorConfigsPending, "true")
		desired.set(name, messages.DesiredActive)
	}
	if c.Next.Target.ID != "" {
		p.addRecords(newTargetRecords(c.Next)...)
		if !p.img.Return(c.Mirror).Runs() { // the new target's settings are more recent, and serve the next return too
			p.addRecords(metadata.SettingsRecord(c.Mirror, true, nil))
		}
	} else {
		p.addRecords(metadata.TargetSettingsRecord(c.Mirror, c.Next.Settings), metadata.RemoveTargetRecord(c.Mirror))
	}
	exclude := slices.Clone(c.Exclude)
	for _, t := range p.img.TopicsOfMirror(c.Mirror) { // a topic of that name on the new source is not theirs
		_, isReversed := c.SourceIDs[t.Name]
		mayReturn := positions[t.Name].State.Writes() == cycle.Kagami && !positions[t.Name].Has(cycle.Retired)
		if !isReversed && !mayReturn && !slices.Contains(c.Deleted, t.Name) {
			exclude = append(exclude, regexp.QuoteMeta(t.Name))
		}
	}
	patterns, err := p.quarantineDeleted(c, m.Patterns().Restart(names))
	if err != nil {
		return err
	}
	return p.storePatterns(m, patterns.Retire(exclude))
}

// replaceSource gives a mirror the connection settings of another cluster, and makes it expect that cluster's ID.
func (p *plan) replaceSource(m *metadata.Mirror, settings map[string]string, clusterID string) error {
	change := messages.ResourceChange{Type: messages.ResourceClusterMirror, Name: m.Name}
	for _, key := range config.Mirror().Names() {
		value, given := settings[key]
		switch _, stored := m.Configs[key]; {
		case !config.ReachesSource(key):
		case given:
			change.Changes = append(change.Changes, messages.ConfigChange{
				Name:  key,
				Op:    messages.ConfigSet,
				Value: &value,
			})
		case stored:
			change.Changes = append(change.Changes, messages.ConfigChange{Name: key, Op: messages.ConfigDelete})
		}
	}
	r, updated, err := p.changeConfigs(change, messages.AlterConfigs{})
	if err != nil {
		return err
	}
	updated[config.MirrorSourceClusterID] = clusterID
	p.addConfigRecords(change.Type, m.Name, r.valuesBeforeChange(), updated)
	return nil
}

// changeTarget updates a running target.
func (p *plan) changeTarget(c messages.ChangeTarget) error {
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
	changesSettings := c.ThrottleBytes != nil || c.Dedicated != nil || c.Connection != nil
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
		if isInterrupted && p.destination(cycle.Remove, t) == cycle.Kagami {
			p.addRecords(metadata.TopicMoveRecord(t.ID, messages.TopicMove{}))
		}
	}
	if c.Topics != nil {
		p.removeAfterTarget(next)
	}
	return nil
}

// mayLeaveAdoption reports whether an operator has excluded a topic of which the target still has its own, unchanged
// copy.
func (p *plan) mayLeaveAdoption(t *metadata.Topic) bool {
	if !p.img.Target(t.Mirror).KeepsEarlierCopy(t) {
		return false
	}
	selector, err := p.img.Mirror(t.Mirror).Patterns().Compile()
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
	if c.ThrottleBytes != nil {
		t.ThrottleBytes = *c.ThrottleBytes
	}
	if c.Dedicated != nil {
		t.Dedicated = *c.Dedicated
	}
	if c.Connection != nil {
		t.Address = c.Connection.Address
		t.Controllers = c.Connection.Controllers
	}
	return t
}
