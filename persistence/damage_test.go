package persistence_test

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/faultfs"
	"kagami/persistence/logtest"
)

const damageDir = "/data/t-0/"

func unpaced(int) error { return nil }

// damageFixture is a flushed log with several segments, epochs and aborted transactions.
type damageFixture struct {
	fsys *faultfs.FS
	m    *persistence.Manager
	log  persistence.Log
	cfg  persistence.Config
}

func newDamageFixture(t *testing.T, compacted bool) *damageFixture {
	t.Helper()
	f := &damageFixture{fsys: faultfs.New(), cfg: crashConfig}
	require.NoError(t, f.restart(t))
	rng := rand.New(rand.NewPCG(1, 1))
	for i := range int64(22) {
		p := batch.Plain()
		if i%4 == 1 {
			p.ProducerID, p.ProducerEpoch, p.BaseSequence, p.Attributes = i, 0, 0, batch.AttrTransactional
		}
		r := batch.Record{Timestamp: 1000 + i, Key: []byte{byte(rng.IntN(20))}, Value: []byte("value")}
		b := batch.Append(nil, p, r, r)
		if i%4 == 3 {
			b = batch.AbortMarker(i-2, 0, 1, 1000+i)
		}
		batch.SetOffsetAndEpoch(b, f.log.End(), int32(i/5))
		_, err := f.log.Append(b, persistence.AppendOptions{})
		require.NoError(t, err)
	}
	if compacted {
		done, err := f.log.Compact(t.Context(), persistence.CompactionPolicy{NowMillis: 2000, Force: true, HighWatermark: f.log.End()})
		require.NoError(t, err)
		require.NotZero(t, done.Segments)
	}
	require.NoError(t, f.log.Flush())
	return f
}

func (f *damageFixture) restart(t *testing.T) (err error) {
	t.Helper()
	f.fsys = f.fsys.Restart(faultfs.LoseNothing, nil)
	f.m, f.log, err = openOrCreate(t, f.fsys, f.cfg)
	return err
}

func (f *damageFixture) read(offset int64) ([]byte, error) {
	c, err := f.log.Read(offset, 300, f.log.End(), true)
	return c.Bytes, err
}

// requireNothingWrong requires every query on f's log to return either the same result as on the
// intact log in want, or ErrCorrupt. It returns the number of ErrCorrupt results.
func (f *damageFixture) requireNothingWrong(t *testing.T, want *damageFixture) (failures int) {
	t.Helper()
	check := func(what string, offset int64, err error, right bool) {
		if errors.Is(err, persistence.ErrCorrupt) {
			failures++
		} else if err != nil || !right {
			t.Fatalf("wrong result of %s at %d: %v", what, offset, err)
		}
	}
	require.Equal(t, []int64{want.log.LogStart(), want.log.End()}, []int64{f.log.LogStart(), f.log.End()})
	require.Equal(t, want.log.OpenTransactions(), f.log.OpenTransactions())
	for offset := range want.log.End() {
		expected, _ := want.read(offset)
		got, err := f.read(offset)
		check("Read", offset, err, len(got) > 0 && (bytes.HasPrefix(expected, got) || bytes.HasPrefix(got, expected)))
		h, _ := batch.ParseHeader(expected)
		check("EpochForOffset", offset, nil, f.log.EpochForOffset(h.BaseOffset) == h.LeaderEpoch)
		expectedTxns, _ := want.log.AbortedTxns(offset, offset+1)
		txns, err := f.log.AbortedTxns(offset, offset+1)
		check("AbortedTxns", offset, err, slices.Equal(expectedTxns, txns))
		expectedTime, _, _ := want.log.OffsetForTimestamp(1000 + offset)
		found, _, err := f.log.OffsetForTimestamp(1000 + offset)
		check("OffsetForTimestamp", offset, err, expectedTime == found)
	}
	return failures
}

// damagesOf returns damaged versions of the file content b, keyed by a description of the damage. A
// nil value stands for a deleted file.
func damagesOf(name string, b []byte) map[string][]byte {
	out := map[string][]byte{"deleted": nil, "emptied": {}, "halved": b[:len(b)/2], "zeroed": make([]byte, len(b))}
	flips := []int{len(b) / 2, len(b) - 2}
	if strings.HasSuffix(name, ".log") {
		second := len(logtest.Split(b)[0])
		out["truncated between batches"], out["one byte short"] = b[:second], b[:len(b)-1]
		// Also corrupt header fields that the CRC does not protect or that determine offsets: the first
		// batch's base offset, and the second batch's base offset, length, leader epoch and last offset
		// delta.
		flips = append(flips, 7, second+7, second+11, second+15, second+26)
	}
	if os.Getenv("KAGAMI_DAMAGE_ALL") != "" {
		// Corrupt each of the first 170 bytes. They span at least two batches of a segment.
		for pos := range min(len(b), 170) {
			flips = append(flips, pos)
		}
	}
	for _, pos := range flips {
		flipped := slices.Clone(b)
		flipped[pos] ^= 1
		out[fmt.Sprint("flipped at ", pos)] = flipped
	}
	return out
}

func (f *damageFixture) overwrite(t *testing.T, name string, b []byte) {
	t.Helper()
	if b == nil {
		require.NoError(t, f.fsys.Remove(name))
		return
	}
	file, err := f.fsys.OpenFile(name, true)
	require.NoError(t, err)
	_, err = file.WriteAt(b, 0)
	require.NoError(t, errors.Join(err, file.Truncate(int64(len(b)))))
}

// Each case damages one of a log's files in one way. The log must never return wrong data. A fixed
// sample of the cases runs by default, and all of them under `make damage`.
func TestDamageToAnyLogFileNeverYieldsWrongData(t *testing.T) {
	t.Parallel()
	for _, compacted := range []bool{false, true} {
		peer := newDamageFixture(t, compacted)
		for _, when := range []string{"running", "killed", "stopped", "restarted and killed"} {
			prepare := func(t *testing.T) *damageFixture {
				t.Helper()
				f := newDamageFixture(t, compacted)
				if when != "running" && when != "killed" {
					require.NoError(t, f.m.Close())
				}
				if when == "restarted and killed" {
					require.NoError(t, f.restart(t))
				}
				return f
			}
			original := prepare(t).fsys
			files, err := original.ReadDir(damageDir)
			require.NoError(t, err)
			for _, file := range append(files, persistence.FileInfo{Name: "../kagami-clean-shutdown"}) {
				name := filepath.Join(damageDir, file.Name)
				content, _ := original.ReadFile(name)
				if len(content) == 0 {
					continue
				}
				for how, damaged := range damagesOf(name, content) {
					title := fmt.Sprintf("compacted=%t/%s/%s/%s", compacted, when, file.Name, how)
					if os.Getenv("KAGAMI_DAMAGE_ALL") == "" && crc32.ChecksumIEEE([]byte(title))%7 != 0 {
						continue
					}
					t.Run(title, func(t *testing.T) {
						f := prepare(t)
						f.overwrite(t, name, damaged)
						f.requireRepairable(t, peer, when != "running", strings.HasSuffix(name, ".log"))
					})
				}
			}
		}
	}
}

func (f *damageFixture) requireRepairable(t *testing.T, peer *damageFixture, restart, needsPeer bool) {
	t.Helper()
	var err error
	if restart {
		err = f.restart(t)
	}
	if err != nil {
		require.True(t, needsPeer || strings.Contains(err.Error(), "partition.manifest"), err)
		require.ErrorContains(t, err, "accept-data-loss")
		f.cfg.Replicated = true
		require.NoError(t, f.restart(t))
		require.NotEmpty(t, f.m.Damaged(), "the truncated segments are preserved")
		for f.log.End() < peer.log.End() {
			b, _ := peer.read(f.log.End())
			_, err := f.log.Append(b, persistence.AppendOptions{})
			require.NoError(t, err)
		}
	}
	failures := f.requireNothingWrong(t, peer)
	require.True(t, needsPeer || failures == 0, "only segments cannot be rebuilt locally")
	require.True(t, failures == 0 || len(f.m.Damaged()) == 1, "a failed read schedules a repair")
	require.Equal(t, failures > 0, f.m.Scrub(crashTP, unpaced) != nil, "the scrub finds what readers find")
	require.NoError(t, f.m.Repair(crashTP, peer.read))
	require.NoError(t, f.m.DiscardPreserved(crashTP))
	require.Empty(t, f.m.Damaged())
	require.Zero(t, f.requireNothingWrong(t, peer))
	require.NoError(t, f.restart(t))
	require.NoError(t, f.m.Scrub(crashTP, unpaced))
	require.Equal(t, logtest.Contents(t, peer.log, 1000), logtest.Contents(t, f.log, 1000))
}

func (f *damageFixture) segmentFiles(t *testing.T) (names []string) {
	t.Helper()
	files, err := f.fsys.ReadDir(damageDir)
	require.NoError(t, err)
	for _, file := range files {
		if strings.HasSuffix(file.Name, ".log") {
			names = append(names, damageDir+file.Name)
		}
	}
	slices.Sort(names)
	return names
}

func TestDamagedReplicasRepairEachOther(t *testing.T) {
	a, b := newDamageFixture(t, false), newDamageFixture(t, false)
	first := a.segmentFiles(t)[0]
	require.NoError(t, errors.Join(a.fsys.Flip(first, 70, 1), b.fsys.Flip(first, 160, 1), a.m.Close(), a.restart(t)))
	require.ErrorIs(t, a.m.Scrub(crashTP, unpaced), persistence.ErrCorrupt)
	require.ErrorIs(t, b.m.Scrub(crashTP, unpaced), persistence.ErrCorrupt)
	require.ErrorIs(t, b.m.Repair(crashTP, newDamageFixture(t, true).read), persistence.ErrDifferentBatches)
	require.NoError(t, a.m.Repair(crashTP, b.read))
	require.NoError(t, b.m.Repair(crashTP, a.read))
	require.Zero(t, b.requireNothingWrong(t, newDamageFixture(t, false)))
}

func TestDamageIsFoundWithoutManifest(t *testing.T) {
	peer := newDamageFixture(t, false)
	for i, name := range peer.segmentFiles(t)[:2] {
		content, err := peer.fsys.ReadFile(name)
		require.NoError(t, err)
		for how, damaged := range damagesOf(name, content) {
			t.Run(fmt.Sprint(i, "/", how), func(t *testing.T) {
				f := newDamageFixture(t, false)
				f.overwrite(t, damageDir+"partition.manifest", nil)
				f.overwrite(t, name, damaged)
				f.requireRepairable(t, peer, true, true)
			})
		}
	}
}

func TestExpiredSegmentIsNotMistakenForLostWithoutManifest(t *testing.T) {
	f := newDamageFixture(t, false)
	f.cfg.Replicated = true
	require.NoError(t, errors.Join(f.log.RaiseLogStart(20), f.m.Close()))
	f.overwrite(t, damageDir+"partition.manifest", nil)
	require.NoError(t, f.restart(t))
	require.NoError(t, f.m.Scrub(crashTP, unpaced))
	require.EqualValues(t, 20, f.log.LogStart())
	require.Empty(t, f.m.Damaged())
}

func TestDamageCanBeAcceptedWithoutReusingOffsets(t *testing.T) {
	f := newDamageFixture(t, false)
	names, end, want := f.segmentFiles(t), f.log.End(), logtest.Split(logtest.Contents(t, f.log, 1000))
	require.NoError(t, f.fsys.Flip(names[0], 70, 1))
	f.overwrite(t, names[len(names)-1], nil)
	require.ErrorIs(t, f.restart(t), persistence.ErrCorrupt)
	f.overwrite(t, damageDir+"accept-data-loss", []byte{})
	for range 2 {
		require.NoError(t, f.restart(t))
		require.NoError(t, f.m.Scrub(crashTP, unpaced))
		require.Equal(t, end, f.log.End())
		got := logtest.Split(logtest.Contents(t, f.log, 1000))
		require.Len(t, got[0], batch.HeaderSize)
		require.Equal(t, want[1:16], got[1:len(got)-1])
	}
	_, err := f.fsys.Stat(damageDir + "accept-data-loss")
	require.ErrorIs(t, err, os.ErrNotExist, "the acceptance does not extend to later damage")
}
