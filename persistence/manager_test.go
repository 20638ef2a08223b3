package persistence_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/faultfs"
	"kagami/persistence/logtest"
	"kagami/test/sample"
)

func TestOpenRejectsLockedOrForeignDataDir(t *testing.T) {
	dir := t.TempDir()
	m, err := persistence.Open(t.Context(), dir, options(nil))
	require.NoError(t, err)
	_, err = persistence.Open(t.Context(), dir, options(nil))
	require.ErrorIs(t, err, persistence.ErrLocked)
	require.NoError(t, m.Close())
	require.NoError(t, m.Close())
	for name, o := range map[string]persistence.Options{
		"cluster": {ClusterID: "other", NodeID: 1},
		"node":    {ClusterID: "c", NodeID: 2},
	} {
		_, err = persistence.Open(t.Context(), dir, o)
		require.ErrorIs(t, err, persistence.ErrForeignDir, name)
	}
	m, err = persistence.Open(t.Context(), dir, persistence.Options{NodeID: 1})
	require.NoError(t, err, "an empty cluster ID is not compared")
	require.NoError(t, m.Close())
	meta, ok, err := persistence.ReadMeta(persistence.OSFS{}, dir)
	require.NoError(t, err)
	require.True(t, ok)
	require.Equal(t, persistence.Meta{ClusterID: "c", NodeID: 1, Version: persistence.FormatVersion}, meta)
}

func TestOtherFormatVersionsAreRefused(t *testing.T) {
	for name, tc := range map[string]struct {
		version any
		node    messages.NodeID
		err     error
	}{
		"older":        {persistence.FormatVersion - 1, 1, persistence.ErrOlderFormat},
		"current":      {persistence.FormatVersion, 1, nil},
		"newer":        {persistence.FormatVersion + 1, 1, persistence.ErrNewerFormat},
		"damaged":      {"r", 1, persistence.ErrCorrupt},
		"another node": {persistence.FormatVersion, 2, persistence.ErrForeignDir},
	} {
		dir := t.TempDir()
		file := filepath.Join(dir, "meta.properties")
		content := fmt.Sprintf("version=%v\ncluster.id=c\nnode.id=1\n", tc.version)
		for _, open := range []func() error{
			func() error { return persistence.CheckDataDir(persistence.OSFS{}, dir, tc.node) },
			func() error {
				m, err := persistence.Open(t.Context(), dir, persistence.Options{ClusterID: "c", NodeID: tc.node})
				if err != nil {
					return err
				}
				require.ErrorIs(t, persistence.CheckDataDir(persistence.OSFS{}, dir, tc.node), persistence.ErrLocked)
				return m.Close()
			},
		} {
			require.NoError(t, os.WriteFile(file, []byte(content), 0o600))
			require.ErrorIs(t, open(), tc.err, name)
			got, err := os.ReadFile(file)
			require.NoError(t, err)
			require.Equal(t, content, string(got), name)
		}
	}
}

func TestBackgroundFlushAdvancesRecoveryPoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, err := persistence.Open(t.Context(), "/data", persistence.Options{NodeID: 1, FS: faultfs.New()})
		require.NoError(t, err)
		l, err := m.Create(t.Context(), persistence.Info{TopicPartition: crashTP}, persistence.Config{})
		require.NoError(t, err)
		_, err = l.Append(logtest.Build(logtest.Spec{Count: 3}), persistence.AppendOptions{})
		require.NoError(t, err)
		require.EqualValues(t, 0, l.RecoveryPoint())
		time.Sleep(time.Second + time.Millisecond)
		synctest.Wait()
		require.EqualValues(t, 3, l.RecoveryPoint())
		require.NoError(t, m.Close())
	})
}

func TestFlushAlwaysMakesEveryAppendDurable(t *testing.T) {
	fsys := faultfs.New()
	cfg := crashConfig
	cfg.FlushAlways = true
	m, l, err := openCrashTestLog(t, fsys)
	require.NoError(t, err)
	l.SetConfig(cfg)
	for i := range int64(50) {
		_, err = l.Append(logtest.Build(logtest.Spec{Base: i, Count: 1, Epoch: int32(i / 20)}),
			persistence.AppendOptions{})
		require.NoError(t, err)
		require.Equal(t, i+1, l.RecoveryPoint())
	}
	_ = m
	_, l, err = openCrashTestLog(t, fsys.Restart(faultfs.LoseUnsynced, nil))
	require.NoError(t, err)
	require.EqualValues(t, 50, l.End())
	require.Len(t, l.Epochs(), 3)
}

// A process may be killed between a write and its fsync. Its successor reads the batch from the page
// cache and acts on it, for example by writing a metadata snapshot, so the batch must become durable.
func TestFlushAlwaysMakesRecoveredBatchesDurable(t *testing.T) {
	cfg := crashConfig
	cfg.FlushAlways = true
	for crashAt := 1; crashAt < 150; crashAt++ {
		fsys := faultfs.New()
		_, l, err := openOrCreate(t, fsys, cfg)
		require.NoError(t, err)
		fsys.CrashAt = fsys.Effects() + crashAt
		for err == nil {
			_, err = l.Append(logtest.Build(logtest.Spec{Base: l.End(), Count: 1, Value: strings.Repeat("v", 300)}),
				persistence.AppendOptions{})
		}
		fsys = fsys.Restart(faultfs.LoseNothing, nil)
		_, l, err = openOrCreate(t, fsys, cfg)
		require.NoError(t, err)
		recovered := l.End()
		_, l, err = openOrCreate(t, fsys.Restart(faultfs.LoseUnsynced, nil), cfg)
		require.NoError(t, err)
		require.Equal(t, recovered, l.End(), "crash at operation %d", crashAt)
	}
}

func TestAppendRollsBackOnFullDisk(t *testing.T) {
	fsys := faultfs.New()
	_, l, err := openCrashTestLog(t, fsys)
	require.NoError(t, err)
	x := logtest.Build(logtest.Spec{Count: 1, Value: strings.Repeat("v", 300)})
	y := logtest.Build(logtest.Spec{Base: 1, Count: 1, Value: strings.Repeat("v", 300)})
	_, err = l.Append(x, persistence.AppendOptions{})
	require.NoError(t, err)
	for _, left := range []int64{0, 10, int64(len(y)) - 1} {
		fsys.SpaceLeft = left
		_, err = l.Append(y, persistence.AppendOptions{})
		require.ErrorIs(t, err, persistence.ErrStorage)
		require.ErrorIs(t, err, syscall.ENOSPC)
		require.EqualValues(t, 1, l.End())
		require.Equal(t, x, logtest.Contents(t, l, 1000))
	}
	fsys.SpaceLeft = -1
	_, err = l.Append(y, persistence.AppendOptions{})
	require.NoError(t, err)
	require.Equal(t, append(x, y...), logtest.Contents(t, l, 1000))
}

func TestFailedSyncRejectsWritesUntilReopen(t *testing.T) {
	fsys := faultfs.New()
	m, l, err := openCrashTestLog(t, fsys)
	require.NoError(t, err)
	put := func() error {
		_, err := l.Append(logtest.Build(logtest.Spec{Base: l.End(), Count: 1}), persistence.AppendOptions{})
		return err
	}
	require.NoError(t, put())
	require.NoError(t, l.Flush())
	require.NoError(t, put())
	fsys.Fault = func(o faultfs.Op) error {
		if o.Kind == "sync" && strings.HasSuffix(o.Name, ".log") {
			return syscall.EIO
		}
		return nil
	}
	require.ErrorIs(t, l.Flush(), persistence.ErrStorage)
	fsys.Fault = nil
	require.ErrorIs(t, l.Flush(), persistence.ErrStorage)
	require.ErrorIs(t, put(), persistence.ErrStorage)
	_, err = l.Truncate(0)
	require.ErrorIs(t, err, persistence.ErrStorage)
	require.EqualValues(t, 1, l.RecoveryPoint())
	require.NoError(t, l.Close())
	l, err = m.Open(t.Context(), crashTP, crashConfig)
	require.NoError(t, err)
	require.GreaterOrEqual(t, l.End(), int64(1))
	require.NoError(t, put())
}

// The log must return the same results if any file other than a segment is missing or corrupt,
// after both a clean shutdown and a crash.
func TestCorruptAuxiliaryFilesAreRebuilt(t *testing.T) {
	for _, clean := range []bool{true, false} {
		for _, how := range sample.Values([]string{"flip", "remove", "truncate"}) {
			names := auxiliaryFiles(t, clean)
			require.Greater(t, len(names), 10)
			for _, name := range names {
				t.Run(fmt.Sprintf("clean=%t/%s/%s", clean, how, filepath.Base(name)), func(t *testing.T) {
					fsys, model := transactionalLog(t, clean)
					corruptFile(t, fsys, name, how)
					_, l, err := openCrashTestLog(t, fsys)
					// Only the operator can say that no segment is lost.
					if !clean && filepath.Base(name) == "partition.manifest" {
						require.ErrorContains(t, err, "accept-data-loss")
						fsys = fsys.Restart(faultfs.LoseNothing, nil)
						require.NoError(t, persistence.ReplaceFile(fsys, "/data/t-0/accept-data-loss", nil))
						_, l, err = openCrashTestLog(t, fsys)
					}
					require.NoError(t, err)
					logtest.Compare(t, model, l)
				})
			}
		}
	}
}

func corruptFile(t *testing.T, fsys *faultfs.FS, name, how string) {
	t.Helper()
	st, err := fsys.Stat(name)
	require.NoError(t, err)
	switch how {
	case "remove":
		require.NoError(t, fsys.Remove(name))
	case "flip":
		for pos := range st.Size {
			if pos%5 == 3 {
				require.NoError(t, fsys.Flip(name, pos, 0x11))
			}
		}
	case "truncate":
		require.NoError(t, fsys.Shorten(name, st.Size/2))
	}
}

func auxiliaryFiles(t *testing.T, clean bool) (names []string) {
	t.Helper()
	fsys, _ := transactionalLog(t, clean)
	list, err := fsys.ReadDir("/data/t-0")
	require.NoError(t, err)
	for _, f := range list {
		if !strings.HasSuffix(f.Name, ".log") {
			names = append(names, "/data/t-0/"+f.Name)
		}
	}
	if clean {
		names = append(names, "/data/kagami-clean-shutdown")
	}
	return names
}

func transactionalLog(t *testing.T, clean bool) (*faultfs.FS, persistence.Log) {
	t.Helper()
	fsys := faultfs.New()
	m, l, err := openCrashTestLog(t, fsys)
	require.NoError(t, err)
	model := persistence.NewModelLog(crashConfig)
	for i := range int64(60) {
		x := logtest.Build(logtest.Spec{
			Base: 2 * i, Count: 2, Epoch: int32(i / 10), Time: 1000 + i*3, Producer: 1 + i%3,
			Seq: int32(i/3) * 2, Txn: true,
		})
		if i%7 == 6 {
			x = batch.AbortMarker(1+i%3, 0, 1, 1000+i*3)
			batch.SetOffsetAndEpoch(x, 2*i, int32(i/10))
		}
		for _, l := range []persistence.Log{l, model} {
			_, err := l.Append(x, persistence.AppendOptions{})
			require.NoError(t, err)
		}
	}
	if clean {
		require.NoError(t, m.Close())
		return fsys.Restart(faultfs.LoseNothing, nil), model
	}
	require.NoError(t, l.Flush())
	return fsys.Restart(faultfs.LoseNothing, nil), model
}

// Reads that race with appends and truncations must return intact batches or ErrOffsetOutOfRange.
func TestReadsStayIntactDuringAppendsAndTruncations(t *testing.T) {
	defer goleak.VerifyNone(t)
	m, err := persistence.Open(t.Context(), t.TempDir(), persistence.Options{
		NodeID: 1, OpenFilesMax: 4, FlushInterval: time.Millisecond,
	})
	require.NoError(t, err)
	l, err := m.Create(t.Context(), persistence.Info{TopicPartition: crashTP}, persistence.Config{
		SegmentBytes: 5000, IndexIntervalBytes: 300,
	})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	for r := range 2 {
		wg.Go(func() { readForever(ctx, t, l, int64(r)) })
	}
	for i := range 1500 {
		x := logtest.Build(logtest.Spec{Base: l.End(), Count: 1 + i%4, Value: strings.Repeat("v", i%90)})
		_, err := l.Append(x, persistence.AppendOptions{})
		require.NoError(t, err)
		switch {
		case i%50 == 49:
			_, err = l.Truncate(l.End() - int64(i%37))
		case i%333 == 332:
			_, err = l.RestartAt(l.End() + 3)
		case i%200 == 199:
			err = l.RaiseLogStart((l.LogStart() + l.End()) / 2)
		}
		require.NoError(t, err)
	}
	cancel()
	wg.Wait()
	require.NoError(t, m.Close())
}

func readForever(ctx context.Context, t *testing.T, l persistence.Log, off int64) {
	t.Helper()
	for ctx.Err() == nil {
		c, err := l.Read(off, 2000, 1<<62, true)
		if errors.Is(err, persistence.ErrOffsetOutOfRange) {
			off = l.LogStart()
			continue
		}
		if err != nil {
			t.Errorf("read at %d: %v", off, err)
			return
		}
		b, err := c.ReadAll()
		for rest := b; err == nil && len(rest) > 0; {
			var whole []byte
			if _, whole, rest, err = batch.Next(rest); err == nil {
				err = batch.CheckCRC(whole)
			}
		}
		if err != nil {
			t.Errorf("chunk at %d: %v", off, err)
		}
		off = c.NextOffset
		if c.Len == 0 {
			off = l.LogStart()
		}
		c.Release()
		if _, _, err := l.OffsetForTimestamp(1); err != nil {
			t.Errorf("lookup by timestamp: %v", err)
		}
	}
}

func TestOpenFilesAreBounded(t *testing.T) {
	o := options(nil)
	o.OpenFilesMax = 10
	m, err := persistence.Open(t.Context(), t.TempDir(), o)
	require.NoError(t, err)
	for p := range int32(50) {
		l, err := m.Create(t.Context(),
			persistence.Info{TopicPartition: messages.TopicPartition{Topic: "t", Partition: p}}, persistence.Config{})
		require.NoError(t, err)
		_, err = l.Append(logtest.Build(logtest.Spec{Count: 1}), persistence.AppendOptions{})
		require.NoError(t, err)
		require.LessOrEqual(t, m.Stats().OpenFiles, 10)
	}
	require.Equal(t, 50, m.Stats().OpenLogs)
	require.NoError(t, m.Close())
	require.Zero(t, m.Stats().OpenFiles)
}

func TestOpenRemovesScratchDirs(t *testing.T) {
	dir := t.TempDir()
	id := strings.Repeat("0a", 16)
	for _, name := range []string{"t-0." + id + ".new", "t-0." + id + "-delete"} {
		require.NoError(t, os.MkdirAll(filepath.Join(dir, name), 0o755))
	}
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "not a log"), 0o755))
	m, err := persistence.Open(t.Context(), dir, options(nil))
	require.NoError(t, err)
	require.Empty(t, m.Infos())
	require.NoError(t, m.Close())
	list, err := os.ReadDir(dir)
	require.NoError(t, err)
	var names []string
	for _, e := range list {
		if e.IsDir() {
			names = append(names, e.Name())
		}
	}
	require.Equal(t, []string{"not a log"}, names)
}

// The disk fills up while an index, snapshot, epoch checkpoint or manifest is written. The log must work
// again once there is space, and lose nothing in a crash at that point.
func TestLogSurvivesFullDiskWhileWritingAuxiliaryFiles(t *testing.T) {
	put := func(l persistence.Log, epoch int32, count int) error {
		for range count {
			b := logtest.Build(logtest.Spec{Base: l.End(), Count: 1, Epoch: epoch, Value: strings.Repeat("v", 40)})
			if _, err := l.Append(b, persistence.AppendOptions{}); err != nil {
				return err
			}
		}
		return nil
	}
	small := crashConfig
	always := crashConfig
	always.FlushAlways = true
	for name, row := range map[string]struct {
		config persistence.Config
		loss   faultfs.Loss // whether the simulated crash discards unsynced writes
		most   int64        // largest amount of free space to try, in bytes
		step   func(l persistence.Log) error
	}{
		"flush": {
			config: small, loss: faultfs.LoseNothing, most: 600, step: func(l persistence.Log) error {
				return l.Flush()
			},
		},
		"append": {
			config: small, loss: faultfs.LoseNothing, most: 600, step: func(l persistence.Log) error {
				return errors.Join(put(l, 4, 9), l.Flush())
			},
		},
		"append and sync": {
			config: always, loss: faultfs.LoseUnsynced, most: 900, step: func(l persistence.Log) error {
				return put(l, 5, 9)
			},
		},
		"raise": {
			config: small, loss: faultfs.LoseNothing, most: 600, step: func(l persistence.Log) error {
				return l.RaiseLogStart(1)
			},
		},
		"roll": {
			config: small, loss: faultfs.LoseNothing, most: 600, step: func(l persistence.Log) error {
				return l.Roll()
			},
		},
		"roll and raise": {config: small, loss: faultfs.LoseNothing, most: 600, step: func(l persistence.Log) error {
			return errors.Join(l.Roll(), l.RaiseLogStart(l.End()))
		}},
		"truncate without any space": {
			config: small, loss: faultfs.LoseNothing, step: func(l persistence.Log) error {
				_, err := l.Truncate(20)
				return err
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			for left := int64(0); left <= row.most; left += 7 {
				fsys := faultfs.New()
				m, l, err := openCrashTestLog(t, fsys)
				require.NoError(t, err)
				l.SetConfig(row.config)
				require.NoError(t, put(l, 2, 15))
				require.NoError(t, put(l, 3, 15))
				fsys.SpaceLeft = left
				for range 3 {
					_ = row.step(l)
				}
				start := l.LogStart()
				end := l.End()
				content := logtest.Contents(t, l, 1000)
				fsys.SpaceLeft = -1
				if left%2 == 0 {
					require.NoError(t, row.step(l), "left %d", left)
					require.NoError(t, put(l, 6, 3))
					start = l.LogStart()
					end = l.End()
					content = logtest.Contents(t, l, 1000)
				}
				if left%3 == 0 {
					require.NoError(t, m.Close())
					m, l, err = openCrashTestLog(t, fsys)
				} else {
					fsys.Crash()
					_ = m.Close()
					m, l, err = openCrashTestLog(t, fsys.Restart(row.loss, rand.New(rand.NewPCG(1, 1))))
				}
				require.NoError(t, err, "left %d", left)
				require.Equal(t, end, l.End(), "left %d", left)
				require.LessOrEqual(t, l.LogStart(), start)
				require.Equal(t, content, logtest.Contents(t, l, 1000), "left %d", left)
				require.NoError(t, m.Close())
			}
		})
	}
}

func TestRecoveredOnlyAfterUncleanShutdown(t *testing.T) {
	fsys := faultfs.New()
	m, _, err := openCrashTestLog(t, fsys)
	require.NoError(t, err)
	require.False(t, m.Recovered(crashTP), "newly created")
	fsys.Crash()
	_ = m.Close()
	fsys = fsys.Restart(faultfs.LoseNothing, rand.New(rand.NewPCG(1, 1)))
	m, _, err = openCrashTestLog(t, fsys)
	require.NoError(t, err)
	require.True(t, m.Recovered(crashTP), "after a crash")
	require.False(t, m.Recovered(messages.TopicPartition{Topic: "other"}))
	require.NoError(t, m.Close())
	m, _, err = openCrashTestLog(t, fsys)
	require.NoError(t, err)
	require.False(t, m.Recovered(crashTP), "closed cleanly")
	require.NoError(t, m.Close())
}
