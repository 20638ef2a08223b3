package persistence_test

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/faultfs"
	"kagami/persistence/logtest"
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
	files = slices.DeleteFunc(files, func(f persistence.FileInfo) bool { return path.Ext(f.Name) != ".log" || f.Size == 0 })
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
	for pos := 0; pos < len(intact); pos += 8 {
		flipped, zeroed := slices.Clone(intact), slices.Clone(intact)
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

// readFormat2Fixture returns the files of testdata/format2.tar.gz by case. The last build with format
// version 2 wrote each case's data directory, and was stopped, or killed during or after the operation
// that the case is named after. The files "batches" and "offsets" say what that build recovered.
func readFormat2Fixture(t *testing.T) map[string]map[string][]byte {
	t.Helper()
	f, err := os.Open("testdata/format2.tar.gz")
	require.NoError(t, err)
	defer f.Close()
	unzipped, err := gzip.NewReader(f)
	require.NoError(t, err)
	cases := map[string]map[string][]byte{}
	for r := tar.NewReader(unzipped); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return cases
		}
		require.NoError(t, err)
		name, file, _ := strings.Cut(h.Name, "/")
		if cases[name] == nil {
			cases[name] = map[string][]byte{}
		}
		cases[name]["/"+file], err = io.ReadAll(r)
		require.NoError(t, err)
	}
}

func TestFormat2IsConvertedDespiteACrashAtAnyPoint(t *testing.T) {
	t.Parallel()
	for name, files := range readFormat2Fixture(t) {
		t.Run(name, func(t *testing.T) {
			original, dir := faultfs.New(), t.TempDir()
			for file, b := range files {
				putFile(t, original, file, b)
				require.NoError(t, errors.Join(os.MkdirAll(path.Dir(dir+file), 0o700), os.WriteFile(dir+file, b, 0o600)))
			}
			logs, err := persistence.ListOfflineLogs(dir + "/data")
			require.NoError(t, err)
			scanned := ""
			require.NoError(t, logs[0].Scan(logs[0].LogStart, func(_ batch.Header, b []byte) bool { scanned += string(b); return true }))
			require.Equal(t, string(files["/batches"]), scanned)
			for at, crashed := 1, true; crashed; at++ {
				fsys := original.Restart(faultfs.LoseNothing, nil)
				fsys.CrashAt = at
				_, _, _ = openCrashTestLog(t, fsys)
				crashed = fsys.Crashed()
				for _, loss := range []faultfs.Loss{faultfs.LoseNothing, faultfs.LoseSome} {
					requireConverted(t, fsys.Restart(loss, rand.New(rand.NewPCG(1, uint64(at)))), files)
				}
			}
		})
	}
}

func requireConverted(t *testing.T, fsys *faultfs.FS, files map[string][]byte) {
	t.Helper()
	m, l, err := openCrashTestLog(t, fsys)
	require.NoError(t, err)
	require.Equal(t, string(files["/offsets"]), fmt.Sprint(l.LogStart(), l.End(), l.Epochs()))
	require.Equal(t, string(files["/batches"]), string(logtest.Contents(t, l, 1<<20)))
	require.Equal(t, messages.PartitionKey{TopicID: messages.TopicID{9}, CreatedAt: 3}, m.Infos()[0].Key)
	require.NoError(t, errors.Join(m.Scrub(crashTP, unpaced), m.Close()))
	require.Zero(t, m.ScrubStats().Found)
	for _, old := range []string{"t-0/kagami.state", "t-0/kagami.segments", "kagami.manifest", "kagami-logs"} {
		_, err := fsys.Stat("/data/" + old)
		require.ErrorIs(t, err, fs.ErrNotExist, old)
	}
}

func TestConversionNoticesLostSegments(t *testing.T) {
	cases := readFormat2Fixture(t)
	for name, base := range map[string]int64{"stopped-done": 18, "roll-done": 54, "compaction-09": 0, "compaction-done": 45} {
		fsys := faultfs.New()
		for file, b := range cases[name] {
			putFile(t, fsys, file, b)
		}
		require.NoError(t, fsys.Remove(segmentPath(base)))
		requireDamageReported(t, fsys)
	}
}
