//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/testkit"
)

// mountSmallDisk mounts a tmpfs of the given size at dir. This needs root, so it skips the test
// unless KAGAMI_DISK_FULL is set.
func mountSmallDisk(t *testing.T, dir string, bytes int) string {
	t.Helper()
	if os.Getenv("KAGAMI_DISK_FULL") == "" {
		t.Skip("set KAGAMI_DISK_FULL=1 to fill small disks; mounting them needs root")
	}
	require.NoError(t, os.MkdirAll(dir, 0o755))
	require.NoError(t, syscall.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%d", bytes)))
	t.Cleanup(func() { require.NoError(t, syscall.Unmount(dir, syscall.MNT_DETACH)) })
	return dir
}

// fillDisk uses up all free space and returns a function that releases it.
func fillDisk(t *testing.T, dir string) (free func()) {
	t.Helper()
	name := filepath.Join(dir, "ballast")
	f, err := os.Create(name)
	require.NoError(t, err)
	_, err = io.Copy(f, zeroReader{})
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.NoError(t, f.Close())
	return func() { require.NoError(t, os.Remove(name)) }
}

type zeroReader struct{}

func (zeroReader) Read(b []byte) (int, error) { clear(b); return len(b), nil }

// produceWithoutRetry produces one 4 KiB record without retries.
func produceWithoutRetry(ctx context.Context, bootstrap, topic string) error {
	cl, err := newProducer(bootstrap, kgo.RecordRetries(0), kgo.RequestRetries(0), kgo.DisableIdempotentWrite())
	if err != nil {
		return err
	}
	defer cl.Close()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	return cl.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: make([]byte, 4<<10)}).FirstErr()
}

// On a full disk, producers get KAFKA_STORAGE_ERROR. Writes resume automatically once space is
// available, also for topics created in the meantime.
func TestProduceRecoversFromFullDisk(t *testing.T) {
	t.Parallel()
	dir := mountSmallDisk(t, filepath.Join(t.TempDir(), "disk"), 48<<20)
	node := StartNode(t, NodeOptions{Dir: dir})
	side, err := NewSide("B", node.Bootstrap())
	require.NoError(t, err)
	defer side.Close()
	ctx := t.Context()
	_, err = side.Admin.CreateTopic(ctx, 1, 1, nil, "full")
	require.NoError(t, err)
	require.NoError(t, testkit.Poll(ctx, func() error { return produceWithoutRetry(ctx, node.Bootstrap(), "full") }))
	free := fillDisk(t, dir)
	require.ErrorIs(t, produceWithoutRetry(ctx, node.Bootstrap(), "full"), kerr.KafkaStorageError)
	before, err := side.TopicEnds(ctx, "full")
	require.NoError(t, err)
	// Creating a topic may succeed if its metadata record still fits on the disk, but writing to
	// it must fail.
	_, made := side.Admin.CreateTopic(ctx, 1, 1, nil, "made-meanwhile")
	if made == nil {
		require.Error(t, produceWithoutRetry(ctx, node.Bootstrap(), "made-meanwhile"))
	}
	require.ErrorIs(t, produceWithoutRetry(ctx, node.Bootstrap(), "full"), kerr.KafkaStorageError)
	free()
	if made == nil {
		require.NoError(t, testkit.Poll(ctx, func() error {
			return produceWithoutRetry(ctx, node.Bootstrap(), "made-meanwhile")
		}))
	}
	require.NoError(t, testkit.Poll(ctx, func() error { return produceWithoutRetry(ctx, node.Bootstrap(), "full") }))
	after, err := side.TopicEnds(ctx, "full")
	require.NoError(t, err)
	require.Equal(t, before[0].End+1, after[0].End, "rejected records must not be stored")
	require.NoError(t, testkit.Poll(ctx, func() error {
		_, err := side.Admin.CreateTopic(ctx, 1, 1, nil, "made")
		return err
	}))
	require.NoError(t, node.Stop())
	require.NoError(t, node.Start(ctx))
	require.NoError(t, testkit.Poll(ctx, func() error {
		ends, err := side.TopicEnds(ctx, "full")
		if err == nil && ends[0].End < after[0].End {
			err = errors.New("records are lost")
		}
		return err
	}))
}

// When the disk of one node fills up, the other two continue. The node catches up automatically
// once space is available.
func TestClusterSurvivesFullDiskOnOneNode(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	const small = 3
	disk := mountSmallDisk(t, filepath.Join(dir, fmt.Sprintf("node-%d", small)), 96<<20)
	nodes := StartCluster(t, ClusterOptions{Dir: dir})
	w := newClusterFixtureFor(t, nil, nodes)
	_, err := w.b.Admin.CreateTopic(w.ctx, 6, 3, nil, "full")
	require.NoError(t, err)
	w.awaitLeaders([]string{"full"}, nodes.IDs()...)
	require.NoError(t, Produce(w.ctx, nodes.Bootstrap(), "full", Records{Count: 100}))
	w.awaitJournalCaughtUp()
	free := fillDisk(t, disk)
	began := time.Now()
	for n := range 20 {
		require.NoError(t, Produce(w.ctx, nodes.Bootstrap(), "full", Records{
			Count: 100, Size: 10_000, From: 100 * (n + 1), Seed: uint64(n),
		}))
	}
	t.Logf("producing 20 MB with one full disk took %v", time.Since(began).Round(time.Millisecond))
	w.awaitLeaders([]string{"full"}, nodes.Others(small)...)
	_, err = w.b.Admin.CreateTopic(w.ctx, 1, 3, nil, "made-meanwhile")
	require.NoError(t, err)
	free()
	began = time.Now()
	w.awaitISR([]string{"full", "made-meanwhile"}, nodes.IDs()...)
	t.Logf("in sync %v after space was freed", time.Since(began).Round(time.Millisecond))
	w.awaitJournalCaughtUp()
	t.Logf("journal caught up %v after space was freed", time.Since(began).Round(time.Millisecond))
	require.NoError(t, Produce(w.ctx, nodes.Bootstrap(), "full", Records{Count: 100, From: 9000, Seed: 99}))
	w.awaitReplicas(3, "full")
	w.checkLeadership()
}
