package history

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"kagami/actors/coordinator"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
	"kagami/persistence/metadata/changes"
)

// trail collects a mirror's audit events, which can be in __mirror_state, in the metadata or in both.
type trail struct {
	mirror   string
	unread   []*messages.AuditEvent
	seen     map[identity]bool
	reported map[report]bool
	attempts map[string]int      // how often a feed has begun to save records of each topic
	mirrors  map[string]struct{} // the names of all mirrors that have appeared
	// oldestCopy is the Unix time in milliseconds of the oldest event in __mirror_state. Nothing newer has expired.
	oldestCopy int64

	image *metadata.Image // the metadata replayed so far
	// replayed is the metadata offset below which batches have been added. Another node's snapshot may be older.
	replayed int64
}

// identity is the same for all copies of an event. An ID alone is not enough, because a rebuilt cluster may use it
// again.
type identity struct {
	id, atMillis int64
	key          string
	part         int
}

func newTrail(mirror string) *trail {
	return &trail{
		mirror: mirror, seen: map[identity]bool{}, reported: map[report]bool{}, attempts: map[string]int{},
		mirrors: map[string]struct{}{}, oldestCopy: math.MaxInt64,
	}
}

// add returns the event, or nil if it belongs to another mirror. storedAt dates one that cannot be decoded.
func (t *trail) add(stored metadata.StoredEvent, storedAt int64) *messages.AuditEvent {
	t.mirrors[stored.Mirror] = struct{}{}
	if stored.Mirror != t.mirror {
		return nil
	}
	e, err := stored.Decode()
	id := identity{id: e.ID, atMillis: e.AtMillis}
	if err != nil {
		e.AtMillis = storedAt
		e.Changes = []messages.AuditChange{{Kind: KindDamaged, Error: err.Error()}}
	} else if e.Key != "" {
		id = identity{key: e.Key, part: e.Part}
	}
	if !t.seen[id] && t.dropRepeats(&e) {
		t.unread = append(t.unread, &e)
	}
	t.seen[id] = true
	return &e
}

// addStateBatch adds the events in a batch of __mirror_state. It leaves damaged records to the replay of the states.
func (t *trail) addStateBatch(b []byte) error {
	for record, err := range batch.Records(b) {
		if err != nil {
			return err
		}
		if kind, _ := wire.MirrorStateType(record.Key); kind != wire.RecordTypeAuditEvent {
			continue
		}
		r, err := coordinator.DecodeStateRecord(record)
		if err != nil {
			continue
		}
		if e := t.add(metadata.StoredEvent{Mirror: r.Mirror, ID: r.At, JSON: r.Event}, record.Timestamp); e != nil {
			t.oldestCopy = min(t.oldestCopy, e.AtMillis)
		}
	}
	return nil
}

// addSnapshot makes the replay of the metadata continue from an image.
func (t *trail) addSnapshot(image *metadata.Image) {
	t.image = image
	for _, m := range image.Mirrors() {
		t.mirrors[m.Name] = struct{}{}
	}
	for _, e := range image.WaitingEvents() {
		t.add(e, 0)
	}
}

// addMetadataBatch adds the events in a batch of the metadata log, and the changes that are in none of them. Those are
// the routine ones, or all of them if an earlier build has written the batch.
func (t *trail) addMetadataBatch(h batch.Header, b []byte) error {
	step, err := t.image.Replay(b)
	if err != nil {
		return err
	}
	t.image = step.Delta.New
	if step.Stale || h.BaseOffset < t.replayed {
		return nil
	}
	t.replayed = h.LastOffset() + 1
	for name := range step.Delta.Mirrors {
		t.mirrors[name] = struct{}{}
	}
	isRecorded := false
	for _, record := range step.Records {
		if r, ok := record.(*wire.AuditEventRecord); ok && r.Event != nil {
			t.add(metadata.StoredEvent{Mirror: r.MirrorName, ID: r.EventID, JSON: *r.Event}, h.MaxTimestamp)
			isRecorded = isRecorded || r.MirrorName == t.mirror
		}
	}
	changed := changes.Of(step)
	rest := changed.Routine(t.mirror)
	if !isRecorded {
		rest = append(changed.Describe(t.mirror), rest...)
	}
	if len(rest) > 0 {
		t.unread = append(t.unread, &messages.AuditEvent{
			Mirror: t.mirror, ID: h.BaseOffset, AtMillis: h.MaxTimestamp, By: step.Requester, Changes: rest,
		})
	}
	return nil
}

// sort puts the unread events into the order of the metadata log.
func (t *trail) sort() {
	slices.SortStableFunc(t.unread, func(a, b *messages.AuditEvent) int { return cmp.Compare(a.ID, b.ID) })
}

// expand returns an event for each change of a, after one for its command if it is one.
func expand(a *messages.AuditEvent) (out []Event) {
	template := newEvent("", LogMetadata, a.Mirror, a.AtMillis, a.ID)
	template.By = a.By
	template.origin = a
	if a.Action != "" && a.Part == 0 {
		e := template
		e.Kind = KindCommand
		e.Command = commandOf(a)
		out = append(out, e)
	}
	for _, c := range a.Changes {
		e := template
		e.change = c
		e.Kind = c.Kind
		e.Topic = c.Topic
		e.From = c.From
		e.To = c.To
		e.Detail = c.Detail
		e.Error = c.Error
		e.Configs = c.Configs
		if c.Partition != nil {
			e.Partition = *c.Partition
		}
		if c.Removed != nil {
			e.Removed = c.Removed
			e.Topic = c.Removed.Topic
			e.Partition = c.Removed.Partition
			e.Detail = describeGroup([]messages.RemovedRecords{*c.Removed}).Text
			if c.Removed.IsEmpty() {
				e.Detail = "the log was empty"
			}
		}
		if c.LeaderEpoch != nil {
			e.LeaderEpoch = *c.LeaderEpoch
		}
		out = append(out, e)
	}
	if a.Omitted > 0 {
		e := template
		e.Kind = KindOmitted
		e.Detail = fmt.Sprintf("%d of the changes, for lack of room", a.Omitted)
		out = append(out, e)
	}
	return out
}
