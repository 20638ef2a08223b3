package share

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/groups"
	"kagami/persistence"
	"kagami/test/sample"
)

// fixture is one partition with its stored share state. It is also the Store, Replica and clock.
type fixture struct {
	clock.Wall
	t          *testing.T
	now        time.Time
	log        persistence.Log
	generation int64
	stored     groups.ShareState
	storeErr   error
	beforeLoad func()
	settings   config.ShareSettings
	manager    *Manager
	sessions   map[string]*Session
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	logs, err := persistence.Open(t.Context(), t.TempDir(), persistence.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, logs.Close()) })
	f := &fixture{
		t: t, now: time.Unix(1000, 0),
		settings: config.ShareSettings{LockDuration: time.Minute, DeliveryLimit: 3, RecordLocksMax: 100},
	}
	f.log, err = logs.Create(t.Context(), persistence.Info{
		TopicPartition: messages.TopicPartition{Topic: "t"}, Key: messages.PartitionKey{TopicID: messages.TopicID{1}},
	}, persistence.Config{SegmentBytes: 1000})
	require.NoError(t, err)
	f.restart()
	return f
}

func (f *fixture) restart() { f.manager, f.sessions = NewManager(f, f, 3), map[string]*Session{} }

func (f *fixture) Now() time.Time       { return f.now }
func (f *fixture) Log() persistence.Log { return f.log }

func (f *fixture) State() persistence.ReplicaState {
	return persistence.ReplicaState{Generation: f.generation, LogStart: f.log.LogStart(), HighWatermark: f.log.End()}
}

func (f *fixture) Load(context.Context, groups.ShareKey) (groups.ShareState, error) {
	if f.beforeLoad != nil {
		f.beforeLoad()
	}
	return f.stored, nil
}

func (f *fixture) Update(_ context.Context, u groups.ShareUpdate) (groups.ShareState, error) {
	if f.storeErr != nil || u.Previous != f.stored.Version() {
		return groups.ShareState{}, errors.Join(f.storeErr, messages.ErrFencedLeaderEpoch)
	}
	f.stored = groups.ShareState{SnapshotEpoch: f.stored.SnapshotEpoch + 1, Start: u.Start, Ranges: u.Ranges}
	return f.stored, nil
}

func (f *fixture) appendRaw(offset int64, b []byte) {
	batch.SetOffsetAndEpoch(b, offset, 0)
	_, err := f.log.Append(b, persistence.AppendOptions{})
	require.NoError(f.t, err)
}

// append adds one batch for each count.
func (f *fixture) append(counts ...int) {
	for _, n := range counts {
		f.appendRaw(f.log.End(), batch.Append(nil, batch.Plain(), make([]batch.Record, n)...))
	}
}

func (f *fixture) partition(member string) (*Partition, Access) {
	var err error
	if f.sessions[member] == nil {
		f.sessions[member], _, err = f.manager.Begin(f.t.Context(), Request{
			Group: "g", Member: member, DeliveryLimit: f.settings.DeliveryLimit,
		})
		require.NoError(f.t, err)
	}
	p, err := f.manager.Partition(f.sessions[member], Ref{})
	require.NoError(f.t, err)
	return p, Access{Replica: f, Session: f.sessions[member], Settings: f.settings, Deadline: f.now.Add(time.Hour)}
}

// acquire also checks that the returned batches begin and end with acquired records.
func (f *fixture) acquire(member string, records int64, exact bool) []Acquired {
	p, access := f.partition(member)
	d, err := p.Acquire(f.t.Context(), access, Limits{Records: records, Exact: exact, Bytes: 1 << 20, AtLeastOne: true})
	require.NoError(f.t, err)
	if d.Store != nil {
		require.NoError(f.t, d.Store(f.t.Context()))
	}
	if d.Records > 0 {
		first, _, rest, err := batch.Next(d.Batches)
		last := first
		for err == nil && len(rest) > 0 {
			last, _, rest, err = batch.Next(rest)
		}
		require.NoError(f.t, err)
		from := d.Acquired[0].First
		to := d.Acquired[len(d.Acquired)-1].Last
		require.True(f.t, first.BaseOffset <= from && from <= first.LastOffset() && last.BaseOffset <= to &&
			to <= last.LastOffset())
	}
	return d.Acquired
}

func (f *fixture) ack(member string, first, last int64, types ...AckType) error {
	p, access := f.partition(member)
	store, err := p.Acknowledge(f.t.Context(), access, []Ack{{First: first, Last: last, Types: types}})
	if err != nil {
		return err
	}
	return store(f.t.Context())
}

func TestRecordsAreLockedUntilAcknowledged(t *testing.T) {
	f := newFixture(t)
	f.append(4, 4, 4)
	require.Equal(t, []Acquired{{0, 7, 1}}, f.acquire("a", 5, false), "whole batches")
	require.Equal(t, []Acquired{{8, 9, 1}}, f.acquire("b", 2, true))
	require.ErrorIs(t, f.ack("a", 6, 8, AckAccept), ErrNotAcquired)
	require.NoError(t, f.ack("a", 0, 7, AckAccept, AckRelease, AckReject, AckRelease, AckRelease, AckAccept, AckAccept,
		AckAccept), "the rejected request changed nothing")
	require.ErrorIs(t, f.ack("a", 2, 2, AckAccept), ErrNotAcquired)
	require.Equal(t, []Acquired{{1, 1, 2}, {3, 4, 2}, {10, 11, 1}}, f.acquire("c", 100, false))
	require.Empty(t, f.acquire("a", 100, false))

	f.restart()
	require.Equal(t, []Acquired{{1, 1, 2}, {3, 4, 2}, {8, 11, 1}}, f.acquire("a", 100, false),
		"acknowledgements are durable and locks are not")
}

func TestLocksExpireUntilTheDeliveryLimit(t *testing.T) {
	f := newFixture(t)
	f.append(2)
	require.Equal(t, []Acquired{{0, 1, 1}}, f.acquire("a", 10, false))
	f.now = f.now.Add(40 * time.Second)
	require.NoError(t, f.ack("a", 1, 1, AckRenew))
	f.now = f.now.Add(40 * time.Second)
	require.Equal(t, []Acquired{{0, 0, 2}}, f.acquire("b", 10, false))
	require.ErrorIs(t, f.ack("a", 0, 0, AckAccept), ErrNotAcquired)
	require.NoError(t, f.ack("a", 1, 1, AckAccept))
	f.manager.End(t.Context(), f.sessions["b"])
	require.Equal(t, []Acquired{{0, 0, 3}}, f.acquire("a", 10, false), "closing a session releases its records")
	f.now = f.now.Add(time.Hour)
	require.Empty(t, f.acquire("a", 10, false))
	require.EqualValues(t, 2, f.stored.Start)
}

func TestReopeningASessionReleasesItsRecords(t *testing.T) {
	f := newFixture(t)
	f.append(2)
	require.Equal(t, []Acquired{{0, 1, 1}}, f.acquire("a", 10, false))
	delete(f.sessions, "a")
	require.Equal(t, []Acquired{{0, 1, 2}}, f.acquire("a", 10, false))
}

func TestAnEndedSessionAcquiresNothing(t *testing.T) {
	f := newFixture(t)
	f.append(2)
	f.partition("b")
	p, access := f.partition("a")
	f.manager.End(t.Context(), f.sessions["a"])
	_, err := p.Acquire(t.Context(), access, Limits{Records: 10, AtLeastOne: true})
	require.ErrorIs(t, err, ErrNoSession)
	require.Equal(t, []Acquired{{0, 1, 1}}, f.acquire("b", 10, false))
}

func TestAnUnresponsiveStoreDoesNotBlockRequests(t *testing.T) {
	f := newFixture(t)
	f.append(2)
	responds := make(chan struct{})
	f.beforeLoad = func() { <-responds }
	p, access := f.partition("a")
	access.Deadline = f.now
	_, err := p.Acquire(t.Context(), access, Limits{Records: 10, AtLeastOne: true})
	require.Error(t, err)
	delete(f.sessions, "a")
	f.partition("a") // reopens the session
	close(responds)
	require.Equal(t, []Acquired{{0, 1, 1}}, f.acquire("a", 10, false))
}

func TestARecordThatCrashesConsumersIsGivenUpAlone(t *testing.T) {
	for poison := range int64(9) {
		f := newFixture(t)
		f.append(3, 3, 3)
		var processed []int64
		for got := f.acquire("a", 100, false); len(got) > 0; got = f.acquire("a", 100, false) {
			if slices.ContainsFunc(got, func(r Acquired) bool { return r.First <= poison && poison <= r.Last }) {
				f.now = f.now.Add(time.Hour)
				continue
			}
			for _, r := range got {
				require.NoError(t, f.ack("a", r.First, r.Last, AckAccept))
				processed = append(processed, r.First)
			}
		}
		require.Len(t, processed, 8)
		require.EqualValues(t, 9, f.stored.Start)
	}
}

func TestOneHeldRecordBoundsTheWindow(t *testing.T) {
	f := newFixture(t)
	f.append(1, 500)
	require.Equal(t, []Acquired{{0, 0, 1}}, f.acquire("a", 1000, false), "no part of a batch is added to a delivery")
	require.Equal(t, []Acquired{{1, 99, 1}}, f.acquire("b", 1000, false))
	require.NoError(t, f.ack("b", 1, 99, AckAccept))
	require.Empty(t, f.acquire("b", 1000, false))
	require.NoError(t, f.ack("a", 0, 0, AckAccept))
	require.Equal(t, []Acquired{{100, 199, 1}}, f.acquire("b", 1000, false))
}

func TestOffsetsWithoutRecordsAreNeverDelivered(t *testing.T) {
	f := newFixture(t)
	f.settings.ReadCommitted = true
	inTxn := func(producer int64) []byte {
		props := batch.Plain()
		props.Attributes = batch.AttrTransactional
		props.ProducerID = producer
		props.ProducerEpoch = 0
		props.BaseSequence = 0
		return batch.Append(nil, props, batch.Record{})
	}
	const far = 1_000_000_000_000
	f.appendRaw(0, inTxn(1))
	f.appendRaw(1, inTxn(2))
	require.Empty(t, f.acquire("a", 10, false), "the transactions are open")
	f.appendRaw(2, batch.AbortMarker(1, 0, 0, 0))
	f.appendRaw(3, batch.CommitMarker(2, 0, 0, 0))
	f.appendRaw(4, batch.MirrorPIDReset(0, 0, "source"))
	f.appendRaw(far, batch.Single(0, nil, nil))
	require.Equal(t, []Acquired{{1, 1, 1}}, f.acquire("a", 10, false))
	require.NoError(t, f.ack("a", 1, 1, AckAccept))
	require.Equal(t, []Acquired{{far, far, 1}}, f.acquire("a", 10, false))
}

func TestStateFollowsChangesMadeElsewhere(t *testing.T) {
	f := newFixture(t)
	f.stored.Start = messages.NoOffset
	f.append(5)
	require.Empty(t, f.acquire("a", 10, false), "the default is the log end")
	f.stored = groups.ShareState{SnapshotEpoch: 9, Start: 2}
	require.Equal(t, []Acquired{{2, 4, 1}}, f.acquire("b", 10, false), "a new consumer sees an offset reset")

	f.storeErr = messages.ErrTimedOut
	require.ErrorIs(t, f.ack("b", 2, 4, AckAccept), messages.ErrTimedOut)
	f.storeErr = nil
	require.Equal(t, []Acquired{{2, 4, 1}}, f.acquire("b", 10, false),
		"an acknowledgement that was not stored has no effect")

	f.generation++
	require.NoError(t, f.log.RaiseLogStart(3))
	require.Equal(t, []Acquired{{3, 4, 1}}, f.acquire("a", 10, false), "a leader change ends all locks")
}

func TestEveryRecordIsAcceptedExactlyOnce(t *testing.T) {
	for seed := range sample.Count[uint64](20) {
		f := newFixture(t)
		random := rand.New(rand.NewPCG(seed, 0))
		f.settings.DeliveryLimit = 1000
		for range 60 {
			f.append(1 + random.IntN(30))
		}
		accepted := map[int64]bool{}
		for iteration := 0; f.stored.Start < f.log.End(); iteration++ {
			require.Less(t, iteration, 5000, "seed %d makes no progress", seed)
			member := string(rune('a' + random.IntN(3)))
			for _, got := range f.acquire(member, 1+random.Int64N(50), random.IntN(2) == 0) {
				for offset := got.First; offset <= got.Last; offset++ {
					require.False(t, accepted[offset], "seed %d delivers offset %d again", seed, offset)
					if choice := random.IntN(10); choice > 0 {
						accepted[offset] = choice > 2
						require.NoError(t, f.ack(member, offset, offset,
							map[bool]AckType{true: AckAccept, false: AckRelease}[accepted[offset]]))
					}
				}
			}
			require.LessOrEqual(t, len(f.stored.Ranges), int(f.settings.RecordLocksMax))
			f.now = f.now.Add(20 * time.Second)
			if random.IntN(20) == 0 {
				f.restart()
			}
		}
		for offset := range f.log.End() {
			require.True(t, accepted[offset], "seed %d lost offset %d", seed, offset)
		}
	}
}

func TestSessionsCheckEpochsAndAreBounded(t *testing.T) {
	m := NewManager(nil, clock.Wall{}, 1)
	one := Ref{Partition: 1}
	two := Ref{Partition: 2}
	for _, step := range []struct {
		Request
		want    []Ref
		wantErr error
	}{
		{Request{Member: "a", Epoch: 1}, nil, ErrNoSession},
		{Request{Member: "a", Connection: 7, Add: []Ref{one, two, one}}, []Ref{one, two}, nil},
		{Request{Member: "b"}, nil, ErrSessionLimit},
		{Request{Member: "a", Epoch: 2}, nil, ErrSessionEpoch},
		{Request{Member: "a", Epoch: 1}, []Ref{two, one}, nil},
		{Request{Member: "a", Epoch: 2, Forget: []Ref{two}}, []Ref{one}, nil},
	} {
		_, fetch, err := m.Begin(t.Context(), step.Request)
		require.ErrorIs(t, err, step.wantErr)
		require.Equal(t, step.want, fetch)
	}
	m.Disconnect(t.Context(), 7)
	require.Empty(t, m.sessions)
}

func TestOneConnectionCannotTakeAllSessions(t *testing.T) {
	m := NewManager(nil, clock.Wall{}, connectionSessionsMax+1)
	open := func(member string, connection int64) error {
		_, _, err := m.Begin(t.Context(), Request{Member: member, Connection: connection})
		return err
	}
	for i := range connectionSessionsMax {
		require.NoError(t, open(strconv.Itoa(i), 1))
	}
	require.ErrorIs(t, open("other", 1), ErrSessionLimit)
	require.NoError(t, open("0", 1), "reopening replaces the session")
	require.NoError(t, open("other", 2))
}
