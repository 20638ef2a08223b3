package catchup

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cluster/journal"
)

var errDisk = errors.New("the disk is broken")

// fakeReplica appends one record for each operation.
type fakeReplica struct {
	local   Local
	broken  bool
	changed bool
	moves   []string
}

func (r *fakeReplica) Local() Local { return r.local }

func (r *fakeReplica) Moved(t *Transition) { r.moves = append(r.moves, t.Name) }

func (r *fakeReplica) Execute(position int64, _ journal.Operation) (Outcome, error) {
	if r.broken {
		return Failed, errDisk
	}
	r.local.State.Sequence = position
	r.local.State.LogEnd++
	r.local.LogEnd++
	return Done, nil
}

func (r *fakeReplica) Perform(e Effect) error {
	switch {
	case r.broken && (e == RollBack || e == StoreCheckpoint):
		return errDisk
	case e == RollBack:
		r.local.State = r.local.Checkpointed
		r.local.LogEnd = r.local.Checkpointed.LogEnd
	case e == StoreCheckpoint:
		r.local.Checkpointed = r.local.State
	case e == MarkChanged:
		r.changed = true
	}
	return nil
}

// fixture is a replica that has applied the messages 1 to 4 and checkpointed the first two. Its disk
// failed at message 5. Its buffer holds three operations.
type fixture struct {
	Machine
	*fakeReplica
}

func newFixture() *fixture {
	f := &fixture{fakeReplica: &fakeReplica{}}
	f.Machine = New(f.fakeReplica, 3*operationOverhead)
	f.Open(Found{Facts: Complete})
	f.deliver(1, 2)
	f.local.Checkpointed = f.local.State
	f.deliver(3, 4)
	f.broken = true
	f.deliver(5)
	return f
}

func (f *fixture) deliver(sequences ...uint64) {
	for _, sequence := range sequences {
		if at := journal.At(sequence, 0); !f.Buffer(at, journal.Operation{}) {
			outcome, err := f.Execute(at, journal.Operation{})
			f.Executed(at, journal.Operation{}, outcome, err)
		}
	}
}

// replay rereads at most the given number of messages.
func (f *fixture) replay(t *testing.T, most uint64) {
	t.Helper()
	first, last, ok := f.ReplayRange()
	require.True(t, ok)
	next := first
	for ; next <= last && next < first+most; next++ {
		require.NoError(t, f.Replay(journal.At(next, 0), journal.Operation{}))
	}
	f.Replayed(next, false)
}

func (f *fixture) requireInSync(t *testing.T, records int64) {
	t.Helper()
	require.NoError(t, f.ApplyBuffer())
	require.Equal(t, InSync, f.State())
	require.NoError(t, f.Cause())
	require.Equal(t, [2]int64{records, records}, [2]int64{f.local.LogEnd, f.local.Checkpointed.LogEnd})
}

func storedAt3() uint64 { return 3 }

func TestRepeatedDeliveriesAreBufferedOnce(t *testing.T) {
	f := newFixture()
	f.deliver(6, 7, 6, 7)
	require.ErrorIs(t, f.ApplyBuffer(), errDisk)
	require.Equal(t, Buffering, f.State())
	f.broken = false
	f.requireInSync(t, 7)
}

// Continuing the replay on the shortened log would leave a gap in it.
func TestLogThatLosesRecordsAfterAnOverflowIsRolledBack(t *testing.T) {
	f := newFixture()
	f.deliver(6, 7, 8, 9)
	require.Equal(t, Replaying, f.State())
	f.broken = false
	f.local.LogEnd = 3
	require.NoError(t, f.Renewed(storedAt3))
	f.replay(t, 100)
	f.requireInSync(t, 9)
}

// Giving up the pin would leave a partition's only replica out of sync for good.
func TestFailedRollbackKeepsThePin(t *testing.T) {
	f := newFixture()
	f.local.LogEnd = 3
	require.ErrorIs(t, f.Renewed(storedAt3), errDisk)
	require.True(t, f.PinsJournal())
	f.broken = false
	require.NoError(t, f.Renewed(storedAt3))
	f.replay(t, 100)
	f.requireInSync(t, 5)
}

func TestLossBelowCheckpointNeedsCopy(t *testing.T) {
	f := newFixture()
	f.broken = false
	f.local.LogEnd = 1
	require.NoError(t, f.Renewed(storedAt3))
	require.Equal(t, Copying, f.State())
	require.EqualValues(t, 4, f.local.State.LogEnd)
}

// A replica that is back at its very first checkpoint looks like one whose partition has never had an operation.
func TestReplicaThatCannotReplayNeverStartsEmpty(t *testing.T) {
	for name, beginReplay := range map[string]func(f *fixture){
		"rollback": func(f *fixture) {
			f.Open(Found{Facts: Complete})
			f.deliver(1, 2)
			f.SyncFailed(2, errDisk)
			f.local.LogEnd = 0
			require.NoError(t, f.Renewed(func() uint64 { return 1 }))
		},
		"late open": func(f *fixture) {
			f.Open(Found{Facts: Complete | Late, Stored: 1})
			f.Attach(2)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := &fixture{
				fakeReplica: &fakeReplica{local: Local{State: journal.NewState(), Checkpointed: journal.NewState()}},
			}
			f.Machine = New(f.fakeReplica, 3*operationOverhead)
			beginReplay(f)
			f.Replayed(1, true)
			require.True(t, f.Blank())
			require.NoError(t, f.AllBlank(true))
			require.Equal(t, Copying, f.State())
		})
	}
}

// The node's position advances past a replica that is Copying, so its checkpoint must say that it lacks operations.
func TestFirstBufferedOperationChangesTheCheckpoint(t *testing.T) {
	f := &fixture{fakeReplica: &fakeReplica{}}
	f.Machine = New(f.fakeReplica, 3*operationOverhead)
	f.Open(Found{})
	f.Attach(0)
	require.False(t, f.LacksOperations())
	f.changed = false
	f.deliver(2)
	require.True(t, f.LacksOperations())
	require.True(t, f.changed)
}

// The journal grows while a replica fails to open, and has no operations for a partition without a leader.
func TestReplayContinuesAfterTimeoutsWithoutOperations(t *testing.T) {
	m := New(&fakeReplica{}, 0)
	m.Open(Found{Facts: Complete | Late, Stored: 1})
	m.Attach(99)
	for range 10 {
		first, _, ok := m.ReplayRange()
		require.True(t, ok)
		m.Replayed(first+10, false)
	}
	require.NoError(t, m.ApplyBuffer())
	require.Equal(t, InSync, m.State())
}

func TestPinEndsOnlyLateAndForAPeerThatHasEverything(t *testing.T) {
	f := newFixture()
	f.PeerHas(f.BufferAfter())
	for range PinnedCheckpointsMin {
		f.CountCheckpoint()
	}
	f.PeerHas(f.BufferAfter() - 1)
	require.Equal(t, Buffering, f.State())
	f.PeerHas(f.BufferAfter())
	require.Equal(t, Draining, f.State())
}

func TestReplicaInSyncAllocatesNothing(t *testing.T) {
	f := newFixture()
	f.broken = false
	f.requireInSync(t, 5)
	require.Zero(t, testing.AllocsPerRun(10, func() { f.deliver(6) }))
}
