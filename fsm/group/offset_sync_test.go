package group

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/groups"
	"kagami/test/sample"
)

func anyTopic(string) error { return nil }

func offsetSyncRequest(topic string, previous, offset int64) groups.Follow {
	return groups.Follow{Group: "g", Check: anyTopic, Positions: []groups.FollowPosition{{
		Position: groups.Position{Topic: topic, Offset: offset, LeaderEpoch: 3, Metadata: "m"}, Expected: previous,
	}}}
}

func (f *fixture) syncOffsets(r groups.Follow) error {
	f.t.Helper()
	a := responseTo[*groups.Committed](f, f.send(r))
	if a.Err != nil {
		return a.Err
	}
	return a.Positions[0]
}

func TestOffsetSyncComparesAndSets(t *testing.T) {
	w := newFixture(t)
	require.Equal(t, &groups.LookupOffsetsResponse{},
		responseTo[*groups.LookupOffsetsResponse](w,
			w.send(groups.LookupOffsets{Group: "g", Topics: map[string]struct{}{"t": {}}})))
	require.NoError(t, w.syncOffsets(offsetSyncRequest("t", messages.NoOffset, 0)), "offset 0 is a valid offset")
	require.ErrorIs(t, w.syncOffsets(offsetSyncRequest("t", messages.NoOffset, 5)), messages.ErrSettingsChanged)
	require.NoError(t, w.syncOffsets(offsetSyncRequest("t", 0, 50)))
	require.NoError(t, w.syncOffsets(offsetSyncRequest("t", 50, 40)), "the offset may move backwards with the source")
	looked := responseTo[*groups.LookupOffsetsResponse](w,
		w.send(groups.LookupOffsets{Group: "g", Topics: map[string]struct{}{"t": {}}}))
	require.Equal(t, "Empty", looked.State)
	require.Equal(t, []groups.Position{{
		Topic: "t", Offset: 40, LeaderEpoch: 3, Metadata: "m", Mirrored: true, CommitMillis: w.now,
	}}, looked.Positions)
	require.Empty(t, responseTo[*groups.LookupOffsetsResponse](w,
		w.send(groups.LookupOffsets{Group: "g", Topics: map[string]struct{}{"u": {}}})).Positions)

	r := offsetSyncRequest("t", 40, 60)
	r.Check = func(string) error { return messages.ErrSettingsChanged }
	require.ErrorIs(t, w.syncOffsets(r), messages.ErrSettingsChanged)
	long := offsetSyncRequest("t", 40, 60)
	long.Positions[0].Metadata = "longer than is kept"
	require.NoError(t, w.syncOffsets(long), "oversized metadata does not block the sync")
	require.Empty(t, responseTo[*groups.Fetched](w, w.send(groups.Fetch{Group: "g", All: true})).Positions[0].Metadata)
	w.replay()
	require.Equal(t, int64(60), w.offset("t"))
}

func TestOffsetSyncKeepsLocalProgress(t *testing.T) {
	w := newFixture(t)
	require.NoError(t, w.syncOffsets(offsetSyncRequest("t", messages.NoOffset, 50)))
	m := w.createStableGroup(1)[0]
	require.ErrorIs(t, w.syncOffsets(offsetSyncRequest("t", 50, 40)), messages.ErrNonEmptyGroup)
	require.NoError(t, w.commit(senderOf(m), "t", 120))
	w.send(groups.Leave{Group: "g", Members: []groups.LeavingMember{{Member: m.Member}}})
	require.ErrorIs(t, w.syncOffsets(offsetSyncRequest("t", 50, 40)), messages.ErrSettingsChanged)
	require.Equal(t, int64(120), w.offset("t"))
}

func TestOffsetSyncWaitsForCommitsInFlight(t *testing.T) {
	w := newFixture(t)
	require.NoError(t, w.syncOffsets(offsetSyncRequest("t", messages.NoOffset, 50)))
	w.deferWrites = true
	commit := w.send(commitRequest(nonMember, "t", 70))
	follow := w.send(offsetSyncRequest("t", 50, 40))
	require.NotContains(t, w.responses, follow)
	w.deferWrites = false
	w.storeWrites()
	require.NoError(t, responseTo[*groups.Committed](w, commit).Err)
	require.ErrorIs(t, responseTo[*groups.Committed](w, follow).Positions[0], messages.ErrSettingsChanged)
	require.Equal(t, int64(70), w.offset("t"))
}

// An unchanged offset is rewritten only often enough to keep it from expiring.
func TestOffsetSyncSkipsUnchangedOffsets(t *testing.T) {
	w := newFixture(t)
	require.NoError(t, w.syncOffsets(offsetSyncRequest("t", messages.NoOffset, 50)))
	stored := len(w.log)
	require.NoError(t, w.syncOffsets(offsetSyncRequest("t", 50, 50)))
	require.Len(t, w.log, stored)
	w.advance(retention / 2)
	require.NoError(t, w.syncOffsets(offsetSyncRequest("t", 50, 50)))
	require.Greater(t, len(w.log), stored)
	w.advance(retention * 2 / 3)
	w.applyEffects(w.core.Expire(w.now))
	require.Equal(t, int64(50), w.offset("t"))
}

// Under random commits, joins and crashes, offset sync may replace a committed offset only if that
// offset is unchanged since the mirror read it. It must never change a group that has members.
func TestOffsetSyncNeverOverwritesConcurrentCommits(t *testing.T) {
	for seed := range sample.Count[uint64](200) {
		w := newFixture(t)
		rng := rand.New(rand.NewPCG(seed, 9))
		var observed []int64 // The committed offsets that the simulated offset sync has read so far.
		var member *groups.Joined
		for range 120 {
			w.deferWrites = rng.IntN(3) > 0
			if rng.IntN(2) == 0 {
				w.storeOldest()
			}
			switch rng.IntN(9) {
			case 0, 1:
				observed = append(observed, w.offset("t"))
			case 2, 3:
				if len(observed) == 0 {
					break
				}
				previous := observed[rng.IntN(len(observed))]
				r := offsetSyncRequest("t", previous, rng.Int64N(100))
				r.Positions[0].Metadata = fmt.Sprint("f", previous)
				g := w.core.groups["g"]
				active := g != nil && !g.isEmpty()
				queued := len(w.out)
				w.send(r)
				if active && len(w.out) > queued {
					t.Fatalf("seed %d: offsets were synced into a group with members", seed)
				}
			case 4:
				w.send(commitRequest(nonMember, "t", rng.Int64N(100)))
			case 5:
				w.deferWrites = false
				w.storeWrites()
				if g := w.core.groups["g"]; member == nil && (g == nil || g.isEmpty()) {
					member = w.createStableGroup(1)[0]
				} else if member == nil {
					w.advance(2 * rebalance) // Time out a member whose LeaveGroup was lost in a simulated crash.
				}
			case 6:
				if member != nil {
					w.send(commitRequest(senderOf(member), "t", rng.Int64N(100)))
				}
			case 7:
				if member != nil {
					w.send(groups.Leave{Group: "g", Members: []groups.LeavingMember{{Member: member.Member}}})
					member = nil
				}
			default:
				for _, wr := range w.out[:rng.IntN(len(w.out)+1)] {
					w.log = append(w.log, wr.Records...)
				}
				w.replay()
				if member != nil && !w.hasMember(member) {
					member = nil
				}
			}
		}
		w.deferWrites = false
		w.storeWrites()
		at := messages.NoOffset
		followed := 0
		for i, r := range w.log {
			if r.Kind != groups.KindOffset {
				continue
			}
			if previous, ok := strings.CutPrefix(r.Offset.Metadata, "f"); ok {
				followed++
				if previous != fmt.Sprint(at) {
					t.Fatalf("seed %d: record %d expected offset %s, but %d was committed", seed, i, previous, at)
				}
			}
			at = r.Offset.Offset
		}
		if followed == 0 && seed == 0 {
			t.Fatal("no offset was synced")
		}
	}
}

func (f *fixture) storeOldest() {
	if len(f.out) == 0 {
		return
	}
	next := f.out[0]
	f.out = f.out[1:]
	f.log = append(f.log, next.Records...)
	hold := f.deferWrites
	f.deferWrites = true
	f.applyEffects(f.core.Stored(f.now, next.ID))
	f.deferWrites = hold
}

func (f *fixture) hasMember(m *groups.Joined) bool {
	g := f.core.groups["g"]
	return g != nil && g.members[m.Member] != nil
}

func TestTruncationLowersCommittedOffsets(t *testing.T) {
	commit := func(w *txnFixture, offset int64) { w.send(commitRequest(nonMember, "t", offset)) }
	inFlight := func(w *txnFixture, offset int64) { w.fixture.send(commitRequest(nonMember, "t", offset)) }
	for _, row := range []struct {
		name   string
		before func(*txnFixture)
		want   int64
	}{
		{"below the end", func(w *txnFixture) { commit(w, 5) }, 5},
		{"above the end", func(w *txnFixture) { commit(w, 15) }, 10},
		{"higher commit in flight", func(w *txnFixture) { commit(w, 5); inFlight(w, 15) }, 10},
		{"lower commit in flight", func(w *txnFixture) { commit(w, 15); inFlight(w, 5) }, 5},
		{"transaction above the end", func(w *txnFixture) { commit(w, 5); w.commitTxn(1, 15) }, 5},
		{"transaction below the end", func(w *txnFixture) { commit(w, 5); w.commitTxn(1, 8) }, 8},
		{"only a transaction", func(w *txnFixture) { w.commitTxn(1, 15) }, messages.NoOffset},
	} {
		t.Run(row.name, func(t *testing.T) {
			w := newTxnFixture(t)
			row.before(w)
			require.NoError(t, responseTo[*groups.Committed](w.fixture, w.send(groups.Clamp{Topic: "t", End: 10})).Err)
			w.send(groups.Clamp{Topic: "t", Partition: 1})
			require.NoError(t, w.endTxn(1, true))
			w.core = w.replayedCore()
			got, _ := w.committedOffset()
			require.Equal(t, row.want, got)
		})
	}
}

func TestFailoverMovesOnlyIdleGroupsThatAreCaughtUp(t *testing.T) {
	synced := func(offset int64) func(*txnFixture) {
		return func(w *txnFixture) { w.send(offsetSyncRequest("t", messages.NoOffset, offset)) }
	}
	for _, row := range []struct {
		name          string
		before, since func(*txnFixture) // the stop
		want          int64
	}{
		{"caught up", synced(10), nil, 500},
		{"before a transaction marker", synced(8), nil, 500},
		{"behind", synced(7), nil, 7},
		{"beyond the marker", synced(501), nil, 501},
		{"synced late", nil, synced(10), 500},
		{"committed here before", func(w *txnFixture) { w.send(commitRequest(nonMember, "t", 10)) }, nil, 500},
		{
			"lowered by a rollback", func(w *txnFixture) { w.send(commitRequest(nonMember, "t", 15)) },
			func(w *txnFixture) { w.send(groups.Clamp{Topic: "t", End: 10}) }, 500,
		},
		{"committed here since", nil, func(w *txnFixture) { w.send(commitRequest(nonMember, "t", 10)) }, 10},
		{"commit in flight", synced(10), func(w *txnFixture) { w.fixture.send(commitRequest(nonMember, "t", 3)) }, 3},
		{"open transaction", synced(10), func(w *txnFixture) { w.commitTxn(1, 9) }, 9},
		{"member", synced(10), func(w *txnFixture) { w.send(joinRequest("", "instance", "range")) }, 10},
	} {
		t.Run(row.name, func(t *testing.T) {
			w := newTxnFixture(t)
			if row.before != nil {
				row.before(w)
			}
			w.now++
			if row.since != nil {
				row.since(w)
			}
			skip := groups.SkipMarkers{Ranges: []groups.MarkerRange{
				{TopicPartition: messages.TopicPartition{Topic: "t"}, From: 8, To: 500, StoppedAt: w.now},
				{TopicPartition: messages.TopicPartition{Topic: "t", Partition: 1}, To: 900, StoppedAt: w.now},
			}}
			require.NoError(t, responseTo[*groups.Committed](w.fixture, w.send(skip)).Err)
			require.NoError(t, w.endTxn(1, true))
			w.core = w.replayedCore()
			got, _ := w.committedOffset()
			require.Equal(t, row.want, got)
		})
	}
}

func TestMovedGroupKeepsItsMetadataAndGetsTheEpochOfTheMarker(t *testing.T) {
	w := newFixture(t)
	require.NoError(t, w.syncOffsets(offsetSyncRequest("t", messages.NoOffset, 10)))
	w.send(groups.SkipMarkers{
		Ranges: []groups.MarkerRange{{
			TopicPartition: messages.TopicPartition{Topic: "t"}, From: 10, To: 500, LeaderEpoch: 1004,
		}},
	})
	looked := responseTo[*groups.LookupOffsetsResponse](w,
		w.send(groups.LookupOffsets{Group: "g", Topics: map[string]struct{}{"t": {}}}))
	require.Equal(t, []groups.Position{{
		Topic: "t", Offset: 500, LeaderEpoch: 1004, Metadata: "m", Mirrored: true, CommitMillis: w.now,
	}}, looked.Positions)
}

// After a failover, the source's members keep sending requests with their member epochs.
func TestSourceMembersRejoinMirroredGroup(t *testing.T) {
	w := newConsumerFixture(t, 2)
	require.NoError(t, w.syncOffsets(offsetSyncRequest("t", messages.NoOffset, 50)))
	fetch := groups.Fetch{Group: "g", Member: "a", Epoch: 7, All: true}
	require.Equal(t, int64(50), responseTo[*groups.Fetched](w, w.send(fetch)).Positions[0].Offset)
	require.ErrorIs(t, w.newClient("leaving").sendEpoch(-1).Err, messages.ErrUnknownMember)
	for _, id := range []string{"a", "b"} { // The group is still a classic group when a arrives.
		c := w.newClient(id)
		require.ErrorIs(t, w.commit(groups.Sender{Group: "g", Member: id, Generation: 7}, "t", 90),
			messages.ErrUnknownMember)
		require.ErrorIs(t, c.sendEpoch(7).Err, messages.ErrUnknownMember)
		require.NoError(t, c.join().Err)
		fetch.Member = id
		fetch.Epoch = c.epoch
		require.Equal(t, int64(50), responseTo[*groups.Fetched](w, w.send(fetch)).Positions[0].Offset)
	}
}
