//go:build integration

package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/test/testkit"
)

// newCaughtUpFixture returns a fixture in which mirror "m" has caught up on one topic.
func newCaughtUpFixture(t *testing.T, topic string) *fixture {
	t.Helper()
	w := newFixture(t, NodeOptions{})
	w.createTopic(topic, 2, 1)
	w.produceToSource(topic, Records{Count: 100})
	w.createMirror("m")
	w.start("m", topic)
	w.awaitEqual(topic)
	return w
}

// kafka-cluster-mirrors pauses, resumes and stops a topic. A command that is invalid in the topic's
// current state returns a specific error and changes nothing.
func TestCLIPausesResumesAndStopsTopic(t *testing.T) {
	t.Parallel()
	const topic = "states"
	w := newCaughtUpFixture(t, topic)
	only := []string{topic}

	// Resuming a topic that is not paused fails.
	res, err := w.adm.ResumeMirrorTopics(w.ctx, "m", only)
	require.NoError(t, err)
	require.ErrorIs(t, res.Err(), messages.ErrNotPaused)
	w.runExpectingError(topic+": ", "--resume", "--mirror", "m", "--topics", topic)

	// Pausing succeeds once and fails the second time.
	require.Equal(t, "Paused mirroring for 1 topic(s) in mirror m: [states]",
		w.runMirrorsTool("--pause", "--mirror", "m", "--topics", topic))
	w.awaitState("m", "PAUSED", topic)
	res, err = w.adm.PauseMirrorTopics(w.ctx, "m", only)
	require.NoError(t, err)
	require.ErrorIs(t, res.Err(), messages.ErrAlreadyPaused)
	w.runExpectingError(topic+": ", "--pause", "--mirror", "m", "--topics", topic)
	w.awaitState("m", "PAUSED", topic)
	require.Error(t, Produce(w.ctx, w.node.Bootstrap(), topic, Records{Count: 1}), "a paused topic is read-only")

	// Resuming continues from the log end offset without truncation.
	before := w.endOffset(w.b, topic, 0)
	w.produceToSource(topic, Records{Count: 100})
	require.Equal(t, before, w.endOffset(w.b, topic, 0))
	require.Equal(t, "Resumed mirroring for 1 topic(s) in mirror m: [states]",
		w.runMirrorsTool("--resume", "--mirror", "m", "--topics", topic))
	w.awaitState("m", "MIRRORING", topic)
	w.awaitEqual(topic)
	ps, err := Partitions(w.ctx, w.adm, "m")
	require.NoError(t, err)
	for _, p := range ps {
		require.Zero(t, p.TruncatedRecords)
	}

	// After a stop, pausing fails and another stop succeeds.
	require.Equal(t, "Stopped mirroring for 1 topic(s) in mirror m: [states]",
		w.runMirrorsTool("--stop", "--mirror", "m", "--topics", topic))
	w.awaitState("m", "STOPPED", topic)
	res, err = w.adm.PauseMirrorTopics(w.ctx, "m", only)
	require.NoError(t, err)
	require.ErrorIs(t, res.Err(), messages.ErrBeingStopped)
	end := w.endOffset(w.b, topic, 0)
	require.Equal(t, "Stopped mirroring for 1 topic(s) in mirror m: [states]",
		w.runMirrorsTool("--stop", "--mirror", "m", "--topics", topic))
	require.Equal(t, end, w.endOffset(w.b, topic, 0), "the second stop changes nothing")
	require.NoError(t, Produce(w.ctx, w.node.Bootstrap(), topic, Records{Count: 5}))
	ps, err = Partitions(w.ctx, w.adm, "m")
	require.NoError(t, err)
	for _, p := range ps {
		require.GreaterOrEqual(t, p.LastMirrorEpoch, int32(0), "%s-%d must have a last mirror epoch",
			p.Topic, p.Partition)
	}
}

func TestCLIRejectsTopicInTwoMirrors(t *testing.T) {
	t.Parallel()
	w := newCaughtUpFixture(t, "claimed")
	w.createMirror("m2")
	w.runExpectingError("claimed: ", "--start", "--mirror", "m2", "--topics", "claimed")
	detail, err := w.a.Topic(w.ctx, "claimed")
	require.NoError(t, err)
	require.NotZero(t, detail.ID)
	w.stop("m", "claimed")
	w.start("m2", "claimed")
	w.awaitEqual("claimed")
	name, _ := w.topicConfig(w.b, "claimed", "mirror.name")
	require.Equal(t, "m2", name)
}

func TestCLIDeletesOnlyStoppedMirror(t *testing.T) {
	t.Parallel()
	const topic = "released"
	w := newCaughtUpFixture(t, topic)
	require.ErrorIs(t, w.adm.DeleteClusterMirror(w.ctx, "m"), messages.ErrMirrorNotEmpty)
	w.runExpectingError("", "--delete", "--mirror", "m")
	require.ErrorIs(t, w.adm.DeleteClusterMirror(w.ctx, "none"), messages.ErrUnknownMirror)
	name, _ := w.topicConfig(w.b, topic, "mirror.name")
	require.Equal(t, "m", name)

	w.stop("m", topic)
	name, _ = w.topicConfig(w.b, topic, "mirror.name")
	require.Equal(t, "m.stopped", name)
	require.Equal(t, "Deleted mirror m", w.runMirrorsTool("--delete", "--mirror", "m"))
	require.NoError(t, testkit.Poll(w.ctx, func() error {
		if name, set := w.topicConfig(w.b, topic, "mirror.name"); set && name != "" {
			return fmt.Errorf("mirror.name is still %q", name)
		}
		return nil
	}))
	// Deleting the mirror writes tombstones to __mirror_state for its partition states and last
	// mirror epochs.
	require.NoError(t, testkit.Poll(w.ctx, func() error {
		res, err := w.node.Tool(w.ctx, "kafka-dump-log", "--mirror-state-decoder")
		if err != nil {
			return err
		}
		if res.Code != 0 {
			return fmt.Errorf("kafka-dump-log: %s", res.Stderr)
		}
		if n := strings.Count(strings.ToLower(res.Stdout), "payload: <delete>") +
			strings.Count(res.Stdout, "payload: null"); n < 2 {
			return fmt.Errorf("%d tombstones:\n%s", n, res.Stdout)
		}
		return nil
	}))
	w.createMirror("m") // A new mirror can reuse the deleted mirror's name.
	require.NoError(t, Produce(w.ctx, w.node.Bootstrap(), topic, Records{Count: 5}), "an ordinary topic now")
}

func TestCLIRejectsInvalidMirrorNames(t *testing.T) {
	t.Parallel()
	w := newFixture(t, NodeOptions{})
	boot := w.source.Bootstrap()
	file := w.writeMirrorConfig("bootstrap.servers=" + boot)
	for _, row := range []struct{ what, name string }{
		{"stopped", "a.stopped"}, {"paused", "a.paused"}, {"empty", ""},
		{"long", strings.Repeat("x", 250)}, {"slash", "a/b"},
	} {
		t.Run(row.what, func(t *testing.T) {
			err := w.adm.CreateClusterMirror(w.ctx, row.name, map[string]*string{"bootstrap.servers": &boot})
			require.ErrorIs(t, err, messages.ErrInvalidMirrorName)
			if row.name != "" {
				sub := *w
				sub.t = t
				sub.runExpectingError("", "--create", "--mirror", row.name, "--mirror-config", file)
			}
		})
	}
	require.Equal(t, "No mirrors found", w.runMirrorsTool("--list"))
}

func TestCLIRejectsDuplicateMirror(t *testing.T) {
	t.Parallel()
	w := newFixture(t, NodeOptions{})
	w.createMirror("m")
	boot := w.source.Bootstrap()
	require.ErrorIs(t, w.adm.CreateClusterMirror(w.ctx, "m", map[string]*string{"bootstrap.servers": &boot}),
		messages.ErrMirrorExists)
	w.runExpectingError("", "--create", "--mirror", "m",
		"--mirror-config", w.writeMirrorConfig("bootstrap.servers="+boot))
	require.Len(t, strings.Split(w.runMirrorsTool("--list"), "\n"), 2)
}
