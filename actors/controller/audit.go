package controller

// The controller writes a command's audit events into the batch that has its changes. See docs/design/audit.md.

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"

	"kagami/messages"
	"kagami/persistence/metadata"
	"kagami/persistence/metadata/changes"
)

// These limit the size of audit events. None of them makes a command fail that changes a mirror.
const (
	// eventBytesMax is the size from which further changes go into another event.
	eventBytesMax = 64 << 10
	// commandEventBytesMax limits the changes of one command, which must fit into a bus message with its records.
	commandEventBytesMax = 2 << 20
	// Once waitingBytesMax wait for their copy, only commands are recorded, without their changes. That ends at twice
	// the size.
	waitingBytesMax = 16 << 20

	textBytesMax     = 16 << 10
	clientIDBytesMax = 256
)

// auditRecords returns the records that follow those of a decision, whose effect is delta.
func auditRecords(cmd messages.Command, d decision, delta metadata.Delta, env environment) []metadata.Record {
	batch := changes.Of(metadata.Step{Change: metadata.Change{Records: d.records, Requester: env.who}, Delta: delta})
	mirrors := batch.Mirrors()
	slices.Sort(mirrors)
	waiting := waitingBytes(delta.Old)
	w := eventWriter{first: delta.New.Offset() + 1, room: min(commandEventBytesMax, waitingBytesMax-waiting)}
	for _, mirror := range slices.Compact(mirrors) {
		e := messages.AuditEvent{Mirror: mirror, AtMillis: env.nowMillis, By: env.who}
		e.Changes = batch.Describe(mirror)
		if len(e.Changes) == 0 {
			continue
		}
		if env.who.IsOperator() {
			describeCommand(&e, cmd, delta.New)
			e.Refused += countRefused(d.outcome)
		}
		if waiting < waitingBytesMax || (e.Action != "" && waiting < 2*waitingBytesMax) {
			w.add(e)
		}
	}
	return w.records
}

func countRefused(o messages.Outcome) (n int) {
	for _, item := range o.Items {
		if item.Err != nil {
			n++
		}
	}
	return n
}

func waitingBytes(image *metadata.Image) (total int) {
	for _, e := range image.WaitingEvents() {
		total += len(e.JSON)
	}
	return total
}

// eventWriter turns events into consecutive records.
type eventWriter struct {
	first   int64 // the offset of the first record
	room    int   // bytes that are left for changes
	records []metadata.Record
}

// add splits an event that is too large for one record, and counts the changes for which there is no room.
func (w *eventWriter) add(e messages.AuditEvent) {
	all := e.Changes
	e.Changes = nil
	e.By.ClientID = messages.Shorten(e.By.ClientID, clientIDBytesMax)
	if w.room <= 0 && e.By.Invocation != nil { // one request can change every mirror
		e.By.Invocation = &messages.Invocation{ID: e.By.Invocation.ID, Command: e.By.Invocation.Command}
	}
	size := 0
	for i, c := range all {
		if w.room <= 0 {
			e.Omitted = len(all) - i
			break
		}
		if size >= eventBytesMax {
			w.write(e)
			e.Changes = nil
			e.Refused = 0
			e.Part++
			size = 0
		}
		c.Detail = messages.Shorten(c.Detail, textBytesMax)
		c.Error = messages.Shorten(c.Error, textBytesMax)
		encoded, _ := json.Marshal(c) // it has no value that JSON cannot represent
		size += len(encoded)
		e.Changes = append(e.Changes, c)
	}
	w.write(e)
}

func (w *eventWriter) write(e messages.AuditEvent) {
	e.ID = w.first + int64(len(w.records))
	stored := metadata.EncodeEvent(e)
	w.room -= len(stored.JSON)
	w.records = append(w.records, stored.Record())
}

func recordAuditEvents(out *draft, c messages.RecordAuditEvents, nowMillis int64) error {
	if waitingBytes(out.img) >= waitingBytesMax/2 { // the rest is for the events that cannot be repeated
		return fmt.Errorf("%w: too many audit events wait for their copy to %s",
			messages.ErrCoordinatorNotAvailable, messages.MirrorStateTopic)
	}
	w := eventWriter{first: out.img.Offset() + 1, room: waitingBytesMax / 2}
	for _, e := range c.Events {
		e.Mirror = c.Mirror
		e.AtMillis = cmp.Or(e.AtMillis, nowMillis)
		w.add(e)
	}
	out.addRecords(w.records...)
	return nil
}
