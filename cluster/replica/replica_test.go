package replica

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/checkpoint"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/test/sample"
)

var testKey = messages.PartitionKey{TopicID: messages.TopicID{1, 2, 3}, CreatedAt: 77, Partition: 0}

// replicaFixture is a data directory with one partition that can be reopened.
type replicaFixture struct {
	t           testing.TB
	dir         string
	log         *fakeLog
	checkpoints *checkpoint.Store
	r           *Replica
}

func newReplicaFixture(tb testing.TB) *replicaFixture {
	tb.Helper()
	g := &replicaFixture{t: tb, dir: tb.TempDir(), log: &fakeLog{}}
	g.open()
	require.NoError(tb, g.r.Claim(tb.Context(), 5))
	tb.Cleanup(func() { _ = g.checkpoints.Close() })
	return g
}

func (f *replicaFixture) open() {
	f.t.Helper()
	require.NoError(f.t, f.tryOpen())
}

func (f *replicaFixture) tryOpen() (err error) {
	if f.checkpoints, err = checkpoint.Open(persistence.OSFS{}, f.dir, zap.NewNop()); err != nil {
		return err
	}
	f.r, _, err = open(Options{
		Key: testKey, Partition: messages.TopicPartition{Topic: "t"}, Node: 1,
		Log: f.log, Checkpoints: f.checkpoints, Admit: true, Logger: zap.NewNop(),
	})
	return err
}

// kill simulates a process crash by closing the checkpoint file without a final write.
func (f *replicaFixture) kill() {
	f.t.Helper()
	require.NoError(f.t, f.checkpoints.Close())
}

func (f *replicaFixture) setMode(m messages.Mode) int64 {
	f.t.Helper()
	offset, err := f.r.SetMode(f.t.Context(), m)
	require.NoError(f.t, err)
	return offset
}

// records returns a batch of n records that starts at offset base.
func records(base int64, n int, epoch int32) []byte {
	rs := make([]batch.Record, n)
	for i := range rs {
		rs[i].Value = fmt.Appendf(nil, "value %d", base+int64(i))
	}
	b := batch.Append(nil, batch.Plain(), rs...)
	batch.SetOffsetAndEpoch(b, base, epoch)
	return b
}

// AppendMirror is AppendMirrorAt in the current generation.
func (r *Replica) AppendMirror(ctx context.Context, base int64, batches []byte) (persistence.AppendInfo, error) {
	return r.AppendMirrorAt(ctx, r.State().Generation, base, batches)
}

var anyEpoch = persistence.ClientAppend{LeaderEpoch: messages.NoEpoch}

// produce makes one append of a client. It takes the rest of the result from the batches.
func (r *Replica) produce(
	ctx context.Context, batches []byte, a persistence.ClientAppend,
) (info persistence.AppendInfo, err error) {
	a.Batches = batches
	r.AppendClient(ctx, &a)
	if a.Err != nil {
		return info, a.Err
	}
	info.FirstOffset = a.FirstOffset
	err = eachBatch(batches, func(h batch.Header, _ []byte) error {
		info.LastOffset, info.End, info.MaxEpoch = h.LastOffset(), h.LastOffset()+1, h.LeaderEpoch
		info.Bytes = info.Bytes + h.Size()
		info.Batches = info.Batches + 1
		return nil
	})
	return info, err
}

func TestClientAppendAssignsOffsetsAndEpoch(t *testing.T) {
	g := newReplicaFixture(t)
	for i, want := range []int64{0, 3, 6} {
		info, err := g.r.produce(t.Context(), records(900, 3, 99), persistence.ClientAppend{LeaderEpoch: 5})
		require.NoError(t, err)
		require.Equal(t, want, info.FirstOffset, "append %d", i)
		require.Equal(t, int32(5), info.MaxEpoch)
	}
	two := append(records(0, 1, 0), records(0, 2, 0)...)
	info, err := g.r.produce(t.Context(), two, persistence.ClientAppend{
		LeaderEpoch: 5, LogAppendTime: true, NowMillis: 4711,
	})
	require.NoError(t, err)
	require.Equal(t, persistence.AppendInfo{
		FirstOffset: 9, LastOffset: 11, End: 12, MaxEpoch: 5, Bytes: len(two), Batches: 2,
	}, info)
	last := g.log.batches[len(g.log.batches)-1]
	require.NoError(t, batch.CheckCRC(last.b))
	require.Equal(t, int64(4711), last.h.MaxTimestamp)
	s := g.r.State()
	require.Equal(t, persistence.ReplicaState{
		LeaderEpoch: 5, Generation: 1, Mode: messages.ModeWritable, HighWatermark: 12, End: 12,
	}, s)
}

func TestRejectedClientAppendLeavesLogUnchanged(t *testing.T) {
	idempotent := func() []byte {
		return batch.Append(nil, batch.Props{ProducerID: 7, BaseSequence: 0}, batch.Record{Value: []byte("x")})
	}
	gapped := records(0, 3, 0)
	binary.BigEndian.PutUint32(gapped[23:], 5)
	dup := &persistence.DuplicateError{FirstOffset: 1, LastOffset: 2}
	for _, tc := range []struct {
		name    string
		prepare func(*replicaFixture)
		batches []byte
		opts    persistence.ClientAppend
		want    error
	}{
		{"older epoch", nil, records(0, 1, 0), persistence.ClientAppend{LeaderEpoch: 4}, messages.ErrFencedLeaderEpoch},
		{
			"newer epoch", nil, records(0, 1, 0), persistence.ClientAppend{LeaderEpoch: 6},
			messages.ErrUnknownLeaderEpoch,
		},
		{
			"gate closed", func(g *replicaFixture) { g.r.SetAdmit(false) }, records(0, 1, 0), anyEpoch,
			messages.ErrReadOnlyTopic,
		},
		{
			"sealed", func(g *replicaFixture) { g.setMode(messages.ModeSealed) }, records(0, 1, 0), anyEpoch,
			messages.ErrReadOnlyTopic,
		},
		{
			"mirroring", func(g *replicaFixture) { g.setMode(messages.ModeMirroring) }, records(0, 1, 0), anyEpoch,
			messages.ErrReadOnlyTopic,
		},
		{"control batch", nil, batch.AbortMarker(1, 0, 0, 0), anyEpoch, messages.ErrInvalidRequest},
		{"offsets with gaps", nil, gapped, anyEpoch, messages.ErrInvalidRequest},
		{
			"idempotent batch first of two", nil, append(idempotent(), records(0, 1, 0)...), anyEpoch,
			messages.ErrInvalidRequest,
		},
		{
			"idempotent batch second of two", nil, append(records(0, 1, 0), idempotent()...), anyEpoch,
			messages.ErrInvalidRequest,
		},
		{
			"duplicate", func(g *replicaFixture) { g.log.duplicateOf = func(batch.Header) error { return dup } },
			idempotent(), anyEpoch, dup,
		},
		{"no bytes", nil, nil, anyEpoch, messages.ErrInvalidRequest},
		{"incomplete header", nil, records(0, 1, 0)[:60], anyEpoch, batch.ErrCorrupt},
		{"incomplete records", nil, records(0, 1, 0)[:64], anyEpoch, batch.ErrCorrupt},
		{
			"disk fails", func(g *replicaFixture) { g.log.failAppend = persistence.ErrStorage }, records(0, 1, 0),
			anyEpoch, persistence.ErrStorage,
		},
		{
			"closed", func(g *replicaFixture) { require.NoError(t, g.r.Close()) }, records(0, 1, 0), anyEpoch,
			messages.ErrNotLeader,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			g := newReplicaFixture(t)
			if tc.prepare != nil {
				tc.prepare(g)
			}
			_, err := g.r.produce(t.Context(), tc.batches, tc.opts)
			require.ErrorIs(t, err, tc.want)
			require.Zero(t, g.r.State().End)
			require.Empty(t, g.log.batches)
		})
	}
}

func TestAppendsFailBeforeLeadershipIsClaimed(t *testing.T) {
	g := &replicaFixture{t: t, dir: t.TempDir(), log: &fakeLog{}}
	g.open()
	defer g.kill()
	_, err := g.r.produce(t.Context(), records(0, 1, 0), anyEpoch)
	require.ErrorIs(t, err, messages.ErrNotLeader)
	_, err = g.r.AppendInternal(t.Context(), records(0, 1, 0))
	require.ErrorIs(t, err, messages.ErrNotLeader)
	_, err = g.r.AppendMirror(t.Context(), 0, records(0, 1, 0))
	require.ErrorIs(t, err, messages.ErrNotLeader)
	require.NoError(t, g.r.Claim(t.Context(), 3))
	require.ErrorIs(t, g.r.Claim(t.Context(), 2), messages.ErrFencedLeaderEpoch)
	require.NoError(t, g.r.Claim(t.Context(), 3))
}

func TestMirrorAppendKeepsBytesAndChecksOffsets(t *testing.T) {
	g := newReplicaFixture(t)
	g.setMode(messages.ModeMirroring)
	want := append(records(3, 2, 1), records(9, 1, 5)...) // each batch follows an offset gap
	info, err := g.r.AppendMirror(t.Context(), 0, bytes.Clone(want))
	require.NoError(t, err)
	require.Equal(t, persistence.AppendInfo{
		FirstOffset: 3, LastOffset: 9, End: 10, MaxEpoch: 5, Bytes: len(want), Batches: 2,
	}, info)
	require.Equal(t, want, append(bytes.Clone(g.log.batches[0].b), g.log.batches[1].b...), "bytes unchanged")

	_, err = g.r.AppendMirror(t.Context(), 9, records(10, 1, 5))
	require.ErrorIs(t, err, ErrNotLogEnd, "base below the end")
	_, err = g.r.AppendMirror(t.Context(), 11, records(11, 1, 5))
	require.ErrorIs(t, err, ErrNotLogEnd, "base above the end")
	_, err = g.r.AppendMirror(t.Context(), 10, records(9, 2, 5))
	require.ErrorIs(t, err, batch.ErrCorrupt, "batch below the base")
	_, err = g.r.AppendMirror(t.Context(), 10, append(records(12, 1, 5), records(11, 1, 5)...))
	require.ErrorIs(t, err, batch.ErrCorrupt, "offsets going back")

	_, err = g.r.AppendMirror(t.Context(), 10, append(records(10, 1, 5), records(11, 1, 6)...))
	var ahead *EpochAheadError
	require.ErrorAs(t, err, &ahead)
	require.Equal(t, int32(6), ahead.BatchEpoch)
	require.Equal(t, int32(5), ahead.Claimed)
	require.Equal(t, int64(10), g.r.State().End, "no batch of a rejected append is stored")

	_, err = g.r.AppendInternal(t.Context(), records(0, 1, 0))
	require.ErrorIs(t, err, messages.ErrReadOnlyTopic)
}

// A leader whose epoch is below the latest epoch in the log cannot append.
func TestReplicaEpochsNeverGoBack(t *testing.T) {
	g := newReplicaFixture(t)
	_, err := g.log.Append(records(0, 1, 6), persistence.AppendOptions{})
	require.NoError(t, err)
	g.kill()
	g.open()
	require.NoError(t, g.r.Claim(t.Context(), 5))
	_, err = g.r.produce(t.Context(), records(0, 1, 0), anyEpoch)
	require.ErrorIs(t, err, messages.ErrFencedLeaderEpoch)
	_, err = g.r.AppendInternal(t.Context(), records(0, 1, 0))
	require.ErrorIs(t, err, messages.ErrFencedLeaderEpoch)
	require.NoError(t, g.r.Claim(t.Context(), 7))
	_, err = g.r.produce(t.Context(), records(0, 1, 0), anyEpoch)
	require.NoError(t, err)
}

// An append from a fetcher that started before a truncation is rejected, even if the log has since
// grown back to that fetcher's offset.
func TestReplicaRejectsStaleFetchers(t *testing.T) {
	g := newReplicaFixture(t)
	g.setMode(messages.ModeMirroring)
	_, err := g.r.AppendMirror(t.Context(), 0, records(0, 10, 1))
	require.NoError(t, err)
	old := g.r.State().Generation
	_, err = g.r.Truncate(t.Context(), 0, testRemoval)
	require.NoError(t, err)
	now := g.r.State().Generation
	_, err = g.r.AppendMirrorAt(t.Context(), now, 0, records(0, 10, 2))
	require.NoError(t, err)
	_, err = g.r.AppendMirrorAt(t.Context(), old, 10, records(10, 1, 2))
	require.ErrorIs(t, err, messages.ErrNotLeader)
	_, err = g.r.AppendMirrorAt(t.Context(), now, 10, records(10, 1, 2))
	require.NoError(t, err)
}

func TestTruncateRemovesWholeBatchesOfSealedPartition(t *testing.T) {
	g := newReplicaFixture(t)
	for range 3 {
		_, err := g.r.produce(t.Context(), records(0, 10, 0), anyEpoch)
		require.NoError(t, err)
	}
	_, err := g.r.Truncate(t.Context(), 15, testRemoval)
	require.ErrorIs(t, err, ErrWritable)
	require.Equal(t, int64(30), g.setMode(messages.ModeSealed))
	truncation, err := g.r.Truncate(t.Context(), 15, testRemoval)
	require.NoError(t, err)
	require.Equal(t, int64(10), truncation.From)
	require.Equal(t, int64(30), truncation.To)
	require.Equal(t, int64(20), truncation.Records)
	require.Equal(t, int64(10), g.r.State().End)
	require.Equal(t, int64(10), g.setMode(messages.ModeSealed), "the seal can't be above the end")
	truncation, err = g.r.Truncate(t.Context(), 10, testRemoval)
	require.NoError(t, err)
	require.Zero(t, truncation.Records)
	_, _, err = g.r.RestartAt(t.Context(), 500, testRemoval)
	require.NoError(t, err)
	s := g.r.State()
	require.Equal(t, int64(500), s.LogStart)
	require.Equal(t, int64(500), s.End)
}

// After a restart, the replica reports the truncations that are missing from the mirror
// coordinator's stored totals, but only to the mirror under which they happened.
func TestReplicaCountsTruncations(t *testing.T) {
	g := newReplicaFixture(t)
	again := func() {
		t.Helper()
		g.kill()
		g.open()
		require.NoError(t, g.r.Claim(t.Context(), 5))
	}
	truncation := func(to int64) persistence.Truncation {
		t.Helper()
		end := g.r.State().End
		g.setMode(messages.ModeMirroring)
		_, err := g.r.AppendMirror(t.Context(), end, append(records(end, 3, 1), records(end+3, 2, 1)...))
		require.NoError(t, err)
		c, err := g.r.Truncate(t.Context(), to, testRemoval)
		require.NoError(t, err)
		return c
	}
	none := persistence.Truncation{}
	require.Zero(t, g.r.ReconcileTruncations("m", none))
	first := truncation(3)
	require.Zero(t, g.r.ReconcileTruncations("m", none), "this process has already reported its truncations")
	again()
	require.Equal(t, first, g.r.ReconcileTruncations("m", none))
	require.Zero(t, g.r.ReconcileTruncations("m", first), "stored")
	second := truncation(3)
	g.setMode(messages.ModeWritable)
	again()
	require.Equal(t, second, g.r.ReconcileTruncations("m", first), "stored totals are subtracted")

	require.Zero(t, g.r.ReconcileTruncations("other", none))
	third := truncation(3)
	again()
	require.Zero(t, g.r.ReconcileTruncations("m", first))
	require.Equal(t, third, g.r.ReconcileTruncations("other", none))

	// RestartAt above the log end does not count as a truncation, but the skipped offsets are
	// still reported.
	require.Equal(t, int64(3), g.r.State().End)
	_, _, err := g.r.RestartAt(t.Context(), 10, testRemoval)
	require.NoError(t, err)
	_, _, ok := g.r.GapAtOpen("other")
	require.False(t, ok, "this process has already reported the gap")
	again()
	from, to, ok := g.r.GapAtOpen("other")
	require.Equal(t, []any{int64(3), int64(10), true}, []any{from, to, ok})
	_, _, ok = g.r.GapAtOpen("m")
	require.False(t, ok)
	require.Zero(t, g.r.ReconcileTruncations("other", third))

	require.True(t, g.r.HasTruncations())
	require.NoError(t, g.r.ResetTruncations(t.Context(), "other"))
	require.False(t, g.r.HasTruncations())
	require.Zero(t, g.r.ReconcileTruncations("other", none))
	again()
	require.Zero(t, g.r.ReconcileTruncations("other", none))
	require.False(t, g.r.HasTruncations())
}

func TestReplicaSealIsRepeatable(t *testing.T) {
	g := newReplicaFixture(t)
	g.setMode(messages.ModeMirroring)
	_, err := g.r.AppendMirror(t.Context(), 0, records(0, 10, 3))
	require.NoError(t, err)
	require.Equal(t, int64(10), g.setMode(messages.ModeSealed))
	require.Equal(t, int64(10), g.log.synced, "sealing must flush the log")
	require.NoError(t, g.r.Claim(t.Context(), 8))
	_, err = g.r.AppendInternal(t.Context(), batch.AbortMarker(1, 0, 0, 0))
	require.NoError(t, err)
	require.Equal(t, int32(8), g.log.batches[1].h.LeaderEpoch)
	require.Equal(t, int64(10), g.setMode(messages.ModeSealed))
	g.kill()
	g.open()
	_, err = g.r.AppendInternal(t.Context(), batch.AbortMarker(1, 0, 0, 0))
	require.ErrorIs(t, err, messages.ErrNotLeader, "a claim does not survive a restart")
	require.Equal(t, int64(10), g.setMode(messages.ModeSealed), "after a crash as well")
	require.Equal(t, int32(8), g.r.State().LeaderEpoch)
	require.Equal(t, int64(11), g.setMode(messages.ModeWritable))
}

func TestMetadataWriteBlockOverridesSetAdmit(t *testing.T) {
	g := newReplicaFixture(t)
	readOnly := func() bool { return g.r.State().ReadOnly }
	require.False(t, readOnly())
	g.r.gate.force(true)
	require.True(t, readOnly())
	g.r.SetAdmit(true) // a partition actor with stale metadata tries to allow client writes
	require.True(t, readOnly())
	g.r.gate.force(false)
	require.True(t, readOnly(), "an earlier SetAdmit must not reopen the gate")
	g.r.SetAdmit(true)
	require.False(t, readOnly())
	g.setMode(messages.ModeSealed)
	require.True(t, readOnly())
}

func TestWatchersAreNotifiedOfEveryChange(t *testing.T) {
	g := newReplicaFixture(t)
	var calls atomic.Int32
	cancel := g.r.Watch(func() { calls.Add(1); g.r.State() })
	other := g.r.Watch(func() {})
	did := func(what string, f func()) {
		t.Helper()
		before := calls.Load()
		f()
		require.Greater(t, calls.Load(), before, what)
	}
	did("append", func() { _, err := g.r.produce(t.Context(), records(0, 2, 0), anyEpoch); require.NoError(t, err) })
	did("log start", func() { require.NoError(t, g.r.RaiseLogStart(t.Context(), 1)) })
	did("epoch", func() { require.NoError(t, g.r.Claim(t.Context(), 6)) })
	did("gate", func() { g.r.SetAdmit(false) })
	did("mode", func() { g.setMode(messages.ModeSealed) })
	did("truncate", func() { _, err := g.r.Truncate(t.Context(), 0, testRemoval); require.NoError(t, err) })
	did("close", func() { require.NoError(t, g.r.Close()) })
	cancel()
	cancel()
	before := calls.Load()
	g.r.SetAdmit(true)
	require.Equal(t, before, calls.Load())
	other()
	require.Nil(t, g.r.watchers)
}

// Each case simulates a power failure at a different point of a truncation. After recovery, a
// truncation that had started must be complete, and later flushed appends must survive.
func TestTruncationIsAtomicAcrossPowerFailure(t *testing.T) {
	for _, tc := range []struct {
		name    string
		crash   func(*replicaFixture)
		wantEnd int64
	}{
		{"before the truncation", func(g *replicaFixture) {
			g.log.beforeTruncate = func() error { return errFault }
			_, err := g.r.Truncate(t.Context(), 10, testRemoval)
			require.ErrorIs(t, err, errFault)
			_, err = g.r.AppendMirror(t.Context(), g.log.End(), records(30, 1, 1))
			require.ErrorIs(t, err, errFault, "appends must fail while a truncation is incomplete")
			g.log.beforeTruncate = nil
		}, 10},
		{"before a restart", func(g *replicaFixture) {
			g.log.beforeTruncate = func() error { return errFault }
			_, _, err := g.r.RestartAt(t.Context(), 1000, testRemoval)
			require.ErrorIs(t, err, errFault)
			g.log.beforeTruncate = nil
		}, 1000},
		{"after the truncation and new appends", func(g *replicaFixture) {
			_, err := g.r.Truncate(t.Context(), 10, testRemoval)
			require.NoError(t, err)
			_, err = g.r.AppendMirror(t.Context(), 10, records(10, 40, 2))
			require.NoError(t, err)
			require.NoError(t, g.log.Flush())
		}, 50},
		{"unsynced tail", func(*replicaFixture) {}, 20},
	} {
		t.Run(tc.name, func(t *testing.T) {
			g := newReplicaFixture(t)
			g.setMode(messages.ModeMirroring)
			for i := range int64(3) {
				_, err := g.r.AppendMirror(t.Context(), i*10, records(i*10, 10, 1))
				require.NoError(t, err)
				if i == 1 {
					require.NoError(t, g.log.Flush())
				}
			}
			generation := g.r.State().Generation
			tc.crash(g)
			g.kill()
			g.log.powerLoss()
			g.open()
			s := g.r.State()
			require.Equal(t, tc.wantEnd, s.End)
			require.Equal(t, messages.ModeMirroring, s.Mode)
			require.Equal(t, int32(5), s.LeaderEpoch)
			require.NoError(t, g.r.Claim(t.Context(), 5))
			require.Greater(t, g.r.State().Generation, generation, "generations must not repeat")
			_, err := g.r.AppendMirror(t.Context(), tc.wantEnd, records(tc.wantEnd, 1, 1))
			require.NoError(t, err)
			// A second crash must not repeat the truncation.
			require.NoError(t, g.log.Flush())
			g.kill()
			g.open()
			require.Equal(t, tc.wantEnd+1, g.r.State().End)
			require.False(t, g.r.Leads())
		})
	}
}

func TestReplicaCleanRestartWritesNothing(t *testing.T) {
	g := newReplicaFixture(t)
	_, err := g.r.produce(t.Context(), records(0, 3, 0), anyEpoch)
	require.NoError(t, err)
	require.NoError(t, g.r.Close())
	require.NoError(t, g.r.Close())
	require.NoError(t, g.checkpoints.Close())
	g.open()
	size := func() int64 {
		info, err := os.Stat(filepath.Join(g.dir, checkpoint.FileName))
		require.NoError(t, err)
		return info.Size()
	}
	before := size()
	require.NoError(t, g.r.Claim(t.Context(), 5))
	g.setMode(messages.ModeWritable)
	require.Equal(t, before, size())
	require.NoError(t, g.r.Claim(t.Context(), 6))
	require.Greater(t, size(), before)
}

func TestReplicaStateIsConsistent(t *testing.T) {
	g := newReplicaFixture(t)
	stop := make(chan struct{})
	var readers sync.WaitGroup
	errs := make(chan error, 2)
	for range 2 {
		readers.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
				}
				if s := g.r.State(); s.HighWatermark != s.End || s.LogStart > s.End || int64(s.LeaderEpoch) < s.End/3 {
					errs <- fmt.Errorf("torn state %+v", s)
					return
				}
			}
		})
	}
	for i := range sample.Count(300) {
		require.NoError(t, g.r.Claim(t.Context(), int32(6+i)))
		_, err := g.r.produce(t.Context(), records(0, 3, 0), anyEpoch)
		require.NoError(t, err)
		require.NoError(t, g.r.RaiseLogStart(t.Context(), g.r.State().End))
	}
	close(stop)
	readers.Wait()
	close(errs)
	require.NoError(t, <-errs)
}

func TestApplyRetentionAdvancesLogStart(t *testing.T) {
	g := newReplicaFixture(t)
	_, err := g.r.produce(t.Context(), records(0, 3, 0), anyEpoch)
	require.NoError(t, err)
	n, err := g.r.ApplyRetention(t.Context(), persistence.RetentionPolicy{Bytes: 0})
	require.NoError(t, err)
	require.Equal(t, 1, n)
	require.Equal(t, int64(3), g.r.State().LogStart)
	require.NoError(t, g.r.Close())
	_, err = g.r.ApplyRetention(t.Context(), persistence.RetentionPolicy{})
	require.True(t, errors.Is(err, cluster.ErrClosed))
}
