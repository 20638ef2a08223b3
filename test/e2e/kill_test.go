//go:build integration

package e2e

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/test/testkit"
)

// killSeed returns the random seed for fault timing. KAGAMI_KILL_SEED overrides it.
func killSeed(t *testing.T) uint64 {
	t.Helper()
	return uint64(EnvInt(t, "KAGAMI_KILL_SEED", int(time.Now().UnixNano())))
}

// The node is killed at random times while it mirrors. It must never lose records that were
// visible to consumers, must keep its partition states, and must end up identical to the source.
func TestMirroringSurvivesCrashes(t *testing.T) {
	t.Parallel()
	n := EnvInt(t, "KAGAMI_KILLS", 5)
	seed := killSeed(t)
	t.Logf("repeat with KAGAMI_KILLS=%d KAGAMI_KILL_SEED=%d go test -tags integration -run "+
		"TestMirroringSurvivesCrashes ./test/e2e", n, seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	w := newFixture(t, NodeOptions{})
	topics := []string{"kill-a", "kill-b"}
	for _, topic := range topics {
		w.createTopic(topic, 3, 1, "segment.bytes=1048576")
	}
	w.createTopic("kill-paused", 1, 1)
	w.produceToSource("kill-paused", Records{Count: 20})
	w.createMirror("m")
	w.start("m", append(topics, "kill-paused")...)
	w.awaitEqual("kill-paused")
	w.runMirrorsTool("--pause", "--mirror", "m", "--topics", "kill-paused")
	w.awaitState("m", "PAUSED", "kill-paused")

	load, err := StartLoad(w.source.Bootstrap(), LoadOptions{Topics: topics, Size: 500, Pause: 6 * time.Millisecond})
	require.NoError(t, err)
	for kill := range n {
		w.runFor(time.Duration(200+rng.IntN(1300)) * time.Millisecond)
		seen := w.allEnds(topics)
		require.NoError(t, w.node.Kill9())
		require.NoError(t, w.node.Start(w.ctx), "after kill %d", kill+1)
		for topic, ends := range w.allEnds(topics) {
			for p, e := range ends {
				require.GreaterOrEqual(t, e.End, seen[topic][p].End, "kill %d: %s-%d lost what a reader had seen",
					kill+1, topic, p)
			}
		}
	}
	require.NoError(t, load.Stop())
	w.awaitState("m", "MIRRORING", topics...)
	w.awaitEqual(topics...)
	w.awaitState("m", "PAUSED", "kill-paused")
	w.produceToSource("kill-paused", Records{Count: 20, Seed: 1})
	require.Equal(t, int64(20), w.endOffset(w.b, "kill-paused", 0), "still paused")
	w.runMirrorsTool("--resume", "--mirror", "m", "--topics", "kill-paused")
	w.awaitEqual("kill-paused")
	require.NoError(t, w.node.Stop())
	for _, topic := range topics {
		w.checkDumpMatchesSource(topic, 0)
	}
}

// The node is killed at random times under an idempotent producer. No acknowledged record may be
// lost, moved or duplicated.
func TestAcknowledgedWritesSurviveCrashes(t *testing.T) {
	t.Parallel()
	n := EnvInt(t, "KAGAMI_KILLS", 5)
	seed := killSeed(t)
	t.Logf("repeat with KAGAMI_KILLS=%d KAGAMI_KILL_SEED=%d go test -tags integration -run "+
		"TestAcknowledgedWritesSurviveCrashes ./test/e2e", n, seed)
	rng := rand.New(rand.NewPCG(seed, 1))
	w := newFixture(t, NodeOptions{})
	testkit.CreateTopic(t, w.b.cl, "own", 3, 1)
	load, err := StartLoad(w.node.Bootstrap(), LoadOptions{Topics: []string{"own"}, KeepOffsets: true})
	require.NoError(t, err)
	for kill := range n {
		w.runFor(time.Duration(200+rng.IntN(800)) * time.Millisecond)
		require.NoError(t, w.node.Kill9())
		require.NoError(t, w.node.Start(w.ctx), "after kill %d", kill+1)
	}
	require.NoError(t, load.Stop())
	w.checkStoredOnce("own", load)
	require.NoError(t, w.node.Stop())
	for p := range 3 {
		dirName := fmt.Sprintf("own-%d", p)
		w.dumpBatches(partitionFiles(t, w.node.DataDir(), dirName, ".log"))
		w.checkIndexesAndSnapshots(dirName)
	}
}

// runFor lets the workload run for d. Do not use it to wait for a condition.
func (fix *fixture) runFor(d time.Duration) {
	fix.t.Helper()
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-fix.ctx.Done():
		fix.t.Fatal("test timed out")
	}
}

func (fix *fixture) allEnds(topics []string) map[string]map[int32]Ends {
	fix.t.Helper()
	out := map[string]map[int32]Ends{}
	for _, topic := range topics {
		require.NoError(fix.t, testkit.Poll(fix.ctx, func() (err error) {
			out[topic], err = fix.b.TopicEnds(fix.ctx, topic)
			return err
		}))
	}
	return out
}

// checkStoredOnce verifies that every acknowledged record is stored exactly once, at its
// acknowledged offset.
func (fix *fixture) checkStoredOnce(topic string, load *Load) {
	fix.t.Helper()
	places := map[string][]string{}
	ends, err := fix.b.TopicEnds(fix.ctx, topic)
	require.NoError(fix.t, err)
	for p := range ends {
		for _, r := range fix.readValues(fix.node.Bootstrap(), topic, p, ends[p]) {
			places[r.value] = append(places[r.value], fmt.Sprintf("%d:%d", p, r.offset))
		}
	}
	require.NotEmpty(fix.t, load.Stored())
	for value, acked := range load.Stored() {
		require.Len(fix.t, acked, 1)
		require.Equal(fix.t, acked, places[value], "record %.40q: acknowledged at, stored at", value)
	}
}
