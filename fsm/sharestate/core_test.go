package sharestate

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/groups"
)

func keyOf(topic byte, partition int32) groups.ShareKey {
	return groups.ShareKey{Group: "g", Topic: messages.TopicID{topic}, Partition: partition}
}

func TestStatesAreStoredReplayedAndDeleted(t *testing.T) {
	c := New(3)
	var log []groups.ShareRecord
	do := func(now int64, r groups.ShareStates) *groups.ShareStatesResponse {
		t.Helper()
		e := c.Handle(now, 1, r)
		for _, w := range e.Writes {
			require.Empty(t, e.Replies, "the response must wait for the write")
			log = append(log, w.Records...)
			e = c.Stored(w.ID)
		}
		require.Len(t, e.Replies, 1)
		return e.Replies[0].Response
	}
	none := do(1, groups.ShareStates{Get: []groups.ShareKey{keyOf(1, 0)}})
	require.Equal(t, messages.NoOffset, none.States[0].Start)
	set := do(10, groups.ShareStates{
		Set: []groups.ShareSet{{Key: keyOf(1, 0), Start: 0}, {Key: keyOf(2, 5), Start: 9}},
		Get: []groups.ShareKey{keyOf(1, 0), keyOf(2, 5)},
	})
	require.Equal(t, groups.ShareState{LeaderEpoch: 3, CreatedMillis: 10, WrittenMillis: 10}, set.States[0],
		"offset 0 is a valid state")
	do(20, groups.ShareStates{Set: []groups.ShareSet{{Key: keyOf(1, 0), Start: 0}}})
	require.Len(t, log, 2, "an unchanged state is not stored again")
	again := do(30, groups.ShareStates{
		Set: []groups.ShareSet{{Key: keyOf(2, 5), Start: 4}}, Get: []groups.ShareKey{keyOf(2, 5)},
	})
	require.Equal(t, groups.ShareState{
		SnapshotEpoch: 1, StateEpoch: 1, LeaderEpoch: 3, Start: 4, CreatedMillis: 10, WrittenMillis: 30,
	}, again.States[0])
	do(40, groups.ShareStates{Forget: []groups.ShareKey{keyOf(1, 0), keyOf(7, 7)}})

	replayed := New(4)
	for _, r := range log {
		replayed.Apply(r)
	}
	require.Equal(t, c.States(), replayed.States())
	require.Equal(t, 1, replayed.Len())
	e := replayed.TopicsGone(func(messages.TopicID) bool { return false })
	require.Equal(t, []groups.ShareRecord{{Key: keyOf(2, 5)}}, e.Writes[0].Records)
	require.Empty(t, replayed.Stored(e.Writes[0].ID).Replies)
	require.Zero(t, replayed.Len())
	require.Empty(t, replayed.TopicsGone(func(messages.TopicID) bool { return false }).Writes)
}

func TestProgressIsFencedByResetsThatAreStillInFlight(t *testing.T) {
	c := New(3)
	key := keyOf(1, 0)
	c.Stored(c.Handle(10, 1, groups.ShareStates{Create: []groups.ShareKey{key}}).Writes[0].ID)
	update := groups.ShareUpdate{
		Key: key, Previous: c.States()[key].Version(), Start: 5,
		Ranges: []groups.ShareRange{{First: 5, Last: 5}, {First: 6, Last: 20, Complete: true}},
	}
	progress := c.Handle(20, 2, groups.ShareStates{Update: []groups.ShareUpdate{update}})
	require.Empty(t, progress.Replies)
	update.Previous = c.States()[key].Version()

	// The log is truncated inside the acknowledged range, so new records there must be delivered.
	clamp := c.Handle(30, 3, groups.ShareStates{
		Clamp: &groups.ShareSet{Key: key, Start: 10}, Get: []groups.ShareKey{key},
	})
	late := c.Handle(40, 4, groups.ShareStates{Update: []groups.ShareUpdate{update}})
	require.ErrorIs(t, late.Replies[0].Response.Err, messages.ErrFencedLeaderEpoch)
	require.Len(t, c.Stored(progress.Writes[0].ID).Replies, 1)
	state := c.Stored(clamp.Writes[0].ID).Replies[0].Response.States[0]
	require.EqualValues(t, 5, state.Start)
	require.Equal(t, []groups.ShareRange{{First: 5, Last: 5}, {First: 6, Last: 9, Complete: true}}, state.Ranges)

	update.Previous = state.Version()
	c.Handle(50, 5, groups.ShareStates{Clamp: &groups.ShareSet{Key: key, Start: 10}})
	late = c.Handle(60, 6, groups.ShareStates{Update: []groups.ShareUpdate{update}})
	require.ErrorIs(t, late.Replies[0].Response.Err, messages.ErrFencedLeaderEpoch,
		"a truncation fences updates even if it lowers nothing")
}
