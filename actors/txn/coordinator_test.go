package txn

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/actortest"
	"kagami/actors/lifecycle"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/txns"
	"kagami/messages/wire"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
)

// fixture runs a coordinator on an in-memory log and records the markers that it sends.
type fixture struct {
	t           *testing.T
	log         *actortest.StateLog
	coordinator *Coordinator

	mu         sync.Mutex
	markerErrs []error // errors to return for the next markers, in order
	markers    []txns.Marker
	nodes      []messages.NodeID
	idsErr     error
}

func newFixture(t *testing.T, log *actortest.StateLog) *fixture {
	t.Helper()
	w := &fixture{t: t, log: log}
	system := actors.NewSystem(zap.NewNop())
	w.coordinator = New(t.Context(), Config{
		System: system, Node: 1, Clock: clock.Wall{}, Log: zap.NewNop(), Static: map[string]string{},
		Replica: func(messages.TopicPartition) (lifecycle.Replica, error) { return log, nil },
		ProducerIDs: func(context.Context) ([]int64, error) {
			w.mu.Lock()
			defer w.mu.Unlock()
			return []int64{77}, w.idsErr
		},
		WriteMarkers: func(_ context.Context, node messages.NodeID, markers []txns.Marker) ([]error, error) {
			w.mu.Lock()
			defer w.mu.Unlock()
			var errs []error
			for _, m := range markers {
				for range m.Partitions {
					var err error
					if len(w.markerErrs) > 0 {
						err = w.markerErrs[0]
						w.markerErrs = w.markerErrs[1:]
					}
					errs = append(errs, err)
				}
			}
			w.markers = append(w.markers, markers...)
			w.nodes = append(w.nodes, node)
			return errs, nil
		},
	})
	t.Cleanup(func() {
		require.NoError(t, w.coordinator.Close())
		system.Shutdown()
	})
	w.coordinator.Apply(txnImage(t, 1, ""))
	return w
}

// txnImage returns an image in which node 1 leads __transaction_state-0 and t-0, and node 2 leads
// t-1.
func txnImage(t *testing.T, epoch int32, mirror string) *metadata.Image {
	t.Helper()
	var recs []metadata.Record
	for _, topic := range []string{messages.TransactionStateTopic, "t"} {
		rec := wire.NewTopicRecord()
		rec.Name = topic
		rec.TopicID = messages.TopicID{byte(len(topic))}
		recs = append(recs, &rec)
		for p := range int32(2) {
			leader := messages.NodeID(1)
			if topic == "t" && p == 1 {
				leader = 2
			}
			if topic == "t" || p == 0 {
				recs = append(recs, metadata.PartitionRecord(rec.TopicID, p, metadata.Partition{
					Leader: leader, LeaderEpoch: epoch, Replicas: []messages.NodeID{1, 2}, ISR: []messages.NodeID{1, 2},
				}))
			}
		}
	}
	if mirror != "" {
		recs = append(recs, metadata.ConfigRecord(messages.ResourceTopic, "t", messages.MirrorNameConfig, &mirror))
	}
	d, err := metadata.EmptyImage().Apply(10, recs)
	require.NoError(t, err)
	return d.New
}

// call sends a request and retries on the errors that a Kafka client would retry.
func (f *fixture) call(req txns.Request) txns.Response {
	f.t.Helper()
	var a txns.Response
	testkit.Eventually(f.t, func() bool {
		a = f.coordinator.Handle(f.t.Context(), req)
		var err error
		switch a := a.(type) {
		case *txns.Initialized:
			err = a.Err
		case *txns.Added:
			err = a.Err
		case *txns.Ended:
			err = a.Err
		case *txns.Described:
			err = a.Err
		}
		return !errors.Is(err, messages.ErrCoordinatorLoading) && !errors.Is(err, messages.ErrNotCoordinator) &&
			!errors.Is(err, messages.ErrConcurrentTransactions) && !errors.Is(err, messages.ErrCoordinatorNotAvailable)
	})
	return a
}

func (f *fixture) awaitStatus(want txns.Status) {
	f.t.Helper()
	testkit.Eventually(f.t, func() bool {
		return f.call(txns.Describe{Txn: "x"}).(*txns.Described).Status == want
	})
}

func (f *fixture) begin() txns.Producer {
	f.t.Helper()
	in := f.call(txns.Init{Txn: "x", TimeoutMillis: 60_000, Producer: txns.None()}).(*txns.Initialized)
	require.NoError(f.t, in.Err)
	added := f.call(txns.Add{
		Txn: "x", Producer: in.Producer, Version: txns.V2,
		Partitions: []messages.TopicPartition{{Topic: "t"}, {Topic: "t", Partition: 1}},
	}).(*txns.Added)
	require.NoError(f.t, added.Err)
	return in.Producer
}

// Markers are retried until they are written, unless the producer already has a newer epoch.
func TestMarkersAreRetried(t *testing.T) {
	w := newFixture(t, &actortest.StateLog{})
	w.idsErr = errors.New("no controller")
	require.ErrorIs(t, w.initError(txns.Init{Txn: "x", TimeoutMillis: 60_000, Producer: txns.None()}),
		messages.ErrCoordinatorNotAvailable)
	w.mu.Lock()
	w.idsErr = nil
	w.mu.Unlock()
	p := w.begin()
	require.Equal(t, txns.Producer{ID: 77}, p)
	w.mu.Lock()
	w.markerErrs = []error{messages.ErrNotLeader, messages.ErrTimedOut, persistence.ErrInvalidProducerEpoch}
	w.mu.Unlock()
	require.NoError(t, w.call(txns.End{Txn: "x", Producer: p, Version: txns.V2, Commit: true}).(*txns.Ended).Err)
	w.awaitStatus(txns.CompleteCommit)
	w.mu.Lock()
	defer w.mu.Unlock()
	require.GreaterOrEqual(t, len(w.markers), 4)
	require.Contains(t, w.nodes, messages.NodeID(1))
	require.Contains(t, w.nodes, messages.NodeID(2))
	require.Zero(t, w.coordinator.Counts().Pending)
	for _, m := range w.markers {
		require.True(t, m.Commit)
		require.Equal(t, txns.Producer{ID: 77, Epoch: 1}, m.Producer)
	}
}

// initError waits for the shard to load and returns the error of an Init request.
func (f *fixture) initError(req txns.Request) error {
	f.t.Helper()
	var err error
	testkit.Eventually(f.t, func() bool {
		in, ok := f.coordinator.Handle(f.t.Context(), req).(*txns.Initialized)
		err = in.Err
		return ok && !errors.Is(err, messages.ErrCoordinatorLoading) && !errors.Is(err, messages.ErrNotCoordinator)
	})
	return err
}

// A new coordinator completes a commit that its predecessor stored, and sends the markers with its
// own coordinator epoch. The test also checks that a coordinator reloads its log after a failed
// append.
func TestTxnDecisionOutlivesItsCoordinator(t *testing.T) {
	log := &actortest.StateLog{}
	w := newFixture(t, log)
	p := w.begin()
	w.mu.Lock()
	for range 1000 {
		w.markerErrs = append(w.markerErrs, messages.ErrNotLeader)
	}
	w.mu.Unlock()
	require.NoError(t, w.call(txns.End{Txn: "x", Producer: p, Version: txns.V2, Commit: true}).(*txns.Ended).Err)
	require.Equal(t, int64(2), w.coordinator.Counts().Pending)
	log.ToggleLeadership(1) // this node loses leadership of the __transaction_state partition
	testkit.Eventually(t, func() bool {
		return len(w.coordinator.shards.Running()) == 0 && w.coordinator.Counts().Pending == 0
	})
	w.mu.Lock()
	w.markerErrs = nil
	w.markers = nil
	w.mu.Unlock()
	w.coordinator.Apply(txnImage(t, 4, ""))
	log.ToggleLeadership(1)
	w.awaitStatus(txns.CompleteCommit)
	w.mu.Lock()
	require.True(t, slices.ContainsFunc(w.markers, func(m txns.Marker) bool {
		return m.CoordinatorEpoch == 4 && m.Commit
	}))
	w.mu.Unlock()
	require.Zero(t, w.coordinator.Counts().Pending)
	require.GreaterOrEqual(t, w.coordinator.Counts().Loads, int64(2))

	log.FailNext(persistence.ErrStorage)
	in := w.coordinator.Handle(t.Context(),
		txns.Init{Txn: "x", TimeoutMillis: 60_000, Producer: txns.None()}).(*txns.Initialized)
	require.ErrorIs(t, in.Err, messages.ErrNotCoordinator)
	require.Equal(t, int16(2), w.begin().Epoch, "the failed append must not consume a producer epoch")
}

func TestTxnTimesOut(t *testing.T) {
	w := newFixture(t, &actortest.StateLog{})
	in := w.call(txns.Init{Txn: "x", TimeoutMillis: 50, Producer: txns.None()}).(*txns.Initialized)
	require.NoError(t, in.Err)
	require.NoError(t, w.call(txns.Add{
		Txn: "x", Producer: in.Producer, Version: txns.V2, Partitions: []messages.TopicPartition{{Topic: "t"}},
	}).(*txns.Added).Err)
	w.awaitStatus(txns.CompleteAbort)
	require.Equal(t, int64(1), w.coordinator.Counts().TimedOut)
}

func TestMirroredAndDeletedPartitionsGetNoMarker(t *testing.T) {
	w := newFixture(t, &actortest.StateLog{})
	p := w.begin()
	gone := txns.Add{Txn: "x", Producer: p, Version: txns.V2, Partitions: []messages.TopicPartition{{Topic: "gone"}}}
	require.NoError(t, w.call(gone).(*txns.Added).Err)
	w.coordinator.Apply(txnImage(t, 1, "m"))
	commit := w.call(txns.End{Txn: "x", Producer: p, Version: txns.V2, Commit: true}).(*txns.Ended)
	require.ErrorIs(t, commit.Err, messages.ErrTransactionAbortable, "the mirror topic no longer has the records")
	require.NoError(t, w.call(txns.End{Txn: "x", Producer: p, Version: txns.V2}).(*txns.Ended).Err)
	w.awaitStatus(txns.CompleteAbort)
	require.Empty(t, w.markers)
	last, ok := lastTxn(t, w.log)
	require.True(t, ok)
	require.Equal(t, txns.CompleteAbort, last.State.Status)
}

func lastTxn(t *testing.T, log *actortest.StateLog) (out txns.Record, ok bool) {
	t.Helper()
	err := lifecycle.Env{Replica: log}.ReplayRecords(t.Context(), log.End(), func(rec batch.Record) error {
		r, err := txns.Decode(rec.Key, rec.Value)
		require.NoError(t, err)
		out = r
		ok = true
		return nil
	})
	require.NoError(t, err)
	return out, ok
}

func TestMemoryLimitRefusesOnlyNewTransactionalIDs(t *testing.T) {
	w := newFixture(t, &actortest.StateLog{})
	w.coordinator.config.Static[config.CoordinatorBytesMax] = "1000"
	w.coordinator.ApplySettings(metadata.EmptyImage())
	initialize := func(id txns.Txn) error {
		return w.call(txns.Init{Txn: id, TimeoutMillis: 60_000, Producer: txns.None()}).(*txns.Initialized).Err
	}
	require.NoError(t, initialize("x"))
	require.ErrorIs(t, initialize("y"), messages.ErrPolicyViolation)
	require.NoError(t, initialize("x"))

	w.coordinator.Apply(txnImage(t, 2, "")) // a new actor loads the state, which counts once
	require.ErrorIs(t, initialize("y"), messages.ErrPolicyViolation)
	w.coordinator.config.Static[config.CoordinatorBytesMax] = "1100"
	w.coordinator.ApplySettings(metadata.EmptyImage())
	testkit.Eventually(t, func() bool { return initialize("y") == nil })
}
