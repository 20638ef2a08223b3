package controller

import (
	"cmp"
	"maps"
	"slices"

	"kagami/fsm/cycle"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// stopPlanner stops mirroring topics, for a failover, a switchover, a rewind or a retirement.
type stopPlanner struct {
	*draft
	settings func() config.Values
}

// stopTopics marks the listed topics and those matching the patterns as stopped. Their partition
// actors then perform the failover.
func (p *stopPlanner) stopTopics(c messages.StopMirrorTopics) error {
	m, err := findMirror(p.img, c.Mirror)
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
	desired := desiredStates{out: p.draft, mirror: c.Mirror, toKagami: c.ToKagami}
	for _, requested := range c.Topics {
		t, err := findMirrorTopic(p.img, c.Mirror, requested)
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
func (p *stopPlanner) describeStops(c messages.StopMirrorTopics, changed map[string]messages.Desired) {
	stops := map[string]messages.TopicStop{}
	if c.AtMillis != 0 {
		jumps := p.img.Mirror(c.Mirror).JumpRules()
		for topic := range changed {
			stops[topic] = p.describeStop(c, jumps, p.img.Topic(topic))
		}
	}
	for _, requested := range c.Topics {
		if t, err := findMirrorTopic(p.img, c.Mirror, requested); err == nil && c.Retire {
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

func (p *stopPlanner) describeStop(
	c messages.StopMirrorTopics, jumps config.JumpRules, t *metadata.Topic,
) messages.TopicStop {
	return messages.TopicStop{
		At: c.AtMillis, Consistent: c.Consistent, Switchover: c.Switchover, Partitions: int32(len(t.Partitions)),
		Failover: c.OffsetJump, OffsetJump: c.OffsetJump && jumps.Applies(t.Name, len(t.Partitions), t.Configs),
		MetadataOffset: p.img.Offset(),
	}
}

// takeFromTarget completes a stop with ToKagami. stopped has the topics that were mirrored until now.
func (p *stopPlanner) takeFromTarget(c messages.StopMirrorTopics, stopped map[string]messages.Desired) {
	target := p.img.Target(c.Mirror)
	if !target.Feeds() {
		return
	}
	names := slices.Collect(maps.Keys(stopped))
	for _, requested := range c.Topics {
		t, err := findMirrorTopic(p.img, c.Mirror, requested)
		if err == nil && target.Moves(t) && destinationAfter(p.img, cycle.ToKagami, t) == cycle.Kagami {
			p.addRecords(metadata.TopicMoveRecord(t.ID, messages.TopicMove{}))
			names = append(names, t.Name)
		}
	}
	changeTargetTopics(p.draft, target, names, func(t messages.TargetTopic) messages.TargetTopic {
		if t.Stage == messages.TargetFed {
			t.Taken = true
			t.Rewound = t.Rewound || c.Rewind != nil
		}
		return t
	})
}

func (p *stopPlanner) updateOldSources(c messages.UpdateOldSources) {
	for _, u := range c.Topics {
		t := p.img.Topic(u.Topic)
		if t == nil || t.Desired != messages.DesiredStopped || t.Stop.At != u.StoppedAt {
			continue
		}
		stop := t.Stop
		stop.OldSource = &u.OldSource
		p.setStop(t, stop)
	}
}
