// Package sharestate is the state machine of the share coordinator (KIP-932). It uses no clock,
// network, goroutine or logger.
//
// Start with [Core.Handle]. A [Core] holds the state of one __share_group_state partition and
// returns [Effects]. State changes only in [Core.Apply], after the record is stored. If a write
// fails, the owner must discard the Core and replay the log. Callers are responsible for checking
// that offsets are within the topic's log.
package sharestate

import (
	"maps"
	"slices"
	"strings"

	"kagami/messages"
	"kagami/messages/groups"
)

// Ticket correlates a request with its [Reply].
type Ticket int64

// Reply is the response to the request with the same ticket.
type Reply struct {
	Ticket   Ticket
	Response *groups.ShareStatesResponse
}

// Write holds records to append atomically. The caller appends them to the log and then calls
// [Core.Stored].
type Write struct {
	ID      int64
	Records []groups.ShareRecord
}

// Effects lists the responses to send and the records to append after a call to a [Core] method.
// The caller may send the responses before the appends finish.
type Effects struct {
	Replies []Reply
	Writes  []Write
}

type pendingWrite struct {
	records []groups.ShareRecord
	ticket  Ticket
	get     []groups.ShareKey
}

// Core holds the share-partition states of one __share_group_state partition. It is not safe for
// concurrent use.
type Core struct {
	epoch       int32
	states      map[groups.ShareKey]groups.ShareState
	lastWriteID int64
	inFlight    map[int64]pendingWrite
}

// New returns an empty Core. epoch is the coordinator's leader epoch, which is recorded in every
// state.
func New(epoch int32) *Core {
	return &Core{epoch: epoch, states: map[groups.ShareKey]groups.ShareState{}, inFlight: map[int64]pendingWrite{}}
}

// Len returns the number of share-partition states.
func (c *Core) Len() int { return len(c.states) }

// Apply updates the state with a stored record.
func (c *Core) Apply(r groups.ShareRecord) {
	if r.State == nil {
		delete(c.states, r.Key)
		return
	}
	c.states[r.Key] = *r.State
}

// Handle processes a request. If the request both changes and reads states, the reads are served
// after the changes are stored.
func (c *Core) Handle(now int64, t Ticket, r groups.ShareStates) Effects {
	var records []groups.ShareRecord
	for _, s := range slices.Concat(r.Set, c.clampStartOffsets(r.Clamp)) {
		previous, ok := c.states[s.Key]
		if ok && previous.Start == s.Start {
			continue
		}
		state := groups.ShareState{LeaderEpoch: c.epoch, Start: s.Start, Complete: 0, CreatedMillis: now, WrittenMillis: now}
		if ok {
			state.SnapshotEpoch, state.StateEpoch, state.CreatedMillis = previous.SnapshotEpoch+1, previous.StateEpoch+1, previous.CreatedMillis
		}
		records = append(records, groups.ShareRecord{Key: s.Key, State: &state})
	}
	for _, k := range r.Forget {
		if _, ok := c.states[k]; ok {
			records = append(records, groups.ShareRecord{Key: k})
		}
	}
	if len(records) == 0 {
		return Effects{Replies: []Reply{{Ticket: t, Response: c.readStates(r.Get)}}}
	}
	return c.emitWrite(pendingWrite{records: records, ticket: t, get: r.Get})
}

// clampStartOffsets returns the updates that lower every group's start offset on one partition to
// at most limit.Start.
func (c *Core) clampStartOffsets(limit *groups.ShareSet) (out []groups.ShareSet) {
	if limit == nil {
		return nil
	}
	for k, s := range c.states {
		if k.Topic == limit.Key.Topic && k.Partition == limit.Key.Partition && s.Start > limit.Start {
			out = append(out, groups.ShareSet{Key: k, Start: limit.Start})
		}
	}
	slices.SortFunc(out, func(a, b groups.ShareSet) int { return compareKeys(a.Key, b.Key) })
	return out
}

func (c *Core) emitWrite(o pendingWrite) Effects {
	c.lastWriteID++
	c.inFlight[c.lastWriteID] = o
	return Effects{Writes: []Write{{ID: c.lastWriteID, Records: o.records}}}
}

// Stored reports that the write with the given ID is durable.
func (c *Core) Stored(id int64) Effects {
	o, ok := c.inFlight[id]
	if !ok {
		return Effects{}
	}
	delete(c.inFlight, id)
	for _, r := range o.records {
		c.Apply(r)
	}
	if o.ticket == 0 {
		return Effects{}
	}
	return Effects{Replies: []Reply{{Ticket: o.ticket, Response: c.readStates(o.get)}}}
}

func (c *Core) readStates(keys []groups.ShareKey) *groups.ShareStatesResponse {
	out := &groups.ShareStatesResponse{States: make([]groups.ShareState, len(keys))}
	for i, k := range keys {
		s, ok := c.states[k]
		if !ok {
			s = groups.ShareState{Start: messages.NoOffset, LeaderEpoch: messages.NoEpoch, Complete: -1}
		}
		out.States[i] = s
	}
	return out
}

// TopicsGone emits tombstones for the states of deleted topics.
func (c *Core) TopicsGone(exists func(messages.TopicID) bool) Effects {
	var records []groups.ShareRecord
	for k := range c.states {
		if !exists(k.Topic) {
			records = append(records, groups.ShareRecord{Key: k})
		}
	}
	if len(records) == 0 {
		return Effects{}
	}
	slices.SortFunc(records, func(a, b groups.ShareRecord) int { return compareKeys(a.Key, b.Key) })
	return c.emitWrite(pendingWrite{records: records})
}

func compareKeys(a, b groups.ShareKey) int { return strings.Compare(a.String(), b.String()) }

// States returns a copy of all stored states.
func (c *Core) States() map[groups.ShareKey]groups.ShareState { return maps.Clone(c.states) }
