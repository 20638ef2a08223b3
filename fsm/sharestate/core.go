// Package sharestate is the state machine of the share coordinator (KIP-932). It uses no clock,
// network, goroutine or logger.
//
// Start with [Core.Handle]. A [Core] holds the state of one __share_group_state partition and
// returns [Effects]. Changes are applied at once, but responses wait until they are stored. If a
// write fails, the owner must discard the Core and replay the log. Callers are responsible for checking
// that offsets are within the topic's log.
package sharestate

import (
	"fmt"
	"maps"
	"math"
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

// Core holds the share-partition states of one __share_group_state partition. It is not safe for
// concurrent use.
type Core struct {
	epoch       int32
	states      map[groups.ShareKey]groups.ShareState
	lastWriteID int64
	// inFlight holds, for each write that is not stored yet, the responses that wait for it.
	inFlight map[int64][]Reply
}

// New returns an empty Core. epoch is the coordinator's leader epoch, which is recorded in every
// state.
func New(epoch int32) *Core {
	return &Core{epoch: epoch, states: map[groups.ShareKey]groups.ShareState{}, inFlight: map[int64][]Reply{}}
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

// Handle processes a request. If the request both changes and reads states, it reads the changed ones.
func (c *Core) Handle(now int64, t Ticket, r groups.ShareStates) Effects {
	for _, u := range r.Update {
		if stored, ok := c.states[u.Key]; !ok || stored.Version() != u.Previous {
			err := fmt.Errorf("%w: the state of share-partition %s has changed", messages.ErrFencedLeaderEpoch, u.Key)
			return Effects{Replies: []Reply{{Ticket: t, Response: &groups.ShareStatesResponse{Err: err}}}}
		}
	}
	var records []groups.ShareRecord
	for _, u := range r.Update {
		records = append(records, c.write(now, u.Key, u.Start, u.Ranges, false))
	}
	for _, k := range r.Create {
		if _, ok := c.states[k]; !ok {
			records = append(records, c.write(now, k, messages.NoOffset, nil, true))
		}
	}
	records = append(records, c.clamp(now, r.Clamp)...)
	for _, s := range r.Set {
		if stored, ok := c.states[s.Key]; !ok || stored.Start != s.Start || len(stored.Ranges) > 0 {
			records = append(records, c.write(now, s.Key, s.Start, nil, true))
		}
	}
	for _, k := range r.Forget {
		if _, ok := c.states[k]; ok {
			delete(c.states, k)
			records = append(records, groups.ShareRecord{Key: k})
		}
	}
	effects := c.emitWrite(records)
	reply := Reply{Ticket: t, Response: c.readStates(r.Get)}
	if waiting, ok := c.inFlight[c.lastWriteID]; ok {
		c.inFlight[c.lastWriteID] = append(waiting, reply)
	} else {
		effects.Replies = []Reply{reply}
	}
	return effects
}

// write applies a new state and returns its record. reset is false for the progress of consumers.
func (c *Core) write(
	now int64, key groups.ShareKey, start int64, ranges []groups.ShareRange, reset bool,
) groups.ShareRecord {
	state := groups.ShareState{
		LeaderEpoch:   c.epoch,
		Start:         start,
		Ranges:        ranges,
		CreatedMillis: now,
		WrittenMillis: now,
	}
	state.Complete = int32(min(groups.CountComplete(ranges), math.MaxInt32))
	if previous, ok := c.states[key]; ok {
		state.SnapshotEpoch = previous.SnapshotEpoch + 1
		state.StateEpoch = previous.StateEpoch
		state.CreatedMillis = previous.CreatedMillis
		if reset {
			state.StateEpoch++
		}
	}
	c.states[key] = state
	return groups.ShareRecord{Key: key, State: &state}
}

// clamp makes every group deliver the records of one partition from limit.Start on, after the partition
// was truncated there. It also rewrites the states that are below that offset, which rejects the updates
// that are still in flight for the truncated records.
func (c *Core) clamp(now int64, limit *groups.ShareSet) (records []groups.ShareRecord) {
	if limit == nil {
		return nil
	}
	for k, s := range c.states {
		if k.Topic != limit.Key.Topic || k.Partition != limit.Key.Partition {
			continue
		}
		var kept []groups.ShareRange
		for _, r := range s.Ranges {
			r.Last = min(r.Last, limit.Start-1)
			if r.First <= r.Last {
				kept = append(kept, r)
			}
		}
		records = append(records, c.write(now, k, min(s.Start, limit.Start), kept, true))
	}
	slices.SortFunc(records, func(a, b groups.ShareRecord) int { return compareKeys(a.Key, b.Key) })
	return records
}

// emitWrite returns the effect that stores records, which have already been applied.
func (c *Core) emitWrite(records []groups.ShareRecord) Effects {
	if len(records) == 0 {
		return Effects{}
	}
	c.lastWriteID++
	c.inFlight[c.lastWriteID] = nil
	return Effects{Writes: []Write{{ID: c.lastWriteID, Records: records}}}
}

// Stored reports that the write with the given ID is durable. Writes must be stored in order.
func (c *Core) Stored(id int64) Effects {
	replies := c.inFlight[id]
	delete(c.inFlight, id)
	return Effects{Replies: replies}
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
			delete(c.states, k)
			records = append(records, groups.ShareRecord{Key: k})
		}
	}
	slices.SortFunc(records, func(a, b groups.ShareRecord) int { return compareKeys(a.Key, b.Key) })
	return c.emitWrite(records)
}

func compareKeys(a, b groups.ShareKey) int { return strings.Compare(a.String(), b.String()) }

// States returns a copy of all stored states.
func (c *Core) States() map[groups.ShareKey]groups.ShareState { return maps.Clone(c.states) }
