package metadata

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"kagami/messages"
	"kagami/messages/wire"
)

// Handback is a mirror's latest handback with its partitions.
type Handback struct {
	messages.Handback
	Partitions map[messages.TopicPartition]messages.HandbackPartition
}

// Topic returns what the handback has stored about a topic, or the zero value if the topic is not
// part of the handback.
func (h *Handback) Topic(name string) messages.HandbackTopic {
	at, found := slices.BinarySearchFunc(h.Topics, name, func(t messages.HandbackTopic, name string) int { return cmp.Compare(t.Name, name) })
	if !found {
		return messages.HandbackTopic{}
	}
	return h.Topics[at]
}

// SortedPartitions returns the partitions, ordered by topic and number.
func (h *Handback) SortedPartitions() []messages.HandbackPartition {
	return slices.SortedFunc(maps.Values(h.Partitions), func(a, b messages.HandbackPartition) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
}

// Report returns a report without the progress that only a running handback knows.
func (h *Handback) Report() messages.HandbackReport {
	report := messages.HandbackReport{Handback: h.Handback, Node: messages.NoNode}
	state := messages.PartitionWaiting
	if h.Phase.Ended() && !h.Abandoned {
		state = messages.PartitionLeft
	}
	for _, p := range h.SortedPartitions() {
		report.Partitions = append(report.Partitions, messages.HandbackProgress{
			HandbackPartition: p, State: state, LocalStart: messages.NoOffset, LocalEnd: messages.NoOffset, Copied: messages.NoOffset,
		})
	}
	return report
}

// Handback returns a mirror's latest handback, which may have ended, or nil if there is none.
func (i *Image) Handback(mirror string) *Handback { return i.handbacks[mirror] }

// Handbacks returns the latest handback of each mirror, ordered by mirror name.
func (i *Image) Handbacks() []*Handback {
	return slices.SortedFunc(maps.Values(i.handbacks), func(a, b *Handback) int { return cmp.Compare(a.Mirror, b.Mirror) })
}

// HandbackRecord returns the record that stores h, which event led to.
func HandbackRecord(event messages.HandbackEvent, h messages.Handback) *wire.HandbackRecord {
	r := RemoveHandbackRecord(h.Mirror)
	r.Event, r.Handback = string(event), encodeJSON(h)
	return r
}

// HandbackPartitionRecord returns the record that stores p, which event led to.
func HandbackPartitionRecord(mirror string, event messages.HandbackEvent, p messages.HandbackPartition) *wire.HandbackRecord {
	r := RemoveHandbackRecord(mirror)
	r.Event, r.Partition = string(event), encodeJSON(p)
	return r
}

// RemoveHandbackRecord returns the record that removes a mirror's handback.
func RemoveHandbackRecord(mirror string) *wire.HandbackRecord {
	r := wire.NewPtrHandbackRecord()
	r.MirrorName = mirror
	return r
}

func encodeJSON(v any) *string {
	b, _ := json.Marshal(v) // the handback types contain nothing that JSON cannot represent
	return new(string(b))
}

func (b *builder) setHandback(r *wire.HandbackRecord) error {
	if !b.delta.Handbacks {
		b.img.handbacks, b.delta.Handbacks = maps.Collect(maps.All(b.img.handbacks)), true
	}
	h := b.img.handbacks[r.MirrorName]
	if h != nil && h == b.old.handbacks[r.MirrorName] {
		h = &Handback{Handback: h.Handback, Partitions: maps.Clone(h.Partitions)}
	}
	switch {
	case r.Handback != nil:
		var stored messages.Handback
		if err := json.Unmarshal([]byte(*r.Handback), &stored); err != nil {
			return fmt.Errorf("%w: handback of mirror %s: %w", ErrBadRecord, r.MirrorName, err)
		}
		if h == nil || h.ID != stored.ID {
			h = &Handback{Partitions: map[messages.TopicPartition]messages.HandbackPartition{}}
		}
		h.Handback = stored
		if err := b.markHandbackTopics(stored); err != nil {
			return err
		}
	case r.Partition == nil:
		delete(b.img.handbacks, r.MirrorName)
		return nil
	case h == nil:
		return fmt.Errorf("%w: partition of a handback of mirror %s, which has none", ErrBadRecord, r.MirrorName)
	default:
		var p messages.HandbackPartition
		if err := json.Unmarshal([]byte(*r.Partition), &p); err != nil {
			return fmt.Errorf("%w: handback of mirror %s: %w", ErrBadRecord, r.MirrorName, err)
		}
		h.Partitions[p.TopicPartition()] = p
	}
	b.img.handbacks[r.MirrorName] = h
	return nil
}

// markHandbackTopics derives [Topic.Handback] from h. A handback keeps its topics until they have ended, and is removed
// or replaced only after it has ended.
func (b *builder) markHandbackTopics(h messages.Handback) error {
	for _, planned := range h.Topics {
		from, to := "", h.Mirror
		if h.Phase.Ended() {
			from, to = to, from
		}
		if old := b.img.topics[planned.Name]; old != nil && old.Handback == from {
			t, err := b.mutableTopic(old.ID, false)
			if err != nil {
				return err
			}
			t.Handback = to
		}
	}
	return nil
}

func (i *Image) emitHandbackRecords(add func(Record)) {
	for _, h := range i.Handbacks() {
		add(HandbackRecord("", h.Handback))
		for _, p := range h.SortedPartitions() {
			add(HandbackPartitionRecord(h.Mirror, "", p))
		}
	}
}
