package group

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/groups"
	"kagami/messages/txns"
	"kagami/test/sample"
)

// txnFixture keeps each Write, not only its records, so that a replay also sees the transactional
// producers and their markers.
type txnFixture struct {
	*fixture
	writes []Write
}

func newTxnFixture(t *testing.T) *txnFixture {
	t.Helper()
	w := &txnFixture{fixture: newFixture(t)}
	w.deferWrites = true
	return w
}

func (f *txnFixture) storeTxnWrites() {
	for len(f.out) > 0 {
		next := f.out[0]
		f.out = f.out[1:]
		f.writes = append(f.writes, next)
		f.applyEffects(f.core.Stored(f.now, next.ID))
	}
}

func (f *txnFixture) send(req groups.Request) Ticket {
	t := f.fixture.send(req)
	f.storeTxnWrites()
	return t
}

func (f *txnFixture) replayedCore() *Core {
	c := New(testConfig())
	for _, wr := range f.writes {
		if wr.Marker != nil {
			c.ApplyMarker(wr.Marker.ID, wr.Marker.Commit)
		}
		for _, r := range wr.Records {
			if wr.Txn != nil {
				c.ApplyTxn(wr.Txn.ID, r)
			} else {
				c.ApplyLoaded(r)
			}
		}
	}
	return c
}

func (f *txnFixture) commitTxn(producer int64, offset int64) Ticket {
	c := commitRequest(nonMember, "t", offset)
	c.Txn = &txns.Producer{ID: producer, Epoch: 1}
	return f.send(c)
}

func (f *txnFixture) endTxn(producer int64, commit bool) error {
	return responseTo[*groups.Done](f.fixture,
		f.send(groups.EndTxn{Marker: txns.Marker{Producer: txns.Producer{ID: producer, Epoch: 2}, Commit: commit}})).Err
}

// committedOffset returns the committed offset, and true unless an open transaction has a pending
// offset for the partition.
func (f *txnFixture) committedOffset() (int64, bool) {
	f.t.Helper()
	fetch := func(stable bool) groups.Position {
		return responseTo[*groups.Fetched](f.fixture, f.send(groups.Fetch{
			Group: "g", Epoch: -1, RequireStable: stable,
			Topics: []groups.Partitions{{Topic: "t", Partitions: []int32{0}}},
		})).Positions[0]
	}
	return fetch(false).Offset, fetch(true).Err == nil
}

// Transactional offsets take effect only when the COMMIT marker is written. A non-transactional
// commit or a group deletion before the marker overrides them.
func TestTxnOffsetsStayPendingUntilMarker(t *testing.T) {
	for _, row := range []struct {
		name    string
		between func(w *txnFixture)
		commit  bool
		want    int64
	}{
		{"committed", func(*txnFixture) {}, true, 9},
		{"aborted", func(*txnFixture) {}, false, 5},
		{"overtaken", func(w *txnFixture) { w.send(commitRequest(nonMember, "t", 7)) }, true, 7},
		{"twice", func(w *txnFixture) { w.commitTxn(1, 10) }, true, 10},
		{"another transaction ends first", func(w *txnFixture) {
			w.commitTxn(2, 8)
			require.NoError(w.t, w.endTxn(2, true))
		}, true, 9},
		{"deleted", func(w *txnFixture) {
			require.NoError(w.t, responseTo[*groups.Done](w.fixture, w.send(groups.Delete{Group: "g"})).Err)
		}, true, -1},
		{"expired", func(w *txnFixture) {
			w.now += 2 * retention
			w.applyEffects(w.core.Expire(w.now))
			w.storeTxnWrites()
		}, true, 9},
	} {
		t.Run(row.name, func(t *testing.T) {
			w := newTxnFixture(t)
			w.send(commitRequest(nonMember, "t", 5))
			require.NoError(t, responseTo[*groups.Committed](w.fixture, w.commitTxn(1, 9)).Err)
			at, stable := w.committedOffset()
			require.Equal(t, int64(5), at)
			require.False(t, stable)
			row.between(w)
			require.NoError(t, w.endTxn(1, row.commit))
			at, stable = w.committedOffset()
			require.Equal(t, row.want, at)
			require.True(t, stable)
		})
	}
}

// While a producer's transaction marker is being written, further transactional commits and markers
// of that producer are rejected.
func TestTxnOffsetsAreRejectedDuringMarkerWrite(t *testing.T) {
	w := newTxnFixture(t)
	w.commitTxn(1, 9)
	end := groups.EndTxn{Marker: txns.Marker{Producer: txns.Producer{ID: 1, Epoch: 2}, Commit: true}}
	first := w.fixture.send(end)
	require.NotContains(t, w.responses, first)
	require.ErrorIs(t, responseTo[*groups.Done](w.fixture, w.fixture.send(end)).Err, messages.ErrCoordinatorLoading)
	late := commitRequest(nonMember, "t", 11)
	late.Txn = &txns.Producer{ID: 1, Epoch: 1}
	require.ErrorIs(t, responseTo[*groups.Committed](w.fixture, w.fixture.send(late)).Err,
		messages.ErrCoordinatorLoading)
	w.storeTxnWrites()
	require.NoError(t, responseTo[*groups.Done](w.fixture, first).Err)
	require.NoError(t, responseTo[*groups.Committed](w.fixture, w.commitTxn(1, 12)).Err)
}

// After any sequence of commits, markers and deletions, replaying the log must produce the same
// offsets as those in memory.
func TestReplayReproducesTxnOffsets(t *testing.T) {
	for seed := range sample.Count[uint64](200) {
		r := rand.New(rand.NewPCG(seed, 3))
		w := newTxnFixture(t)
		for step := range 40 {
			producer := int64(r.IntN(3))
			switch r.IntN(8) {
			case 0:
				w.send(commitRequest(nonMember, "t", int64(step)))
			case 1:
				w.send(groups.Delete{Group: "g"})
			case 2:
				w.send(groups.DeleteOffsets{
					Group: "g", Topics: []groups.Partitions{{Topic: "t", Partitions: []int32{0}}},
				})
			case 3, 4:
				require.NoError(t, w.endTxn(producer, r.IntN(2) == 0))
			default:
				w.commitTxn(producer, int64(step))
			}
			again := w.replayedCore()
			g := w.core.groups["g"]
			o := again.groups["g"]
			require.Equal(t, g == nil, o == nil, "seed %d step %d", seed, step)
			if g != nil {
				require.Equal(t, o.offsets, g.offsets, "seed %d step %d", seed, step)
				require.Equal(t, len(o.txns), len(g.txns), "seed %d step %d", seed, step)
			}
		}
	}
}

func TestPendingProducersIncludesOffsetsThatAreBeingStored(t *testing.T) {
	f := newTxnFixture(t)
	producer := txns.Producer{ID: 7}
	f.fixture.send(groups.Commit{
		Sender: groups.Sender{Group: "g", Generation: -1}, RetentionMillis: -1, Txn: &producer,
		Positions: []groups.Position{{Topic: "t", Offset: 1}},
	})
	require.Equal(t, []int64{7}, f.core.PendingProducers([]string{"t"}))
	f.storeTxnWrites()
	require.Equal(t, []int64{7}, f.core.PendingProducers([]string{"t"}))
	require.Empty(t, f.core.PendingProducers([]string{"other"}))
	f.send(groups.EndTxn{Marker: txns.Marker{Producer: producer, Commit: true}})
	require.Empty(t, f.core.PendingProducers([]string{"t"}))
}
