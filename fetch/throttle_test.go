package fetch_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fetch"
	"kagami/internal/clock"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

// A throttled response contains no topics. The worker must wait, and must treat it neither as an
// error nor as being caught up.
func TestSourceThrottleTimeIsHonoured(t *testing.T) {
	t.Parallel()
	const pause = 60 * time.Millisecond
	c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) { topic.Partitions[0].Fill(5) })
	left := 10
	c.Intercept(keyFetch, func(req *stub.Request) stub.Reply {
		if left == 0 {
			return stub.Reply{}
		}
		left--
		resp := kmsg.NewPtrFetchResponse()
		resp.Version = req.Version
		resp.ThrottleMillis = int32(pause.Milliseconds())
		return stub.Reply{Response: resp}
	})
	s := newMemSink()
	_, lag := startMirroring(t, c, s, nil)
	require.Equal(t, int64(-1), lag.Snapshot().Lag)
	s.waitEnd(t, 5)
	seen := c.Seen(keyFetch)
	for i := 1; i <= 10; i++ {
		require.GreaterOrEqual(t, seen[i].At.Sub(seen[i-1].At), pause-5*time.Millisecond)
	}
	waitEvent[fetch.FirstSuccess](t, s)
	require.Equal(t, 1, len(s.events))
}

// A batch larger than the throttle rate is still mirrored, and unthrottled partitions are not
// delayed.
func TestThrottleDelaysOnlyThrottledPartitions(t *testing.T) {
	t.Parallel()
	c := startStubWithTopic(t, 2, func(_ *stub.State, topic *stub.Topic) {
		topic.Partitions[0].Put(stub.Build(stub.Spec{Records: recordOfSize(50000)}))
	})
	s := newMemSink()
	free := newMemSink()
	meter := fetch.NewMeter(clock.Wall{}, 1000)
	w := newWorker(t, c.Address(), func(cfg *fetch.WorkerConfig) { cfg.Throttle = meter })
	a := assignment(s, 0)
	a.Throttled = true
	require.NoError(t, w.Add(t.Context(), a))
	require.NoError(t, w.Add(t.Context(), assignment(free, 1)))
	s.waitEnd(t, 1)
	require.True(t, meter.Exceeded())
	c.Update(func(st *stub.State) { st.Topics["t"].Partitions[0].Fill(1); st.Topics["t"].Partitions[1].Fill(9) })
	free.waitEnd(t, 9)
	require.Equal(t, int64(1), s.State().End)
	meter.SetLimit(fetch.Unlimited)
	s.waitEnd(t, 2)
}

func TestThrottledPartitionsShareTheQuota(t *testing.T) {
	const parts, rate = 20, 300_000
	c := startStubWithTopic(t, parts, func(_ *stub.State, topic *stub.Topic) {
		for _, p := range topic.Partitions {
			p.Put(stub.Build(stub.Spec{Records: recordOfSize(900_000)}))
		}
	})
	meter := fetch.NewMeter(clock.Wall{}, rate)
	w := newWorker(t, c.Address(), func(cfg *fetch.WorkerConfig) {
		cfg.Throttle = meter
		cfg.MaxBytes = 100 << 20
	})
	sinks := make([]*memSink, parts)
	for i := range sinks {
		sinks[i] = newMemSink()
		a := assignment(sinks[i], int32(i))
		a.Throttled = true
		require.NoError(t, w.Add(t.Context(), a))
	}
	testkit.Eventually(t, meter.Exceeded)
	var copied int
	for _, s := range sinks {
		copied += int(s.State().End)
	}
	require.LessOrEqual(t, copied, 1+10*rate/900_000, "at most ten seconds of quota plus one 900 kB batch")
	meter.SetLimit(fetch.Unlimited)
	for _, s := range sinks {
		s.waitEnd(t, 1)
	}
}

// A broker that enforces a quota sends empty responses, as it does for idle partitions. Only the
// responses for idle partitions may count as a fresh measurement of the lag.
func TestIdleResponsesRefreshLagAndThrottledOnesDoNot(t *testing.T) {
	c := startStubWithTopic(t, 1, nil)
	var throttling atomic.Bool
	c.Edit(keyFetch, func(_ *stub.Request, r kmsg.Response) {
		resp := r.(*kmsg.FetchResponse)
		if throttling.Load() {
			resp.ThrottleMillis = 1
			resp.Topics = nil
		}
	})
	_, lag := startMirroring(t, c, newMemSink(), nil)
	advances := func() {
		before := lag.Snapshot().Progress.CompleteAt
		testkit.Eventually(t, func() bool { return lag.Snapshot().Progress.CompleteAt > before })
	}
	advances()
	advances()

	throttling.Store(true)
	testkit.Eventually(t, func() bool { return strings.Contains(lag.Snapshot().Delay, "quota") })
	before := lag.Snapshot().Progress
	requests := len(c.Seen(keyFetch))
	require.NoError(t, c.Wait(timeoutContext(t, testkit.Timeout), func(_ *stub.State, seen []stub.Seen) bool {
		return len(fetchRequests(seen)) >= requests+3
	}))
	require.Equal(t, before, lag.Snapshot().Progress)

	throttling.Store(false)
	advances()
}

// manualClock advances only when the test sets it.
type manualClock struct{ now time.Time }

func (c *manualClock) Now() time.Time { return c.now }

func (c *manualClock) AfterFunc(time.Duration, func()) (stop func() bool) {
	return func() bool { return true }
}

func (c *manualClock) Sleep(context.Context, time.Duration) error { return nil }

// The meter's limit is 1000 bytes/s. The simulated source receives a burst of 5000 bytes and then
// 1000 bytes/s for 20 seconds. The meter must let all of it through, at about the limit.
func TestMeterAllowsBurstAndKeepsAverageRate(t *testing.T) {
	c := &manualClock{now: time.Unix(1000, 0)}
	m := fetch.NewMeter(c, 1000)
	require.False(t, m.Exceeded())
	source, copied := 5000, 0 // bytes written to the source, and bytes mirrored so far
	for range 300 {
		c.now = c.now.Add(100 * time.Millisecond)
		if !m.Exceeded() && source > copied {
			m.Record(source - copied)
			copied = source
		}
		if source < 25000 {
			source += 100
		}
	}
	require.InDelta(t, 1000, float64(copied)/30, 500)
	require.Equal(t, source, copied)

	m.Record(50000)
	require.True(t, m.Exceeded())
	require.Zero(t, m.Remaining())
	m.SetLimit(fetch.Unlimited)
	require.False(t, m.Exceeded())
	require.Equal(t, fetch.Unlimited, m.Remaining())
	m.SetLimit(1000)
	c.now = c.now.Add(11 * time.Second)
	require.Zero(t, m.Rate())
	require.EqualValues(t, 10_000, m.Remaining(), "ten seconds of quota")
	m.Record(4000)
	require.EqualValues(t, 6000, m.Remaining())
}
