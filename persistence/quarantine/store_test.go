package quarantine

import (
	"errors"
	"fmt"
	"hash/crc32"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/faultfs"
)

const hourMillis = 3_600_000

var info = persistence.Info{
	TopicPartition: messages.TopicPartition{Topic: "t"},
	Key:            messages.PartitionKey{TopicID: messages.TopicID{1}, CreatedAt: 1},
}

// fixture is a store and a log with small segments. It also serves as the store's clock.
type fixture struct {
	clock.Wall
	*Store
	t   *testing.T
	fs  *faultfs.FS
	log persistence.Log
	now time.Time
	// needed and wanted are the disk's shortage.
	needed, wanted int64
}

func (f *fixture) Now() time.Time { return f.now }

// newFixture returns a fixture whose log has the given number of batches. Each batch has two
// records and is a minute newer than the previous one.
func newFixture(t *testing.T, batches int) *fixture {
	t.Helper()
	disk := faultfs.New()
	g := &fixture{t: t, fs: disk, now: time.UnixMilli(100 * hourMillis)}
	m, err := persistence.Open(t.Context(), "/data", persistence.Options{FS: g.fs, FlushInterval: -1})
	require.NoError(t, err)
	t.Cleanup(func() {
		err := m.Close()
		if !disk.Crashed() {
			require.NoError(t, err)
		}
	})
	g.log, err = m.Create(t.Context(), info, persistence.Config{SegmentBytes: 1000})
	require.NoError(t, err)
	g.reopen()
	for range batches {
		r := batch.Record{Timestamp: g.now.UnixMilli(), Value: make([]byte, 50)}
		g.append(batch.Append(nil, batch.Plain(), r, r))
		g.now = g.now.Add(time.Minute)
	}
	return g
}

func (f *fixture) reopen() {
	var err error
	f.Store, err = Open(Options{
		FS: f.fs, DataDir: "/data", Clock: f, Logger: zap.NewNop(), Shortage: func() (int64, int64) {
			return f.needed, f.wanted
		},
	})
	require.NoError(f.t, err)
	f.SetLimits(Limits{RetentionMillis: hourMillis, DeletedBytesMax: -1})
}

func (f *fixture) append(batches ...[]byte) {
	for _, b := range batches {
		batch.SetOffsetAndEpoch(b, f.log.End(), 0)
		_, err := f.log.Append(b, persistence.AppendOptions{})
		require.NoError(f.t, err)
	}
}

func (f *fixture) keep(reason messages.RemovalReason, from, to int64) (id string) {
	r := Request{Info: info, From: from, To: to, Removal: messages.Removal{Reason: reason}, Scope: string(reason)}
	require.NoError(f.t, f.Keep(f.log, r))
	return r.entryID()
}

// committedOffsets returns the offsets of an entry's committed records.
func (f *fixture) committedOffsets(id string) []int64 {
	offsets, err := f.readOffsets(id)
	require.NoError(f.t, err)
	return offsets
}

func (f *fixture) readOffsets(id string) (offsets []int64, _ error) {
	m, _ := f.getEntry(id)
	for at := (Cursor{Offset: m.StartOffset}); at.Offset < m.EndOffset; {
		page, err := f.Read("t", id, at, true)
		if err != nil {
			return nil, err
		}
		for b := page.Batches; len(b) > 0; {
			h, _, rest, err := batch.Next(b)
			require.NoError(f.t, err)
			offsets = append(offsets, offsetRange(max(h.BaseOffset, page.From), min(h.LastOffset()+1, page.To))...)
			b = rest
		}
		at = page.Next
	}
	return offsets, nil
}

func offsetRange(from, to int64) (offsets []int64) {
	for ; from < to; from++ {
		offsets = append(offsets, from)
	}
	return offsets
}

func TestSmallLogStartAdvancesShareAnEntry(t *testing.T) {
	for _, links := range []bool{true, false} {
		g := newFixture(t, 20)
		g.fs.Fault = func(op faultfs.Op) error {
			if op.Kind == "link" && !links {
				return syscall.EPERM
			}
			return nil
		}
		var id string
		for to := int64(2); to <= 35; to += 3 {
			g.keep(messages.RemovalSourceDeleted, 1, to)
			// Repeating the request, as happens after a crash, must not duplicate records.
			id = g.keep(messages.RemovalSourceDeleted, 1, to)
			require.NoError(t, g.log.RaiseLogStart(to))
		}
		g.reopen()
		require.Len(t, g.List(), 1)
		require.Equal(t, offsetRange(1, 35), g.committedOffsets(id))
		m, _ := g.getEntry(id)
		if links {
			require.Len(t, m.Segments, 4)
		}
	}
}

func TestTransactionOutcomeMayArriveAfterTheRemoval(t *testing.T) {
	g := newFixture(t, 0)
	for producer := range int64(5) {
		g.append(batch.Append(nil, batch.Props{
			ProducerID: producer, Attributes: batch.AttrTransactional,
		}, batch.Record{}))
	}
	g.append(batch.CommitMarker(0, 0, 0, 1), batch.AbortMarker(1, 0, 0, 1))
	id := g.keep(messages.RemovalSourceDeleted, 0, 6)
	require.NoError(t, g.log.RaiseLogStart(6))
	require.Equal(t, []int64{0}, g.committedOffsets(id))

	g.append(batch.AbortMarker(2, 0, 0, 1), batch.CommitMarker(3, 0, 0, 1))
	require.NoError(t, g.Resolve(g.log, info.Key, 99))
	require.Equal(t, []int64{0}, g.committedOffsets(id), "markers after a truncation belong to another history")
	require.NoError(t, g.Resolve(g.log, info.Key, 0))
	g.reopen()
	require.Equal(t, []int64{0, 3}, g.committedOffsets(id))
}

// The repeated Keep finds the entry, and the log is truncated afterwards.
func TestEntryThatAKilledProcessHasPublishedSurvivesAPowerLoss(t *testing.T) {
	g := newFixture(t, 20)
	id := g.keep(messages.RemovalSourceGap, 0, 40)
	published := filepath.Join(g.dir, id)
	staged := published + ".new" + deletedSuffix
	require.NoError(t, errors.Join(g.fs.Rename(published, staged), g.fs.SyncDir(g.dir), g.fs.Rename(staged, published)))
	g.reopen()
	g.keep(messages.RemovalSourceGap, 0, 40)

	g.fs = g.fs.Restart(faultfs.LoseUnsynced, nil)
	g.reopen()
	require.Len(t, g.List(), 1)
	require.Equal(t, offsetRange(0, 40), g.committedOffsets(id))
}

func TestEvictionSkipsAnEntryThatHasJustBeenDropped(t *testing.T) {
	g := newFixture(t, 20)
	id := g.keep(messages.RemovalSourceDeleted, 0, 30)
	require.NoError(t, g.deleteLocked(id))
	freed, err := g.shrinkEntry(id, 1)
	require.NoError(t, err)
	require.Zero(t, freed)
}

func TestEvictionSparesTruncatedTails(t *testing.T) {
	g := newFixture(t, 20)
	tail := g.keep(messages.RemovalFailback, 30, 40)
	gap := g.keep(messages.RemovalSourceGap, 0, 40)
	deleted := g.keep(messages.RemovalSourceDeleted, 0, 30)
	g.SetLimits(Limits{RetentionMillis: hourMillis, DeletedBytesMax: 1000})
	require.NoError(t, g.Sweep())
	require.Equal(t, offsetRange(20, 30), g.committedOffsets(deleted))
	require.Positive(t, g.Stats()[messages.RemovalSourceDeleted].EvictedBytes)
	_, err := g.Read("t", deleted, Cursor{Offset: 10}, true)
	require.ErrorIs(t, err, messages.ErrResourceNotFound, "an export in progress must not skip records")

	g.wanted = 1 << 40
	require.NoError(t, g.Sweep())
	require.Equal(t, offsetRange(20, 30), g.committedOffsets(deleted), "no eviction would end the warning")

	g.wanted = 1
	require.NoError(t, g.Sweep())
	require.Empty(t, g.committedOffsets(deleted))
	require.Equal(t, offsetRange(0, 40), g.committedOffsets(gap))
	g.needed = 1 << 40
	require.NoError(t, g.Sweep())
	require.Len(t, g.List(), 1)
	require.Equal(t, offsetRange(30, 40), g.committedOffsets(tail))
}

func TestEntriesAreDeletedFromDisk(t *testing.T) {
	for name, end := range map[string]func(g *fixture, id string) error{
		"expired":  func(g *fixture, _ string) error { g.now = g.now.Add(time.Hour); return g.Sweep() },
		"disabled": func(g *fixture, _ string) error { g.SetLimits(Limits{}); return g.Sweep() },
		"dropped":  func(g *fixture, id string) error { return g.Drop("t", id, messages.Requester{}) },
		"topic deleted": func(g *fixture, _ string) error {
			return g.DropDeletedTopics(func(messages.PartitionKey) bool { return true })
		},
	} {
		t.Run(name, func(t *testing.T) {
			g := newFixture(t, 3)
			require.NoError(t, end(g, g.keep(messages.RemovalFailback, 0, 6)))
			files, err := g.fs.ReadDir(g.dir)
			require.NoError(t, err)
			require.Empty(t, files)
			require.Empty(t, g.List())
		})
	}
}

func TestEntryIsReachableOnlyThroughItsTopic(t *testing.T) {
	g := newFixture(t, 3)
	id := g.keep(messages.RemovalFailback, 0, 6)
	_, err := g.Read("other", id, Cursor{}, true)
	require.ErrorIs(t, err, messages.ErrResourceNotFound)
	require.NoError(t, g.Drop("other", id, messages.Requester{}))
	require.NoError(t, g.Drop("t", "..", messages.Requester{}))
	require.Equal(t, offsetRange(0, 6), g.committedOffsets(id))
}

func TestDamageIsReportedAndNothingIsDeleted(t *testing.T) {
	g := newFixture(t, 3)
	id := g.keep(messages.RemovalFailback, 0, 6)
	require.NoError(t, g.fs.Flip(g.segmentPath(id, segment{}), 100, 1))
	_, err := g.Read("t", id, Cursor{}, true)
	require.ErrorIs(t, err, persistence.ErrStorage)

	path := filepath.Join(g.dir, id, manifestFile)
	b, err := g.fs.ReadFile(path)
	require.NoError(t, err)
	_, withoutCRC, _ := strings.Cut(string(b[:len(b)-1]), `"content":`)
	newer := strings.Replace(withoutCRC, `"version":1`, `"version":2`, 1)
	for content, reason := range map[string]messages.RemovalReason{
		string(b):  messages.RemovalFailback,
		withoutCRC: messages.QuarantineDamaged,
		fmt.Sprintf(`{"crc32":%d,"content":%s}`, crc32.ChecksumIEEE([]byte(newer)), newer): messages.QuarantineDamaged,
		strings.Replace(string(b), `"position":0`, `"position":1`, 1):                      messages.QuarantineDamaged,
	} {
		require.NoError(t, persistence.ReplaceFile(g.fs, path, []byte(content)))
		g.reopen()
		require.Equal(t, reason, g.List()[0].Reason, content)
	}
	_, err = g.fs.Stat(path)
	require.NoError(t, err)
}

func TestDamagedFileGivesTheRightDataOrAnError(t *testing.T) {
	damages := map[string]func(fs *faultfs.FS, path string, size int64) error{
		"deleted":   func(fs *faultfs.FS, path string, _ int64) error { return fs.Remove(path) },
		"emptied":   func(fs *faultfs.FS, path string, _ int64) error { return fs.Shorten(path, 0) },
		"truncated": func(fs *faultfs.FS, path string, size int64) error { return fs.Shorten(path, size/2) },
		"zeroed": func(fs *faultfs.FS, path string, size int64) error {
			return persistence.ReplaceFile(fs, path, make([]byte, size))
		},
	}
	// The test does not flip the lowest bits of a base offset, because Read cannot detect that in a
	// file's first and last batch; see docs/reference/limits.md.
	for _, pos := range []int64{3, 5, 9, 13, 16, 30, 70} {
		for i := range int64(5) {
			damages[fmt.Sprint("flipped ", pos, " of part ", i)] = func(fs *faultfs.FS, path string, size int64) error {
				return fs.Flip(path, (size/5*i+pos)%size, 1)
			}
		}
	}
	for name, damage := range damages {
		for _, file := range []string{
			manifestFile, "../" + policiesFile, "00000000000000000000.log", "00000000000000000010.log",
			"00000000000000000020.log",
		} {
			g := newFixture(t, 15)
			id := g.keep(messages.RemovalFailback, 0, 30)
			g.ObservePolicy("t", info.Key, Policy{RetentionMillis: 5000})
			require.NoError(t, g.SavePolicies())
			path := filepath.Join(g.dir, id, file)
			stat, err := g.fs.Stat(path)
			require.NoError(t, errors.Join(err, damage(g.fs, path, stat.Size)))
			g.reopen()

			policy, _ := g.Policies("t")
			require.Contains(t, []Policy{{RetentionMillis: 5000}, {RetentionMillis: -1, RetentionBytes: -1}}, policy,
				"%s %s", file, name)
			require.Len(t, g.List(), 1, "%s %s", file, name)
			if g.List()[0].Reason == messages.QuarantineDamaged {
				require.Equal(t, manifestFile, file, name)
			} else if offsets, err := g.readOffsets(id); err != nil {
				require.ErrorIs(t, err, persistence.ErrStorage, "%s %s", file, name)
			} else {
				require.Equal(t, offsetRange(0, 30), offsets, "%s %s", file, name)
			}
		}
	}
}

func TestDamagedEntryIsNotOverwritten(t *testing.T) {
	g := newFixture(t, 10)
	id := g.keep(messages.RemovalSourceDeleted, 0, 10)
	require.NoError(t, g.fs.Shorten(filepath.Join(g.dir, id, manifestFile), 20))
	g.reopen()
	g.keep(messages.RemovalSourceDeleted, 10, 20)
	g.reopen()
	require.Len(t, g.List(), 2)
	require.Equal(t, offsetRange(10, 20), g.committedOffsets(g.List()[0].ID))
}

func TestInterruptedKeepOrDropIsNotReportedAsDamage(t *testing.T) {
	for step := range 60 {
		g := newFixture(t, 15)
		require.NoError(t, g.log.Flush())
		left := step
		g.fs.Fault = func(faultfs.Op) error {
			if left--; left < 0 {
				return syscall.EIO
			}
			return nil
		}
		r := Request{Info: info, To: 30, Removal: messages.Removal{Reason: messages.RemovalFailback}}
		err := errors.Join(g.Keep(g.log, r), g.Drop("t", r.entryID(), messages.Requester{}))
		g.fs.Fault = nil
		g.reopen()
		for _, e := range g.List() {
			require.Equal(t, offsetRange(0, 30), g.committedOffsets(e.ID), step)
		}
		if err == nil {
			return
		}
	}
	t.Fatal("the operations never completed")
}

func TestPolicyDistinguishesEarlyRemovalFromRetention(t *testing.T) {
	g := newFixture(t, 20)
	half := g.log.SizeBytes() / 2
	for name, row := range map[string]struct{ millis, bytes, sourceEnd, want int64 }{
		"unlimited":                {-1, -1, 40, 0},
		"all too young":            {hourMillis, -1, 40, 0},
		"partly expired":           {hourMillis / 4, -1, 40, 12},
		"expired":                  {hourMillis / 6, -1, 40, 20},
		"everything expired":       {1, -1, 40, 20},
		"by size":                  {hourMillis, half, 40, 20},
		"less left than the limit": {hourMillis, half + 1, 40, 0},
		"by size while lagging":    {hourMillis, 2 * half, 60, 20},
		"lagging, larger records":  {hourMillis, 2 * half, 59, 20},
		"lagging, too little left": {hourMillis, 2 * half, 57, 0},
	} {
		got, err := Policy{RetentionMillis: row.millis, RetentionBytes: row.bytes}.FirstKept(g.log, 20,
			row.sourceEnd, g.now)
		require.NoError(t, err)
		require.Equal(t, row.want, got, name)
	}
}

func TestReplacedPolicySurvivesRestartUntilItExpires(t *testing.T) {
	g := newFixture(t, 0)
	generous := Policy{RetentionMillis: -1}
	strict := Policy{RetentionMillis: 5000}
	for _, p := range []Policy{strict, generous, strict} {
		g.ObservePolicy("t", info.Key, p)
		require.NoError(t, g.SavePolicies())
		g.reopen()
	}
	current, replaced := g.Policies("t")
	require.Equal(t, strict, current)
	require.Equal(t, []Policy{generous}, replaced)
	g.now = g.now.Add(time.Hour)
	_, replaced = g.Policies("t")
	require.Empty(t, replaced)
}

func TestTinyInitialRetentionIsAssumedToReplaceUnlimited(t *testing.T) {
	g := newFixture(t, 0)
	g.ObservePolicy("t", info.Key, Policy{RetentionMillis: 1})
	_, replaced := g.Policies("t")
	require.Equal(t, []Policy{{RetentionMillis: -1, RetentionBytes: -1}}, replaced)
}
