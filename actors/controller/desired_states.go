package controller

import (
	"fmt"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// desiredStates changes the desired state of topics, which is stored in their mirror.name config.
// It tracks the changes made earlier in the same request.
type desiredStates struct {
	out      *draft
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
	cancelQuarantine(s.out, topic)
	value := messages.FormatMirrorName(s.mirror, d)
	s.out.setConfig(messages.ResourceTopic, topic, config.MirrorName, &value)
	// A switchover sets mirror.write.fence to make a topic reject produce requests. Remove that
	// config, because a mirror topic is read-only anyway, and the config would keep the topic
	// read-only after the next failover.
	s.out.updateTopicConfig(topic, config.MirrorWriteFence, "")
	t := s.out.img.Topic(topic)
	var move messages.TopicMove
	if d == messages.DesiredStopped && stopsToTarget(s.out.img, t, s.toKagami) {
		move = s.out.img.Target(s.mirror).Move()
	}
	if t != nil && t.Move != move {
		s.out.addRecords(metadata.TopicMoveRecord(t.ID, move))
	}
	wasUnmirrored := t != nil && (t.Desired == messages.DesiredStopped || t.Desired == messages.DesiredNone)
	if wasUnmirrored && d != messages.DesiredStopped {
		s.out.setStop(t, messages.TopicStop{})
		deferConfigs(s.out, t)
	}
}

// stopMatching stops the mirror's topics that match the patterns.
func (s *desiredStates) stopMatching(patterns *messages.Patterns) {
	for _, t := range s.out.img.TopicsOfMirror(s.mirror) {
		if s.get(t) != messages.DesiredStopped && patterns.Match(t.Name) {
			s.set(t.Name, messages.DesiredStopped)
		}
	}
}

func pauseTopics(out *draft, c messages.PauseMirrorTopics) error {
	return changeDesiredState(out, c.Mirror, c.Topics, messages.DesiredPaused,
		func(t *metadata.Topic, current messages.Desired) error {
			if current == messages.DesiredPaused {
				return fmt.Errorf("%w: topic %s", messages.ErrAlreadyPaused, t.Name)
			}
			if current != messages.DesiredActive {
				return fmt.Errorf("%w: topic %s", messages.ErrBeingStopped, t.Name)
			}
			return nil
		})
}

func resumeTopics(out *draft, c messages.ResumeMirrorTopics) error {
	return changeDesiredState(out, c.Mirror, c.Topics, messages.DesiredActive,
		func(t *metadata.Topic, current messages.Desired) error {
			if current != messages.DesiredPaused {
				return fmt.Errorf("%w: topic %s is %s", messages.ErrNotPaused, t.Name, current)
			}
			return nil
		})
}

func changeDesiredState(
	out *draft, mirror string, topics []messages.MirrorTopic, to messages.Desired,
	check func(*metadata.Topic, messages.Desired) error,
) error {
	if _, err := findMirror(out.img, mirror); err != nil {
		return err
	}
	desired := desiredStates{out: out, mirror: mirror}
	for _, requested := range topics {
		t, err := findMirrorTopic(out.img, mirror, requested)
		if err == nil {
			err = check(t, desired.get(t))
		}
		if err == nil {
			desired.set(t.Name, to)
		}
		out.addResult(requested.Name, err)
	}
	return nil
}
