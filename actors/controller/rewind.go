package controller

import (
	"fmt"
	"maps"
	"slices"

	"kagami/fsm/cycle"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// rewindTopics completes a stop that is a rewind. The configs of the restore point are part of the stop's metadata
// batch, so no node cleans a topic under the mistaken ones. Unlike a failover, a rewind that does not fit into one
// batch is refused.
func (p *stopPlanner) rewindTopics(c messages.StopMirrorTopics, changed map[string]messages.Desired) error {
	jumps := p.img.Mirror(c.Mirror).JumpRules()
	for _, name := range slices.Sorted(maps.Keys(changed)) {
		t := p.img.Topic(name)
		if err := checkCycle(p.img, cycle.Rewind, t); err != nil && !c.ToKagami {
			return err
		}
		planned, ok := c.Rewind.Topics[name]
		if !ok {
			return fmt.Errorf("%w: topic %s has joined the mirror since the rewind was planned; repeat the command",
				messages.ErrInvalidRequest, name)
		}
		restored := p.restoreConfigs(t, planned)
		p.applyDeferredConfigs(restored)
		stop := p.describeStop(c, jumps, restored)
		stop.RewindTo = c.Rewind.At
		stop.Kept = planned.Kept
		stop.Consistent = planned.Kept
		stop.AcceptsLoss = c.Rewind.AcceptsLoss
		p.setStop(t, stop)
	}
	for _, requested := range c.Topics {
		t, err := findMirrorTopic(p.img, c.Mirror, requested)
		switch {
		case err != nil || t.IsMirrored():
		case t.Stop.RewindTo != c.Rewind.At:
			return fmt.Errorf("%w: topic %s has been stopped since the rewind was planned",
				messages.ErrInvalidRequest, t.Name)
		case c.Rewind.AcceptsLoss:
			stop := t.Stop
			stop.AcceptsLoss = true
			p.setStop(t, stop)
		}
	}
	return nil
}

func (p *stopPlanner) addRewoundGroups(c messages.AddRewoundGroups) {
	for _, name := range slices.Sorted(maps.Keys(c.Topics)) {
		if t := p.img.Topic(name); t != nil {
			start := t.Start
			start.RewoundGroups = start.RewoundGroups.With(c.Topics[name])
			p.setStart(t.ID, start)
		}
	}
}

// restoreConfigs returns a copy of t with the configs that it has set.
func (p *stopPlanner) restoreConfigs(t *metadata.Topic, planned messages.RewindTopic) *metadata.Topic {
	restored := *t
	restored.Configs = maps.Clone(t.Configs)
	restored.Sync.Copied = slices.Clone(t.Sync.Copied)
	for _, key := range slices.Sorted(maps.Keys(planned.Configs)) {
		value := planned.Configs[key]
		isSet := value != "" || key == config.CleanupPolicy // an empty policy keeps all records, unlike the default
		if isSet {
			p.setConfig(messages.ResourceTopic, t.Name, key, &value)
		} else {
			p.updateTopicConfig(t.Name, key, "")
		}
		delete(restored.Configs, key)
		restored.Sync.Copied = slices.DeleteFunc(restored.Sync.Copied, func(copied string) bool {
			return copied == key
		})
		if isSet {
			restored.Configs[key] = value
			restored.Sync.Copied = append(restored.Sync.Copied, key)
		}
	}
	slices.Sort(restored.Sync.Copied)
	if planned.Deferred != nil {
		restored.Sync.Deferred = planned.Deferred
	}
	p.setConfigSync(t, restored.Sync)
	return &restored
}
