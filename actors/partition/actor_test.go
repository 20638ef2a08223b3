package partition

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/actortest"
	"kagami/actors/coordinator"
	"kagami/actors/lifecycle"
	"kagami/cluster/bus"
	"kagami/cluster/checkpoint"
	"kagami/cluster/replica"
	"kagami/fetch"
	"kagami/fsm"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/groups"
	"kagami/messages/wire"
	"kagami/persistence"
	"kagami/persistence/logtest"
	"kagami/persistence/metadata"
	"kagami/persistence/quarantine"
	"kagami/test/testkit"
)

// fakeSource returns the values in its fields. If hang is set, calls block until they are
// canceled.
type fakeSource struct {
	mu              sync.Mutex
	lastMirrorEpoch int32
	epoch           int32
	err             error
	hang            bool
	// Result of CommonPrefix; if nil, the local and source logs match up to the requested limit.
	prefix *fetch.Prefix
}

func (f *fakeSource) respond(ctx context.Context, get func() int32) (int32, error) {
	f.mu.Lock()
	hang := f.hang
	err := f.err
	v := get()
	f.mu.Unlock()
	if hang {
		<-ctx.Done()
		return 0, context.Cause(ctx)
	}
	return v, err
}

func (f *fakeSource) SourceMirrors(ctx context.Context, mirror string) (fetch.Mirrors, error) {
	lastMirrorEpoch, err := f.respond(ctx, func() int32 { return f.lastMirrorEpoch })
	stopped := map[messages.TopicPartition]fetch.MirroredPartition{tp0: {
		State: "STOPPED", LastMirrorEpoch: lastMirrorEpoch,
	}}
	return fetch.Mirrors{Supported: true, Mirrors: map[string]fetch.SourceMirror{mirror: {Partitions: stopped}}}, err
}

func (f *fakeSource) CommonPrefix(
	_ context.Context, _ string, _ messages.TopicPartition, _ fetch.LocalLog, limit int64,
) (fetch.Prefix, error) {
	if f.prefix == nil {
		return fetch.Prefix{End: limit}, nil
	}
	prefix := *f.prefix
	prefix.End = min(limit, prefix.End)
	return prefix, nil
}

func (f *fakeSource) SourceEpoch(ctx context.Context, _ string, _ messages.TopicPartition) (int32, error) {
	return f.respond(ctx, func() int32 { return f.epoch })
}
func (f *fakeSource) SourceClusterID(string) string { return "lBq12jYZRp-9wF3M9MPopg" }
func (f *fakeSource) Refresh(string, string)        {}
func (f *fakeSource) Suspect(string, string, bool)  {}

func (f *fakeSource) set(change func(*fakeSource)) { f.mu.Lock(); defer f.mu.Unlock(); change(f) }

// fakeFetchers records assignments, so that the test can act as the fetch worker.
type fakeFetchers struct {
	mu       sync.Mutex
	assigned map[messages.TopicPartition]fetch.Assignment
	err      error
}

func (f *fakeFetchers) Fetch(_ context.Context, _ string, a fetch.Assignment, _ *fetch.Leader) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err != nil {
		return f.err
	}
	f.assigned[a.TopicPartition] = a
	return nil
}

func (f *fakeFetchers) Unfetch(_ context.Context, _ string, tp messages.TopicPartition) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.assigned, tp)
	return nil
}

func (f *fakeFetchers) get(tp messages.TopicPartition) (fetch.Assignment, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	a, ok := f.assigned[tp]
	return a, ok
}

// node runs partition actors with real logs, replicas and bus, and a fake source.
type node struct {
	t            *testing.T
	source       *fakeSource
	fetchers     *fakeFetchers
	system       *actor.ActorSystem
	logs         *persistence.Manager
	points       *checkpoint.Store
	replicas     *replica.Replicas
	quarantine   *quarantine.Store
	bus          *bus.Bus
	coordinators *coordinator.Coordinator
	partitions   *Manager
	skipped      atomic.Pointer[groups.MarkerRange] // the last request to move groups, which always fails
	attempts     atomic.Int32                       // how often a FAILED partition is retried; 0 means unlimited
	mu           sync.Mutex
	image        *metadata.Image
	wrapped      sync.Map // *replica.Replica -> *toggledReplica
	// Simulated status of the partition's replicas; nil simulates a single replica.
	converge atomic.Pointer[ConvergenceView]
}

var tp0 = messages.TopicPartition{Topic: "t", Partition: 0}

func newNode(t *testing.T, dir string, image *metadata.Image) *node {
	t.Helper()
	return newNodeOn(t, persistence.OSFS{}, dir, image)
}

func newNodeOn(t *testing.T, fsys persistence.FS, dir string, image *metadata.Image) *node {
	t.Helper()
	ctx := t.Context()
	n := &node{
		t: t, source: &fakeSource{lastMirrorEpoch: messages.NoEpoch, epoch: 3},
		fetchers: &fakeFetchers{assigned: map[messages.TopicPartition]fetch.Assignment{}},
		system:   actors.NewSystem(zap.NewNop()), image: metadata.EmptyImage(),
	}
	n.attempts.Store(3)
	var err error
	n.logs, err = persistence.Open(ctx, dir, persistence.Options{
		ClusterID: "c", NodeID: 1, FS: fsys, Logger: zap.NewNop(),
	})
	require.NoError(t, err)
	n.points, err = checkpoint.Open(persistence.OSFS{}, dir, zap.NewNop())
	require.NoError(t, err)
	n.quarantine, err = quarantine.Open(quarantine.Options{
		FS: persistence.OSFS{}, DataDir: dir, Clock: clock.Wall{}, Logger: zap.NewNop(),
		Shortage: func() (_, _ int64) { return 0, 0 },
	})
	require.NoError(t, err)
	n.replicas = replica.NewReplicas(ctx, replica.ReplicasOptions{
		Node: 1, Logs: n.logs, Checkpoints: n.points, Quarantine: n.quarantine, Logger: zap.NewNop(),
	})
	n.bus, err = bus.Open(ctx, bus.Config{ClusterID: "c", Node: 1, Logger: zap.NewNop()})
	require.NoError(t, err)
	n.coordinators = coordinator.New(ctx, coordinator.Config{
		System: n.system, Node: 1, Server: n.bus, Clock: clock.Wall{}, Log: zap.NewNop(),
		Replica: func(tp messages.TopicPartition) (lifecycle.Replica, error) { return n.replicas.Get(tp) },
	})
	n.partitions = NewManager(ctx, Config{
		System: n.system, Node: 1, Source: n.source, Fetchers: n.fetchers, Bumper: n, Clock: clock.Wall{},
		Log: zap.NewNop(),
		Replica: func(tp messages.TopicPartition) (Replica, error) {
			r, err := n.replicas.Get(tp)
			if err != nil {
				return nil, err
			}
			held, _ := n.wrapped.LoadOrStore(r, &toggledReplica{Replica: r, watchers: map[int]func(){}})
			return held.(*toggledReplica), nil
		},
		States: coordinator.NewClient(n.bus, func() *metadata.Image { return n.partitions.image.Load() }, clock.Wall{}),
		Policy: func() fsm.RetryPolicy {
			return fsm.RetryPolicy{
				Initial: time.Millisecond, Max: 20 * time.Millisecond, MaxAttempts: n.attempts.Load(),
			}
		},
		Random: func() float64 { return 0.5 },
		SkipMarkers: func(_ context.Context, r groups.MarkerRange) error {
			n.skipped.Store(&r)
			return messages.ErrCoordinatorNotAvailable
		},
		Convergence: func(_ messages.TopicPartition, waited time.Duration) fsm.Convergence {
			v := n.converge.Load()
			if v == nil {
				return fsm.Convergence{Assigned: 1}
			}
			view := *v
			view.Waited += waited
			return view.Convergence()
		},
	})
	n.replicas.Subscribe(func(a replica.AppliedImage) {
		n.coordinators.Apply(a.Image, a.Topics)
		n.partitions.Apply(a.Image, a.Topics)
	})
	n.applySnapshot(image)
	t.Cleanup(n.close)
	return n
}

func (n *node) close() {
	require.NoError(n.t, n.partitions.Close())
	require.NoError(n.t, n.coordinators.Close())
	require.NoError(n.t, n.bus.Close())
	require.NoError(n.t, n.replicas.Close())
	_ = n.points.Close()
	_ = n.logs.Close()
	n.system.Shutdown()
}

// applySnapshot replaces the node's cluster metadata and reports every topic as changed.
func (n *node) applySnapshot(image *metadata.Image) {
	n.mu.Lock()
	defer n.mu.Unlock()
	topics := map[string]struct{}{}
	for _, t := range image.Topics() {
		topics[t.Name] = struct{}{}
	}
	old := n.image
	n.image = image
	n.replicas.Apply(metadata.Delta{Old: old, New: image, Topics: topics, Mirrors: map[string]struct{}{}})
}

func (n *node) applyRecords(records ...metadata.Record) {
	n.t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	d, err := n.image.Apply(n.image.Offset()+1, records)
	require.NoError(n.t, err)
	n.image = d.New
	n.replicas.Apply(d)
}

func (n *node) setDesired(d messages.Desired) {
	value := messages.FormatMirrorName("m", d)
	n.applyRecords(metadata.ConfigRecord(messages.ResourceTopic, "t", messages.MirrorNameConfig, &value))
}

// Bump implements EpochBumper in place of the controller.
func (n *node) Bump(_ context.Context, bumps []messages.EpochBump) ([]error, error) {
	for _, b := range bumps {
		rec := wire.NewPartitionChangeRecord()
		rec.TopicID = b.TopicID
		rec.PartitionID = b.Partition
		rec.MinLeaderEpoch = max(0, b.MinLeaderEpoch)
		n.applyRecords(&rec)
	}
	return make([]error, len(bumps)), nil
}

func (n *node) status() Status {
	if h := n.partitions.Get(tp0); h != nil {
		return h.Status()
	}
	return Status{}
}

func (n *node) awaitState(s messages.State) {
	n.t.Helper()
	testkit.Eventually(n.t, func() bool {
		h := n.partitions.Get(tp0)
		return h != nil && h.Status().State == s && h.Status().Loaded && !h.Status().Writing
	}, s.String())
}

func (n *node) awaitFetching() fetch.Assignment {
	n.t.Helper()
	var a fetch.Assignment
	testkit.Eventually(n.t, func() bool {
		var ok bool
		a, ok = n.fetchers.get(tp0)
		return ok
	}, "fetching")
	return a
}

func (n *node) replica() *replica.Replica {
	n.t.Helper()
	r, err := n.replicas.Get(tp0)
	require.NoError(n.t, err)
	return r
}

// sourceBatch returns a single-record batch with the given offset and leader epoch.
func sourceBatch(base int64, epoch int32, txn bool) []byte {
	p := batch.Plain()
	p.BaseOffset = base
	p.LeaderEpoch = epoch
	if txn {
		p.Attributes = batch.AttrTransactional
		p.ProducerID = 7
		p.ProducerEpoch = 0
		p.BaseSequence = 0
	}
	return batch.Append(nil, p, batch.Record{Timestamp: 1, Value: []byte("v")})
}

func produce(n *node) error {
	a := persistence.ClientAppend{Batches: batch.Single(1, nil, []byte("mine")), LeaderEpoch: messages.NoEpoch}
	n.replica().AppendClient(n.t.Context(), &a)
	return a.Err
}

func freshImage(t *testing.T, d messages.Desired) *metadata.Image {
	t.Helper()
	return actortest.MirrorImage(t, "m", d, 5, 1)
}

// A partition is mirrored, stopped with an open transaction, written to and then started again.
func TestMirrorFailoverAndFailback(t *testing.T) {
	dir := t.TempDir()
	n := newNode(t, dir, freshImage(t, messages.DesiredActive))
	a := n.awaitFetching()
	require.ErrorIs(t, produce(n), messages.ErrReadOnlyTopic)
	for off := range int64(3) {
		a.Sink.State()
		_, err := a.Sink.AppendMirror(t.Context(), off, sourceBatch(off, 3, off == 2))
		require.NoError(t, err)
	}
	require.Len(t, n.replica().Log().OpenTransactions(), 1)

	n.setDesired(messages.DesiredStopped)
	n.awaitState(messages.StateStopped)
	testkit.Eventually(t, func() bool { return produce(n) == nil }, "writable")
	_, fetching := n.fetchers.get(tp0)
	require.False(t, fetching)
	log := n.replica().Log()
	require.Empty(t, log.OpenTransactions())
	require.Empty(t, log.Producers(), "the source's producer state must be cleared")
	require.Equal(t, int64(6), log.End(), "3 mirrored, ABORT, MIRROR_PID_RESET, ours")
	require.Equal(t, int32(3), log.EpochForOffset(2))
	require.Equal(t, int32(6+stopEpochGap), log.EpochForOffset(3), "markers must carry the raised epoch")
	require.Equal(t, int32(3), n.status().LastMirrorEpoch)
	_, err := a.Sink.AppendMirror(t.Context(), 6, sourceBatch(6, 3, false))
	require.ErrorIs(t, err, messages.ErrNotLeader, "a batch fetched before the stop must be rejected")
	a.Sink.State()
	_, err = a.Sink.AppendMirror(t.Context(), 6, sourceBatch(6, 3, false))
	require.ErrorIs(t, err, messages.ErrReadOnlyTopic, "a batch fetched after the stop must be rejected")

	states, err := n.partitions.ReadStates(t.Context(), "m", []messages.TopicPartition{tp0})
	require.NoError(t, err)
	require.Equal(t, messages.StateStopped, states[tp0].State)

	// Starting the topic again truncates everything after the last mirror epoch that the source
	// reports.
	n.source.set(func(s *fakeSource) { s.lastMirrorEpoch = 3 })
	n.setDesired(messages.DesiredActive)
	n.awaitFetching()
	require.Equal(t, int64(3), n.replica().Log().End())
	require.Equal(t, int64(3), n.status().TruncatedRecords)
	require.ErrorIs(t, produce(n), messages.ErrReadOnlyTopic)
}

func TestStopAppendsResetOnlyForProducerState(t *testing.T) {
	plain := logtest.Spec{Count: 1, Epoch: 3}
	idempotent := logtest.Spec{Count: 1, Epoch: 3, Producer: 7}
	for name, tc := range map[string]struct {
		mirrored []logtest.Spec
		expire   bool
		markers  int
	}{
		"empty":            {},
		"no producer IDs":  {mirrored: []logtest.Spec{plain, plain}},
		"earlier producer": {mirrored: []logtest.Spec{idempotent, plain}, markers: 1},
		"expired producer": {mirrored: []logtest.Spec{plain, idempotent}, expire: true, markers: 1},
	} {
		t.Run(name, func(t *testing.T) {
			n := newNode(t, t.TempDir(), freshImage(t, messages.DesiredActive))
			sink := n.awaitFetching().Sink
			for _, spec := range tc.mirrored {
				spec.Base = sink.State().End
				_, err := sink.AppendMirror(t.Context(), spec.Base, logtest.Build(spec))
				require.NoError(t, err)
			}
			log := n.replica().Log()
			if tc.expire {
				log.ExpireProducers(testkit.Timestamp())
				require.Empty(t, log.Producers())
			}
			n.setDesired(messages.DesiredStopped)
			n.awaitState(messages.StateStopped)
			require.EqualValues(t, len(tc.mirrored)+tc.markers, log.End())
			require.Empty(t, log.Producers())
			testkit.Eventually(t, func() bool { return produce(n) == nil }, "writable")
			require.EqualValues(t, 6+stopEpochGap, log.LatestEpoch(), "local records must have a new epoch")
		})
	}
}

func TestStopWithoutDescriptionReportsMissedPoint(t *testing.T) {
	n := newNode(t, t.TempDir(), freshImage(t, messages.DesiredActive))
	sink := n.awaitFetching().Sink
	_, err := sink.AppendMirror(t.Context(), sink.State().End, sourceBatch(0, 3, true))
	require.NoError(t, err)
	n.setDesired(messages.DesiredStopped)
	n.awaitState(messages.StateStopped)
	require.EqualValues(t, -1, n.status().Progress.PointAt)
}

func TestRestartKeepsLogAndStoredState(t *testing.T) {
	dir := t.TempDir()
	image := freshImage(t, messages.DesiredActive)
	t.Run("before restart", func(t *testing.T) {
		n := newNode(t, dir, image)
		a := n.awaitFetching()
		a.Sink.State()
		_, err := a.Sink.AppendMirror(t.Context(), 0, sourceBatch(0, 3, false))
		require.NoError(t, err)
		a.Notify(fetch.GapSkipped{From: 1, To: 9})
		testkit.Eventually(t, func() bool {
			states, err := n.partitions.ReadStates(t.Context(), "m", []messages.TopicPartition{tp0})
			return err == nil && states[tp0].GapTo == 9
		}, "gap is stored")
	})
	t.Run("after restart", func(t *testing.T) {
		n := newNode(t, dir, image)
		n.awaitFetching()
		n.awaitState(messages.StateMirroring)
		require.Equal(t, int64(9), n.status().GapTo)
		require.Equal(t, int64(1), n.replica().Log().End(), "nothing must be truncated")
		n.setDesired(messages.DesiredPaused)
		n.awaitState(messages.StatePaused)
		_, fetching := n.fetchers.get(tp0)
		require.False(t, fetching)
	})
}

// The node shuts down after skipping offsets that the source had deleted, but before reporting that
// gap to the coordinator. The gap must be reported after the restart.
func TestUnrecordedGapIsStoredAfterRestart(t *testing.T) {
	dir := t.TempDir()
	image := freshImage(t, messages.DesiredActive)
	t.Run("before restart", func(t *testing.T) {
		n := newNode(t, dir, image)
		a := n.awaitFetching()
		a.Sink.State()
		_, err := a.Sink.AppendMirror(t.Context(), 0, sourceBatch(0, 3, false))
		require.NoError(t, err)
		_, err = a.Sink.RestartAt(t.Context(), 9, messages.Removal{
			Reason: messages.RemovalSourceGap, Detail: "retention",
		})
		require.NoError(t, err)
	})
	t.Run("after restart", func(t *testing.T) {
		n := newNode(t, dir, image)
		n.awaitFetching()
		testkit.Eventually(t, func() bool {
			states, err := n.partitions.ReadStates(t.Context(), "m", []messages.TopicPartition{tp0})
			return err == nil && states[tp0].GapFrom == 1 && states[tp0].GapTo == 9
		}, "gap is stored")
	})
}

func TestStopCompletesWhileSourceHangs(t *testing.T) {
	n := newNode(t, t.TempDir(), freshImage(t, messages.DesiredStopped))
	n.awaitState(messages.StateStopped)
	n.source.set(func(s *fakeSource) { s.hang = true })
	n.setDesired(messages.DesiredActive)
	n.awaitState(messages.StateLogTruncation)
	n.setDesired(messages.DesiredStopped)
	n.awaitState(messages.StateStopped)
	testkit.Eventually(t, func() bool { return produce(n) == nil }, "writable")
}

// The local leader epoch is raised as soon as a fetch response shows that the source's epoch is
// about to overtake it, without waiting for records or a metadata refresh.
func TestLocalEpochStaysAheadOfIdleSource(t *testing.T) {
	n := newNode(t, t.TempDir(), freshImage(t, messages.DesiredActive))
	a := n.awaitFetching()
	first := n.replica().State().LeaderEpoch
	a.Notify(fetch.SourceLeaderMoved{Leader: fetch.Leader{ID: 2, Epoch: first - 3}})
	a = n.awaitFetching()
	require.Equal(t, first, n.replica().State().LeaderEpoch, "far enough ahead")
	a.Notify(fetch.SourceLeaderMoved{Leader: fetch.Leader{ID: 1, Epoch: first - 2}})
	testkit.Eventually(t, func() bool { return n.replica().State().LeaderEpoch == first-2+10+1 }, "raised")
	require.Equal(t, messages.StateMirroring, n.status().State)
	a = n.awaitFetching()
	testkit.Eventually(t, func() bool { // the actor ignores the event until it learns that the previous bump has ended
		// The source's epoch rose, but the same broker is still its leader.
		a.Notify(fetch.NearEpoch{SourceEpoch: 40, LeaderEpoch: first})
		return n.replica().State().LeaderEpoch > 40+10
	}, "raised again")
}

// A new coordinator rejects the first write of a partition whose state was read from its predecessor.
func TestRecoverSurvivesAChangeOfTheCoordinator(t *testing.T) {
	n := newNode(t, t.TempDir(), freshImage(t, messages.DesiredActive))
	failFetches := func(err error) {
		n.fetchers.mu.Lock()
		defer n.fetchers.mu.Unlock()
		n.fetchers.err = err
	}
	n.awaitFetching()
	failFetches(actors.ErrLeaderUnknown)
	n.partitions.Reconnect("m")
	testkit.Eventually(t, func() bool { s := n.status(); return s.Permanent && !s.Writing }, "permanent")
	failFetches(nil)

	before, err := n.coordinators.ReadPoint(t.Context(), "m")
	require.NoError(t, err)
	states := n.partitions.image.Load().Topic(messages.MirrorStateTopic)
	for partition := range int32(len(states.Partitions)) {
		_, err := n.Bump(t.Context(),
			[]messages.EpochBump{{TopicID: states.ID, Partition: partition, MinLeaderEpoch: 100}})
		require.NoError(t, err)
	}
	testkit.Eventually(t, func() bool {
		now, err := n.coordinators.ReadPoint(t.Context(), "m")
		return err == nil && now.Ticket != before.Ticket
	}, "a new coordinator")
	count, err := n.partitions.Recover(t.Context(), fsm.Recover{}, "m", "t")
	require.NoError(t, err)
	require.Equal(t, 1, count)
	n.awaitState(messages.StateMirroring)
}

func TestPartitionRecoversFromSourceFailures(t *testing.T) {
	n := newNode(t, t.TempDir(), freshImage(t, messages.DesiredActive))
	a := n.awaitFetching()
	// A worker drops the partition before it reports the failure.
	require.NoError(t, n.fetchers.Unfetch(t.Context(), "m", tp0))
	a.Notify(fetch.LeaderUnknown{Err: actors.ErrLeaderUnknown})
	testkit.Eventually(t, func() bool {
		s := n.status()
		return s.State == messages.StateMirroring && s.RetryAttempt == 1
	}, "retried")
	a = n.awaitFetching()
	a.Notify(fetch.FirstSuccess{})
	testkit.Eventually(t, func() bool { return n.status().RetryAttempt == 0 }, "healthy")

	// A batch whose epoch exceeds the local leader epoch moves the partition through EPOCH_FENCING
	// and back to MIRRORING.
	n.source.set(func(s *fakeSource) { s.epoch = 8 })
	a.Notify(fetch.BatchEpochAboveLocal{BatchEpoch: 8, LeaderEpoch: 5})
	testkit.Eventually(t, func() bool {
		s := n.status()
		return s.State == messages.StateMirroring && s.LeaderEpoch == 19
	}, "raised")
	n.awaitFetching()
	require.Equal(t, int32(19), n.replica().State().LeaderEpoch, "max(8 + 10, 5) + 1")

	// After its retries are exhausted, the partition needs an explicit recover.
	n.fetchers.mu.Lock()
	n.fetchers.err = actors.ErrLeaderUnknown
	n.fetchers.mu.Unlock()
	n.partitions.Reconnect("m")
	testkit.Eventually(t, func() bool { return n.status().Permanent }, "permanent")
	require.Contains(t, n.status().Error, "reports no leader")
	n.fetchers.mu.Lock()
	n.fetchers.err = nil
	n.fetchers.mu.Unlock()
	count, err := n.partitions.Recover(t.Context(), fsm.Recover{By: messages.Requester{Principal: "User:op"}}, "m", "t")
	require.NoError(t, err)
	require.Equal(t, 1, count)
	require.NotEqual(t, messages.StateFailed, n.status().State,
		"a status after the response must not show the old failure")
	n.awaitState(messages.StateMirroring)
	count, err = n.partitions.Recover(t.Context(), fsm.Recover{}, "m", "t")
	require.NoError(t, err)
	require.Zero(t, count)

	// If the source's cluster id changes, the partition stays FAILED until a metadata refresh
	// succeeds.
	n.partitions.SourceChanged("m", "another cluster")
	n.awaitState(messages.StateFailed)
	testkit.Eventually(t, func() bool { _, fetching := n.fetchers.get(tp0); return !fetching }, "no fetcher")
	n.partitions.Refreshed("m", true, nil)
	n.awaitState(messages.StateMirroring)
}
