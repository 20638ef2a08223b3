//go:build integration

package chaos

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/test/e2e"
	"kagami/test/testkit"
)

// newFixtureFor returns a fixture with destination b and source a, which may be the same cluster.
func newFixtureFor(t *testing.T, b, a *cluster) *fixture {
	t.Helper()
	w := newEmptyFixture(t, 1)
	w.nodes = [2]*cluster{a, b}
	return w
}

// On a full disk, writes fail with KAFKA_STORAGE_ERROR and no acknowledged record is lost.
// Producing and mirroring resume automatically once space is available.
func TestMirrorRecoversFromFullDisk(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("1 test skipped: mounting a small file system needs root")
	}
	dir := t.TempDir()
	data := filepath.Join(dir, "data")
	require.NoError(t, os.Mkdir(data, 0o755))
	if err := syscall.Mount("tmpfs", data, "tmpfs", 0, "size=24m"); err != nil {
		t.Skipf("1 test skipped: mount a small file system: %v", err)
	}
	t.Cleanup(func() { require.NoError(t, syscall.Unmount(data, syscall.MNT_DETACH)) })
	a := startCluster(t, "A", nil)
	b := startClusterIn(t, "B", dir, nil)
	w := newFixtureFor(t, b, a)
	require.NoError(t, w.newTopic("t", 2))
	testkit.CreateTopic(t, b.side.Client(), "own-0", 1, 1)
	w.topics["own-0"] = newTopic("own-0")
	w.poll(settleWithin, "mirror", w.createMirror)
	w.mirrorAll()
	w.poll(settleWithin, "mirroring", w.checkAllMirroring)

	for iteration := range 2 {
		require.NoError(t, w.topics["own-0"].startProducer(b.node.Bootstrap(), 5*time.Millisecond))
		w.runFor(300, 300)
		ballast := filepath.Join(data, "ballast")
		fillDisk(t, ballast)
		w.tracef("full")
		w.startSourceProducer("t-0")
		w.poll(settleWithin, "KAFKA_STORAGE_ERROR", func(context.Context) error {
			if err := w.produceOnce(b, "own-0", -1); !errors.Is(err, kerr.KafkaStorageError) {
				return fmt.Errorf("produce on a full disk: %w", err)
			}
			return nil
		})
		w.poll(settleWithin, "a mirror partition names the disk", func(ctx context.Context) error {
			ps, err := w.partitions(ctx)
			for _, p := range ps["t-0"] {
				if strings.Contains(p.Protection.Reason, "low disk space: the disk of node") {
					return nil
				}
			}
			return errors.Join(err, fmt.Errorf("%v", ps))
		})
		if iteration == 1 { // Also crash while the disk is full.
			w.kill(b)
			require.NoError(t, os.Remove(ballast))
			w.ensureRunning(b)
		} else {
			w.runFor(1000, 1000)
			require.NoError(t, os.Remove(ballast))
		}
		w.tracef("room")
		w.runFor(500, 500)
		require.NoError(t, w.topics["own-0"].stopProducer())
		w.recoverAndCheckInvariants()
		w.checkStored(b, "own")
	}
	w.shutDown()
}

// fillDisk appends to file until its file system is completely full.
func fillDisk(t *testing.T, file string) {
	t.Helper()
	f, err := os.OpenFile(file, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	require.NoError(t, err)
	defer f.Close()
	for size := 1 << 20; size > 0; size /= 2 {
		b := make([]byte, size)
		for {
			if _, err := f.Write(b); err != nil {
				require.ErrorIs(t, err, syscall.ENOSPC)
				break
			}
		}
	}
}

// A second process on the same data directory exits with a clear error and does not disturb the
// first.
func TestSecondProcessCannotShareDataDir(t *testing.T) {
	t.Parallel()
	a := startCluster(t, "A", nil)
	w := newFixtureFor(t, a, a)
	require.NoError(t, w.newTopic("t", 2))
	w.startSourceProducer("t-0")
	path, err := e2e.Program("kagami")
	require.NoError(t, err)
	for range 3 {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		out, err := exec.CommandContext(ctx, path, "server", "--set", "listeners=PLAINTEXT://127.0.0.1:0",
			"--set", "kagami.admin.listen=127.0.0.1:0", "--set", "log.dirs="+a.node.DataDir()).CombinedOutput()
		cancel()
		require.Error(t, err)
		require.Contains(t, string(out), "in use by another process")
	}
	require.NoError(t, w.topics["t-0"].stopProducer())
	w.checkStored(a, "t")
	w.shutDown()
}

// A copy of a running node's data directory contains every record acknowledged before the copy
// began.
func TestLiveCopyOfDataDirIsUsable(t *testing.T) {
	t.Parallel()
	a := startCluster(t, "A", nil)
	w := newFixtureFor(t, a, a)
	require.NoError(t, w.newTopic("t", 3))
	for iteration := range 3 {
		tp := w.topics["t-0"]
		w.startSourceProducer("t-0")
		w.runFor(600, 1200)
		tp.mu.Lock()
		before := maps.Clone(tp.acked)
		tp.mu.Unlock()
		dir := t.TempDir()
		w.copyDir(a.node.DataDir(), filepath.Join(dir, "data"))
		require.NoError(t, tp.stopProducer())
		c := startClusterIn(t, fmt.Sprintf("copy %d", iteration), dir, nil)
		got, _, err := w.readPositions(c, "t-0")
		require.NoError(t, err)
		for v, at := range before {
			require.Equal(t, []recordPosition{at}, got[v], "%.40q", v)
		}
		for v, at := range got {
			require.Len(t, at, 1, "%.40q", v)
		}
		require.NoError(t, w.produceOnce(c, "t-0", -1))
		require.NoError(t, c.node.Stop())
		w.checkLog(c)
	}
	w.checkStored(a, "t")
}

// Repeated crashes while several producers write must not lose or duplicate any record.
func TestCrashesLoseNoRecordsOfConcurrentProducers(t *testing.T) {
	a := startCluster(t, "A", nil)
	w := newFixtureFor(t, a, a)
	for range 3 {
		require.NoError(t, w.newTopic("t", 2))
	}
	for _, name := range w.topicNames("t") {
		require.NoError(t, w.topics[name].startProducer(a.node.Bootstrap(), time.Millisecond))
	}
	for range e2e.EnvInt(t, "KAGAMI_CHAOS_KILLS", 4) {
		w.runFor(50, 900)
		w.kill(a)
		w.ensureRunning(a)
	}
	w.runFor(300, 300)
	for _, name := range w.topicNames("t") {
		require.NoError(t, w.topics[name].stopProducer())
	}
	w.checkStored(a, "t")
	w.shutDown()
}

// All partitions reach their desired state after a crash during a large start or stop.
func TestLargeStartAndStopCompleteAfterCrash(t *testing.T) {
	topics := e2e.EnvInt(t, "KAGAMI_CHAOS_TOPICS", 30)
	partitions := e2e.EnvInt(t, "KAGAMI_CHAOS_PARTITIONS", 5)
	a := startCluster(t, "A", nil)
	b := startCluster(t, "B", nil)
	w := newFixtureFor(t, b, a)
	for range topics {
		require.NoError(t, w.newTopic("t", int32(partitions)))
	}
	w.poll(settleWithin, "mirror", w.createMirror)
	names := w.topicNames("t")
	for iteration := range 3 {
		done := make(chan error, 1)
		go func() {
			ctx, cancel := w.requestContext()
			defer cancel()
			done <- w.start(ctx, names)
		}()
		w.runFor(0, 40*(1+topics/30))
		w.kill(b)
		w.tracef("iteration %d: start: %v", iteration, <-done)
		w.ensureRunning(b)
		w.poll(settleWithin, "started", func(ctx context.Context) error { return w.startMissing(ctx, names) })
		w.poll(settleWithin, "mirroring", w.checkAllMirroring)
		w.stopWithCrash(names)
	}
	w.shutDown()
}

// startMissing starts the topics whose desired state is not active.
func (fix *fixture) startMissing(ctx context.Context, names []string) error {
	members, err := fix.dest().adm.MirrorTopics(ctx)
	if err != nil {
		return err
	}
	var missing []string
	for _, name := range names {
		if members[name].Desired.String() != "active" {
			missing = append(missing, name)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	return fix.start(ctx, missing)
}

// stopWithCrash kills the node during a stop, repeats the stop and waits for STOPPED.
func (fix *fixture) stopWithCrash(names []string) {
	fix.t.Helper()
	go func() {
		ctx, cancel := fix.requestContext()
		defer cancel()
		_, _ = fix.dest().adm.StopMirrorTopics(ctx, mirror, names, pattern)
	}()
	fix.runFor(0, 200)
	fix.kill(fix.dest())
	fix.ensureRunning(fix.dest())
	fix.poll(settleWithin, "stop again", func(ctx context.Context) error {
		res, err := fix.dest().adm.StopMirrorTopics(ctx, mirror, names, pattern)
		return errors.Join(err, res.Err())
	})
	begun := time.Now()
	fix.poll(settleWithin, "STOPPED", func(ctx context.Context) error {
		return e2e.AwaitStates(ctx, fix.dest().adm, mirror, names, 0, "STOPPED")
	})
	fix.tracef("%d topics stopped in %s", len(names), time.Since(begun).Round(time.Millisecond))
}

// The node skips a corrupt metadata snapshot and recovers from an older one or from the log.
func TestNodeSkipsCorruptSnapshots(t *testing.T) {
	a := startCluster(t, "A", nil)
	w := newFixtureFor(t, a, a)
	for range 25 {
		require.NoError(t, w.newTopic("t", 1))
	}
	broken := map[string]func(b []byte) []byte{
		"empty":        func([]byte) []byte { return nil },
		"truncated":    func(b []byte) []byte { return b[:len(b)/2] },
		"flipped byte": func(b []byte) []byte { b[len(b)/2] ^= 1; return b },
		"garbage":      func(b []byte) []byte { return []byte(strings.Repeat("garbage", len(b)/7)) },
	}
	most := 0
	for name, damage := range broken {
		require.NoError(t, w.newTopic("t", 1))
		w.triggerSnapshot()
		w.poll(settleWithin, "a snapshot", func(context.Context) error {
			snaps, err := filepath.Glob(filepath.Join(a.node.DataDir(), "__cluster_metadata-0", "*.checkpoint"))
			if len(snaps) == 0 {
				return errors.Join(err, errors.New("no snapshot"))
			}
			return nil
		})
		w.terminate(a)
		snaps, err := filepath.Glob(filepath.Join(a.node.DataDir(), "__cluster_metadata-0", "*.checkpoint"))
		require.NoError(t, err)
		most = max(most, len(snaps))
		newest := snaps[len(snaps)-1]
		text, err := os.ReadFile(newest)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(newest, damage(text), 0o644))
		w.ensureRunning(a)
		w.tracef("%s: %s", name, newest)
		w.poll(settleWithin, "all topics are there", func(ctx context.Context) error {
			// Poll, because the client may return stale cached metadata at first.
			list, err := a.side.Admin.ListTopics(ctx)
			for _, topic := range w.topicNames("t") {
				if !list.Has(topic) {
					return fmt.Errorf("%s is gone: %w", topic, err)
				}
			}
			return err
		})
		require.NoError(t, w.produceOnce(a, w.randomTopic("t"), -1))
	}
	require.Greater(t, most, 1, "snapshots")
	w.shutDown()
}

// triggerSnapshot changes topic configs 10,000 times, which makes the node write a metadata
// snapshot.
func (fix *fixture) triggerSnapshot() {
	fix.t.Helper()
	keys := []string{
		"retention.ms", "retention.bytes", "segment.bytes", "segment.ms", "flush.ms",
		"delete.retention.ms", "file.delete.delay.ms", "max.message.bytes", "index.interval.bytes", "segment.jitter.ms",
	}
	names := fix.topicNames("t")
	for i := range 10_000/(len(names)*len(keys)) + 1 {
		var alter []kadm.AlterConfig
		for _, key := range keys {
			value := strconv.Itoa(1_000_000 + i)
			alter = append(alter, kadm.AlterConfig{Op: kadm.SetConfig, Name: key, Value: &value})
		}
		ctx, cancel := fix.requestContext()
		res, err := fix.source().side.Admin.AlterTopicConfigs(ctx, alter, names...)
		cancel()
		require.NoError(fix.t, err)
		for _, r := range res {
			require.NoError(fix.t, r.Err)
		}
	}
}
