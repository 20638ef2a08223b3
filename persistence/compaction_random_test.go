package persistence_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/faultfs"
	"kagami/persistence/logtest"
	"kagami/test/sample"
)

var compactSeeds = flag.Uint64("compact.seeds", 1, "number of random histories in the compaction tests")

var compactConfig = persistence.Config{SegmentBytes: 900, IndexIntervalBytes: 100}

// compactHistory applies random operations to a compacted log and remembers every batch it
// appended.
type compactHistory struct {
	t       testing.TB
	rng     *rand.Rand
	keyed   *logtest.Keyed
	log     persistence.Log
	batches [][]byte
	start   int64
	cleaned int64
	durable int64 // offsets below this must survive a power loss
	written int64 // offsets below this must survive a process crash
	what    string
	removed int64 // records removed by compaction
}

func newCompactHistory(tb testing.TB, rng *rand.Rand, l persistence.Log) *compactHistory {
	tb.Helper()
	return &compactHistory{t: tb, rng: rng, keyed: logtest.NewKeyed(rng), log: l}
}

func (h *compactHistory) end() int64 {
	if n := len(h.batches); n > 0 {
		hd, _ := batch.ParseHeader(h.batches[n-1])
		return hd.LastOffset() + 1
	}
	return h.start
}

// model returns an uncompacted reference log with the batches below offset end and the given log
// start offset.
func (h *compactHistory) model(end, start int64) persistence.Log {
	h.t.Helper()
	model := persistence.NewModelLog(compactConfig)
	for _, b := range h.batches {
		if hd, _ := batch.ParseHeader(b); hd.LastOffset() < end {
			_, err := model.Append(b, persistence.AppendOptions{})
			require.NoError(h.t, err)
		}
	}
	require.NoError(h.t, model.RaiseLogStart(start))
	return model
}

func (h *compactHistory) policy() persistence.CompactionPolicy {
	p := persistence.CompactionPolicy{
		NowMillis: h.keyed.Now, DeleteRetentionMillis: 150, Force: true, HighWatermark: h.log.End(),
	}
	if h.rng.IntN(3) == 0 {
		p.MinLagMillis = 40
	}
	return p
}

func (h *compactHistory) step(kind int) (err error) {
	switch kind {
	case 0, 1, 2:
		h.what = "compact"
		var c persistence.Compaction
		c, err = h.log.Compact(h.t.Context(), h.policy())
		if err == nil {
			h.removed += c.Stats.Records - c.Stats.RecordsKept
		}
		h.cleaned = max(h.cleaned, c.CleanedTo)
		if err != nil {
			// A failed compaction may have compacted any part of the log, so assume all of it.
			h.cleaned = h.end()
		}
	case 3:
		h.what = "flush"
		end := h.end()
		if err = h.log.Flush(); err == nil {
			h.durable = end
		}
	case 4:
		to := h.start + h.rng.Int64N((h.end()-h.start)/4+1)
		h.what = fmt.Sprint("raise ", to)
		h.start = max(h.start, to)
		err = h.log.RaiseLogStart(to)
	default:
		h.what = "append"
		b := h.keyed.Batch(h.end())
		h.batches = append(h.batches, b)
		if _, err = h.log.Append(b, persistence.AppendOptions{CheckCRC: true}); err == nil {
			h.written = h.end()
		}
	}
	return err
}

func (h *compactHistory) check(strict bool) {
	h.t.Helper()
	got := h.log
	logtest.Compacted{Cleaned: h.cleaned, Strict: strict}.Check(h.t, h.model(got.End(), got.LogStart()), got)
}

// TestCompactedLogMatchesModel compares a compacted log with an uncompacted model across clean and
// unclean restarts.
func TestCompactedLogMatchesModel(t *testing.T) {
	for seed := range sample.Count(8 * *compactSeeds) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			fsys := faultfs.New()
			m, l, err := openCompactionTestLog(t, fsys)
			require.NoError(t, err)
			rng := rand.New(rand.NewPCG(seed, 3))
			h := newCompactHistory(t, rng, l)
			for i := range 120 {
				require.NoError(t, h.step(rng.IntN(24)), h.what)
				if i%6 == 5 {
					h.check(false)
				}
				switch i % 40 {
				case 19:
					require.NoError(t, m.Close())
					m, h.log, err = openCompactionTestLog(t, fsys)
				case 39:
					fsys = fsys.Restart(faultfs.LoseNothing, nil)
					m, h.log, err = openCompactionTestLog(t, fsys)
				}
				require.NoError(t, err)
			}
			h.finish()
			require.Positive(t, h.removed)
			require.NoError(t, m.Close())
		})
	}
}

// Compaction leaves offset gaps at the end of segments. Without one of the files that describe the
// segments, recovery, the scrub and the offline scan must not mistake such a gap for lost data.
func TestCompactedLogSurvivesLossOfOneMetadataFile(t *testing.T) {
	t.Parallel()
	for _, lost := range []string{"partition.manifest", "*.snapshot"} {
		for seed := range sample.Count(24 * *compactSeeds) {
			t.Run(fmt.Sprint(lost, "/seed=", seed), func(t *testing.T) {
				dir := t.TempDir()
				rng := rand.New(rand.NewPCG(seed, 7))
				m := openStore(t, dir, options(nil))
				l, err := m.Create(t.Context(), persistence.Info{TopicPartition: crashTP}, compactConfig)
				require.NoError(t, err)
				h := newCompactHistory(t, rng, l)
				for range 80 {
					require.NoError(t, h.step(9))
				}
				require.NoError(t, h.step(0))
				if seed%2 == 1 {
					_, err = l.Truncate(h.cleaned) // the lowest offset to which a replica truncates a compacted log
					require.NoError(t, err)
				}
				want := logtest.Contents(t, l, 1<<20)
				end := l.End()
				epochs := l.Epochs()
				require.NoError(t, m.Close())
				names, err := filepath.Glob(filepath.Join(dir, crashTP.String(), lost))
				require.NoError(t, err)
				for _, name := range names {
					require.NoError(t, os.Remove(name))
				}

				logs, err := persistence.ListOfflineLogs(dir)
				require.NoError(t, err)
				var scanned []byte
				require.NoError(t, logs[0].Scan(0, func(_ batch.Header, b []byte) bool {
					scanned = append(scanned, b...)
					return true
				}))
				require.Equal(t, want, scanned)
				m = openStore(t, dir, options(nil))
				defer func() { require.NoError(t, m.Close()) }()
				l, err = m.Open(t.Context(), crashTP, compactConfig)
				require.NoError(t, err)
				require.Equal(t, want, logtest.Contents(t, l, 1<<20))
				require.Equal(t, end, l.End())
				require.ElementsMatch(t, epochs, l.Epochs())
				require.NoError(t, m.Scrub(crashTP, func(int) error { return nil }))
				require.Empty(t, m.Damaged())
			})
		}
	}
}

// finish ends all transactions, compacts after every delete horizon has passed, and checks that no
// removable record remains.
func (h *compactHistory) finish() {
	h.t.Helper()
	for range 3 {
		for range 20 {
			require.NoError(h.t, h.step(9))
		}
		if b := h.keyed.EndAll(h.end()); len(b) > 0 {
			h.batches = append(h.batches, logtest.Split(b)...)
			_, err := h.log.Append(b, persistence.AppendOptions{})
			require.NoError(h.t, err)
		}
		h.keyed.Now += 1000
		p := h.policy()
		p.MinLagMillis = 0
		c, err := h.log.Compact(h.t.Context(), p)
		require.NoError(h.t, err)
		require.Positive(h.t, c.Passes)
		h.removed += c.Stats.Records - c.Stats.RecordsKept
		h.cleaned = c.CleanedTo
		h.check(true)
	}
	h.checkProducersAfterReplay()
}

// checkProducersAfterReplay checks that replaying the compacted log, as recovery or a new replica
// would, yields the same last sequence for every producer.
func (h *compactHistory) checkProducersAfterReplay() {
	h.t.Helper()
	fresh := persistence.NewModelLog(compactConfig)
	_, err := fresh.Append(logtest.Contents(h.t, h.log, 1<<20), persistence.AppendOptions{CheckCRC: true})
	require.NoError(h.t, err)
	known := map[int64]persistence.ProducerEntry{}
	for _, p := range fresh.Producers() {
		known[p.ProducerID] = p
	}
	for _, p := range h.log.Producers() {
		n := len(p.Batches)
		if n == 0 || p.Batches[n-1].LastOffset < h.log.LogStart() {
			continue
		}
		g := known[p.ProducerID].Batches
		require.NotEmpty(h.t, g, "producer %d", p.ProducerID)
		require.Equal(h.t, p.Batches[n-1].LastSequence, g[len(g)-1].LastSequence, "producer %d", p.ProducerID)
	}
}

func openCompactionTestLog(tb testing.TB, fsys *faultfs.FS) (*persistence.Manager, persistence.Log, error) {
	tb.Helper()
	return openOrCreate(tb, fsys, compactConfig)
}

// runCompactCrash applies random appends and compactions, crashes at file system operation number
// crashAt, and verifies the recovered log. If recoveryCrashAt is positive, the first recovery also
// crashes, at the operation with that number.
func runCompactCrash(
	t *testing.T, seed uint64, crashAt int, loss faultfs.Loss, recoveryCrashAt int,
) (effects int, removed int64) {
	t.Helper()
	rng := rand.New(rand.NewPCG(seed, 5))
	chance := rand.New(rand.NewPCG(seed, uint64(crashAt)))
	fsys := faultfs.New()
	fsys.CrashAt = crashAt
	_, l, err := openCompactionTestLog(t, fsys)
	h := newCompactHistory(t, rng, l)
	for i := 0; i < 60 && err == nil; i++ {
		kind := 9
		if i > 25 {
			kind = rng.IntN(12)
		}
		err = h.step(kind)
	}
	if err != nil {
		require.ErrorIs(t, err, faultfs.ErrCrashed, h.what)
	}
	effects = fsys.Effects()
	if recoveryCrashAt > 0 {
		fsys = fsys.Restart(loss, chance)
		fsys.CrashAt = recoveryCrashAt
		_, _, _ = openCompactionTestLog(t, fsys)
	}
	fsys = fsys.Restart(loss, chance)
	_, l, err = openCompactionTestLog(t, fsys)
	require.NoError(t, err, "after %s", h.what)
	floor := h.durable
	if loss == faultfs.LoseNothing {
		floor = h.written
	}
	require.GreaterOrEqual(t, l.End(), floor, "after %s", h.what)
	require.LessOrEqual(t, l.LogStart(), h.start)
	if l.End() == l.LogStart() {
		return effects, h.removed // the recovered log is empty, so there is nothing to compare
	}
	h.log, h.start = l, l.LogStart()
	var kept [][]byte
	for _, b := range h.batches {
		if hd, _ := batch.ParseHeader(b); hd.LastOffset() < l.End() {
			kept = append(kept, b)
		}
	}
	h.batches = kept
	h.cleaned = min(h.cleaned, l.End())
	h.check(false)
	return effects, h.removed
}

func TestCompactionSurvivesCrashAtSampledFileOperations(t *testing.T) {
	t.Parallel()
	sweepCompactionCrashes(t, 7*sample.Stride())
}

// sweepCompactionCrashes crashes at every stride-th file system operation, with each kind of data
// loss. The recovered log must have each key's latest record, without duplicates and in order.
func sweepCompactionCrashes(t *testing.T, stride int) {
	t.Helper()
	for _, loss := range []faultfs.Loss{faultfs.LoseNothing, faultfs.LoseUnsynced, faultfs.LoseSome} {
		t.Run(loss.String(), func(t *testing.T) {
			for seed := range *compactSeeds {
				total, removed := runCompactCrash(t, seed, 0, loss, 0)
				require.Positive(t, removed)
				for at := 1; at <= total; at += stride {
					ok := t.Run(fmt.Sprintf("seed=%d/at=%d", seed, at), func(t *testing.T) {
						runCompactCrash(t, seed, at, loss, 0)
						if at%3 == 0 { // also crash during recovery
							runCompactCrash(t, seed, at, loss, 1+at/3%19)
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
