package controller

import (
	"fmt"
	"regexp"
	"time"

	"kagami/fsm/cycle"
	"kagami/fsm/cycle/locate"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// quarantinePlanner removes mirror topics whose records the nodes are to keep in their quarantine.
type quarantinePlanner struct {
	*draft
	settings func() config.Values
}

// quarantineNoteMargin is how much longer than its records the note about a removed topic is kept. A node that was
// down at the removal has quarantined them later.
const quarantineNoteMargin = 24 * time.Hour

// quarantineTopics removes the copies of topics that the source has deleted or recreated, or that lack records.
func (p *quarantinePlanner) quarantineTopics(c messages.QuarantineTopics) error {
	m, err := findMirror(p.img, c.Mirror)
	if err != nil {
		return err
	}
	retention := p.settings().Int64(config.QuarantineRetentionMs)
	if c.Principal != "" && retention == 0 {
		return fmt.Errorf("%w: %s is 0, so the records would be lost; raise it, or delete the topic",
			messages.ErrInvalidRequest, config.QuarantineRetentionMs)
	}
	for _, q := range p.img.QuarantinedTopics() {
		if c.AtMillis-q.AtMillis-quarantineNoteMargin.Milliseconds() > retention && !stillExists(p.img, q) {
			p.addRecords(q.RemovalRecord())
		}
	}
	var names []string
	seen := map[string]bool{}
	for _, requested := range c.Topics {
		t, err := findMirrorTopic(p.img, c.Mirror, requested)
		if err == nil && !seen[t.Name] {
			err = p.quarantineTopic(t, c)
		}
		if err == nil {
			names = append(names, t.Name)
			seen[t.Name] = true
		}
		p.addResult(requested.Name, err)
	}
	if c.Principal == "" {
		return nil
	}
	return p.selectAgain(m, names)
}

func stillExists(img *metadata.Image, q metadata.QuarantinedTopic) bool {
	t := img.TopicByID(q.ID)
	return t != nil && t.CreatedAt == q.CreatedAt
}

func (p *quarantinePlanner) quarantineTopic(t *metadata.Topic, c messages.QuarantineTopics) error {
	if c.Principal == "" &&
		(t.Desired != messages.DesiredActive || p.img.Target(t.Mirror).Topic(t).Stage == messages.TargetPromoted) {
		return fmt.Errorf("%w: topic %s is no longer being mirrored", messages.ErrInvalidMirrorStates, t.Name)
	}
	if row := cycle.Decide(locate.Topic(p.img, t.Mirror, t, 0), cycle.Quarantine); row.Refuses() {
		return fmt.Errorf("%w: topic %s: %s", messages.ErrInvalidMirrorStates, t.Name, row.Refusal)
	}
	if _, noted := p.img.Quarantined(t.Key(0)); !noted {
		p.addRecords(metadata.QuarantinedTopic{
			Name:      t.Name,
			ID:        t.ID,
			CreatedAt: t.CreatedAt,
			AtMillis:  c.AtMillis,
			Principal: c.Principal,
		}.Record())
	}
	if !t.Fed { // otherwise removeAfterTarget follows
		p.removeTopic(t)
	}
	return nil
}

// selectAgain makes the mirror discover new source topics with the given names, unless they are excluded or stopped.
func (p *quarantinePlanner) selectAgain(m *metadata.Mirror, names []string) error {
	patterns := m.Patterns()
	selector, err := patterns.Compile()
	if err != nil {
		return err
	}
	for _, name := range names {
		if p.img.Topic(name).IsMirrored() && !selector.Discovers(name) && !selector.Exclude.Match(name) {
			patterns = patterns.Start([]string{regexp.QuoteMeta(name)}, nil)
		}
	}
	return p.storePatterns(m, patterns)
}

// removeAfterTarget removes the topics that have waited for their deletion on the target. next is the target
// after a change of its topics.
func removeAfterTarget(out *draft, next *metadata.Target) {
	for _, t := range out.img.TopicsOfMirror(next.Mirror) {
		_, noted := out.img.Quarantined(t.Key(0))
		awaitsRemoval := noted && t.IsMirrored() && out.img.Target(t.Mirror).Topic(t).Stage != messages.TargetPromoted
		if awaitsRemoval && next.Topic(t).Name == "" {
			out.removeTopic(t)
		}
	}
}

// cancelQuarantine keeps a topic that waits for its removal, because an operator has stopped or paused it.
func cancelQuarantine(out *draft, topic string) {
	if t := out.img.Topic(topic); t != nil {
		if q, noted := out.img.Quarantined(t.Key(0)); noted {
			out.addRecords(q.RemovalRecord())
		}
	}
}
