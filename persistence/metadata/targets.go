package metadata

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
)

// Target is a mirror's latest target with its partitions and copies.
type Target struct {
	messages.Target
	Partitions map[messages.TopicPartition]messages.TargetPartition
	Copies     map[messages.TargetCopy]messages.CopyState
}

type targetKey struct {
	mirror   string
	isReturn bool
}

// Target returns a mirror's latest standing target, which may have ended, or nil if it has never had one.
func (i *Image) Target(mirror string) *Target { return i.targets[targetKey{mirror: mirror}] }

// Return returns a mirror's latest return, which may have ended, or nil if it has never had one.
func (i *Image) Return(mirror string) *Target {
	return i.targets[targetKey{mirror: mirror, isReturn: true}]
}

// Targets returns those of [Image.Target] and [Image.Return] that are not nil.
func (i *Image) Targets(mirror string) []*Target {
	return slices.DeleteFunc([]*Target{i.Target(mirror), i.Return(mirror)}, func(t *Target) bool { return t == nil })
}

// FindTarget returns the one of [Image.Targets] that has an ID, or nil.
func FindTarget(i *Image, mirror, id string) *Target {
	for _, t := range [...]*Target{i.Target(mirror), i.Return(mirror)} {
		if t != nil && t.ID == id {
			return t
		}
	}
	return nil
}

// TopicsOf returns the local topics that t concerns, sorted by name. For a standing target, those are the mirror's. A
// return has its own selection, which can include topics of no mirror.
func (i *Image) TopicsOf(t *Target) (topics []*Topic) {
	if t.Return == nil {
		return i.TopicsOfMirror(t.Mirror)
	}
	for _, stored := range t.Topics {
		if local := i.Topic(stored.Name); local != nil && local.CreatedAt == stored.CreatedAt {
			topics = append(topics, local)
		}
	}
	return topics
}

// Runs reports whether t, which may be nil, has not ended.
func (t *Target) Runs() bool { return t != nil && !t.Phase.Ended() }

// HasReturned reports whether a topic is read-only here, because the return t has moved it and has ended. t may be nil.
func (t *Target) HasReturned(local *Topic) bool { return t != nil && t.Phase.Ended() && t.Moves(local) }

// IsSource reports whether t is the source of m, or has its address.
func (t *Target) IsSource(m *Mirror) bool {
	named := &Mirror{Configs: map[string]string{config.BootstrapServers: t.Address}}
	return t.ClusterID == m.Configs[config.MirrorSourceClusterID] || m.SharesSourceWith(named)
}

// Partition returns what is stored about a partition. The result has its topic and number even if nothing is stored.
func (t *Target) Partition(tp messages.TopicPartition) messages.TargetPartition {
	p := t.Partitions[tp]
	p.Topic = tp.Topic
	p.Partition = tp.Partition
	return p
}

// WasReversed reports whether a reversal has given one of a mirror's topics its present source.
func WasReversed(topics []*Topic) bool {
	return slices.ContainsFunc(topics, func(t *Topic) bool { return t.Start.Reversal != nil })
}

// Feeds reports whether t, which may be nil, is neither being removed nor has ended.
func (t *Target) Feeds() bool { return t != nil && t.Target.Feeds() }

// Named returns what is stored about the topic with a name, or the zero value.
func (t *Target) Named(name string) messages.TargetTopic {
	at, found := slices.BinarySearchFunc(t.Topics, name, func(t messages.TargetTopic, name string) int {
		return cmp.Compare(t.Name, name)
	})
	if !found {
		return messages.TargetTopic{}
	}
	return t.Topics[at]
}

// Topic returns what is stored about a local topic. It is the zero value if t is nil, or has only an earlier topic of
// the same name.
func (t *Target) Topic(local *Topic) messages.TargetTopic {
	if t == nil || t.Named(local.Name).CreatedAt != local.CreatedAt {
		return messages.TargetTopic{}
	}
	return t.Named(local.Name)
}

// Adoption returns what is stored about a topic of the target if it was adopted, and otherwise nil.
func (t *Target) Adoption(name string, id messages.TopicID) *messages.AdoptedTopic {
	at, found := slices.BinarySearchFunc(t.Adopted, name, func(t messages.AdoptedTopic, name string) int {
		return cmp.Compare(t.Name, name)
	})
	if !found || t.Adopted[at].TargetID != id {
		return nil
	}
	return &t.Adopted[at]
}

// IsAdopting reports whether a topic, which may be the zero value, is being adopted, and the guest has yet to lead one
// of the partitions that the target had.
func (t *Target) IsAdopting(stored messages.TargetTopic) bool {
	adopted := t.Adoption(stored.Name, stored.TargetID)
	isFed := t.Feeds() && stored.Stage == messages.TargetFed && !stored.Taken
	if adopted == nil || !isFed {
		return false
	}
	for n := range adopted.Partitions {
		if len(t.Partitions[messages.TopicPartition{Topic: stored.Name, Partition: n}].Lineage) == 0 {
			return true
		}
	}
	return false
}

// KeepsEarlierCopy reports whether t, which may be nil, is about to adopt a topic, and has the usable copy of it.
func (t *Target) KeepsEarlierCopy(local *Topic) bool {
	return t != nil && !t.CaughtUp && t.IsAdopting(t.Topic(local))
}

// Missing returns the range of a topic that the standby is known to lack, or the zero value. It ignores one that was
// found on another target than t, which may be nil, or in a topic that has been deleted there.
func (t *Target) Missing(local *Topic) messages.MissingRange {
	m := local.Start.Check.Missing
	if m.Cause == messages.LossOnTarget && m.TargetID != t.Topic(local).TargetID {
		return messages.MissingRange{}
	}
	return m
}

// HasHandedOver reports whether a topic accepts writes on the target, and is read-only here for that reason.
func (t *Target) HasHandedOver(local *Topic) bool {
	return t.Moves(local) && t.Topic(local).Stage.Ended()
}

// StartAfterReversal returns what is stored about a topic that t has handed over, once it is mirrored from there. id is
// its present ID on the target.
func (t *Target) StartAfterReversal(local *Topic, id messages.TopicID, handover messages.Handover) TopicStart {
	start := TopicStart{
		SourceID: &id, Offsets: local.Start.Offsets, Reversal: &messages.TopicReversal{ID: t.ID},
		RewoundGroups: local.Start.RewoundGroups,
	}
	if id != t.Topic(local).TargetID {
		return start
	}
	start.Reversal.Handover = handover
	start.Reversal.HandedOverBy = local.SourceID()
	start.Reversal.Lacked = t.Missing(local).Cause
	adopted := t.Adoption(local.Name, id)
	for n := range len(local.Partitions) {
		fed := t.Partitions[messages.TopicPartition{Topic: local.Name, Partition: int32(n)}]
		if len(fed.Lineage) == 0 && adopted != nil && n < len(adopted.CopiedEnds) { // promoted before its adoption
			fed.DivergedAt = adopted.CopiedEnds[n].Offset
		}
		start.Reversal.Fed = append(start.Reversal.Fed, fed)
	}
	return start
}

// GuestsIn returns the broker IDs that this cluster's guests have, or have had, in another cluster.
func GuestsIn(image *Image, clusterID string) map[messages.NodeID]bool {
	guests := map[messages.NodeID]bool{}
	for _, m := range image.Mirrors() {
		for _, t := range image.Targets(m.Name) {
			if t.ClusterID == clusterID {
				guests[messages.NodeID(t.Guest.BrokerID)] = true
			}
		}
	}
	return guests
}

// Moves reports whether a stop has made a topic read-only so that t gets it.
func (t *Target) Moves(local *Topic) bool { return local.Move.TargetID == t.ID }

// IsWriteFenced reports whether a topic rejects writes even if it is not being mirrored.
func (t *Topic) IsWriteFenced() bool {
	return !t.Move.IsZero() || t.Configs[config.MirrorWriteFence] != ""
}

// CheckCommit returns an error that wraps [messages.ErrReadOnlyTopic] if a return no longer takes a kind of progress in
// a topic to its target.
func CheckCommit(image *Image, topic string, kind messages.CommitFence) error {
	t := image.Topic(topic)
	if t == nil || t.Returning == "" {
		return nil
	}
	if back := image.Return(t.Returning); back.Runs() && back.Rejects(kind) {
		return fmt.Errorf("%w: topic %s is moving to the target cluster %s; consume it there",
			messages.ErrReadOnlyTopic, topic, back.ClusterID)
	}
	return nil
}

// HasSwitchedAway reports whether a topic has the write fence of a switchover to another Kagami cluster.
func (t *Topic) HasSwitchedAway() bool {
	fence := t.Configs[config.MirrorWriteFence]
	return fence != "" && fence != messages.UndoFence
}

// TargetRecord returns the record that stores t.
func TargetRecord(t messages.Target) *wire.TargetRecord {
	return &wire.TargetRecord{MirrorName: t.Mirror, Return: t.Return != nil, Target: encodeJSON(t)}
}

// TargetPartitionRecord returns the record that stores a partition of t.
func TargetPartitionRecord(t messages.Target, p messages.TargetPartition) *wire.TargetRecord {
	return &wire.TargetRecord{MirrorName: t.Mirror, Return: t.Return != nil, Partition: encodeJSON(p)}
}

// TargetCopyRecord returns the record that stores c.
func TargetCopyRecord(mirror string, c messages.CopyChange) *wire.TargetRecord {
	return &wire.TargetRecord{MirrorName: mirror, Copy: encodeJSON(c)}
}

// RemoveTargetRecord returns the record that removes a mirror's target, which must have ended.
func RemoveTargetRecord(mirror string) *wire.TargetRecord {
	return &wire.TargetRecord{MirrorName: mirror}
}

// RemoveReturnRecord is like [RemoveTargetRecord] for the mirror's return.
func RemoveReturnRecord(mirror string) *wire.TargetRecord {
	return &wire.TargetRecord{MirrorName: mirror, Return: true}
}

// TargetSettingsRecord returns the record that replaces a mirror's [Mirror.TargetSettings].
func TargetSettingsRecord(mirror string, settings map[string]string) *wire.TargetSettingsRecord {
	r := &wire.TargetSettingsRecord{MirrorName: mirror}
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		r.Settings = append(r.Settings, wire.TargetSettingsRecordSetting{Name: name, Value: settings[name]})
	}
	return r
}

// SettingsRecord is like [TargetSettingsRecord], but replaces [Mirror.ReturnSettings] if ofReturn is set.
func SettingsRecord(mirror string, ofReturn bool, settings map[string]string) *wire.TargetSettingsRecord {
	r := TargetSettingsRecord(mirror, settings)
	r.Return = ofReturn
	return r
}

// Settings returns m.ReturnSettings if ofReturn is set, and otherwise m.TargetSettings.
func (m *Mirror) Settings(ofReturn bool) map[string]string {
	if ofReturn {
		return m.ReturnSettings
	}
	return m.TargetSettings
}

func (b *builder) setTargetSettings(r *wire.TargetSettingsRecord) error {
	m := b.mutableMirror(r.MirrorName)
	if len(m.Configs) == 0 {
		return fmt.Errorf("%w: target settings of mirror %s, which does not exist", ErrBadRecord, r.MirrorName)
	}
	b.delta.Secrets = true
	var settings map[string]string
	for _, s := range r.Settings {
		old, had := m.Settings(r.Return)[s.Name]
		b.markSecretChanged(old, had, []string{s.Value})
		settings = setOrDelete(settings, s.Name, &s.Value)
	}
	if r.Return {
		m.ReturnSettings = settings
	} else {
		m.TargetSettings = settings
	}
	return nil
}

// TopicMoveRecord returns the record that sets [Topic].Move.
func TopicMoveRecord(topic messages.TopicID, m messages.TopicMove) *wire.TopicMoveRecord {
	return &wire.TopicMoveRecord{TopicID: topic, TargetID: m.TargetID, ClusterID: m.ClusterID}
}

func (b *builder) setTopicMove(r *wire.TopicMoveRecord) error {
	t, err := b.mutableTopic(r.TopicID, false)
	if err != nil {
		return fmt.Errorf("topic move: %w", err)
	}
	t.Move = messages.TopicMove{TargetID: r.TargetID, ClusterID: r.ClusterID}
	return nil
}

func (b *builder) setTarget(r *wire.TargetRecord) error {
	if !b.delta.Targets {
		b.img.targets = maps.Collect(maps.All(b.img.targets))
		b.delta.Targets = true
	}
	key := targetKey{r.MirrorName, r.Return}
	t := b.img.targets[key]
	switch {
	case r.Target == nil && r.Partition == nil && r.Copy == nil:
		delete(b.img.targets, key)
		return nil
	case t == nil && r.Target == nil:
		return fmt.Errorf("%w: part of a target of mirror %s, which has none", ErrBadRecord, r.MirrorName)
	case t == nil:
		t = &Target{}
	case t == b.old.targets[key]:
		t = &Target{Target: t.Target, Partitions: maps.Clone(t.Partitions), Copies: maps.Clone(t.Copies)}
	}
	if err := t.apply(r); err != nil {
		return fmt.Errorf("%w: target of mirror %s: %w", ErrBadRecord, r.MirrorName, err)
	}
	b.img.targets[key] = t
	switch {
	case r.Target == nil:
		return nil
	case r.Return:
		return b.markReturningTopics(t)
	}
	return b.markFedTopics(t)
}

func (t *Target) apply(r *wire.TargetRecord) error {
	switch {
	case r.Partition != nil:
		var p messages.TargetPartition
		if err := json.Unmarshal([]byte(*r.Partition), &p); err != nil {
			return err
		}
		t.Partitions[p.TopicPartition()] = p
	case r.Copy != nil:
		var c messages.CopyChange
		if err := json.Unmarshal([]byte(*r.Copy), &c); err != nil {
			return err
		}
		t.Copies[c.TargetCopy] = c.State
		if c.State == "" {
			delete(t.Copies, c.TargetCopy)
		}
	default:
		before := Target{Target: t.Target}
		t.Target = messages.Target{}
		if err := json.Unmarshal([]byte(*r.Target), &t.Target); err != nil {
			return err
		}
		if t.Partitions == nil || t.ID != before.ID {
			t.Partitions = map[messages.TopicPartition]messages.TargetPartition{}
			t.Copies = map[messages.TargetCopy]messages.CopyState{}
		}
		maps.DeleteFunc(t.Partitions, func(tp messages.TopicPartition, _ messages.TargetPartition) bool {
			return EndsLineages(before.Named(tp.Topic), t.Named(tp.Topic))
		})
	}
	return nil
}

// EndsLineages reports whether a change of a stored topic discards the lineages of its partitions. They end with the
// topic on the target, and with its adoption after it was taken.
func EndsLineages(before, after messages.TargetTopic) bool {
	return before.TargetID != after.TargetID || (before.Taken && !after.Taken)
}

// markFedTopics derives [Topic].Fed from t. The removal of a lost target never ends, and must not suspend retention
// meanwhile.
func (b *builder) markFedTopics(t *Target) error {
	for _, stored := range t.Topics {
		local := b.img.topics[stored.Name]
		fed := t.Feeds() && !stored.Stage.Ended() && !stored.Taken
		if local == nil || local.CreatedAt != stored.CreatedAt || local.Fed == fed {
			continue
		}
		local, err := b.mutableTopic(local.ID, false)
		if err != nil {
			return err
		}
		local.Fed = fed
	}
	return nil
}

// markReturningTopics derives [Topic].Returning from t. A return keeps its topics, and is replaced only once it has
// ended.
func (b *builder) markReturningTopics(t *Target) error {
	from := ""
	to := t.Mirror
	if t.Phase.Ended() {
		from, to = to, from
	}
	for _, stored := range t.Topics {
		if old := b.img.topics[stored.Name]; old != nil && old.Returning == from {
			local, err := b.mutableTopic(old.ID, false)
			if err != nil {
				return err
			}
			local.Returning = to
		}
	}
	return nil
}

func emitTargetRecords(add func(Record), t *Target) {
	add(TargetRecord(t.Target))
	for _, tp := range slices.SortedFunc(maps.Keys(t.Partitions), messages.TopicPartition.Compare) {
		add(TargetPartitionRecord(t.Target, t.Partitions[tp]))
	}
	for _, c := range slices.SortedFunc(maps.Keys(t.Copies), messages.TargetCopy.Compare) {
		add(TargetCopyRecord(t.Mirror, messages.CopyChange{TargetCopy: c, State: t.Copies[c]}))
	}
}

func encodeJSON(v any) *string {
	b, _ := json.Marshal(v) // the stored types contain nothing that JSON cannot represent
	return new(string(b))
}
