package guard_test

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kagami/cluster/bus"
	"kagami/cluster/bus/bustest"
	"kagami/cluster/bus/guard"
	"kagami/cluster/journal/stream"
	"kagami/internal/clock"
	"kagami/test/testkit"
)

func open(t *testing.T, dir string, log *zap.Logger) *guard.Guard {
	t.Helper()
	g, err := guard.Open(guard.Options{Dir: dir, Clock: clock.Wall{}, Logger: log})
	require.NoError(t, err)
	t.Cleanup(g.Close)
	return g
}

// writeJournal runs a real server and returns two copies of its files: one as a crash leaves them,
// and one after a clean shutdown. The stream has 40 messages. The first 10 are purged, and are so
// large that the purge removed them from disk.
func writeJournal(t *testing.T) (crashed, stopped string) {
	t.Helper()
	var g *guard.Guard
	live := t.TempDir()
	copyFiles := func() (dir string) {
		dir = t.TempDir()
		testkit.Eventually(t, func() bool { return os.RemoveAll(dir) == nil && os.CopyFS(dir, os.DirFS(live)) == nil },
			"a copy during which no file is renamed")
		return dir
	}
	c := bustest.StartCluster(t, 2, func(o *bus.ServerOptions) {
		o.Cluster.ElectionTimeout = bus.ElectionTimeoutMin
		if o.Node == 1 {
			o.Cluster.StoreDir = filepath.Join(live, "j")
			o.Cluster.SyncInterval = 0
			g = open(t, o.Cluster.StoreDir, zap.NewNop())
			o.Guard = g
		}
	})
	client, err := stream.Connect(t.Context(), c.Servers[1], stream.ClientOptions{
		RequestTimeout: bus.ElectionTimeoutMin, Logger: zap.NewNop(),
	})
	require.NoError(t, err)
	st, err := client.Open(bustest.Context(t), "0", 2)
	require.NoError(t, err)
	for i := 1; i <= 40; i++ {
		text := fmt.Sprintf("message-%02d", i)
		stored := make(chan error, 1)
		payload := []byte(text)
		if i <= 10 {
			payload = bytes.Repeat(payload, 22_000)
		}
		testkit.Eventually(t, func() bool {
			st.Publish(text, payload, func(_ uint64, err error) { stored <- err })
			return <-stored == nil
		}, text)
		if i == 15 {
			require.NoError(t, st.Purge(bustest.Context(t), 10))
		}
	}
	testkit.Eventually(t, func() bool {
		content, _ := os.ReadFile(filepath.Join(live, "j/jetstream/$G/streams/KAGAMI-0/msgs/1.blk"))
		return bytes.Contains(content, []byte("message-40"))
	}, "node 1 to store the last message")
	g.Close()
	crashed = copyFiles()
	require.NoError(t, client.Close())
	c.Stop(1)
	return crashed, copyFiles() // the server deletes purged files even after its shutdown
}

func TestRepairTellsDamageFromInterruptedWrites(t *testing.T) {
	crashed, stopped := writeJournal(t)
	const (
		group, blocks     = "j/jetstream/$SYS/_js_/S-*/", "j/jetstream/$G/streams/*/msgs/*.blk"
		reset, incomplete = "Raft log is damaged", "stream is incomplete"
	)
	keep := func(b []byte) []byte { return b }
	remove := func([]byte) []byte { return nil }
	zero := func(b []byte) []byte { return make([]byte, len(b)) }
	halve := func(b []byte) []byte { return b[:len(b)/2] }
	flipEnd := func(b []byte) []byte { b[len(b)-9] ^= 1; return b }
	flipMessage := func(b []byte) []byte { return bytes.Replace(b, []byte("message-30"), []byte("message-31"), 1) }
	for name, row := range map[string]struct {
		from, pattern string
		fault         func([]byte) []byte
		noProgress    bool
		want          string // text of the only expected log message, or "" for none
	}{
		"crash":            {from: crashed, pattern: blocks, fault: keep},
		"shutdown":         {from: stopped, pattern: blocks, fault: keep},
		"no progress file": {from: crashed, pattern: "j-progress", fault: remove},
		"partial record": {
			from: crashed, pattern: group + "msgs/*.blk", fault: func(b []byte) []byte { return append(b, b[:40]...) },
		},
		"unwritten sectors": {
			from: crashed, pattern: group + "msgs/*.blk", fault: func(b []byte) []byte {
				return append(append(b, b[:40]...), make([]byte, 4096)...)
			},
		},
		"flipped log":      {crashed, group + "msgs/*.blk", flipMessage, true, reset},
		"truncated log":    {crashed, group + "msgs/*.blk", halve, false, reset},
		"zeroed log":       {crashed, group + "msgs/*.blk", zero, false, reset},
		"deleted log":      {crashed, group + "msgs/*.blk", remove, false, reset},
		"deleted group":    {crashed, group, remove, false, reset},
		"deleted snapshot": {stopped, group + "snapshots/*", remove, true, reset},
		"flipped snapshot": {stopped, group + "snapshots/*", flipEnd, true, reset},
		"zeroed vote":      {crashed, group + "tav.idx", zero, false, "vote file is damaged"},
		"flipped stream":   {crashed, blocks, flipMessage, true, incomplete},
		"deleted stream":   {stopped, blocks, remove, true, incomplete},
		"flipped progress": {crashed, "j-progress", flipEnd, false, "progress file is damaged"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, os.CopyFS(dir, os.DirFS(row.from)))
			damage(t, filepath.Join(dir, row.pattern), row.fault)
			if row.noProgress {
				damage(t, filepath.Join(dir, "j-progress"), remove)
			}
			core, logs := observer.New(zap.InfoLevel)
			g := open(t, filepath.Join(dir, "j"), zap.New(core))
			require.NoError(t, g.Repair("12345678", 2))
			require.Equal(t, row.want == reset, g.State().Lost)
			if row.want == "" {
				require.Empty(t, logs.All())
				return
			}
			require.Len(t, logs.All(), 1)
			require.Contains(t, logs.All()[0].Message, row.want)
			left, _ := filepath.Glob(filepath.Join(dir, group, "msgs"))
			require.Equal(t, row.want == reset, len(left) == 0)
			g.Close()
			g = open(t, filepath.Join(dir, "j"), zap.NewNop())
			require.NoError(t, g.Repair("12345678", 2))
			require.Equal(t, row.want == reset, g.State().Lost, "after a restart")
		})
	}
}

func damage(t *testing.T, pattern string, fault func([]byte) []byte) {
	t.Helper()
	paths, _ := filepath.Glob(pattern)
	require.NotEmpty(t, paths)
	for _, path := range paths {
		// Ignore the error: path may be a directory, which the test only deletes.
		content, _ := os.ReadFile(path)
		require.NoError(t, os.RemoveAll(path))
		if content = fault(content); content != nil {
			require.NoError(t, os.WriteFile(path, content, 0o600))
		}
	}
}

func TestProgressSurvivesRebootOnlyIfWritesWereSynced(t *testing.T) {
	for unsynced, want := range map[bool]uint64{false: 7, true: 0} {
		dir := filepath.Join(t.TempDir(), "j")
		body := fmt.Appendf(nil, `{"boot":"earlier","unsynced":%t,"delivered":{"0":{"sequence":7}}}`, unsynced)
		require.NoError(t,
			os.WriteFile(dir+guard.FileSuffix, fmt.Appendf(nil, "%08x %s\n", crc32.ChecksumIEEE(body), body), 0o600))
		require.Equal(t, want, open(t, dir, zap.NewNop()).LastDelivered("0").Sequence)
		_, err := guard.Open(guard.Options{Dir: dir})
		require.ErrorContains(t, err, "another process")
	}
}
