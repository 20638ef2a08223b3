package persistence_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/persistence"
	"kagami/persistence/faultfs"
	"kagami/persistence/logtest"
	"kagami/test/sample"
)

const (
	testLogDir   = "/data/t-0/"
	testManifest = testLogDir + "partition.manifest"
)

func segmentPath(base int64) string { return fmt.Sprintf("%s%020d.log", testLogDir, base) }

func putFile(t *testing.T, fsys *faultfs.FS, name string, b []byte) {
	t.Helper()
	require.NoError(t, errors.Join(fsys.MkdirAll(path.Dir(name)), persistence.ReplaceFile(fsys, name, b)))
	for dir := path.Dir(name); dir != "/"; dir = path.Dir(dir) {
		require.NoError(t, fsys.SyncDir(path.Dir(dir)))
	}
}

// compactedAndKilled returns the files of a log whose process was killed right after a compaction, and
// the log's batches.
func compactedAndKilled(t *testing.T) (*faultfs.FS, []byte) {
	t.Helper()
	fsys := faultfs.New()
	_, l, err := openCrashTestLog(t, fsys)
	require.NoError(t, err)
	fillKeyed(t, l, 60, 45, 10)
	done, err := l.Compact(t.Context(), forcedCompactionPolicy(l))
	require.NoError(t, err)
	require.Positive(t, done.Segments)
	want := logtest.Contents(t, l, 1<<20)
	return fsys.Restart(faultfs.LoseNothing, nil), want
}

func requireDamageReported(t *testing.T, fsys *faultfs.FS) {
	t.Helper()
	for range 2 { // the first start must not erase the evidence
		fsys = fsys.Restart(faultfs.LoseNothing, nil)
		m, _, err := openCrashTestLog(t, fsys)
		if err == nil {
			err = m.Scrub(crashTP, unpaced)
		}
		require.ErrorIs(t, err, persistence.ErrCorrupt)
		require.Len(t, m.Damaged(), 1)
		require.NoError(t, m.Close())
	}
}

func TestSegmentLostRightAfterCompactionIsDamage(t *testing.T) {
	original, _ := compactedAndKilled(t)
	files, err := original.ReadDir(testLogDir)
	require.NoError(t, err)
	files = slices.DeleteFunc(files, func(f persistence.FileInfo) bool {
		return path.Ext(f.Name) != ".log" || f.Size == 0
	})
	require.Greater(t, len(files), 3)
	for _, f := range files {
		fsys := original.Restart(faultfs.LoseNothing, nil)
		require.NoError(t, fsys.Remove(testLogDir+f.Name))
		requireDamageReported(t, fsys)
	}
}

func TestLostUnflushedSegmentIsDamage(t *testing.T) {
	fsys := faultfs.New()
	_, l, err := openCrashTestLog(t, fsys)
	require.NoError(t, err)
	fillKeyed(t, l, 2, 2, 10)
	require.NoError(t, l.Roll())
	fillKeyed(t, l, 2, 2, 10)
	require.NoError(t, fsys.Remove(segmentPath(2)))
	requireDamageReported(t, fsys)
}

// The last edit is a truncation, and the one before it a compaction. No damage to the manifest may undo
// either. If the log does not open, the way out that the error names must keep all records.
func TestDamagedManifestNeverPassesForAnEarlierOne(t *testing.T) {
	t.Parallel()
	original, _ := compactedAndKilled(t)
	_, l, err := openCrashTestLog(t, original)
	require.NoError(t, err)
	_, err = l.Truncate(50)
	require.NoError(t, err)
	want := logtest.Contents(t, l, 1<<20)
	intact, err := original.ReadFile(testManifest)
	require.NoError(t, err)
	refused := 0
	for pos := 0; pos < len(intact); pos += 8 * sample.Stride() {
		flipped := slices.Clone(intact)
		zeroed := slices.Clone(intact)
		flipped[pos] ^= 1
		clear(zeroed[pos:min(pos+512, len(zeroed))])
		for _, damaged := range [][]byte{flipped, zeroed, intact[:pos]} {
			fsys := original.Restart(faultfs.LoseUnsynced, nil)
			putFile(t, fsys, testManifest, damaged)
			_, l, err := openCrashTestLog(t, fsys)
			if err != nil {
				refused++
				require.ErrorIs(t, err, persistence.ErrCorrupt)
				require.ErrorContains(t, err, testLogDir+"accept-data-loss")
				fsys = fsys.Restart(faultfs.LoseNothing, nil)
				putFile(t, fsys, testLogDir+"accept-data-loss", nil)
				_, l, err = openCrashTestLog(t, fsys)
				require.NoError(t, err)
			}
			require.Equal(t, want, logtest.Contents(t, l, 1<<20), "damage at byte %d", pos)
			depends, err := l.CleanerDependsOn(20)
			require.NoError(t, err)
			require.True(t, depends, "the log is still known to be compacted")
		}
	}
	require.Positive(t, refused)
}

func TestTornWriteSparesTheOnlyIntactHeader(t *testing.T) {
	original, want := compactedAndKilled(t)
	require.NoError(t, original.Flip(testManifest, 600, 1))
	for at, crashed := 1, true; crashed; at++ {
		fsys := original.Restart(faultfs.LoseNothing, nil)
		fsys.CrashAt = at
		_, l, err := openCrashTestLog(t, fsys)
		crashed = err != nil || l.Flush() != nil
		for seed := range uint64(20) {
			_, l, err = openCrashTestLog(t, fsys.Restart(faultfs.LoseSome, rand.New(rand.NewPCG(seed, 1))))
			require.NoError(t, err, "crash at operation %d", at)
			require.Equal(t, want, logtest.Contents(t, l, 1<<20))
		}
	}
}

func TestReplicaWithoutManifestStartsEmptyAndKeepsItsSegments(t *testing.T) {
	fsys, _ := compactedAndKilled(t)
	want, err := fsys.ReadFile(segmentPath(0))
	require.NoError(t, errors.Join(err, fsys.Remove(testManifest)))
	m, l, err := openOrCreate(t, fsys, persistence.Config{Replicated: true})
	require.NoError(t, err)
	require.Zero(t, l.End())
	require.Len(t, m.Damaged(), 1)
	got, err := fsys.ReadFile(testLogDir + "damaged/" + path.Base(segmentPath(0)))
	require.NoError(t, err)
	require.Equal(t, want, got)
}

func TestReplacedSegmentsAreKeptIfTheCompactedOneIsDamaged(t *testing.T) {
	fsys := faultfs.New()
	_, l, err := openCrashTestLog(t, fsys)
	require.NoError(t, err)
	fillKeyed(t, l, 50, 45, 10)
	want, err := fsys.ReadFile(segmentPath(0))
	require.NoError(t, err)
	fsys.Fault = func(op faultfs.Op) error {
		if op.Kind == "link" { // the first operation after the commit
			fsys.CrashAt = op.Number + 1
		}
		return nil
	}
	_, err = l.Compact(t.Context(), forcedCompactionPolicy(l))
	require.ErrorIs(t, err, faultfs.ErrCrashed)
	fsys = fsys.Restart(faultfs.LoseUnsynced, nil)
	require.NoError(t, fsys.Flip(segmentPath(0)+".cleaned", 70, 1))
	requireDamageReported(t, fsys)
	fsys = fsys.Restart(faultfs.LoseNothing, nil)
	_, _, err = openCrashTestLog(t, fsys)
	require.NoError(t, err)
	got, err := fsys.ReadFile(testLogDir + "damaged/" + path.Base(segmentPath(0)))
	require.NoError(t, err)
	require.Equal(t, want, got)
}

func TestScrubRewritesDamagedManifest(t *testing.T) {
	fsys, want := compactedAndKilled(t)
	m, _, err := openCrashTestLog(t, fsys)
	require.NoError(t, errors.Join(err, fsys.Shorten(testManifest, 1030), m.Scrub(crashTP, unpaced)))
	_, l, err := openCrashTestLog(t, fsys.Restart(faultfs.LoseUnsynced, nil))
	require.NoError(t, err)
	require.Equal(t, want, logtest.Contents(t, l, 1<<20))
}

func TestInterruptedTruncationToTheLogStartLeavesNoEpoch(t *testing.T) {
	for at, crashed := 1, true; crashed; at++ {
		fsys := faultfs.New()
		_, l, err := openCrashTestLog(t, fsys)
		require.NoError(t, err)
		_, err = l.Append(logtest.Build(logtest.Spec{Count: 1, Epoch: 4}), persistence.AppendOptions{})
		require.NoError(t, errors.Join(err, l.Flush()))
		fsys.CrashAt = fsys.Effects() + at
		_, err = l.Truncate(0)
		crashed = err != nil
		_, l, err = openCrashTestLog(t, fsys.Restart(faultfs.LoseUnsynced, nil))
		require.NoError(t, err)
		require.Len(t, l.Epochs(), int(l.End()), "crash at operation %d", at)
	}
}

func TestUnlistedSegmentIsSetAside(t *testing.T) {
	fsys, want := compactedAndKilled(t)
	for _, kept := range []string{"unlisted/", "unlisted/2/"} {
		stray := keyedBatch(60, 1000, kept, "v")
		putFile(t, fsys, segmentPath(60), stray)
		m, l, err := openCrashTestLog(t, fsys)
		require.NoError(t, err)
		require.Equal(t, want, logtest.Contents(t, l, 1<<20))
		require.EqualValues(t, 1, m.ScrubStats().Found)
		got, err := fsys.ReadFile(testLogDir + kept + path.Base(segmentPath(60)))
		require.NoError(t, errors.Join(err, m.Close()))
		require.Equal(t, stray, got)
	}
}

func TestManifestStaysSmallAndRetentionNeedsNoSpace(t *testing.T) {
	fsys := faultfs.New()
	_, l, err := openCrashTestLog(t, fsys)
	require.NoError(t, err)
	for i := range int64(200) {
		fillKeyed(t, l, 1, 1, 10)
		require.NoError(t, errors.Join(l.Roll(), l.Flush()))
		fsys.SpaceLeft = 0
		require.NoError(t, l.RaiseLogStart(i-3))
		fsys.SpaceLeft = -1
	}
	st, err := fsys.Stat(testManifest)
	require.NoError(t, err)
	require.LessOrEqual(t, st.Size, int64(1024+3*5*72), "two headers and three lists of five segments")
}

func TestCreatingAndReopeningAnIdleLogSyncsNothingInIt(t *testing.T) {
	fsys := faultfs.New()
	for _, clean := range []bool{true, false, true} {
		fsys.Fault = func(op faultfs.Op) error {
			require.False(t, strings.HasPrefix(op.Kind, "sync") && strings.Contains(op.Name, "t-0"), op)
			return nil
		}
		m, l, err := openCrashTestLog(t, fsys)
		require.NoError(t, err)
		require.Empty(t, l.Epochs())
		if clean {
			require.NoError(t, m.Close())
		}
		fsys = fsys.Restart(faultfs.LoseNothing, nil)
	}
}
