package metadata

import (
	"fmt"

	"kagami/messages"
	"kagami/messages/wire"
)

// TopicStopRecord returns the record that replaces a topic's [Topic.Stop].
func TopicStopRecord(topic messages.TopicID, s messages.TopicStop) *wire.TopicStopRecord {
	return &wire.TopicStopRecord{TopicID: topic, AtMs: s.At, Retired: s.Retired, Consistent: s.Consistent}
}

func (b *builder) setTopicStop(r *wire.TopicStopRecord) error {
	t, err := b.mutableTopic(r.TopicID, false)
	if err != nil {
		return fmt.Errorf("topic stop: %w", err)
	}
	t.Stop = messages.TopicStop{At: r.AtMs, Retired: r.Retired, Consistent: r.Consistent}
	return nil
}

// MirrorState is what is stored about a mirror apart from its configs.
type MirrorState struct {
	Outage   messages.SourceOutage
	Started  bool         // the start position has been used
	Declared *Declaration // nil until a declaration is applied
}

// Declaration holds the parts of the last applied declaration that the next one needs to tell an edit
// of the mirrors file from an operator's change.
type Declaration struct {
	Source  []string // the bootstrap servers
	Exclude []string // the patterns of the excluded topics
}

// MirrorStateRecord returns the record that replaces a mirror's state.
func MirrorStateRecord(mirror string, s MirrorState) *wire.MirrorStateRecord {
	r := &wire.MirrorStateRecord{MirrorName: mirror, OutageSinceMs: s.Outage.Since, OutageError: s.Outage.Error, Started: s.Started}
	if s.Declared != nil {
		r.Declared, r.DeclaredSource, r.DeclaredExclude = true, s.Declared.Source, s.Declared.Exclude
	}
	return r
}

func (b *builder) setMirrorState(r *wire.MirrorStateRecord) error {
	m := b.mutableMirror(r.MirrorName)
	if len(m.Configs) == 0 {
		return fmt.Errorf("%w: state of mirror %s, which does not exist", ErrBadRecord, r.MirrorName)
	}
	m.State = MirrorState{Outage: messages.SourceOutage{Since: r.OutageSinceMs, Error: r.OutageError}, Started: r.Started}
	if r.Declared {
		m.State.Declared = &Declaration{Source: r.DeclaredSource, Exclude: r.DeclaredExclude}
	}
	return nil
}
