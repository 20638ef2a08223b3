package controller

import (
	"fmt"
	"maps"
	"slices"

	"kagami/internal/config"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// mirrorPlanner creates, updates and deletes mirrors.
type mirrorPlanner struct {
	*draft
	secrets *secrets.Ring
	configs *configPlanner
	topics  *topicPlanner
}

// createMirror validates and stores a new mirror's configs. It also creates __mirror_state if that
// topic is missing.
func (p *mirrorPlanner) createMirror(c messages.CreateMirror) error {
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
		if err := p.topics.createInternalTopic(messages.MirrorStateTopic); err != nil {
			// Create the mirror even though __mirror_state could not be created. Creating the topic is
			// retried later.
			p.records = p.records[:before]
		}
	}
	return nil
}

// deleteMirror removes a mirror whose topics are all stopped. The topics remain as ordinary topics
// and keep their last mirror epochs for a later failback.
func (p *mirrorPlanner) deleteMirror(c messages.DeleteMirror) error {
	m, err := findMirror(p.img, c.Name)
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
	if err := checkSourcesStaySeparate(p.img, c.Name); err != nil {
		return err
	}
	for _, t := range topics {
		p.setConfig(messages.ResourceTopic, t.Name, config.MirrorName, nil)
		p.setStart(t.ID, withLastEpochs(t.Start, c.LastEpochs[t.Name]))
		p.setStop(t, messages.TopicStop{})
		p.setConfigSync(t, metadata.ConfigSync{Deferred: t.Sync.Deferred})
	}
	releaseCopies(p.draft, c.Name)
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

func (p *mirrorPlanner) updateMirrorState(c messages.UpdateMirrorState) error {
	m, err := findMirror(p.img, c.Mirror)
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

func findMirror(img *metadata.Image, name string) (*metadata.Mirror, error) {
	if m := img.Mirror(name); m != nil {
		return m, nil
	}
	return nil, fmt.Errorf("%w: %q", messages.ErrUnknownMirror, name)
}

// findMirrorTopic looks up a topic of the mirror by name. If the request also has a topic id, the
// topic must have that id.
func findMirrorTopic(img *metadata.Image, mirror string, requested messages.MirrorTopic) (*metadata.Topic, error) {
	t := img.Topic(requested.Name)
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
