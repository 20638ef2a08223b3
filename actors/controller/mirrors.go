package controller

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// createMirror validates and stores a new mirror's configs. It also creates __mirror_state if that
// topic is missing.
func (p *plan) createMirror(c messages.CreateMirror) error {
	if err := messages.CheckMirrorName(c.Name); err != nil {
		return err
	}
	if p.img.Mirror(c.Name) != nil {
		return fmt.Errorf("%w: %q", messages.ErrMirrorExists, c.Name)
	}
	r := resource{
		change: messages.ResourceChange{Type: messages.ResourceClusterMirror, Name: c.Name},
		set:    config.Mirror(),
	}
	seen := make(map[string]bool)
	for _, ch := range c.Configs {
		if seen[ch.Name] {
			return fmt.Errorf("%w: config %q is named twice", messages.ErrInvalidConfig, ch.Name)
		}
		seen[ch.Name] = true
		if ch.Value != nil { // a null value selects the default, so it is not stored
			r.change.Changes = append(r.change.Changes, messages.ConfigChange{
				Name:  ch.Name,
				Op:    messages.ConfigSet,
				Value: ch.Value,
			})
		} else if err := r.set.Settable(ch.Name); err != nil {
			return err
		}
	}
	updated, err := r.applyChanges(messages.AlterConfigs{})
	if err != nil {
		return err
	}
	if err := r.validateValues(updated); err != nil {
		return err
	}
	if err := r.restrictMirrorChange(c.Unprivileged, updated); err != nil {
		return err
	}
	p.addConfigRecords(messages.ResourceClusterMirror, c.Name, nil, updated)
	p.items = []messages.Item{{Name: c.Name}}
	if p.img.Topic(messages.MirrorStateTopic) == nil {
		before := len(p.records)
		if _, err := p.createTopic(p.internalTopic(messages.MirrorStateTopic)); err != nil {
			// Create the mirror even though __mirror_state could not be created. Creating the topic is
			// retried later.
			p.records = p.records[:before]
		}
	}
	return nil
}

// deleteMirror removes a mirror whose topics are all stopped. The topics remain as ordinary topics
// and keep their last mirror epochs for a later failback.
func (p *plan) deleteMirror(c messages.DeleteMirror) error {
	m, err := p.findMirror(c.Name)
	if err != nil {
		return err
	}
	if err := CheckNoGuest(p.img, c.Name); err != nil {
		return err
	}
	topics := p.img.TopicsOfMirror(c.Name)
	for _, t := range topics {
		if t.Desired != messages.DesiredStopped {
			return fmt.Errorf("%w: topic %s is %s in mirror %s; stop its topics first",
				messages.ErrMirrorNotEmpty, t.Name, t.Desired, c.Name)
		}
	}
	if err := p.checkSourcesStaySeparate(c.Name); err != nil {
		return err
	}
	for _, t := range topics {
		p.setConfig(messages.ResourceTopic, t.Name, config.MirrorName, nil)
		p.setStart(t.ID, withLastEpochs(t.Start, c.LastEpochs[t.Name]))
		p.setStop(t, messages.TopicStop{})
		p.setConfigSync(t, metadata.ConfigSync{Deferred: t.Sync.Deferred})
	}
	p.releaseCopies(c.Name)
	if p.img.Return(c.Name) != nil {
		p.addRecords(metadata.RemoveReturnRecord(c.Name))
	}
	if p.img.Target(c.Name) != nil {
		p.addRecords(metadata.RemoveTargetRecord(c.Name))
	}
	for _, key := range slices.Sorted(maps.Keys(m.Configs)) {
		p.setConfig(messages.ResourceClusterMirror, c.Name, key, nil)
	}
	p.items = []messages.Item{{Name: c.Name}}
	return nil
}

func (p *plan) updateMirrorState(c messages.UpdateMirrorState) error {
	m, err := p.findMirror(c.Mirror)
	if err != nil {
		return err
	}
	state := m.State
	state.Started = state.Started || c.Started
	if c.Outage != nil {
		state.Outage = *c.Outage
	}
	if c.Risks != nil {
		state.Risks = c.Risks
	}
	if c.SourceAutoCreates != nil {
		state.SourceAutoCreates = *c.SourceAutoCreates
	}
	if state != m.State {
		p.addRecords(metadata.MirrorStateRecord(m.Name, state))
	}
	return nil
}

func (p *plan) findMirror(name string) (*metadata.Mirror, error) {
	if m := p.img.Mirror(name); m != nil {
		return m, nil
	}
	return nil, fmt.Errorf("%w: %q", messages.ErrUnknownMirror, name)
}

// startTopics updates the mirror's patterns and starts the listed topics. Each topic succeeds or fails
// independently. Topics that are already mirrored continue, even if they are now excluded.
func (p *plan) startTopics(c messages.StartMirrorTopics) error {
	m, err := p.findMirror(c.Mirror)
	if err != nil {
		return err
	}
	patterns := m.Patterns().Start(c.Include, c.Exclude)
	if _, err := messages.CompilePatterns(slices.Concat(c.Include, c.Exclude)); err != nil {
		return err
	}
	selector, err := patterns.Compile()
	if err != nil {
		return err
	}
	desired := desiredStates{plan: p, mirror: c.Mirror}
	var restarted []string
	for _, t := range c.Topics {
		before := len(p.records)
		item := messages.Item{Name: t.Name}
		if c.CreateOnly && p.img.Topic(t.Name) != nil {
			err = fmt.Errorf("%w: %s", messages.ErrTopicExists, t.Name)
		} else if c.CreateOnly && selector.SkipsAfterStop(t.Name) {
			err = fmt.Errorf("%w: a stop that matches topic %s came after its discovery",
				messages.ErrBeingStopped, t.Name)
		} else if refusal := CheckStart(p.img, c, t.Name, 0); refusal != nil {
			err = refusal
		} else if item, err = p.startTopic(&desired, t, selector.Exclude); err != nil {
			p.records = p.records[:before]
		} else {
			p.storeStart(item.TopicID, t, c)
			if was := p.img.Topic(t.Name); was != nil && was.Mirror == c.Mirror {
				restarted = append(restarted, t.Name)
			}
		}
		item.Name = t.Name
		item.Err = err
		p.items = append(p.items, item)
	}
	p.forgetMoved(c.Mirror, slices.Collect(maps.Keys(desired.changed)))
	return p.storePatterns(m, patterns.Restart(restarted))
}

// storeStart stores what the partitions of a started topic read during LOG_TRUNCATION. Every start
// overwrites the --force flag, so that it does not carry over to a later one.
func (p *plan) storeStart(id messages.TopicID, requested messages.MirrorTopic, c messages.StartMirrorTopics) {
	t := p.img.Topic(requested.Name)
	var start metadata.TopicStart
	if t != nil { // a new topic has nothing to truncate, and no group offsets of its own
		start = t.Start
		start.Principal = c.Principal
		start.OffsetsPending = p.img.Offset()
	}
	start.Forced = c.Force
	start.AfterReturn = false
	if start.Reversal != nil {
		start.Reversal = &messages.TopicReversal{ID: start.Reversal.ID, Restarted: true}
	}
	neverMirrored := t == nil || (t.Mirror == "" && len(t.Start.LastEpochs) == 0)
	if requested.ID.IsZero() && neverMirrored {
		// The local ID is not the source's, which may have none until it is upgraded. A metadata refresh
		// stores the first one that the source reports.
		start.SourceID = &messages.TopicID{}
	}
	if len(requested.StartOffsets) > 0 {
		start.Offsets = requested.StartOffsets
	}
	p.setStart(id, withLastEpochs(start, c.LastEpochs[requested.Name]))
}

// withLastEpochs replaces the last mirror epochs of start, unless no partition has one in epochs.
func withLastEpochs(start metadata.TopicStart, epochs messages.Epochs) metadata.TopicStart {
	if known := epochs.Trimmed(); len(known) > 0 {
		start.LastEpochs = known
	}
	return start
}

// setStart writes a record only if start differs from what is stored.
func (p *plan) setStart(id messages.TopicID, start metadata.TopicStart) {
	var old metadata.TopicStart
	if t := p.img.TopicByID(id); t != nil {
		old = t.Start
	}
	if !reflect.DeepEqual(old, start) {
		p.addRecords(metadata.TopicStartRecord(id, start))
	}
}

func (p *plan) updateTopicStarts(c messages.UpdateTopicStarts) {
	for _, u := range c.Topics {
		t := p.img.Topic(u.Topic)
		if t == nil || t.Desired != messages.DesiredActive {
			p.addResult(u.Topic, fmt.Errorf("%w: topic %s is not active in a mirror",
				messages.ErrInvalidMirrorStates, u.Topic))
			continue
		}
		start := t.Start
		if t.SourceID().IsZero() {
			start.SourceID = &u.SourceID
		}
		if u.Check != nil && u.CreatedAt == t.CreatedAt {
			start.Check = *u.Check
		}
		if start.OffsetsPending == u.OffsetsCopied {
			start.OffsetsPending = 0
		}
		p.setStart(t.ID, start)
		p.addResult(u.Topic, nil)
	}
}

// updateTopicConfig writes a config only if it changes. An empty value removes it.
func (p *plan) updateTopicConfig(topic, key, value string) {
	old := ""
	if t := p.img.Topic(topic); t != nil {
		old = t.Configs[key]
	}
	switch value {
	case old:
	case "":
		p.setConfig(messages.ResourceTopic, topic, key, nil)
	default:
		p.setConfig(messages.ResourceTopic, topic, key, &value)
	}
}

// storePatterns adds the records that change the mirror's topic patterns to updated.
func (p *plan) storePatterns(m *metadata.Mirror, updated messages.TopicPatterns) error {
	old := m.Patterns()
	for _, l := range []struct {
		key       string
		old, list []string
	}{
		{config.MirrorTopicsInclude, old.Include, updated.Include},
		{config.MirrorTopicsExclude, old.Exclude, updated.Exclude},
	} {
		if slices.Equal(l.old, l.list) {
			continue
		}
		value := messages.FormatList(l.list)
		if err := config.Mirror().Check(l.key, value); err != nil {
			return err
		}
		p.setConfig(messages.ResourceClusterMirror, m.Name, l.key, &value)
	}
	p.storePatternHistory(m, updated.History)
	return nil
}

func (p *plan) storePatternHistory(m *metadata.Mirror, history []messages.PatternRequest) {
	if !slices.Equal(m.History, history) {
		p.addRecords(metadata.PatternHistoryRecord(m.Name, history))
	}
}

// desiredStates changes the desired state of topics, which is stored in their mirror.name config.
// It tracks the changes made earlier in the same request.
type desiredStates struct {
	plan     *plan
	mirror   string
	changed  map[string]messages.Desired
	toKagami bool // see [messages.StopMirrorTopics]
}

func (s *desiredStates) get(t *metadata.Topic) messages.Desired {
	if d, ok := s.changed[t.Name]; ok {
		return d
	}
	return t.Desired
}

func (s *desiredStates) set(topic string, d messages.Desired) {
	if s.changed == nil {
		s.changed = make(map[string]messages.Desired)
	}
	s.changed[topic] = d
	s.plan.cancelQuarantine(topic)
	value := messages.FormatMirrorName(s.mirror, d)
	s.plan.setConfig(messages.ResourceTopic, topic, config.MirrorName, &value)
	// A switchover sets mirror.write.fence to make a topic reject produce requests. Remove that
	// config, because a mirror topic is read-only anyway, and the config would keep the topic
	// read-only after the next failover.
	s.plan.updateTopicConfig(topic, config.MirrorWriteFence, "")
	t := s.plan.img.Topic(topic)
	var move messages.TopicMove
	if d == messages.DesiredStopped && s.plan.stopsToTarget(t, s.toKagami) {
		move = s.plan.img.Target(s.mirror).Move()
	}
	if t != nil && t.Move != move {
		s.plan.addRecords(metadata.TopicMoveRecord(t.ID, move))
	}
	wasUnmirrored := t != nil && (t.Desired == messages.DesiredStopped || t.Desired == messages.DesiredNone)
	if wasUnmirrored && d != messages.DesiredStopped {
		s.plan.setStop(t, messages.TopicStop{})
		s.plan.deferConfigs(t)
	}
}

// stopMatching stops the mirror's topics that match the patterns.
func (s *desiredStates) stopMatching(patterns *messages.Patterns) {
	for _, t := range s.plan.img.TopicsOfMirror(s.mirror) {
		if s.get(t) != messages.DesiredStopped && patterns.Match(t.Name) {
			s.set(t.Name, messages.DesiredStopped)
		}
	}
}

// CheckAdoptable returns an error if the local topic t cannot become a mirror of the source topic.
// t is nil if no local topic has that name.
func CheckAdoptable(t *metadata.Topic, source messages.MirrorTopic) error {
	switch {
	case messages.IsInternalTopic(source.Name):
		return fmt.Errorf("%w: internal topic %s is never mirrored", messages.ErrInvalidRequest, source.Name)
	case t == nil:
		return nil
	case t.Desired == messages.DesiredActive || t.Desired == messages.DesiredPaused:
		return fmt.Errorf("%w: topic %s is %s in mirror %s", messages.ErrTopicInMirror, t.Name, t.Desired, t.Mirror)
	case !t.IsCopyOf(source.ID):
		return fmt.Errorf("%w: topic %s has id %s here and %s on the source; unless you need its records, "+
			"delete the topic here and start again. To keep them instead of the source's, see kagami reverse --replace",
			messages.ErrInconsistentTopicID, t.Name, t.SourceID(), source.ID)
	case source.NumPartitions > 0 && len(t.Partitions) > int(source.NumPartitions):
		return fmt.Errorf("%w: topic %s has %d partitions here and %d on the source; first add the missing ones there",
			messages.ErrInvalidRequest, t.Name, len(t.Partitions), source.NumPartitions)
	}
	return checkNotFed(t)
}

// startTopic makes one topic active in the mirror, creating the topic if it does not exist.
func (p *plan) startTopic(
	w *desiredStates, requested messages.MirrorTopic, exclude *messages.Patterns,
) (messages.Item, error) {
	item := messages.Item{Name: requested.Name}
	if _, again := p.newTopics[requested.Name]; again {
		return item, fmt.Errorf("%w: topic %s is named twice", messages.ErrInvalidRequest, requested.Name)
	}
	t := p.img.Topic(requested.Name)
	if err := CheckAdoptable(t, requested); err != nil {
		return item, err
	}
	if entry, ok := exclude.MatchedBy(requested.Name); ok {
		return item, fmt.Errorf("%w: topic %s matches the entry %q of %s",
			messages.ErrInvalidRequest, requested.Name, entry, config.MirrorTopicsExclude)
	}
	switch {
	case t == nil && requested.NumPartitions <= 0:
		return item, fmt.Errorf("%w: topic %s does not exist here and the request has no partition count",
			messages.ErrUnknownTopicOrPartition, requested.Name)
	case t == nil:
		created, err := p.createTopic(messages.NewTopic{
			Name:              requested.Name,
			ID:                requested.ID,
			Partitions:        requested.NumPartitions,
			ReplicationFactor: -1,
		})
		if err != nil {
			return item, err
		}
		item = created
	case w.changed[requested.Name] != 0:
		return item, fmt.Errorf("%w: topic %s is named twice", messages.ErrInvalidRequest, requested.Name)
	default:
		item.TopicID = t.ID
		item.Partitions = int32(len(t.Partitions))
	}
	p.setConfig(messages.ResourceTopic, requested.Name, config.MirrorConfigsPending, new("true"))
	w.set(requested.Name, messages.DesiredActive)
	return item, nil
}

// stopTopics marks the listed topics and those matching the patterns as stopped. Their partition
// actors then perform the failover.
func (p *plan) stopTopics(c messages.StopMirrorTopics) error {
	m, err := p.findMirror(c.Mirror)
	if err != nil {
		return err
	}
	stopped, err := messages.CompilePatterns(c.Patterns)
	if err != nil {
		return err
	}
	if c.Retire {
		if err := p.storePatterns(m, m.Patterns().Retire(c.Patterns)); err != nil {
			return err
		}
	} else {
		before := len(p.records)
		if p.storePatterns(m, m.Patterns().Stop(c.Patterns)) != nil {
			// A full pattern list must not prevent a failover. Discovery never restarts a stopped topic, so
			// the only effect is that new source topics are still mirrored.
			p.records = p.records[:before]
		}
	}
	desired := desiredStates{plan: p, mirror: c.Mirror, toKagami: c.ToKagami}
	for _, requested := range c.Topics {
		t, err := p.findMirrorTopic(c.Mirror, requested)
		// Stopping a stopped topic succeeds without a change.
		if err == nil && desired.get(t) != messages.DesiredStopped {
			desired.set(t.Name, messages.DesiredStopped)
		}
		p.addResult(requested.Name, err)
	}
	desired.stopMatching(stopped)
	if c.ToKagami {
		p.takeFromTarget(c, desired.changed)
	}
	if c.Rewind != nil {
		return p.rewindTopics(c, desired.changed)
	}
	p.describeStops(c, desired.changed)
	p.applyDeferredConfigsThatFit(slices.Sorted(maps.Keys(desired.changed)))
	return nil
}

// describeStops stores when c stopped the topics in changed, and retires the topics that c names. If that would
// make a failover too large, it stores nothing, because topics that share transactions must roll back together.
func (p *plan) describeStops(c messages.StopMirrorTopics, changed map[string]messages.Desired) {
	stops := map[string]messages.TopicStop{}
	if c.AtMillis != 0 {
		jumps := p.img.Mirror(c.Mirror).JumpRules()
		for topic := range changed {
			stops[topic] = describeStop(c, jumps, p.img.Topic(topic))
		}
	}
	for _, requested := range c.Topics {
		if t, err := p.findMirrorTopic(c.Mirror, requested); err == nil && c.Retire {
			stop := cmp.Or(stops[t.Name], t.Stop)
			if c.Switchover && !stop.Switchover && !t.Move.IsZero() {
				continue // a failover has moved it to the target, so retiring it would keep it out of a reversal
			}
			stop.Retired = true
			// A failback can hide what a failover has lost.
			stop.Lossless = stop.Lossless || (c.Switchover && stop.Switchover)
			stops[t.Name] = stop
		}
	}
	before := len(p.records)
	for _, topic := range slices.Sorted(maps.Keys(stops)) {
		p.setStop(p.img.Topic(topic), stops[topic])
	}
	if !c.Retire && (len(p.records) > CommandRecordsMax || recordBytes(p.records) > commandBytesMax) {
		p.records = p.records[:before]
	}
}

func describeStop(c messages.StopMirrorTopics, jumps config.JumpRules, t *metadata.Topic) messages.TopicStop {
	return messages.TopicStop{
		At: c.AtMillis, Consistent: c.Consistent, Switchover: c.Switchover, Partitions: int32(len(t.Partitions)),
		Failover: c.OffsetJump, OffsetJump: c.OffsetJump && jumps.Applies(t.Name, len(t.Partitions), t.Configs),
	}
}

func (p *plan) setStop(t *metadata.Topic, stop messages.TopicStop) {
	if stop != t.Stop {
		p.addRecords(metadata.TopicStopRecord(t.ID, stop))
	}
}

func (p *plan) pauseTopics(c messages.PauseMirrorTopics) error {
	return p.changeDesiredState(c.Mirror, c.Topics, messages.DesiredPaused,
		func(t *metadata.Topic, current messages.Desired) error {
			switch current {
			case messages.DesiredActive:
				return nil
			case messages.DesiredPaused:
				return fmt.Errorf("%w: topic %s", messages.ErrAlreadyPaused, t.Name)
			case messages.DesiredStopped, messages.DesiredNone:
				return fmt.Errorf("%w: topic %s", messages.ErrBeingStopped, t.Name)
			default:
				return fmt.Errorf("%w: topic %s", messages.ErrBeingStopped, t.Name)
			}
		})
}

func (p *plan) resumeTopics(c messages.ResumeMirrorTopics) error {
	return p.changeDesiredState(c.Mirror, c.Topics, messages.DesiredActive,
		func(t *metadata.Topic, current messages.Desired) error {
			if current != messages.DesiredPaused {
				return fmt.Errorf("%w: topic %s is %s", messages.ErrNotPaused, t.Name, current)
			}
			return nil
		})
}

func (p *plan) changeDesiredState(
	mirror string, topics []messages.MirrorTopic, to messages.Desired,
	check func(*metadata.Topic, messages.Desired) error,
) error {
	if _, err := p.findMirror(mirror); err != nil {
		return err
	}
	desired := desiredStates{plan: p, mirror: mirror}
	for _, requested := range topics {
		t, err := p.findMirrorTopic(mirror, requested)
		if err == nil {
			err = check(t, desired.get(t))
		}
		if err == nil {
			desired.set(t.Name, to)
		}
		p.addResult(requested.Name, err)
	}
	return nil
}

// findMirrorTopic looks up a topic of the mirror by name. If the request also has a topic id, the
// topic must have that id.
func (p *plan) findMirrorTopic(mirror string, requested messages.MirrorTopic) (*metadata.Topic, error) {
	t := p.img.Topic(requested.Name)
	switch {
	case t == nil:
		return nil, fmt.Errorf("%w: topic %q", messages.ErrUnknownTopicOrPartition, requested.Name)
	case !requested.ID.IsZero() && requested.ID != t.ID:
		return nil, fmt.Errorf("%w: topic %s has id %s, not %s",
			messages.ErrInconsistentTopicID, t.Name, t.ID, requested.ID)
	case t.Mirror == "":
		return nil, fmt.Errorf("%w: topic %s is in no mirror", messages.ErrUnknownMirror, t.Name)
	case t.Mirror != mirror:
		return nil, fmt.Errorf("%w: topic %s is in mirror %s", messages.ErrTopicNotInMirror, t.Name, t.Mirror)
	}
	return t, nil
}
