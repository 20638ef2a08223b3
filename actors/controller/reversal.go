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

// reversalPlanner starts mirroring topics from the cluster to which they have moved.
type reversalPlanner struct {
	*draft
	configs *configPlanner
}

// reverseMirror exchanges a mirror's source and target in one batch.
func (p *reversalPlanner) reverseMirror(c messages.ReverseMirror) error {
	m, err := findMirror(p.img, c.Mirror)
	if err != nil {
		return err
	}
	former := p.img.Target(c.Mirror)
	if former == nil || former.ID != c.TargetID {
		return fmt.Errorf("%w: the target of mirror %s has changed meanwhile", messages.ErrInvalidRequest, c.Mirror)
	}
	p.leaveSource(m, cmp.Or(m.State.FirstSource, m.Configs[config.MirrorSourceClusterID]))
	if err := cmp.Or(CheckNoGuest(p.img, c.Mirror), p.replaceSource(m, c.Source, former.ClusterID)); err != nil {
		return err
	}
	names := slices.Sorted(maps.Keys(c.SourceIDs))
	desired := desiredStates{out: p.draft, mirror: c.Mirror}
	positions := locate.Excluding(p.img, c.Mirror, c.Exclude)
	for _, name := range names {
		if err := cycle.Decide(positions[name], cycle.Reverse).Err(name); err != nil {
			return err
		}
		t := p.img.Topic(name)
		if t == nil || t.Mirror != c.Mirror || !former.HasHandedOver(t) {
			return fmt.Errorf("%w: topic %s has not moved to the target", messages.ErrInvalidRequest, name)
		}
		start := former.StartAfterReversal(t, c.SourceIDs[name], c.Handovers[name]).Again(p.img, c.Principal)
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

// leaveSource stores the ID of the first source, and forgets what was observed on the present one. It must precede the
// records that replace the source, because those change the mirror's state too.
func (p *reversalPlanner) leaveSource(m *metadata.Mirror, first string) {
	state := m.State
	state.FirstSource = first
	state.Outage = messages.SourceOutage{}
	state.Risks = nil
	p.addRecords(metadata.MirrorStateRecord(m.Name, state))
}

// replaceSource gives a mirror the connection settings of another cluster, and makes it expect that cluster's ID.
func (p *reversalPlanner) replaceSource(m *metadata.Mirror, settings map[string]string, clusterID string) error {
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
	r, updated, err := p.configs.changeConfigs(change, messages.AlterConfigs{})
	if err != nil {
		return err
	}
	updated[config.MirrorSourceClusterID] = clusterID
	p.addConfigRecords(change.Type, m.Name, r.valuesBeforeChange(), updated)
	return nil
}

// quarantineDeleted removes the copies of the topics that have been deleted on the new source of a reversal. It returns
// patterns that select new topics with their names.
func (p *reversalPlanner) quarantineDeleted(
	c messages.ReverseMirror, patterns messages.TopicPatterns,
) (messages.TopicPatterns, error) {
	patterns = patterns.Restart(c.Deleted)
	selector, err := patterns.Compile()
	if err != nil {
		return patterns, err
	}
	for _, name := range c.Deleted {
		t := p.img.Topic(name)
		if t == nil || !p.img.Target(c.Mirror).HasHandedOver(t) {
			return patterns, fmt.Errorf("%w: topic %s has not moved to the target", messages.ErrInvalidRequest, name)
		}
		note := metadata.QuarantinedTopic{
			Name: name, ID: t.ID, CreatedAt: t.CreatedAt, AtMillis: c.AtMillis, Principal: c.Principal,
		}
		p.addRecords(note.Record())
		p.removeTopic(t)
		if !selector.Discovers(name) {
			patterns = patterns.Start([]string{regexp.QuoteMeta(name)}, nil)
		}
	}
	return patterns, nil
}

// mirrorReturned starts mirroring topics from the cluster to which a return has moved them.
func (p *reversalPlanner) mirrorReturned(c messages.MirrorReturned) error {
	m, err := findMirror(p.img, c.Mirror)
	if err != nil {
		return err
	}
	returned := p.img.Return(c.Mirror)
	if returned == nil || returned.ID != c.ReturnID {
		return fmt.Errorf("%w: the return of mirror %s has changed meanwhile", messages.ErrInvalidRequest, c.Mirror)
	}
	if !returned.IsSource(m) {
		if err := p.followReturn(m, returned, c.Source); err != nil {
			return err
		}
	}
	desired := desiredStates{out: p.draft, mirror: c.Mirror}
	for _, name := range c.Topics {
		t := p.img.Topic(name)
		if t == nil || !returned.HasReturned(t) {
			return fmt.Errorf("%w: topic %s has not moved to %s", messages.ErrInvalidRequest, name, returned.Address)
		}
		start := withLastEpochs(t.Start, c.LastEpochs[name]).Again(p.img, c.Principal)
		start.Forced = true
		start.AfterReturn = true
		start.Reversal = nil
		start.SourceID = new(returned.Topic(t).TargetID)
		p.setStart(t.ID, start)
		p.updateTopicConfig(name, config.MirrorConfigsPending, "true")
		desired.set(name, messages.DesiredActive)
	}
	forgetMoved(p.draft, c.Mirror, c.Topics)
	p.ownDelivered(m, returned.Return.Delivered)
	return p.storePatterns(m, m.Patterns().Restart(c.Topics))
}

// ownDelivered makes a mirror the owner of the operators' items that its return has brought to its source, as far as it
// copies such items. They would otherwise outlive a revocation there, and the next return would restore them.
func (p *reversalPlanner) ownDelivered(m *metadata.Mirror, delivered []int64) {
	isDelivered := func(item messages.TargetCopy) bool {
		_, found := slices.BinarySearch(delivered, item.Hash())
		return found
	}
	configs := config.MirrorValues(m.Configs)
	rules, _ := config.CompileACLRules(configs.List(config.MirrorACLInclude)) // they have been validated
	for _, acl := range p.img.ACLs() {
		if !acl.IsCopied() && isDelivered(messages.TargetCopy{ACL: acl.ACL}) && rules.Match(acl.ACL) {
			setACLOwners(p.draft, &acl, []string{m.Name})
		}
	}
	for _, s := range slices.SortedFunc(maps.Keys(metadata.ClientSettings(p.img)), messages.Setting.Compare) {
		isCopied := s.Kind != messages.SettingQuota || configs.Bool(config.MirrorQuotasImport)
		if isCopied && len(p.img.Owners(s).Mirrors) == 0 && isDelivered(messages.TargetCopy{Setting: s}) {
			p.addRecords(metadata.OwnersRecord(s, metadata.Ownership{Mirrors: []string{m.Name}}))
		}
	}
}

// followReturn makes the target of a return the mirror's source. The former source is given up, so no advice leads back
// to it.
func (p *reversalPlanner) followReturn(m *metadata.Mirror, t *metadata.Target, settings map[string]string) error {
	topics := p.img.TopicsOfMirror(m.Name)
	if i := slices.IndexFunc(topics, (*metadata.Topic).IsMirrored); i >= 0 {
		return fmt.Errorf("%w: a mirror has one source, and topic %s is still mirrored from the present one; "+
			"first move it with kagami switchover or kagami failover", messages.ErrInvalidRequest, topics[i].Name)
	}
	if settings[config.BootstrapServers] == "" {
		return fmt.Errorf("%w: the source of mirror %s has changed meanwhile", messages.ErrInvalidRequest, m.Name)
	}
	p.leaveSource(m, "")
	if !p.img.Target(m.Name).Runs() { // a later reversal would take these for the settings of another cluster
		p.addRecords(metadata.TargetSettingsRecord(m.Name, nil))
	}
	return p.replaceSource(m, settings, t.ClusterID)
}
