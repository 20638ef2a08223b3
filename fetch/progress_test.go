package fetch_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fetch"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

// manualGate is a horizon that moves when the test says so.
type manualGate struct {
	at     atomic.Pointer[time.Time]
	topics *messages.Patterns
}

func (g *manualGate) PurgeHorizon(string) time.Time      { return *g.at.Load() }
func (g *manualGate) RecordHorizon() time.Time           { return *g.at.Load() }
func (g *manualGate) ProgressTopics() *messages.Patterns { return g.topics }

func mirrorBehindGate(t *testing.T, c *stub.Cluster, s *memSink, progressTopics ...string) (*manualGate, *fetch.Lag) {
	t.Helper()
	topics, err := messages.CompilePatterns(progressTopics)
	require.NoError(t, err)
	g := &manualGate{topics: topics}
	a := assignment(s, 0)
	g.at.Store(&time.Time{})
	require.NoError(t,
		newWorker(t, c.Address(), func(cfg *fetch.WorkerConfig) { cfg.Progress = g }).Add(t.Context(), a))
	return g, a.Lag
}

func TestProgressTopicIsCopiedOnlyAsFarAsItWasSeenAtTheHorizon(t *testing.T) {
	t.Parallel()
	c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) { topic.Partitions[0].Fill(5) })
	s := newMemSink()
	gate, lag := mirrorBehindGate(t, c, s, "t")
	testkit.Eventually(t, func() bool { return lag.Snapshot().Lag == 5 })
	seen := time.Now()
	c.Update(func(s *stub.State) { s.Topics["t"].Partitions[0].Fill(3) })
	require.Zero(t, s.State().End)

	gate.at.Store(&seen)
	testkit.Eventually(t, func() bool { l := lag.Snapshot(); return l.Lag == 3 && l.Progress.End == 5 })
	gate.at.Store(new(time.Now()))
	s.waitEnd(t, 8)
	require.Equal(t, sourceBytes(c, 0), s.bytes())
}

func TestPurgeWaitsForTheHorizonButRetentionDoesNot(t *testing.T) {
	t.Parallel()
	c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) { topic.Partitions[0].Fill(10) })
	s := newMemSink()
	s.expired = 3
	gate, _ := mirrorBehindGate(t, c, s)
	s.waitEnd(t, 10)
	c.Update(func(s *stub.State) { s.Topics["t"].Partitions[0].Trim(8); s.Topics["t"].Partitions[0].Fill(1) })
	s.waitEnd(t, 11)
	testkit.Eventually(t, func() bool { return s.State().LogStart > 0 })
	require.EqualValues(t, 3, s.State().LogStart)

	gate.at.Store(new(time.Now().Add(time.Hour))) // the source sends nothing more about the idle partition
	testkit.Eventually(t, func() bool { return s.State().LogStart == 8 })
}
