package txn

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/txns"
)

// fixture wraps a Core. It stores writes immediately, but queues transaction markers until
// writeMarkers is called.
type fixture struct {
	t     *testing.T
	c     *Core
	now   int64
	marks []Marking
	ids   int64
	last  txns.Response
}

func newFixture(t *testing.T, states ...txns.Record) *fixture {
	t.Helper()
	d := &fixture{t: t, c: New(Config{TimeoutMax: 1000, Expiration: 5000}, 7), now: 100, ids: 50}
	for _, r := range states {
		d.c.Apply(r)
	}
	d.applyEffects(d.c.Loaded(d.now))
	return d
}

func (f *fixture) applyEffects(e Effects) {
	for _, r := range e.Replies {
		f.last = r.Response
	}
	f.marks = append(f.marks, e.Markers...)
	for _, w := range e.Writes {
		f.applyEffects(f.c.Stored(f.now, w.ID))
	}
	if e.NeedID {
		f.ids++
		f.applyEffects(f.c.Supply(f.now, f.ids))
	}
}

func (f *fixture) writeMarkers() {
	for _, m := range f.marks {
		f.applyEffects(f.c.Marked(f.now, m.Txn, m.Number, m.Marker.Partitions...))
	}
	f.marks = nil
}

func (f *fixture) request(req txns.Request) txns.Response {
	f.last = nil
	f.applyEffects(f.c.Handle(f.now, 1, req))
	return f.last
}

func (f *fixture) init(p txns.Producer) *txns.Initialized {
	return f.request(txns.Init{Txn: "x", TimeoutMillis: 1000, Producer: p}).(*txns.Initialized)
}

func stateRecord(status txns.Status, v txns.Version, epoch int16) txns.Record {
	s := &txns.State{
		Producer: txns.Producer{ID: 5, Epoch: epoch}, PreviousID: -1, NextID: -1, TimeoutMillis: 1000, Status: status,
		StartedMillis: 100, UpdatedMillis: 100, Version: v,
	}
	if status == txns.Ongoing || status.Preparing() {
		s.Partitions = []messages.TopicPartition{{Topic: "t", Partition: 1}}
	}
	return txns.Record{ID: "x", State: s}
}

func TestInitProducerIDInEveryState(t *testing.T) {
	const last = math.MaxInt16 - 1 // The highest epoch given to a producer.
	none := txns.None()
	for _, row := range []struct {
		name    string
		status  txns.Status
		epoch   int16
		current txns.Producer
		want    txns.Producer
		err     error
	}{
		{"empty", txns.Empty, 3, none, txns.Producer{ID: 5, Epoch: 4}, nil},
		{"committed", txns.CompleteCommit, 3, none, txns.Producer{ID: 5, Epoch: 4}, nil},
		{"aborted", txns.CompleteAbort, 3, none, txns.Producer{ID: 5, Epoch: 4}, nil},
		{"open", txns.Ongoing, 3, none, none, messages.ErrConcurrentTransactions},
		{"being committed", txns.PrepareCommit, 3, none, none, messages.ErrConcurrentTransactions},
		{"being aborted", txns.PrepareAbort, 3, none, none, messages.ErrConcurrentTransactions},
		{"current producer", txns.Empty, 3, txns.Producer{ID: 5, Epoch: 3}, txns.Producer{ID: 5, Epoch: 4}, nil},
		{"older epoch", txns.Empty, 3, txns.Producer{ID: 5, Epoch: 2}, none, messages.ErrProducerFenced},
		{"another id", txns.Empty, 3, txns.Producer{ID: 6, Epoch: 3}, none, messages.ErrProducerFenced},
		{"exhausted", txns.Empty, last, none, txns.Producer{ID: 51, Epoch: 0}, nil},
		{
			"exhausted, current producer", txns.Empty, last, txns.Producer{ID: 5, Epoch: last},
			txns.Producer{ID: 51, Epoch: 0}, nil,
		},
		{"nearly exhausted", txns.Empty, last - 1, none, txns.Producer{ID: 5, Epoch: last}, nil},
		{"fenced at the last epoch", txns.CompleteAbort, math.MaxInt16, none, txns.Producer{ID: 51, Epoch: 0}, nil},
	} {
		t.Run(row.name, func(t *testing.T) {
			d := newFixture(t, stateRecord(row.status, txns.V2, row.epoch))
			got := d.init(row.current)
			require.ErrorIs(t, got.Err, row.err)
			require.Equal(t, row.want, got.Producer)
		})
	}
	for _, timeout := range []int32{-1, 0, 1001} {
		got := newFixture(t).request(txns.Init{Txn: "x", TimeoutMillis: timeout, Producer: none}).(*txns.Initialized)
		require.ErrorIs(t, got.Err, messages.ErrInvalidTxnTimeout, timeout)
	}
}

func TestRetriedInitProducerIDGetsSameEpoch(t *testing.T) {
	d := newFixture(t, stateRecord(txns.Empty, txns.V2, 3))
	was := txns.Producer{ID: 5, Epoch: 3}
	require.Equal(t, txns.Producer{ID: 5, Epoch: 4}, d.init(was).Producer)
	require.Equal(t, txns.Producer{ID: 5, Epoch: 4}, d.init(was).Producer)
	require.Equal(t, txns.Producer{ID: 5, Epoch: 5}, d.init(txns.None()).Producer)
	require.ErrorIs(t, d.init(was).Err, messages.ErrProducerFenced)
}

func TestEndTxnInEveryState(t *testing.T) {
	type outcome struct {
		err   error
		epoch int16
	}
	fenced := outcome{messages.ErrProducerFenced, -1}
	concurrent := outcome{messages.ErrConcurrentTransactions, -1}
	wrong := outcome{messages.ErrInvalidTxnState, -1}
	for _, row := range []struct {
		name   string
		status txns.Status
		v      txns.Version
		epoch  int16 // The request's epoch. The stored epoch is 3.
		commit outcome
		abort  outcome
	}{
		{"open", txns.Ongoing, txns.V2, 3, outcome{nil, 4}, outcome{nil, 4}},
		{"open, old client", txns.Ongoing, txns.V0, 3, outcome{nil, 3}, outcome{nil, 3}},
		{"open, older epoch", txns.Ongoing, txns.V2, 2, fenced, fenced},
		{"open, newer epoch", txns.Ongoing, txns.V0, 4, fenced, fenced},
		{"empty", txns.Empty, txns.V2, 3, wrong, outcome{nil, 4}},
		{"empty, old client", txns.Empty, txns.V0, 3, wrong, wrong},
		{"committed, again", txns.CompleteCommit, txns.V2, 2, outcome{nil, 3}, wrong},
		{"committed, next", txns.CompleteCommit, txns.V2, 3, wrong, outcome{nil, 4}},
		{"committed, old client", txns.CompleteCommit, txns.V0, 3, outcome{nil, 3}, wrong},
		{"aborted, again", txns.CompleteAbort, txns.V2, 2, wrong, outcome{nil, 3}},
		{"aborted, next", txns.CompleteAbort, txns.V2, 3, wrong, outcome{nil, 4}},
		{"aborted, long ago", txns.CompleteAbort, txns.V2, 1, fenced, fenced},
		{"being committed", txns.PrepareCommit, txns.V2, 2, concurrent, concurrent},
		{"being aborted", txns.PrepareAbort, txns.V0, 3, concurrent, concurrent},
	} {
		for _, commit := range []bool{true, false} {
			want := row.abort
			if commit {
				want = row.commit
			}
			d := newFixture(t, stateRecord(row.status, row.v, 3))
			got := d.request(txns.End{
				Txn: "x", Producer: txns.Producer{ID: 5, Epoch: row.epoch}, Version: row.v, Commit: commit,
			}).(*txns.Ended)
			require.ErrorIs(t, got.Err, want.err, "%s, commit %v", row.name, commit)
			require.Equal(t, want.epoch, got.Epoch, "%s, commit %v", row.name, commit)
		}
	}
	d := newFixture(t, stateRecord(txns.Ongoing, txns.V2, 3))
	other := d.request(txns.End{Txn: "x", Producer: txns.Producer{ID: 6, Epoch: 3}, Version: txns.V2}).(*txns.Ended)
	require.ErrorIs(t, other.Err, messages.ErrInvalidProducerIDMapping)
}

func TestEndTxnRotatesExhaustedProducerID(t *testing.T) {
	const last = math.MaxInt16 - 1
	d := newFixture(t, stateRecord(txns.Ongoing, txns.V2, last))
	end := txns.End{Txn: "x", Producer: txns.Producer{ID: 5, Epoch: last}, Version: txns.V2, Commit: true}
	require.Equal(t, txns.Producer{ID: 51}, d.request(end).(*txns.Ended).Producer)
	require.Equal(t, int16(math.MaxInt16), d.marks[0].Marker.Epoch)
	d.writeMarkers()
	require.Equal(t, txns.Producer{ID: 51}, d.request(end).(*txns.Ended).Producer)
	got := d.request(txns.Add{
		Txn: "x", Producer: txns.Producer{ID: 51}, Version: txns.V2,
		Partitions: []messages.TopicPartition{{Topic: "t"}},
	}).(*txns.Added)
	require.NoError(t, got.Err)
}

func TestTransactionTimesOutAndIdleIDExpires(t *testing.T) {
	for _, v := range []txns.Version{txns.V0, txns.V2} {
		d := newFixture(t, stateRecord(txns.Ongoing, v, 3))
		at, ok := d.c.Wake()
		require.True(t, ok)
		require.Equal(t, int64(1100), at)
		d.now = 1099
		d.applyEffects(d.c.Tick(d.now))
		require.Empty(t, d.marks)
		d.now = at
		d.applyEffects(d.c.Tick(d.now))
		require.Len(t, d.marks, 1)
		require.Equal(t, txns.Marker{
			Producer: txns.Producer{ID: 5, Epoch: 4}, CoordinatorEpoch: 7, Version: v,
			Partitions: []messages.TopicPartition{{Topic: "t", Partition: 1}},
		}, d.marks[0].Marker)
		d.writeMarkers()
		described := d.request(txns.Describe{Txn: "x"}).(*txns.Described)
		require.Equal(t, txns.CompleteAbort, described.Status)
		late := d.request(txns.End{
			Txn: "x", Producer: txns.Producer{ID: 5, Epoch: 3}, Version: v, Commit: true,
		}).(*txns.Ended)
		require.Error(t, late.Err)
		d.now += 4999
		d.applyEffects(d.c.Expire(d.now))
		require.Equal(t, 1, d.c.Size())
		d.now++
		d.applyEffects(d.c.Expire(d.now))
		require.Zero(t, d.c.Size())
		require.ErrorIs(t, d.request(txns.Describe{Txn: "x"}).(*txns.Described).Err,
			messages.ErrTransactionalIDNotFound)
	}
}

func TestVerifyAcceptsOnlyAddedPartitions(t *testing.T) {
	verify := func(d *fixture, p txns.Producer) *txns.Added {
		return d.request(txns.Add{
			Txn: "x", Producer: p, VerifyOnly: true,
			Partitions: []messages.TopicPartition{{Topic: "t", Partition: 1}, {Topic: "t", Partition: 2}},
		}).(*txns.Added)
	}
	me := txns.Producer{ID: 5, Epoch: 3}
	got := verify(newFixture(t, stateRecord(txns.Ongoing, txns.V0, 3)), me)
	require.NoError(t, got.Err)
	require.NoError(t, got.Partitions[0])
	require.ErrorIs(t, got.Partitions[1], messages.ErrTransactionAbortable)
	require.ErrorIs(t, verify(newFixture(t, stateRecord(txns.CompleteCommit, txns.V0, 3)), me).Partitions[0],
		messages.ErrTransactionAbortable)
	require.ErrorIs(t, verify(newFixture(t, stateRecord(txns.PrepareCommit, txns.V0, 3)), me).Err,
		messages.ErrConcurrentTransactions)
	require.ErrorIs(t, verify(newFixture(t, stateRecord(txns.Ongoing, txns.V0, 4)), me).Err, messages.ErrProducerFenced)
	require.ErrorIs(t, verify(newFixture(t), me).Err, messages.ErrInvalidProducerIDMapping)
}

func TestPreparedCommitCompletesAfterReplay(t *testing.T) {
	d := newFixture(t, stateRecord(txns.PrepareCommit, txns.V2, 3))
	require.Len(t, d.marks, 1)
	require.True(t, d.marks[0].Marker.Commit)
	d.writeMarkers()
	require.Equal(t, txns.CompleteCommit, d.request(txns.Describe{Txn: "x"}).(*txns.Described).Status)
}

// A producer whose transaction the coordinator aborted can continue with the bumped epoch, unless
// another instance has initialized in the meantime (KIP-588).
func TestProducerRecoversFromCoordinatorAbort(t *testing.T) {
	for _, v := range []txns.Version{txns.V0, txns.V2} {
		me := txns.Producer{ID: 5, Epoch: 3}
		fenced := txns.Producer{ID: 5, Epoch: 4}
		late := func() *fixture {
			d := newFixture(t, stateRecord(txns.Ongoing, v, 3))
			d.now = 2000
			d.applyEffects(d.c.Tick(d.now))
			d.writeMarkers()
			return d
		}
		require.Equal(t, fenced, late().init(me).Producer, "after the time-out")

		d := late()
		require.Equal(t, int16(5), d.init(txns.None()).Producer.Epoch)
		require.ErrorIs(t, d.init(me).Err, messages.ErrProducerFenced)

		d = newFixture(t, stateRecord(txns.Ongoing, v, 3))
		require.ErrorIs(t, d.init(me).Err, messages.ErrConcurrentTransactions)
		d.writeMarkers()
		require.Equal(t, fenced, d.init(me).Producer, "after aborting its open transaction")
	}
}

func TestCommitIsRefusedIfMirroringHasStartedSinceTheWrite(t *testing.T) {
	type topic struct {
		mirrored  bool
		stoppedAt int64
	}
	for name, row := range map[string]struct {
		atWrite, atCommit topic
		want              error
	}{
		"started":                   {topic{}, topic{mirrored: true}, messages.ErrTransactionAbortable},
		"started and stopped":       {topic{stoppedAt: 5}, topic{stoppedAt: 9}, messages.ErrTransactionAbortable},
		"stopped throughout":        {topic{stoppedAt: 5}, topic{stoppedAt: 5}, nil},
		"the mirror was deleted":    {topic{stoppedAt: 5}, topic{}, nil},
		"the failover is seen late": {topic{mirrored: true}, topic{stoppedAt: 5}, nil},
		"the failover is not seen":  {topic{mirrored: true}, topic{mirrored: true}, nil},
	} {
		f := newFixture(t)
		now := row.atWrite
		f.c.SetConfig(Config{
			TimeoutMax: 1000, Mirroring: func(string) (bool, int64) { return now.mirrored, now.stoppedAt },
		})
		p := f.init(txns.None()).Producer
		require.NoError(t, f.request(txns.Add{
			Txn: "x", Producer: p, Partitions: []messages.TopicPartition{{Topic: "t"}},
		}).(*txns.Added).Err)
		now = row.atCommit
		require.ErrorIs(t, f.request(txns.End{Txn: "x", Producer: p, Commit: true}).(*txns.Ended).Err, row.want, name)
	}
}
