package broker

import (
	"context"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/broker/quota"
	"kagami/messages"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
)

// manualClock moves only when advance is called.
type manualClock struct {
	mu     sync.Mutex
	now    time.Time
	timers map[*manualTimer]struct{}
}

type manualTimer struct {
	at time.Time
	f  func()
}

func newManualClock() *manualClock {
	return &manualClock{now: time.Now(), timers: map[*manualTimer]struct{}{}}
}

func (c *manualClock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now
}

func (c *manualClock) AfterFunc(d time.Duration, f func()) func() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	t := &manualTimer{at: c.now.Add(d), f: f}
	c.timers[t] = struct{}{}
	return func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		_, there := c.timers[t]
		delete(c.timers, t)
		return there
	}
}

func (c *manualClock) Sleep(ctx context.Context, d time.Duration) error {
	done := make(chan struct{})
	defer c.AfterFunc(d, func() { close(done) })()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// advance moves the clock and fires the expired timers.
func (c *manualClock) advance(d time.Duration) {
	c.mu.Lock()
	c.now = c.now.Add(d)
	var due []func()
	for t := range c.timers {
		if !t.at.After(c.now) {
			due = append(due, t.f)
			delete(c.timers, t)
		}
	}
	c.mu.Unlock()
	for _, f := range due {
		f()
	}
}

// awaitTimers waits until at least n timers are pending.
func (c *manualClock) awaitTimers(t *testing.T, n int) {
	t.Helper()
	testkit.Eventually(t, func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return len(c.timers) >= n
	})
}

func withClock(clk *manualClock) nodeOption {
	return func(w *fakeNode, _ *Config) { w.clk = clk }
}

func TestProduceOverQuotaMutesOnlyItsConnection(t *testing.T) {
	clk := newManualClock()
	w := newFakeNode(t, withClock(clk))
	topic := w.createTopic("t", 1, nil)
	w.apply(metadata.QuotaRecord(messages.QuotaEntity{ClientID: messages.QuotaPart{Set: true, Name: "raw"}},
		messages.QuotaProduceRate, new(1000.0)))
	c := w.dial()
	other := w.dial()
	records := oneBatch(string(make([]byte, 12_000)))
	resp := c.call(produceRequest(9, 1, "t", topic.ID, 0, records)).(*kmsg.ProduceResponse)
	require.Zero(t, resp.Topics[0].Partitions[0].ErrorCode, "a throttled batch is still stored")
	require.Greater(t, resp.ThrottleMillis, int32(1900))
	require.Less(t, resp.ThrottleMillis, int32(2500))

	create := kmsg.NewPtrCreateTopicsRequest()
	create.Version = 5
	create.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: "late", NumPartitions: 1, ReplicationFactor: 1}}
	n := c.send(create)
	for range 20 {
		other.call(sampleRequest(w, 3, 9, 0))
	}
	require.Nil(t, w.Image().Topic("late"), "the connection is muted")
	clk.awaitTimers(t, 1)
	clk.advance(time.Duration(resp.ThrottleMillis) * time.Millisecond)
	require.Zero(t, c.receive(create, n).(*kmsg.CreateTopicsResponse).Topics[0].ErrorCode)
}

func TestFetchQuotaIsSharedAcrossConnections(t *testing.T) {
	clk := newManualClock()
	w := newFakeNode(t, withClock(clk))
	topic := w.createTopic("t", 1, nil)
	c := w.dial()
	other := w.dial()
	c.call(produceRequest(9, 1, "t", topic.ID, 0, oneBatch(string(make([]byte, 20_000)))))
	w.apply(metadata.QuotaRecord(messages.QuotaEntity{User: messages.QuotaPart{Set: true, Default: true}},
		messages.QuotaFetchRate, new(1000.0)))
	fetch := fetchRequest(12, fetchPart{"t", topic.ID, 0, 0})
	first := c.call(fetch).(*kmsg.FetchResponse)
	require.NotEmpty(t, first.Topics[0].Partitions[0].RecordBatches, "a batch larger than the quota is still returned")
	require.Greater(t, first.ThrottleMillis, int32(9000))
	// The user's other connections share the exhausted quota and get no records.
	second := other.call(fetch).(*kmsg.FetchResponse)
	require.Empty(t, second.Topics[0].Partitions[0].RecordBatches)
	require.Greater(t, second.ThrottleMillis, int32(9000))
	clk.awaitTimers(t, 2)
	clk.advance(time.Minute)
	require.NotEmpty(t, other.call(fetch).(*kmsg.FetchResponse).Topics[0].Partitions[0].RecordBatches)
}

func TestCreateTopicsOverMutationQuotaIsThrottled(t *testing.T) {
	clk := newManualClock()
	w := newFakeNode(t, withClock(clk))
	w.apply(metadata.QuotaRecord(messages.QuotaEntity{ClientID: messages.QuotaPart{Set: true, Default: true}},
		messages.QuotaMutationRate, new(1.0)))
	c := w.dial()
	create := func(version int16, name string) *kmsg.CreateTopicsResponse {
		req := kmsg.NewPtrCreateTopicsRequest()
		req.Version = version
		req.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: name, NumPartitions: 12, ReplicationFactor: 1}}
		return c.call(req).(*kmsg.CreateTopicsResponse)
	}
	require.Zero(t, create(7, "a").Topics[0].ErrorCode, "the request that exhausts the quota succeeds")
	rejected := create(7, "b")
	require.Equal(t, int16(89), rejected.Topics[0].ErrorCode)
	require.Equal(t, int32(2000), rejected.ThrottleMillis)
	clk.awaitTimers(t, 1)
	clk.advance(2 * time.Second)
	require.Equal(t, int32(12_000), create(5, "c").ThrottleMillis, "older clients are throttled instead of rejected")
	require.NotNil(t, w.Image().Topic("c"))
}

func TestRequestTimeQuotaExcludesLongPollWait(t *testing.T) {
	clk := newManualClock()
	w := newFakeNode(t, withClock(clk))
	topic := w.createTopic("t", 1, nil)
	w.apply(metadata.QuotaRecord(messages.QuotaEntity{ClientID: messages.QuotaPart{Set: true, Default: true}},
		messages.QuotaRequests, new(1.0)))
	c := w.dial()
	poll := fetchRequest(12, fetchPart{"t", topic.ID, 0, 0})
	poll.MaxWaitMillis = 60_000
	poll.MinBytes = 1
	n := c.send(poll)
	clk.awaitTimers(t, 1)
	clk.advance(time.Minute)
	require.Zero(t, c.receive(poll, n).(*kmsg.FetchResponse).ThrottleMillis)
	s, ok := quota.ForClient(w.Image(), messages.Requester{Principal: anonymous, ClientID: "raw"},
		messages.QuotaRequests)
	require.True(t, ok)
	s.Rate /= 100
	w.srv.quotas.Take(clk.Now(), s, 50) // simulate 50 s of request handling
	require.Equal(t, int32(1000), c.call(sampleRequest(w, 3, 9, 0)).(*kmsg.MetadataResponse).ThrottleMillis,
		"the throttle time is capped at one second")
}

// A connection that exceeds the connection rate quota stays open for the throttle time and is then
// closed. A quota for a specific IP address overrides the default quota (KIP-612).
func TestConnectionOverRateQuotaIsDelayedThenClosed(t *testing.T) {
	clk := newManualClock()
	w := newFakeNode(t, withClock(clk))
	set := func(ip messages.QuotaPart, rate float64) {
		w.apply(metadata.QuotaRecord(messages.QuotaEntity{IP: ip}, messages.QuotaConnections, &rate))
	}
	works := func() { w.dial().call(sampleRequest(w, 3, 9, 0)) }
	works()
	set(messages.QuotaPart{Set: true, Default: true}, 1000)
	works()
	set(messages.QuotaPart{Set: true, Name: "127.0.0.1"}, 1)
	for range int(w.srv.cfg.QuotaWindow / time.Second) {
		works()
	}
	rejected, err := net.Dial("tcp", w.addr)
	require.NoError(t, err)
	defer rejected.Close()
	clk.awaitTimers(t, 1)
	require.NoError(t, rejected.SetReadDeadline(time.Now().Add(testkit.Timeout)))
	closed := make(chan error, 1)
	go func() {
		_, err := rejected.Read(make([]byte, 1))
		closed <- err
	}()
	select {
	case err := <-closed:
		t.Fatalf("closed before the throttle time: %v", err)
	default:
	}
	clk.advance(time.Second)
	require.ErrorIs(t, <-closed, io.EOF)
	works()
	testkit.Eventually(t, func() bool {
		w.srv.mu.Lock()
		defer w.srv.mu.Unlock()
		return w.srv.throttled == 0
	})

	again, err := net.Dial("tcp", w.addr)
	require.NoError(t, err)
	defer again.Close()
	clk.awaitTimers(t, 1) // leave this connection throttled, so that the server has to close it at shutdown
}
