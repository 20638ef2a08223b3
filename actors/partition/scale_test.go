package partition

import (
	"context"
	"errors"
	"iter"
	"math"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/actortest"
	"kagami/actors/coordinator"
	"kagami/actors/lifecycle"
	"kagami/fetch"
	"kagami/fsm"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/test/sample"
	"kagami/test/testkit"
)

// idleReplica is a stub replica with an empty log.
type idleReplica struct {
	epoch atomic.Int32
	mode  atomic.Int32
	mu    sync.Mutex
	watch func()
}

// sourceWithoutMirrors reports no mirrors, like Apache Kafka. With those of a fakeSource, each partition would look up
// the epochs of its whole topic, which takes quadratic time.
type sourceWithoutMirrors struct{ fakeSource }

func (*sourceWithoutMirrors) SourceMirrors(context.Context, string) (fetch.Mirrors, error) {
	return fetch.Mirrors{}, nil
}

// emptyLog implements the methods of persistence.Log that the actor calls.
type emptyLog struct{ persistence.Log }

func (emptyLog) LogStart() int64                                 { return 0 }
func (emptyLog) End() int64                                      { return 0 }
func (emptyLog) Damaged() bool                                   { return false }
func (emptyLog) EpochEndOffset(int32) (int32, int64, bool)       { return -1, -1, false }
func (emptyLog) EpochForOffset(int64) int32                      { return messages.NoEpoch }
func (emptyLog) LatestEpoch() int32                              { return messages.NoEpoch }
func (emptyLog) Producers() []persistence.ProducerEntry          { return nil }
func (emptyLog) OpenTransactions() []persistence.OpenTransaction { return nil }

func (r *idleReplica) Log() persistence.Log { return emptyLog{} }
func (r *idleReplica) State() persistence.ReplicaState {
	return persistence.ReplicaState{LeaderEpoch: r.epoch.Load(), Mode: messages.Mode(r.mode.Load())}
}

func (r *idleReplica) Watch(f func()) func() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.watch = f
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.watch = nil
	}
}

func (r *idleReplica) LeadershipVersion() uint64 { return 1 }

func (r *idleReplica) raiseEpoch(epoch int32) {
	r.epoch.Store(epoch)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.watch != nil {
		r.watch()
	}
}

func (r *idleReplica) SetMode(_ context.Context, m messages.Mode) (int64, error) {
	r.mode.Store(int32(m))
	return 0, nil
}

func (r *idleReplica) Truncate(context.Context, int64, messages.Removal) (persistence.Truncation, error) {
	return persistence.Truncation{}, nil
}

func (r *idleReplica) AppendInternal(context.Context, []byte) (persistence.AppendInfo, error) {
	return persistence.AppendInfo{}, nil
}
func (r *idleReplica) SetAdmit(bool) {}

func (r *idleReplica) GapAtOpen(string) (from, to int64, ok bool) { return 0, 0, false }
func (r *idleReplica) ReconcileTruncations(string, persistence.Truncation) persistence.Truncation {
	return persistence.Truncation{}
}
func (r *idleReplica) TruncationNeedsRecopy(int64) bool { return false }
func (r *idleReplica) SuspendCleanup() func()           { return func() {} }
func (r *idleReplica) HasTruncations() bool             { return false }
func (r *idleReplica) TakeRetriedTruncations() persistence.Truncation {
	return persistence.Truncation{}
}
func (r *idleReplica) ResetTruncations(context.Context, string) error { return nil }
func (r *idleReplica) Flush(context.Context) error                    { return nil }

func (r *idleReplica) AppendMirrorAt(context.Context, int64, int64, []byte) (persistence.AppendInfo, error) {
	return persistence.AppendInfo{}, nil
}

func (r *idleReplica) RestartAt(context.Context, int64, messages.Removal) (persistence.Truncation, int64, error) {
	return persistence.Truncation{}, 0, nil
}
func (r *idleReplica) RetainFrom() int64                                             { return math.MaxInt64 }
func (r *idleReplica) FollowLogStart(context.Context, int64, messages.Removal) error { return nil }

func (r *idleReplica) WindowFrom() int64                                 { return math.MaxInt64 }
func (r *idleReplica) Expired() int64                                    { return 0 }
func (r *idleReplica) Cuts() []persistence.Cut                           { return nil }
func (r *idleReplica) FirstUnexpired(offset, _ int64) (int64, time.Time) { return offset, time.Time{} }
func (r *idleReplica) QuarantinedRemovals(time.Time) (int64, time.Time)  { return 0, time.Time{} }

// memoryNode runs partition actors against a coordinator with an in-memory log and counts their
// requests.
type memoryNode struct {
	log        *actortest.StateLog
	replicas   []*idleReplica
	partitions *Manager
	image      *metadata.Image
	requests   atomic.Int64
	bumps      atomic.Int64
	bus        *actortest.LocalBus
}

func (m *memoryNode) start(t *testing.T, replicas func(messages.TopicPartition) (Replica, error)) *fakeFetchers {
	t.Helper()
	system := actors.NewSystem(zap.NewNop())
	fetchers := &fakeFetchers{assigned: map[messages.TopicPartition]fetch.Assignment{}}
	m.bus = &actortest.LocalBus{}
	states := coordinator.New(t.Context(), coordinator.Config{
		System: system, Node: 1, Server: m.bus, Clock: clock.Wall{}, Log: zap.NewNop(),
		Replica: func(messages.TopicPartition) (lifecycle.Replica, error) { return m.log, nil },
	})
	states.Apply(m.image, nil)
	m.partitions = NewManager(t.Context(), Config{
		System: system, Node: 1, Source: &sourceWithoutMirrors{}, Bumper: m, States: m,
		Clock: clock.Wall{}, Log: zap.NewNop(),
		Fetchers: fetchers, Replica: replicas, Policy: fsm.DefaultRetryPolicy, Random: func() float64 { return 0 },
	})
	t.Cleanup(func() {
		require.NoError(t, errors.Join(m.partitions.Close(), states.Close()))
		system.Shutdown()
	})
	return fetchers
}

func (m *memoryNode) ReadMirrorStates(ctx context.Context, _ string, body []byte) ([]byte, error) {
	m.requests.Add(1)
	return m.bus.Request(ctx, m.bus.MirrorRead(0, 5), body)
}

func (m *memoryNode) WriteMirrorStates(ctx context.Context, _ string, body []byte) ([]byte, error) {
	m.requests.Add(1)
	return m.bus.Request(ctx, m.bus.MirrorWrite(0, 5), body)
}

func (m *memoryNode) Bump(_ context.Context, bumps []messages.EpochBump) ([]error, error) {
	m.bumps.Add(1)
	for _, b := range bumps {
		m.replicas[b.Partition].raiseEpoch(b.MinLeaderEpoch + 1)
	}
	return make([]error, len(bumps)), nil
}

func (m *memoryNode) countInState(s messages.State) (n int) {
	m.partitions.Range(func(h *Handle) bool {
		if st := h.Status(); st.State == s && !st.Writing {
			n++
		}
		return true
	})
	return n
}

// On virtual time, no request times out however slow the machine is.
func TestManyPartitionsUseLittleMemoryAndBatchRequests(t *testing.T) {
	synctest.Test(t, startAndStopManyPartitions)
}

func startAndStopManyPartitions(t *testing.T) {
	t.Helper()
	many := max(sample.Count(5000), 1000)
	c := &memoryNode{
		log:   &actortest.StateLog{Delay: 2 * time.Millisecond},
		image: actortest.MirrorImage(t, "m", messages.DesiredActive, 5, many),
	}
	for range many {
		r := &idleReplica{}
		r.epoch.Store(5)
		c.replicas = append(c.replicas, r)
	}
	before := memoryInUse()
	c.start(t, func(tp messages.TopicPartition) (Replica, error) { return c.replicas[tp.Partition], nil })

	c.partitions.Apply(c.image, nil)
	testkit.Eventually(t, func() bool { return c.countInState(messages.StateMirroring) == many }, "all mirror")
	each := (memoryInUse() - before) / int64(many)
	t.Logf("%d bytes a partition, %d requests, %d appends", each, c.requests.Load(), c.log.Appends())
	require.Less(t, each, int64(20<<10))

	c.requests.Store(0)
	appends := c.log.Appends()
	value := messages.FormatMirrorName("m", messages.DesiredStopped)
	d, err := c.image.Apply(c.image.Offset()+1,
		[]metadata.Record{metadata.ConfigRecord(messages.ResourceTopic, "t", messages.MirrorNameConfig, &value)})
	require.NoError(t, err)
	c.partitions.Apply(d.New, d.Topics)
	testkit.Eventually(t, func() bool { return c.countInState(messages.StateStopped) == many }, "all stopped")
	t.Logf("stop: %d requests, %d appends, %d bumps", c.requests.Load(), c.log.Appends()-appends, c.bumps.Load())
	// Without batching, stopping all partitions would take 20,000 coordinator requests and 5,000
	// epoch bump requests.
	require.Less(t, c.requests.Load(), int64(many/2))
	require.Less(t, c.bumps.Load(), int64(many/10))
	last := actortest.TP("t", int32(many-1))
	states, err := c.partitions.ReadStates(t.Context(), "m", []messages.TopicPartition{last})
	require.NoError(t, err)
	require.Equal(t, messages.StateStopped, states[last].State)
}

func TestDeletingATopicStopsItsActorsWhenPartitionZeroIsLedElsewhere(t *testing.T) {
	c := &memoryNode{
		log: &actortest.StateLog{}, image: actortest.MirrorImage(t, "m", messages.DesiredActive, 5, 2),
		replicas: []*idleReplica{{}, {}},
	}
	c.image.Topic("t").Partitions[0].Leader = 2
	c.replicas[1].epoch.Store(5)
	c.start(t, func(tp messages.TopicPartition) (Replica, error) { return c.replicas[tp.Partition], nil })
	c.partitions.Apply(c.image, nil)
	testkit.Eventually(t, func() bool { return c.countInState(messages.StateMirroring) == 1 }, "partition 1 mirrors")

	d, err := c.image.Apply(c.image.Offset()+1,
		[]metadata.Record{&wire.RemoveTopicRecord{TopicID: c.image.Topic("t").ID}})
	require.NoError(t, err)
	c.partitions.Apply(d.New, d.Topics)
	testkit.Eventually(t, func() bool { return c.countInState(messages.StateMirroring) == 0 }, "its actor is gone")
}

// memoryInUse returns the heap and stack bytes in use after garbage collection.
func memoryInUse() int64 {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc + m.StackInuse)
}

func (*idleReplica) SetSourceLogStart(int64) {}

func (*idleReplica) ExpiredBelow(sourceStart, _ int64) int64 { return sourceStart }

func (*idleReplica) Quarantined(
	int64, func(messages.QuarantineEntry) bool,
) (messages.QuarantineEntry, iter.Seq2[[]byte, error]) {
	return messages.QuarantineEntry{}, nil
}

func (*idleReplica) ReserveDisk(context.Context, int64, bool) error { return nil }
