package persistence_test

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/faultfs"
	"kagami/persistence/logtest"
	"kagami/test/sample"
)

var crashTP = messages.TopicPartition{Topic: "t", Partition: 0}

func unpaced(int) error { return nil }

// expectedLog lists every batch appended since the last RestartAt, and the expected log start
// offset.
type expectedLog struct {
	base    int64 // offset at which the log was last emptied and restarted (RestartAt)
	start   int64
	batches [][]byte
}

func (l expectedLog) end() int64 {
	end := l.base
	if n := len(l.batches); n > 0 {
		h, _ := batch.ParseHeader(l.batches[n-1])
		end = h.LastOffset() + 1
	}
	return max(end, l.start)
}

func (l expectedLog) model(tb testing.TB, end, start int64) persistence.Log {
	tb.Helper()
	model := persistence.NewModelLog(crashConfig)
	_, err := model.RestartAt(l.base)
	require.NoError(tb, err)
	for _, b := range l.batches {
		if h, _ := batch.ParseHeader(b); h.LastOffset() < end {
			_, err := model.Append(b, persistence.AppendOptions{})
			require.NoError(tb, err)
		}
	}
	require.NoError(tb, model.RaiseLogStart(min(start, model.End())))
	return model
}

var crashSeeds = flag.Uint64("crash.seeds", 1, "number of random histories in the crash tests")

var crashConfig = persistence.Config{SegmentBytes: 700, IndexIntervalBytes: 100}

// history applies random operations to a log and tracks what must survive a crash.
type history struct {
	t       testing.TB
	rng     *rand.Rand
	script  *logtest.Script
	log     persistence.Log
	now     expectedLog
	before  expectedLog // state before the current operation
	durable int64       // offsets below this must survive a power loss
	written int64       // offsets below this must survive a process crash
	what    string
	lost    bool
	stop    error        // the expected injected error; ErrCrashed if nil
	redo    func() error // retries the last operation if it was Truncate or RestartAt
}

// step runs one operation and reports whether it succeeded.
func (h *history) step(kind int) bool {
	h.before = h.now
	h.redo = nil
	end := h.now.end()
	var err error
	switch kind {
	case 0:
		to := end - int64(h.rng.IntN(12))
		h.what = fmt.Sprint("truncate ", to)
		if to < h.now.start {
			return true
		}
		after := h.now
		after.batches = nil
		for _, b := range h.now.batches {
			if hd, _ := batch.ParseHeader(b); hd.LastOffset() < to {
				after.batches = append(after.batches, b)
			}
		}
		h.now = after
		h.durable, h.written = min(h.durable, after.end()), min(h.written, after.end())
		h.redo = func() error { _, err := h.log.Truncate(to); return err }
		err = h.redo()
	case 1:
		h.what = "restart"
		h.now = expectedLog{base: end + 5, start: end + 5}
		h.redo = func() error { _, err := h.log.RestartAt(end + 5); return err }
		err = h.redo()
		if err == nil {
			h.durable = end + 5
			h.written = end + 5
		}
	case 2:
		to := h.now.start + h.rng.Int64N(end-h.now.start+1)
		h.what = fmt.Sprint("raise ", to)
		h.now.start = max(h.now.start, to)
		err = h.log.RaiseLogStart(to)
	case 3:
		h.what = "retain"
		p := persistence.RetentionPolicy{Millis: -1, Bytes: 1500, HighWatermark: end}
		_, err = h.log.ApplyRetention(h.t.Context(), p)
		h.now.start = max(h.now.start, h.log.LogStart())
		if err != nil {
			h.now.start = end // the failed call may have persisted a higher log start than LogStart reports
		}
	case 4:
		h.what = "flush"
		do := h.log.Flush
		if h.rng.IntN(2) == 0 {
			h.what = "sync"
			do = h.log.Sync
		}
		if err = do(); err == nil {
			h.durable = end
		}
	case 6, 7, 8:
		err = h.stage(kind != 8)
	default:
		h.what = "append"
		b := h.script.Batches(end)
		h.now.batches = append(slices.Clip(h.now.batches), logtest.Split(b)...)
		if _, err = h.log.Append(b, persistence.AppendOptions{}); err == nil {
			h.written = h.now.end()
		}
	}
	if err != nil {
		stop := h.stop
		if stop == nil {
			stop = faultfs.ErrCrashed
		}
		require.ErrorIs(h.t, err, stop, h.what)
	}
	return err == nil
}

// stage writes and syncs batches without making them readable (Log.Stage), and then commits or
// discards them.
func (h *history) stage(commit bool) error {
	h.what = "stage"
	end := h.now.end()
	b := h.script.Batches(end)
	h.now.batches = append(slices.Clip(h.now.batches), logtest.Split(b)...)
	if err := h.log.Stage(b); err != nil {
		return err
	}
	require.Equal(h.t, end, h.log.End(), "staged batches are not visible")
	if err := h.log.Sync(); err != nil {
		return err
	}
	if !commit {
		err := h.log.Unstage()
		if err == nil {
			h.now = h.before
		}
		return err
	}
	_, err := h.log.Append(b, persistence.AppendOptions{Staged: true})
	if err == nil {
		h.durable, h.written = h.now.end(), h.now.end()
	}
	return err
}

// check verifies that the recovered log has the batches and offsets expected either before or after
// the interrupted operation. Unsynced batches may be missing after a power loss.
func (h *history) check(got persistence.Log, loss faultfs.Loss) {
	h.t.Helper()
	floor := h.durable
	if loss == faultfs.LoseNothing {
		floor = h.written
	}
	content := logtest.Contents(h.t, got, 1<<20)
	var why error
	for _, l := range []expectedLog{h.now, h.before} {
		if err := l.matches(got, content, floor); err != nil {
			why = errors.Join(why, err)
			continue
		}
		model := l.model(h.t, got.End(), got.LogStart())
		if model.LogStart() != got.LogStart() {
			// The crash kept the raised log start offset but lost the unsynced batches below it. The
			// recovered log is therefore empty, and there is nothing to compare.
			h.lost = true
			return
		}
		logtest.Compare(h.t, model, got)
		h.now = expectedLog{base: l.base, start: got.LogStart()}
		for _, b := range l.batches {
			if hd, _ := batch.ParseHeader(b); hd.LastOffset() < got.End() {
				h.now.batches = append(h.now.batches, b)
			}
		}
		return
	}
	h.t.Fatalf("after %s: %v", h.what, why)
}

func (l expectedLog) matches(got persistence.Log, content []byte, floor int64) error {
	start := got.LogStart()
	end := got.End()
	switch {
	case start < l.base || start > l.start:
		return fmt.Errorf("log start %d, want %d to %d", start, l.base, l.start)
	case end > l.end() && end > start:
		return fmt.Errorf("end %d beyond %d", end, l.end())
	case end < min(floor, l.end()):
		return fmt.Errorf("end %d, flushed was %d", end, floor)
	}
	var want []byte
	last := l.base
	for _, b := range l.batches {
		h, _ := batch.ParseHeader(b)
		if h.LastOffset() < end {
			last = h.LastOffset() + 1
			if h.LastOffset() >= start {
				want = append(want, b...)
			}
		}
	}
	if !bytes.Equal(want, content) || max(last, start) != end {
		return fmt.Errorf("content of %d to %d differs, %d and %d bytes", start, end, len(want), len(content))
	}
	return nil
}

func openCrashTestLog(tb testing.TB, fsys *faultfs.FS) (*persistence.Manager, persistence.Log, error) {
	tb.Helper()
	return openOrCreate(tb, fsys, crashConfig)
}

func openOrCreate(
	tb testing.TB, fsys *faultfs.FS, cfg persistence.Config,
) (*persistence.Manager, persistence.Log, error) {
	tb.Helper()
	m, err := persistence.Open(tb.Context(), "/data", options(fsys))
	if err != nil {
		return nil, nil, err
	}
	l, err := m.Open(tb.Context(), crashTP, cfg)
	if errors.Is(err, persistence.ErrNotFound) {
		info := persistence.Info{
			TopicPartition: crashTP, Key: messages.PartitionKey{TopicID: messages.TopicID{9}, CreatedAt: 3},
		}
		l, err = m.Create(tb.Context(), info, cfg)
	}
	return m, l, err
}

// randomOperation returns a random argument for history.step, which selects the operation to run.
func randomOperation(rng *rand.Rand) int { return rng.IntN(14) }

// runCrash applies random log operations, crashes at file system operation number crashAt, and
// verifies the recovered log. If recoveryCrashAt is positive, the first recovery also crashes, at
// the operation with that number.
func runCrash(t *testing.T, seed uint64, crashAt int, loss faultfs.Loss, recoveryCrashAt int) (effects int) {
	t.Helper()
	rng := rand.New(rand.NewPCG(seed, 7))
	chance := rand.New(rand.NewPCG(seed, uint64(crashAt)))
	fsys := faultfs.New()
	fsys.CrashAt = crashAt
	h := &history{t: t, rng: rng, script: logtest.NewScript(rng)}
	m, l, err := openCrashTestLog(t, fsys)
	if err == nil {
		h.log = l
		for range 20 {
			if !h.step(randomOperation(rng)) {
				break
			}
		}
		if !fsys.Crashed() {
			err = m.Close()
			if err == nil {
				h.durable = h.now.end()
			}
			h.before = h.now
		}
	} else {
		require.ErrorIs(t, err, faultfs.ErrCrashed)
	}
	effects = fsys.Effects()
	if recoveryCrashAt > 0 {
		fsys = fsys.Restart(loss, chance)
		fsys.CrashAt = recoveryCrashAt
		_, _, _ = openCrashTestLog(t, fsys)
	}
	fsys = fsys.Restart(loss, chance)
	m, l, err = openCrashTestLog(t, fsys)
	require.NoError(t, err, "after %s", h.what)
	require.NoError(t, m.Scrub(crashTP, unpaced), "a crash must not look like damage")
	h.check(l, loss)
	if h.lost {
		return effects
	}
	// The recovered log must accept writes and survive another power loss.
	h.log = l
	h.durable = 0
	h.written = 0
	for range 6 {
		require.True(t, h.step(5))
	}
	require.NoError(t, l.Flush())
	h.durable, h.written, h.before = h.now.end(), h.now.end(), h.now
	h.what = "six appends and a flush"
	fsys = fsys.Restart(faultfs.LoseUnsynced, nil)
	_, l, err = openCrashTestLog(t, fsys)
	require.NoError(t, err)
	h.check(l, faultfs.LoseUnsynced)
	return effects
}

// TestLogRecoversFromCrashAtEveryFileOperation crashes at every file system operation, with each
// kind of data loss. The recovered log must be a prefix of what was appended, contain all flushed
// and no truncated records, and agree with its indexes.
func TestLogRecoversFromCrashAtEveryFileOperation(t *testing.T) {
	t.Parallel()
	for _, loss := range []faultfs.Loss{faultfs.LoseNothing, faultfs.LoseUnsynced, faultfs.LoseSome} {
		t.Run(loss.String(), func(t *testing.T) {
			for seed := range *crashSeeds {
				total := runCrash(t, seed, 0, loss, 0)
				for at := 1; at <= total; at += sample.Stride() {
					ok := t.Run(fmt.Sprintf("seed=%d/at=%d", seed, at), func(t *testing.T) {
						runCrash(t, seed, at, loss, 0)
						if at%3 == 0 { // also crash during recovery
							runCrash(t, seed, at, loss, 1+at/3%19)
						}
					})
					if !ok {
						return
					}
				}
			}
		})
	}
}

func TestFirstSyncAfterCleanRestartSurvivesPowerLoss(t *testing.T) {
	fsys := faultfs.New()
	m, _, err := openCrashTestLog(t, fsys)
	require.NoError(t, err)
	require.NoError(t, m.Close())
	_, l, err := openCrashTestLog(t, fsys)
	require.NoError(t, err)
	require.NoError(t, l.Stage(batch.Single(1, nil, []byte("a"))))
	require.NoError(t, l.Sync())
	_, l, err = openCrashTestLog(t, fsys.Restart(faultfs.LoseUnsynced, nil))
	require.NoError(t, err)
	require.EqualValues(t, 1, l.End())
}
