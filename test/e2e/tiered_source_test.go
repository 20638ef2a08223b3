//go:build integration

package e2e

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// tieredStorage returns the broker configs that enable tiered storage in the directory dir.
func tieredStorage(t *testing.T, dir string) []string {
	t.Helper()
	kafka.RequireJava(t)
	classPath, err := kafka.ClassPath(t.Context(), kafka.Latest)
	require.NoError(t, err)
	plugin := t.TempDir()
	out, err := exec.CommandContext(t.Context(), "javac", "-proc:none", "-cp", classPath, "-d", plugin,
		"testdata/DirectoryStorage.java").CombinedOutput()
	require.NoError(t, err, "%s", out)
	return []string{
		"remote.log.storage.system.enable=true", "remote.log.storage.manager.class.name=DirectoryStorage",
		"remote.log.storage.manager.class.path=" + plugin,
		"rsm.config.dir=" + dir, "remote.log.manager.task.interval.ms=500",
		"remote.log.metadata.manager.listener.name=PLAINTEXT",
		"rlmm.config.remote.log.metadata.topic.replication.factor=1",
		"rlmm.config.remote.log.metadata.topic.num.partitions=1",
		"rlmm.config.remote.log.metadata.topic.min.isr=1",
	}
}

// When a remote read times out, Kafka responds with no records and no error. The mirror must not take
// that for a gap or a divergence.
func TestMirrorCopiesSegmentsFromTieredStorage(t *testing.T) {
	t.Parallel()
	const topic, partitions = "tiered", 3
	remote := t.TempDir()
	w := newFixtureFor(t, kafka.Start(t, kafka.Options{Properties: settings(tieredStorage(t, remote)...)}),
		NodeOptions{})
	w.createTopic(topic, partitions, 1, "remote.storage.enable=true", "segment.bytes=1048576", "local.retention.ms=1")
	w.createMirror("m")

	// offload writes records, and waits until the broker has only remote copies of the first of them.
	offload := func() {
		before, err := w.a.TopicEnds(w.ctx, topic)
		require.NoError(t, err)
		w.produceToSource(topic, Records{Count: 3000 * partitions, Size: 1000})
		testkit.Await(t, "the deletion of local segments", func() error {
			local, err := w.a.Admin.ListLocalLogStartOffsets(w.ctx, topic)
			for p := range int32(partitions) {
				if start := local[topic][p]; start.Offset <= before[p].End {
					err = errors.Join(err, start.Err,
						fmt.Errorf("partition %d is local from offset %d", p, start.Offset))
				}
			}
			return err
		})
	}
	copyFromSlowStorage := func(begin func()) {
		slow := filepath.Join(remote, "slow")
		require.NoError(t, os.WriteFile(slow, nil, 0o600))
		begin()
		require.NoError(t, AwaitEnds(w.ctx, w.a, w.b, topic))
		require.NoError(t, os.Remove(slow))
		w.awaitEqual(topic)
	}
	offload()
	copyFromSlowStorage(func() { w.start("m", topic) })

	// After the pause, the batch with which the mirror checks for a divergence is remote too.
	w.runMirrorsTool("--pause", "--mirror", "m", "--topics", topic)
	w.awaitState("m", "PAUSED", topic)
	offload()
	copyFromSlowStorage(func() { w.runMirrorsTool("--resume", "--mirror", "m", "--topics", topic) })

	w.failOver("m", topic)
	require.NoError(t, Produce(w.ctx, w.bootstrap(), topic, Records{Count: 1}))
}
