package metadata

import (
	"encoding/json"
	"fmt"
	"slices"

	"kagami/messages"
	"kagami/messages/wire"
)

// StoredEvent is an encoded [messages.AuditEvent]. It is copied to __mirror_state as it is, so that a node keeps the
// fields that only a newer build knows.
type StoredEvent struct {
	Mirror string
	ID     int64
	JSON   string
}

// EncodeEvent returns the stored form of e.
func EncodeEvent(e messages.AuditEvent) StoredEvent {
	encoded, _ := json.Marshal(e) // it has no value that JSON cannot represent
	return StoredEvent{Mirror: e.Mirror, ID: e.ID, JSON: string(encoded)}
}

// Decode is the inverse of [EncodeEvent].
func (s StoredEvent) Decode() (messages.AuditEvent, error) {
	e := messages.AuditEvent{Mirror: s.Mirror, ID: s.ID}
	if err := json.Unmarshal([]byte(s.JSON), &e); err != nil {
		return e, fmt.Errorf("decode audit event %d: %w", s.ID, err)
	}
	return e, nil
}

// Record returns the record that adds s to [Image.WaitingEvents].
func (s StoredEvent) Record() *wire.AuditEventRecord {
	return &wire.AuditEventRecord{MirrorName: s.Mirror, EventID: s.ID, Event: &s.JSON}
}

// ReleaseEventsRecord returns the record that drops a mirror's waiting events up to and including an ID.
func ReleaseEventsRecord(mirror string, through int64) *wire.AuditEventRecord {
	return &wire.AuditEventRecord{MirrorName: mirror, EventID: through}
}

// WaitingEvents returns the audit events of all mirrors that __mirror_state may still lack, oldest first.
func (i *Image) WaitingEvents() []StoredEvent { return i.events }

func (b *builder) setAuditEvent(r *wire.AuditEventRecord) {
	if !b.copiedEvents {
		b.img.events = slices.Clone(b.img.events)
		b.copiedEvents = true
	}
	if r.Event != nil {
		b.img.events = append(b.img.events, StoredEvent{Mirror: r.MirrorName, ID: r.EventID, JSON: *r.Event})
		return
	}
	isReleased := func(e StoredEvent) bool { return e.Mirror == r.MirrorName && e.ID <= r.EventID }
	b.img.events = nilIfEmpty(slices.DeleteFunc(b.img.events, isReleased))
}
