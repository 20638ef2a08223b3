package controller

import (
	"fmt"
	"maps"
	"slices"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// startPlanner starts mirroring topics from the present source, which includes undoing a failover.
type startPlanner struct {
	*draft
	topics *topicPlanner
}

// startTopics updates the mirror's patterns and starts the listed topics. Each topic succeeds or fails
// independently. Topics that are already mirrored continue, even if they are now excluded.
func (p *startPlanner) startTopics(c messages.StartMirrorTopics) error {
	m, err := findMirror(p.img, c.Mirror)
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
	desired := desiredStates{out: p.draft, mirror: c.Mirror}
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
	forgetMoved(p.draft, c.Mirror, slices.Collect(maps.Keys(desired.changed)))
	return p.storePatterns(m, patterns.Restart(restarted))
}

// startTopic makes one topic active in the mirror, creating the topic if it does not exist.
func (p *startPlanner) startTopic(
	w *desiredStates, requested messages.MirrorTopic, exclude *messages.Patterns,
) (messages.Item, error) {
	item := messages.Item{Name: requested.Name}
	if p.topics.isNew(requested.Name) {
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
		created, err := p.topics.createTopic(messages.NewTopic{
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

// storeStart stores what the partitions of a started topic read during LOG_TRUNCATION. Every start
// overwrites the --force flag, so that it does not carry over to a later one.
func (p *startPlanner) storeStart(id messages.TopicID, requested messages.MirrorTopic, c messages.StartMirrorTopics) {
	t := p.img.Topic(requested.Name)
	var start metadata.TopicStart
	if t != nil { // a new topic has nothing to truncate, and no group offsets of its own
		start = t.Start.Again(p.img, c.Principal)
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

func (p *startPlanner) updateTopicStarts(c messages.UpdateTopicStarts) {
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
		if u.Deletion != nil && u.CreatedAt == t.CreatedAt {
			start.Deletion = *u.Deletion
		}
		if start.OffsetsPending == u.OffsetsCopied {
			start.OffsetsPending = 0
		}
		p.setStart(t.ID, start)
		p.addResult(u.Topic, nil)
	}
}
