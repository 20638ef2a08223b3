package cleaner

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/cluster/replica"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/compact"
	"kagami/persistence/logtest"
	"kagami/persistence/metadata"
)

// fakeLog records calls to Compact and returns a preset result.
type fakeLog struct {
	persistence.Log
	key messages.PartitionKey

	work   int // bytes that each compaction reports to the throttle
	worked chan time.Time

	mu     sync.Mutex
	seen   []persistence.CompactionPolicy
	result persistence.Compaction
	err    error
}

func (l *fakeLog) calls() []persistence.CompactionPolicy {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.seen)
}

func (l *fakeLog) setResult(c persistence.Compaction, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.result = c
	l.err = err
}

func newFakeLog(tb testing.TB, id byte) *fakeLog {
	tb.Helper()
	l := &fakeLog{Log: logtest.NewLog(tb), key: messages.PartitionKey{TopicID: messages.TopicID{id}}}
	l.grow(tb)
	return l
}

func (l *fakeLog) grow(tb testing.TB) {
	tb.Helper()
	b := batch.Single(1, []byte("k"), []byte("v"))
	batch.SetOffsetAndEpoch(b, l.End(), 0)
	_, err := l.Append(b, persistence.AppendOptions{})
	require.NoError(tb, err)
}

// cleanable adapts a fakeLog to Replica.
type cleanable struct{ *fakeLog }

func (c cleanable) Key() messages.PartitionKey { return c.key }

func (c cleanable) TopicPartition() messages.TopicPartition {
	return messages.TopicPartition{Topic: fmt.Sprint("t", c.key.TopicID[0])}
}

func (c cleanable) Log() persistence.Log { return c.fakeLog.Log }

func (l *fakeLog) Compact(ctx context.Context, p persistence.CompactionPolicy) (persistence.Compaction, error) {
	l.mu.Lock()
	l.seen = append(l.seen, p)
	response := l.result
	err := l.err
	l.mu.Unlock()
	if l.work > 0 {
		if err := p.Pace(ctx, l.work); err != nil {
			return persistence.Compaction{}, err
		}
		l.worked <- time.Now()
	}
	return response, err
}

type testCleaner struct {
	*Cleaner
	mu       sync.Mutex
	logs     []Replica
	settings replica.CompactionSettings
}

func newTestCleaner(t *testing.T, static map[string]string, logs ...*fakeLog) *testCleaner {
	t.Helper()
	w := &testCleaner{}
	for _, l := range logs {
		w.logs = append(w.logs, cleanable{l})
	}
	w.Cleaner = New(t.Context(), Config{Node: 1, Each: w.each, Static: static, Clock: clock.Wall{}, Log: zap.NewNop()})
	t.Cleanup(w.Close)
	return w
}

func (c *testCleaner) each(f func(Replica, replica.CompactionSettings) bool) {
	c.mu.Lock()
	logs := slices.Clone(c.logs)
	s := c.settings
	c.mu.Unlock()
	for _, l := range logs {
		if !f(l, s) {
			return
		}
	}
}

// A log is checked once at startup, and then only after it grows, its configs change or its
// deadline passes.
func TestCleanerChecksOnlyChangedOrDueLogs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newFakeLog(t, 1)
		b := newFakeLog(t, 2)
		w := newTestCleaner(t, nil, a, b)
		awaitPass := func() { time.Sleep(15 * time.Second); synctest.Wait() }
		counts := func() []int { return []int{len(a.calls()), len(b.calls())} }
		synctest.Wait()
		require.Equal(t, []int{1, 1}, counts())
		awaitPass()
		require.Equal(t, []int{1, 1}, counts())
		a.grow(t)
		awaitPass()
		require.Equal(t, []int{2, 1}, counts())
		w.mu.Lock()
		w.settings.MinDirtyRatio = 0.1
		w.mu.Unlock()
		awaitPass()
		require.Equal(t, []int{3, 2}, counts())
		require.InDelta(t, 0.1, a.calls()[2].MinDirtyRatio, 0)
		b.grow(t)
		b.setResult(persistence.Compaction{NextDue: time.Now().Add(time.Hour).UnixMilli()}, nil)
		awaitPass()
		require.Equal(t, []int{3, 3}, counts())
		b.setResult(persistence.Compaction{}, nil)
		time.Sleep(59 * time.Minute)
		synctest.Wait()
		require.Equal(t, []int{3, 3}, counts())
		time.Sleep(2 * time.Minute)
		synctest.Wait()
		require.Equal(t, []int{3, 4}, counts())
		w.mu.Lock()
		w.logs = w.logs[1:]
		w.mu.Unlock()
		awaitPass()
		require.Len(t, w.Cleaner.logs, 1, "the state of a deleted log must be dropped")
	})
}

// A failing log is retried with growing delays and does not affect the other logs.
func TestCleanerBacksOffAfterFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bad := newFakeLog(t, 1)
		good := newFakeLog(t, 2)
		bad.setResult(persistence.Compaction{}, errors.New("damaged"))
		newTestCleaner(t, nil, bad, good)
		for range 40 { // 40 cleaner passes, 15 seconds apart, cover ten minutes
			bad.grow(t)
			good.grow(t)
			time.Sleep(15 * time.Second)
			synctest.Wait()
		}
		require.InDelta(t, 41, len(good.calls()), 1)
		require.InDelta(t, 4, len(bad.calls()), 1)
	})
}

func TestCleanerReportsCompactionMetrics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bad := newFakeLog(t, 1)
		dirty := newFakeLog(t, 2)
		good := newFakeLog(t, 3)
		bad.setResult(persistence.Compaction{}, errors.New("damaged"))
		dirty.setResult(persistence.Compaction{DirtyRatio: 0.25}, nil)
		good.setResult(persistence.Compaction{
			Passes: 1, DirtyRatio: 0.75, Stats: compact.Stats{Bytes: 100, BytesKept: 30},
		}, nil)
		w := newTestCleaner(t, nil, bad, dirty, good)
		synctest.Wait()
		require.Equal(t, Counts{
			Cleaned: 1, BytesIn: 100, BytesOut: 30, Failures: 1, LastMillis: time.Now().UnixMilli(),
			DirtyRatioMax: 0.25, Uncleanable: 1,
		}, w.Counts())
		bad.setResult(persistence.Compaction{}, nil)
		time.Sleep(2 * time.Minute)
		synctest.Wait()
		require.Zero(t, w.Counts().Uncleanable)
	})
}

// Compaction keeps to the configured rate, and Close interrupts it.
func TestCleanerIsThrottled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLog(t, 1)
		l.work = 10 << 20
		l.worked = make(chan time.Time, 2)
		w := newTestCleaner(t, map[string]string{config.CleanerRate: "1048576"}, l)
		began := time.Now()
		require.Equal(t, 10*time.Second, (<-l.worked).Sub(began))
		l.grow(t)
		time.Sleep(16 * time.Second)
		w.Close()
		require.Equal(t, 26*time.Second, time.Since(began))
	})
}

// The cleaner loads at most 100 new logs per pass, and none if log.cleaner.enable is false.
func TestCleanerLimitsLogsLoadedPerPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var logs []*fakeLog
		for i := range 250 {
			l := newFakeLog(t, byte(i))
			l.key.Partition = int32(i)
			logs = append(logs, l)
		}
		calls := func() (n int) {
			for _, l := range logs {
				n += len(l.calls())
			}
			return n
		}
		off := newTestCleaner(t, map[string]string{config.CleanerEnable: "false"}, logs...)
		time.Sleep(time.Hour)
		synctest.Wait()
		require.Zero(t, calls())
		off.Close()
		w := newTestCleaner(t, nil, logs...)
		synctest.Wait()
		require.Equal(t, 100, calls())
		time.Sleep(time.Minute)
		synctest.Wait()
		require.Equal(t, 250, calls())
		w.ApplySettings(metadata.EmptyImage())
		synctest.Wait()
		require.Equal(t, 250, calls())
	})
}

func TestCompactionEndsWhenTheDiskRunsOutAndIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFakeLog(t, 1)
		l.work = 1
		l.worked = make(chan time.Time, 2)
		w := &testCleaner{}
		roomAt := time.Now().Add(30 * time.Second)
		w.logs = append(w.logs, cleanable{l})
		w.Cleaner = New(t.Context(), Config{Node: 1, Each: w.each, Clock: clock.Wall{}, Log: zap.NewNop(),
			CheckSpace: func() error {
				if time.Now().Before(roomAt) {
					return messages.ErrLowDiskSpace
				}
				return nil
			}})
		defer w.Close()
		require.False(t, (<-l.worked).Before(roomAt))
		require.Positive(t, w.Counts().Failures)
	})
}

// realLog compacts its log.
type realLog struct{ cleanable }

func (l realLog) Compact(ctx context.Context, p persistence.CompactionPolicy) (persistence.Compaction, error) {
	p.HighWatermark = l.Log().End()
	return l.Log().Compact(ctx, p)
}

// The log has a record and its tombstone from the time 1. The topic's own settings remove both in two passes.
func TestWindowLimitsTheCompactionOfAMirroredTopic(t *testing.T) {
	for name, tc := range map[string]struct {
		limit Limit
		want  int32
	}{
		"no window":             {Limit{Allowed: true}, 0},
		"not compacted then":    {Limit{}, 2},
		"too young then":        {Limit{Allowed: true, AsOf: 10, MinLagMillis: 100}, 2},
		"not due then":          {Limit{Allowed: true, AsOf: 10, MaxLagMillis: 100, MinDirtyRatio: 1}, 2},
		"horizon ahead then":    {Limit{Allowed: true, AsOf: 10}, 1},
		"deletes kept for ever": {Limit{Allowed: true, DeleteRetentionMillis: math.MaxInt64}, 1},
	} {
		log := realLog{cleanable{newFakeLog(t, 1)}}
		c := Cleaner{config: Config{Window: func(messages.TopicPartition) Limit { return tc.limit }}}
		due := dueLog{log: log, state: &logState{settings: replica.CompactionSettings{Mirrored: true}}}
		for _, b := range [][]byte{batch.Single(1, []byte("k"), nil), batch.Single(1, []byte("other"), []byte("v"))} {
			batch.SetOffsetAndEpoch(b, log.Log().End(), 0)
			_, err := log.Log().Append(b, persistence.AppendOptions{})
			require.NoError(t, errors.Join(err, log.Log().Roll()))
			_, err = c.compactWithinWindow(t.Context(), due, persistence.CompactionPolicy{
				NowMillis: 1000, MaxLagMillis: 1,
			})
			require.NoError(t, err)
		}
		rest, err := persistence.ReadBatches(log.Log(), 0, 1<<20, 2)
		require.NoError(t, err)
		var records int32
		for len(rest) > 0 {
			var h batch.Header
			h, _, rest, err = batch.Next(rest)
			require.NoError(t, err)
			records += h.Records
		}
		require.Equal(t, tc.want, records, name)
	}
}
