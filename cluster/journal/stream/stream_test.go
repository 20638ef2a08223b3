package stream

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/bus"
	"kagami/cluster/bus/bustest"
	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/test/testkit"
)

func openTestStreams(tb testing.TB, srv *bus.Server, change func(*ClientOptions)) *Client {
	tb.Helper()
	o := ClientOptions{CheckInterval: 200 * time.Millisecond, Logger: zap.NewNop()}
	if change != nil {
		change(&o)
	}
	s, err := Connect(tb.Context(), srv, o)
	require.NoError(tb, err)
	tb.Cleanup(func() { require.NoError(tb, s.Close()) })
	return s
}

// patient is for tests that expect every publish to succeed at the first attempt.
func patient(o *ClientOptions) { o.PublishTimeout = 20 * time.Second }

type published struct {
	sequence uint64
	err      error
}

// publishAll sends texts and waits for all outcomes.
func publishAll(st *Stream, texts ...string) []published {
	out := make([]published, len(texts))
	var waiting sync.WaitGroup
	waiting.Add(len(texts))
	for i, text := range texts {
		st.Publish("id-"+text, []byte(text), func(sequence uint64, err error) {
			out[i] = published{sequence, err}
			waiting.Done()
		})
	}
	waiting.Wait()
	return out
}

// publishWithRetry retries each message until it is acknowledged.
func publishWithRetry(tb testing.TB, st *Stream, texts ...string) (last uint64) {
	tb.Helper()
	for _, text := range texts {
		testkit.Eventually(tb, func() bool {
			p := publishAll(st, text)[0]
			if p.err != nil && !errors.Is(p.err, ErrOutcomeUnknown) {
				tb.Fatal(p.err)
			}
			last = p.sequence
			return p.err == nil
		}, "publish "+text)
	}
	return last
}

func numberedMessages(from, to int) []string {
	var out []string
	for i := from; i <= to; i++ {
		out = append(out, fmt.Sprintf("m%d", i))
	}
	return out
}

type testReader struct {
	mu      sync.Mutex
	next    uint64
	texts   []string
	err     error
	ended   chan struct{}
	stop    context.CancelFunc
	proceed chan struct{} // if set, each delivery blocks until the test sends on this channel
}

func startReader(tb testing.TB, st *Stream, from uint64, slow bool) *testReader {
	tb.Helper()
	ctx, cancel := context.WithCancel(context.WithoutCancel(tb.Context()))
	f := &testReader{next: from, ended: make(chan struct{}), stop: cancel}
	if slow {
		f.proceed = make(chan struct{}, 1<<16)
	}
	go func() {
		defer close(f.ended)
		err := st.Follow(ctx, from, f.apply(ctx))
		f.mu.Lock()
		defer f.mu.Unlock()
		f.err = err
	}()
	tb.Cleanup(func() { cancel(); <-f.ended })
	return f
}

func (r *testReader) apply(ctx context.Context) func(uint64, []byte) error {
	return func(sequence uint64, payload []byte) error {
		if r.proceed != nil {
			select {
			case <-r.proceed:
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		if sequence != r.next {
			return fmt.Errorf("got sequence %d, want %d", sequence, r.next)
		}
		r.next++
		r.texts = append(r.texts, string(payload))
		return nil
	}
}

func (r *testReader) count() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.texts)
}

// wait returns the delivered messages once there are at least n.
func (r *testReader) wait(tb testing.TB, n int) []string {
	tb.Helper()
	testkit.Eventually(tb, func() bool {
		select {
		case <-r.ended:
			tb.Fatalf("follower ended after %d messages: %v", r.count(), r.err)
		default:
		}
		return r.count() >= n
	}, fmt.Sprintf("%d messages", n))
	r.mu.Lock()
	defer r.mu.Unlock()
	return append([]string(nil), r.texts...)
}

func (r *testReader) result(tb testing.TB) error {
	tb.Helper()
	select {
	case <-r.ended:
	case <-time.After(testkit.Timeout):
		tb.Fatal("Follow did not return")
	}
	return r.err
}

func TestStreamDeliversMessagesOnceAndInOrder(t *testing.T) {
	c := bustest.StartCluster(t, 3, nil)
	streams := map[messages.NodeID]*Client{}
	for id, srv := range c.Servers {
		streams[id] = openTestStreams(t, srv, patient)
	}
	leader := messages.NodeID(2)
	first, err := streams[1].OpenStream(bustest.Context(t), Options{Name: "0", Replicas: 3, Leader: &leader})
	require.NoError(t, err)
	// A leadership transfer can lose its election to the third server, so repeat it until it works.
	testkit.Eventually(t, func() bool {
		got, err := first.Leader(t.Context())
		if err == nil && got != leader {
			_ = first.StepDown(t.Context(), leader)
		}
		return err == nil && got == leader
	}, "preferred leader")

	early := startReader(t, first, 1, false)
	// Publishes fail until the new leader's subscription has propagated.
	publishWithRetry(t, first, numberedMessages(1, 1)...)
	got := publishAll(first, numberedMessages(1, 500)...)
	for i, p := range got {
		require.Equal(t, published{uint64(i + 1), nil}, p)
	}
	require.Equal(t, numberedMessages(1, 500), early.wait(t, 500))

	// Other nodes can read from any sequence and can publish.
	third, err := streams[3].Open(bustest.Context(t), "0", 3)
	require.NoError(t, err)
	late := startReader(t, third, 401, false)
	require.Equal(t, numberedMessages(401, 500), late.wait(t, 100))
	require.Equal(t, published{501, nil}, publishAll(third, "m501")[0])
	require.Equal(t, published{7, nil}, publishAll(third, "m7")[0], "a duplicate ID must not be stored again")
	require.Equal(t, numberedMessages(1, 501), early.wait(t, 501))
	require.Equal(t, numberedMessages(401, 501), late.wait(t, 101))

	lo, hi, err := third.Bounds(t.Context())
	require.NoError(t, err)
	require.Equal(t, []uint64{1, 501}, []uint64{lo, hi})
	state, err := third.State(t.Context())
	require.NoError(t, err)
	require.Equal(t, leader, state.Leader)
	require.Equal(t, uint64(501), state.MessageCount)
	_, err = streams[1].Lookup(bustest.Context(t), "nothing")
	require.ErrorIs(t, err, ErrNoStream)
}

// A server with an empty disk answers "stream not found" until it has created its replica.
func TestStreamExistsAlthoughOneServerDeniesIt(t *testing.T) {
	c := bustest.StartCluster(t, 3, nil)
	s := openTestStreams(t, c.Servers[1], nil)
	st, err := s.Open(bustest.Context(t), "0", 3)
	require.NoError(t, err)
	publishWithRetry(t, st, "m1")

	// The impostor responds to every other request, and races the stream's leader.
	var deny bool
	_, err = s.read.Subscribe("$JS.API.STREAM.INFO."+st.stream, func(m *nats.Msg) {
		if deny = !deny; deny {
			_ = m.Respond(fmt.Appendf(nil, `{"error":{"code":404,"err_code":%d}}`, codeStreamNotFound))
		}
	})
	require.NoError(t, err)
	for range 20 {
		_, last, err := st.Bounds(bustest.Context(t))
		require.NoError(t, err)
		require.Equal(t, uint64(1), last)
		_, err = s.TryMetadata(bustest.Context(t), "0")
		require.NotErrorIs(t, err, ErrNoStream)
	}
}

// Follow returns a *journal.GapError if its next message was purged, even if the stream is now
// empty.
func TestStreamReportsGaps(t *testing.T) {
	c := bustest.StartCluster(t, 3, nil)
	s := openTestStreams(t, c.Servers[1], nil)
	st, err := s.Open(bustest.Context(t), "gaps", 3)
	require.NoError(t, err)
	publishWithRetry(t, st, numberedMessages(1, 10)...)

	// This reader is blocked while its unread messages are purged.
	slow := startReader(t, st, 1, true)
	slow.proceed <- struct{}{}
	slow.wait(t, 1)

	require.NoError(t, st.Purge(bustest.Context(t), 0))
	lo, hi, err := st.Bounds(bustest.Context(t))
	require.NoError(t, err)
	require.Equal(t, []uint64{1, 10}, []uint64{lo, hi}, "purging up to 0 removes nothing")
	require.NoError(t, st.Purge(bustest.Context(t), 4))
	for _, tc := range []struct{ from, first uint64 }{{1, 5}, {4, 5}} {
		err = startReader(t, st, tc.from, false).result(t)
		var gap *journal.GapError
		require.ErrorAs(t, err, &gap)
		require.Equal(t, journal.GapError{Journal: "gaps", Next: tc.from, First: tc.first}, *gap)
	}
	require.Equal(t, numberedMessages(5, 10), startReader(t, st, 5, false).wait(t, 6))

	idle := startReader(t, st, 11, false)
	require.NoError(t, st.Purge(bustest.Context(t), 1000))
	lo, hi, err = st.Bounds(bustest.Context(t))
	require.NoError(t, err)
	require.Equal(t, []uint64{11, 10}, []uint64{lo, hi}, "a purge of everything")
	err = startReader(t, st, 10, false).result(t)
	require.Equal(t, &journal.GapError{Journal: "gaps", Next: 10, First: 11}, err)
	require.NoError(t, st.Purge(bustest.Context(t), 1000), "again")

	publishWithRetry(t, st, "m11")
	require.Equal(t, []string{"m11"}, idle.wait(t, 1))
	require.Equal(t, []string{"m11"}, startReader(t, st, 11, false).wait(t, 1))
}

func TestSlowReaderRefetchesDroppedMessages(t *testing.T) {
	c := bustest.StartCluster(t, 3, func(o *bus.ServerOptions) { o.MessageBytesMax = 64 << 10 })
	s := openTestStreams(t, c.Servers[1], func(o *ClientOptions) {
		patient(o)
		o.FollowBytesMax = 1
		o.CheckInterval = time.Hour
	})
	require.Equal(t, 128<<10, s.opts.FollowBytesMax)
	st, err := s.Open(bustest.Context(t), "slow", 3)
	require.NoError(t, err)
	// Until the subscription has reached the stream's leader, only the periodic check finds a new message, and that is
	// off here.
	publishWithRetry(t, st, "m1")
	slow := startReader(t, st, 1, true)
	slow.proceed <- struct{}{}
	slow.wait(t, 1) // the reader is now subscribed

	var texts []string
	for i := range 200 {
		texts = append(texts, fmt.Sprintf("%d-%s", i, strings.Repeat("x", 4<<10)))
	}
	for _, p := range publishAll(st, texts...) {
		require.NoError(t, p.err)
	}
	// Free some buffer space, so that later messages arrive after dropped ones.
	for range 10 {
		slow.proceed <- struct{}{}
	}
	slow.wait(t, 11)
	for _, p := range publishAll(st, "later", "latest") {
		require.NoError(t, p.err)
	}
	texts = append(texts, "later", "latest")
	for range texts {
		slow.proceed <- struct{}{}
	}
	require.Equal(t, append([]string{"m1"}, texts...), slow.wait(t, 203))
}

func TestFullStreamRejectsMessagesUntilPurged(t *testing.T) {
	c := bustest.StartCluster(t, 3, nil)
	s := openTestStreams(t, c.Servers[1], func(o *ClientOptions) {
		patient(o)
		o.BytesMax = 64 << 10
	})
	st, err := s.Open(bustest.Context(t), "full", 3)
	require.NoError(t, err)
	big := strings.Repeat("x", 10<<10)
	publishWithRetry(t, st, "first") // wait until the new stream accepts messages
	var stored uint64
	testkit.Eventually(t, func() bool {
		p := publishAll(st, fmt.Sprintf("%d-%s", stored, big))[0]
		if errors.Is(p.err, journal.ErrJournalFull) {
			return true
		}
		require.NoError(t, p.err)
		stored = p.sequence
		return false
	}, "a refusal")
	require.Positive(t, stored)
	require.NoError(t, st.Purge(bustest.Context(t), stored))
	require.Equal(t, published{stored + 1, nil}, publishAll(st, "small")[0])

	wider := openTestStreams(t, c.Servers[2], func(o *ClientOptions) { o.BytesMax = 1 << 20 })
	again, err := wider.Open(bustest.Context(t), "full", 3)
	require.NoError(t, err)
	info, err := again.info(bustest.Context(t))
	require.NoError(t, err)
	require.Equal(t, int64(1<<20), info.Config.MaxBytes)
}

func TestFailedPublishReportsItsCause(t *testing.T) {
	c := bustest.StartCluster(t, 2, nil)
	s := openTestStreams(t, c.Servers[1], nil)
	none := s.stream("none")
	p := publishAll(none, "x")[0]
	require.ErrorIs(t, p.err, ErrOutcomeUnknown)
	require.ErrorIs(t, p.err, bus.ErrNoResponders)
	p = publishAll(none, strings.Repeat("x", 21<<20))[0]
	require.ErrorIs(t, p.err, messages.ErrTooLarge)

	// This subscriber receives the message but never acknowledges it.
	listener, err := c.Servers[1].Connect("ear", zap.NewNop())
	require.NoError(t, err)
	defer listener.Close()
	_, err = listener.SubscribeSync(none.subject)
	require.NoError(t, err)
	require.NoError(t, listener.Flush())
	hasty := openTestStreams(t, c.Servers[1], func(o *ClientOptions) { o.PublishTimeout = 50 * time.Millisecond })
	p = publishAll(hasty.stream("none"), "x")[0]
	require.ErrorIs(t, p.err, ErrOutcomeUnknown)
	require.NotErrorIs(t, p.err, bus.ErrNoResponders)

	ended := make(chan error, 1)
	none.Publish("", []byte("x"), func(_ uint64, err error) { ended <- err })
	require.NoError(t, s.Close())
	require.ErrorIs(t, <-ended, cluster.ErrClosed)
	require.ErrorIs(t, publishAll(none, "x")[0].err, cluster.ErrClosed)
	require.ErrorIs(t, none.Follow(t.Context(), 1, nil), cluster.ErrClosed)
}

func TestMain(m *testing.M) { bustest.Main(m, nil) }

func TestStreamInfoNeedsLeaderWithQuorum(t *testing.T) {
	peer := func(name string, active time.Duration, offline bool) *jetstream.PeerInfo {
		return &jetstream.PeerInfo{Name: name, Active: active, Offline: offline}
	}
	for _, tc := range []struct {
		name            string
		cluster         *jetstream.ClusterInfo
		leader, trusted bool
	}{
		{"no cluster", nil, false, false},
		{
			"no leader", &jetstream.ClusterInfo{Replicas: []*jetstream.PeerInfo{
				peer("b", 0, false), peer("c", 0, false),
			}}, false, false,
		},
		{
			"response from a follower", &jetstream.ClusterInfo{
				Leader: "b", Replicas: []*jetstream.PeerInfo{peer("b", 0, false), peer("c", 0, false)},
			}, false, false,
		},
		{
			"leader, all there", &jetstream.ClusterInfo{
				Leader: "a", Replicas: []*jetstream.PeerInfo{peer("b", time.Second, false), peer("c", 0, false)},
			}, true, true,
		},
		{
			"leader, one lost", &jetstream.ClusterInfo{
				Leader: "a", Replicas: []*jetstream.PeerInfo{peer("b", time.Hour, false), peer("c", 0, false)},
			}, true, true,
		},
		{
			"isolated leader", &jetstream.ClusterInfo{
				Leader: "a", Replicas: []*jetstream.PeerInfo{peer("b", 4*time.Second, false), peer("c", 0, true)},
			}, true, false,
		},
		{"one replica", &jetstream.ClusterInfo{Leader: "a"}, true, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			info := &jetstream.StreamInfo{Cluster: tc.cluster}
			require.Equal(t, tc.leader, isFromLeader(info))
			require.Equal(t, tc.trusted, isFromLeader(info) && hasQuorum(info, 4*time.Second))
		})
	}
}

func TestMessageIDInProcessIsReportedAsPending(t *testing.T) {
	_, err := parseAck(&nats.Msg{
		Data: []byte(`{"error":{"code":409,"err_code":10158,"description":"duplicate message id is in process"}}`),
	})
	require.ErrorIs(t, err, journal.ErrMessagePending)
}
