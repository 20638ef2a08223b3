package fetch_test

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fetch"
	"kagami/internal/clock"
	"kagami/messages/batch"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

// waitingSink is an in-memory log whose appends block until the test closes gate.open.
type waitingSink struct {
	*memSink
	gate *appendGate
}

// appendGate counts appends and blocks them until open is closed.
type appendGate struct {
	open chan struct{}

	mu      sync.Mutex
	waiting int
}

func (s waitingSink) AppendMirror(ctx context.Context, at int64, b []byte) (fetch.Appended, error) {
	s.gate.mu.Lock()
	s.gate.waiting++
	s.gate.mu.Unlock()
	select {
	case <-s.gate.open:
	case <-ctx.Done():
		return fetch.Appended{}, context.Cause(ctx)
	}
	return s.memSink.AppendMirror(ctx, at, b)
}

func (g *appendGate) count() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.waiting
}

// Many small appends may run concurrently, but only a few large ones.
func TestAppendConcurrencyDependsOnSize(t *testing.T) {
	const partitions, few, many = 60, 4, 50
	for _, row := range []struct {
		name       string
		value      int
		more, want int
	}{
		{name: "small appends", value: 10, more: many, want: many},
		{name: "large appends", value: fetch.AppendersBytes / few, more: many, want: few},
		{name: "no higher limit configured", value: 10, want: few},
	} {
		t.Run(row.name, func(t *testing.T) {
			c := startStubWithTopic(t, partitions, func(_ *stub.State, topic *stub.Topic) {
				for _, p := range topic.Partitions {
					p.Put(stub.Build(stub.Spec{Records: recordOfSize(row.value)}))
				}
			})
			w := newWorker(t, c.Address(), func(cfg *fetch.WorkerConfig) {
				cfg.Appenders = few
				cfg.AppendersMax = row.more
				cfg.MaxBytes = 1 << 30
			})
			gate := &appendGate{open: make(chan struct{})}
			var sinks []*memSink
			for p := range int32(partitions) {
				s := newMemSink()
				a := assignment(s, p)
				a.Sink = waitingSink{s, gate}
				sinks = append(sinks, s)
				require.NoError(t, w.Add(t.Context(), a))
			}
			testkit.Eventually(t, func() bool { return gate.count() >= row.want })
			require.Never(t, func() bool { return gate.count() > row.want }, 100*time.Millisecond, 10*time.Millisecond)
			close(gate.open)
			for _, s := range sinks {
				s.waitEnd(t, 1)
			}
		})
	}
}

func TestResponseIsSplitIntoAppends(t *testing.T) {
	c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) {
		for i, size := range []int{300, 300, 300, 5000, 300} {
			b := stub.Build(stub.Spec{Records: recordOfSize(size)})
			batch.SetOffsetAndEpoch(b, int64(i), 0)
			topic.Partitions[0].Put(b)
		}
	})
	start := func(t *testing.T) (*fetch.Worker, waitingSink) {
		t.Helper()
		w := newWorker(t, c.Address(), func(cfg *fetch.WorkerConfig) { cfg.AppendBytesMax = 1000 })
		s := waitingSink{newMemSink(), &appendGate{open: make(chan struct{})}}
		a := assignment(s.memSink, 0)
		a.Sink = s
		require.NoError(t, w.Add(t.Context(), a))
		testkit.Eventually(t, func() bool { return s.gate.count() == 1 })
		return w, s
	}
	t.Run("every batch arrives", func(t *testing.T) {
		_, s := start(t)
		close(s.gate.open)
		s.waitEnd(t, 5)
		require.Equal(t, sourceBytes(c, 0), s.bytes())
		require.Equal(t, 4, s.gate.count())
	})
	t.Run("removal waits for one append only", func(t *testing.T) {
		w, s := start(t)
		require.Error(t, w.Remove(timeoutContext(t, 0), tp("t", 0)), "the first append is still running")
		close(s.gate.open)
		require.NoError(t, w.Remove(t.Context(), tp("t", 0)))
		require.EqualValues(t, 2, s.State().End)
	})
}

// awaitFetchAt waits until the source has received a request for partition 0 at offset.
func awaitFetchAt(t *testing.T, c *stub.Cluster, offset int64) {
	t.Helper()
	require.NoError(t, c.Wait(timeoutContext(t, testkit.Timeout), func(_ *stub.State, seen []stub.Seen) bool {
		return slices.ContainsFunc(fetchRequests(seen), func(r *kmsg.FetchRequest) bool {
			return len(r.Topics) > 0 && r.Topics[0].Partitions[0].FetchOffset == offset
		})
	}))
}

func TestResponsesThatArriveDuringAnAppendShareTheNextOne(t *testing.T) {
	const responses = 10
	c := startStubWithTopic(t, 1, nil)
	budget := fetch.NewBudget(1 << 30)
	w := newWorker(t, c.Address(), func(cfg *fetch.WorkerConfig) { cfg.Budget = budget })
	s := waitingSink{newMemSink(), &appendGate{open: make(chan struct{})}}
	a := assignment(s.memSink, 0)
	a.Sink = s
	require.NoError(t, w.Add(t.Context(), a))
	for i := range int64(responses) {
		c.Update(func(s *stub.State) { s.Topics["t"].Partitions[0].Fill(1) })
		awaitFetchAt(t, c, i+1)
	}
	close(s.gate.open)
	s.waitEnd(t, responses)
	require.Equal(t, sourceBytes(c, 0), s.bytes())
	require.LessOrEqual(t, s.gate.count(), 2)
	require.NoError(t, w.Close())
	require.Zero(t, budget.Used())
}

// stoppedClock reports the first sleep, which lasts until its context ends.
type stoppedClock struct {
	clock.Wall
	slept atomic.Int64
}

func (c *stoppedClock) Now() time.Time { return time.Unix(1, 0) }

func (c *stoppedClock) Sleep(ctx context.Context, d time.Duration) error {
	c.slept.CompareAndSwap(0, int64(d))
	<-ctx.Done()
	return ctx.Err()
}

func TestOnlyABusyWorkerGathers(t *testing.T) {
	for name, row := range map[string]struct {
		batches  int
		maxBytes int32
		want     time.Duration
	}{
		"quiet":   {batches: 1},
		"a few":   {batches: 3, want: 20 * time.Millisecond},
		"busy":    {batches: 500, want: 110 * time.Millisecond},
		"backlog": {batches: 500, maxBytes: 2000},
	} {
		t.Run(name, func(t *testing.T) {
			c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) {
				for range row.batches {
					topic.Partitions[0].Fill(1)
				}
			})
			stopped := &stoppedClock{}
			s := newMemSink()
			w := newWorker(t, c.Address(), func(cfg *fetch.WorkerConfig) {
				cfg.Clock = stopped
				cfg.PartitionMaxBytes = row.maxBytes
			})
			require.NoError(t, w.Add(t.Context(), assignment(s, 0)))
			s.waitEnd(t, int64(row.batches))
			switch {
			case row.want > 0:
				testkit.Eventually(t, func() bool { return stopped.slept.Load() != 0 })
				require.Equal(t, row.want, time.Duration(stopped.slept.Load()))
				require.Len(t, fetchRequests(c.Seen()), 1)
			case row.batches == 1:
				awaitFetchAt(t, c, 1)
			}
		})
	}
}

// racingClock advances by a second whenever it is read.
type racingClock struct {
	clock.Wall
	seconds atomic.Int64
}

func (c *racingClock) Now() time.Time { return time.Unix(c.seconds.Add(1), 0) }

func (c *racingClock) AfterFunc(d time.Duration, f func()) func() bool {
	return c.Wall.AfterFunc(min(d, time.Millisecond), f)
}

// A partition's backoff can end between planning a request and waiting for that backoff.
func TestFetchResumesAfterABackoffThatHasJustEnded(t *testing.T) {
	for extra := range time.Duration(4) { // one of these ends between two particular reads of the clock
		c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) {
			topic.Partitions[0].Fill(1)
			topic.Partitions[0].Code = kerr.KafkaStorageError.Code
		})
		w := newWorker(t, c.Address(), func(cfg *fetch.WorkerConfig) {
			cfg.Clock = &racingClock{}
			cfg.Backoff = (20+extra)*time.Second + time.Second/2
		})
		s := newMemSink()
		require.NoError(t, w.Add(t.Context(), assignment(s, 0)))
		testkit.Eventually(t, func() bool { return len(fetchRequests(c.Seen())) >= 3 })
		c.Update(func(s *stub.State) { s.Topics["t"].Partitions[0].Code = 0 })
		s.waitEnd(t, 1)
	}
}

func TestFetchingWaitsForSaturatedAppenders(t *testing.T) {
	const partitions, batchBytes = 32, 512 << 10
	one := stub.Build(stub.Spec{Records: recordOfSize(batchBytes)})
	c := startStubWithTopic(t, partitions, func(_ *stub.State, topic *stub.Topic) {
		for _, p := range topic.Partitions {
			p.Put(one)
		}
	})
	budget := fetch.NewBudget(1 << 30)
	w := newWorker(t, c.Address(), func(cfg *fetch.WorkerConfig) {
		cfg.Appenders = 1
		cfg.MaxBytes = int32(len(one))
		cfg.Budget = budget
	})
	gate := &appendGate{open: make(chan struct{})}
	open := sync.OnceFunc(func() { close(gate.open) })
	defer open()
	for p := range int32(partitions) {
		s := newMemSink()
		a := assignment(s, p)
		a.Sink = waitingSink{s, gate}
		require.NoError(t, w.Add(t.Context(), a))
	}
	testkit.Eventually(t, func() bool { return budget.Used() > fetch.AppendersBytes })
	require.Never(t, func() bool { return budget.Used() > 2*fetch.AppendersBytes }, 100*time.Millisecond,
		10*time.Millisecond)
	open()
	testkit.Eventually(t, func() bool { return gate.count() == partitions })
}
