package persistence_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/persistence"
	"kagami/persistence/faultfs"
	"kagami/persistence/logtest"
)

// truncationFixture is a log on a disk with injected faults, and an in-memory reference log (model)
// with the same content.
type truncationFixture struct {
	fsys  *faultfs.FS
	m     *persistence.Manager
	log   persistence.Log
	model persistence.Log
}

func newTruncationFixture(t *testing.T, batches int) *truncationFixture {
	t.Helper()
	g := &truncationFixture{fsys: faultfs.New(), model: persistence.NewModelLog(crashConfig)}
	var err error
	g.m, g.log, err = openCrashTestLog(t, g.fsys)
	require.NoError(t, err)
	for _, l := range []persistence.Log{g.log, g.model} {
		for i := range batches {
			g.appendBatch(t, l, int32(i/10))
		}
		require.NoError(t, l.RaiseLogStart(12))
		require.NoError(t, l.Flush())
	}
	return g
}

func (f *truncationFixture) appendBatch(t *testing.T, l persistence.Log, epoch int32) {
	t.Helper()
	b := logtest.Build(logtest.Spec{Base: l.End(), Count: 2, Epoch: epoch, Value: strings.Repeat("v", 40)})
	_, err := l.Append(b, persistence.AppendOptions{})
	require.NoError(t, err)
}

func (f *truncationFixture) requireMatchesModel(t *testing.T) {
	t.Helper()
	require.Equal(t, []int64{f.model.LogStart(), f.model.End()}, []int64{f.log.LogStart(), f.log.End()})
	require.Equal(t, logtest.Contents(t, f.model, 1<<20), logtest.Contents(t, f.log, 1<<20))
	require.Equal(t, f.model.Epochs(), f.log.Epochs())
	require.Equal(t, f.model.Producers(), f.log.Producers())
}

// removalCase is an operation that removes records.
type removalCase struct {
	name           string
	do             func(l persistence.Log) (persistence.Truncation, error)
	canStayPending bool // on a full disk, the operation can stay half done instead of rolling back
}

// Truncate, RestartAt and RaiseLogStart run out of disk space at each of their writes. The
// remaining records must stay readable, and a retry must complete the operation, also after a
// crash or restart.
func TestTruncationResumesAfterDiskFull(t *testing.T) {
	raise := func(offset int64) func(l persistence.Log) (persistence.Truncation, error) {
		return func(l persistence.Log) (persistence.Truncation, error) {
			return persistence.Truncation{}, l.RaiseLogStart(offset)
		}
	}
	for _, c := range []removalCase{
		{
			name: "truncate", canStayPending: true, do: func(l persistence.Log) (persistence.Truncation, error) {
				return l.Truncate(31)
			},
		},
		{
			name: "truncate below start", canStayPending: true,
			do: func(l persistence.Log) (persistence.Truncation, error) { return l.Truncate(5) },
		},
		{
			name: "restart", canStayPending: true, do: func(l persistence.Log) (persistence.Truncation, error) {
				return l.RestartAt(90)
			},
		},
		{name: "raise", do: raise(43)},
		{name: "raise in a segment", do: raise(13)},
	} {
		for _, reopen := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/reopen=%t", c.name, reopen), func(t *testing.T) {
				refused := 0
				unfinished := 0
				for writes := 0; ; writes++ { // each iteration lets one more write succeed before the disk is full
					g := newTruncationFixture(t, 24)
					failed, hidden := g.runWithWriteLimit(t, c, writes, reopen)
					g.appendBatch(t, g.log, 7)
					g.appendBatch(t, g.model, 7)
					g.reopen(t, writes%2 == 0)
					g.requireMatchesModel(t)
					require.NoError(t, g.m.Close())
					if hidden {
						unfinished++
					}
					if !failed {
						break
					}
					refused++
				}
				require.Positive(t, refused)
				require.Equal(t, c.canStayPending, unfinished > 0)
			})
		}
	}
}

// runWithWriteLimit runs c with disk space for the given number of writes, and retries without a
// limit if it fails. failed reports whether the first attempt failed, and hidden whether that
// failed attempt had already changed the log end.
func (f *truncationFixture) runWithWriteLimit(
	t *testing.T, c removalCase, writes int, reopen bool,
) (failed, hidden bool) {
	t.Helper()
	end := f.log.End()
	f.limitWrites(writes)
	result, err := c.do(f.log)
	want, modelErr := c.do(f.model)
	require.NoError(t, modelErr)
	if failed = err != nil; failed {
		require.ErrorIs(t, err, persistence.ErrStorage)
		if hidden = f.log.End() != end; hidden {
			_, err = c.do(f.log)
			require.ErrorIs(t, err, persistence.ErrStorage, "the disk is still full")
			require.ErrorIs(t, f.log.Flush(), persistence.ErrStorage)
			_, err = f.log.Append(logtest.Build(logtest.Spec{Base: f.log.End(), Count: 1}), persistence.AppendOptions{})
			require.ErrorIs(t, err, persistence.ErrStorage, "appends must fail while a truncation is pending")
			require.Equal(t, logtest.Contents(t, f.model, 1<<20), logtest.Contents(t, f.log, 1<<20))
		}
		f.limitWrites(-1)
		if reopen {
			f.reopen(t, writes%2 == 0)
		}
		result, err = c.do(f.log)
		require.NoError(t, err, "after %d writes", writes)
	}
	f.limitWrites(-1)
	// Do not compare the result if the operation was retried after reopening the log. Recovery may
	// have completed the removal, in which case the retry reports fewer removed records.
	if !reopen || !failed {
		require.Equal(t, want, result, "after %d writes", writes)
	}
	f.requireMatchesModel(t)
	return failed, hidden
}

// limitWrites makes the file system fail with ENOSPC after the given number of writes and file
// creations. -1 removes the limit.
func (f *truncationFixture) limitWrites(writes int) {
	if writes < 0 {
		f.fsys.Fault = nil
		return
	}
	f.fsys.Fault = func(op faultfs.Op) error {
		if op.Kind != "write" && op.Kind != "create" {
			return nil
		}
		if writes--; writes < 0 {
			return syscall.ENOSPC
		}
		return nil
	}
}

// fullFS returns ENOSPC when a truncation copies a segment.
type fullFS struct {
	persistence.OSFS
	full atomic.Bool
}

func (f *fullFS) OpenFile(name string, create bool) (persistence.File, error) {
	if strings.HasSuffix(name, ".log.cut") && f.full.Load() {
		return nil, syscall.ENOSPC
	}
	return f.OSFS.OpenFile(name, create)
}

func TestChunkSurvivesTruncationOnFullDisk(t *testing.T) {
	fsys := &fullFS{}
	m, err := persistence.Open(t.Context(), t.TempDir(), persistence.Options{FS: fsys, FlushInterval: -1})
	require.NoError(t, err)
	defer m.Close()
	l, err := m.Create(t.Context(), persistence.Info{TopicPartition: crashTP}, persistence.Config{})
	require.NoError(t, err)
	for range 10 {
		_, err := l.Append(logtest.Build(logtest.Spec{Base: l.End(), Count: 2, Value: "value"}),
			persistence.AppendOptions{})
		require.NoError(t, err)
	}
	chunk, err := l.Read(8, 1<<20, l.End(), true)
	require.NoError(t, err)
	require.NotNil(t, chunk.File)
	want, err := chunk.ReadAll()
	require.NoError(t, err)
	below := logtest.Contents(t, l, 1<<20)
	below = below[:len(below)/10*6]
	fsys.full.Store(true)
	_, err = l.Truncate(12)
	require.ErrorIs(t, err, persistence.ErrStorage)
	require.Equal(t, below, logtest.Contents(t, l, 1<<20))
	fsys.full.Store(false)
	result, err := l.Truncate(12)
	require.NoError(t, err)
	require.Equal(t, []int64{12, 20, 8}, []int64{result.From, result.To, result.Records})
	got, err := chunk.ReadAll()
	require.NoError(t, err)
	require.Equal(t, want, got)
	chunk.Release()
	require.Equal(t, below, logtest.Contents(t, l, 1<<20))
}

// reopen reopens the log after a clean shutdown or a crash.
func (f *truncationFixture) reopen(t *testing.T, clean bool) {
	t.Helper()
	if clean {
		require.NoError(t, f.m.Close())
	} else {
		f.fsys.Crash()
		_ = f.m.Close()
		f.fsys = f.fsys.Restart(faultfs.LoseNothing, rand.New(rand.NewPCG(1, 1)))
	}
	var err error
	f.m, f.log, err = openCrashTestLog(t, f.fsys)
	require.NoError(t, err)
}
