package peer

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kagami/cluster/bus"
	"kagami/cluster/bus/bustest"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/test/kafka/proxy"
	"kagami/test/testkit"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const anyPort = "127.0.0.1:0"

// opener starts a node's transport. change, if not nil, modifies the default options.
type opener func(id messages.NodeID, change func(*Options)) *Transport

// newCluster marks the test as parallel and returns an opener whose nodes share a NATS server.
func newCluster(t *testing.T) opener {
	t.Helper()
	t.Parallel()
	server, err := bus.OpenServer(t.Context(), bus.ServerOptions{Node: 1, Logger: zap.NewNop()})
	require.NoError(t, err)
	t.Cleanup(server.Close)
	return func(id messages.NodeID, change func(*Options)) *Transport {
		o := Options{
			Bus: bustest.Open(t, func(c *bus.Config) {
				c.Node = id
				c.Server = server
				c.MessageBytesMax = 1 << 20
			}),
			Network: bus.ReplicationNetwork{Listen: anyPort, Advertise: anyPort}, Clock: clock.Wall{},
			Logger: zap.NewNop(),
		}
		if change != nil {
			change(&o)
		}
		tr, err := Open(t.Context(), o)
		require.NoError(t, err)
		t.Cleanup(tr.Close)
		return tr
	}
}

func serve(t *testing.T, tr *Transport, s Service, h Handler) (stop func()) {
	t.Helper()
	stop, err := tr.Serve(s, h)
	require.NoError(t, err)
	t.Cleanup(stop)
	return stop
}

func swap(_ context.Context, header, body []byte) ([]byte, error) {
	return slices.Concat(body, header), nil
}

// requireSwap sends a Stage request to node 2 and checks the response. Node 2 must use swap as its
// handler.
func requireSwap(t *testing.T, from *Transport, header, body []byte) {
	t.Helper()
	got, err := from.Request(t.Context(), 2, Stage, header, body)
	require.NoError(t, err)
	require.True(t, bytes.Equal(slices.Concat(body, header), got))
}

// awaitDirect waits until a request to node 2 succeeds without a message on the bus.
func awaitDirect(t *testing.T, from *Transport) {
	t.Helper()
	testkit.Eventually(t, func() bool {
		before := from.bus.Conn().Stats().OutMsgs
		requireSwap(t, from, []byte("header"), []byte("body"))
		return from.bus.Conn().Stats().OutMsgs == before
	}, "a direct request")
}

func selfSigned(o *Options) { o.Network.SelfSigned = true }

func unreachable(o *Options) { o.Network.Advertise = "127.0.0.1:1" }

// forEachPath runs a test with nodes 1 and 2 for each path that a request can take: plaintext, TLS,
// and relayed over the bus.
func forEachPath(t *testing.T, test func(t *testing.T, from, to *Transport)) {
	t.Helper()
	t.Parallel()
	for name, change := range map[string]func(*Options){"plaintext": nil, "TLS": selfSigned, "relayed": unreachable} {
		t.Run(name, func(t *testing.T) {
			open := newCluster(t)
			from := open(1, change)
			test(t, from, open(2, change))
			testkit.Eventually(t, func() bool { return from.Relayed()[2] == (name == "relayed") }, "the expected path")
		})
	}
}

func TestRequestsUpToTheSizeLimit(t *testing.T) {
	forEachPath(t, func(t *testing.T, from, to *Transport) {
		t.Helper()
		serve(t, to, Stage, swap)
		largest := bytes.Repeat([]byte("1234567"), from.frameBytesMax())[:from.frameBytesMax()]
		requireSwap(t, from, nil, nil)
		requireSwap(t, from, []byte("header"), nil)
		requireSwap(t, from, largest[:100], largest[100:])
		_, err := from.Request(t.Context(), 2, Stage, []byte{1}, largest)
		require.ErrorIs(t, err, messages.ErrTooLarge)
		serve(t, to, Copy, func(context.Context, []byte, []byte) ([]byte, error) {
			return make([]byte, len(largest)+1), nil
		})
		_, err = from.Request(t.Context(), 2, Copy, nil, nil)
		require.ErrorIs(t, err, messages.ErrTooLarge)
	})
}

func TestRequestSurvivesRestartOfPeer(t *testing.T) {
	open := newCluster(t)
	from := open(1, nil)
	fixed := bustest.FreeAddress(t)
	for _, address := range []string{anyPort, fixed, fixed} {
		to := open(2, func(o *Options) { o.Network.Listen = address })
		stop := serve(t, to, Stage, swap)
		awaitDirect(t, from)
		stop()
		to.Close()
	}
	_, err := from.Request(t.Context(), 2, Stage, nil, nil)
	require.ErrorIs(t, err, bus.ErrNoResponders)
	require.False(t, from.Relayed()[2])
}

func TestBlockedHandlersDelayNeitherOtherRequestsNorCancellation(t *testing.T) {
	forEachPath(t, func(t *testing.T, from, to *Transport) {
		t.Helper()
		const blocked = 8
		var started sync.WaitGroup
		var finished atomic.Int32
		started.Add(blocked)
		stop := serve(t, to, Stage, func(ctx context.Context, header, body []byte) ([]byte, error) {
			if string(header) == "block" {
				started.Done()
				<-ctx.Done()
				finished.Add(1)
			}
			return swap(ctx, header, body)
		})
		ctx, cancel := context.WithCancel(t.Context())
		errs := make(chan error, blocked)
		for range blocked {
			go func() {
				_, err := from.Request(ctx, 2, Stage, []byte("block"), nil)
				errs <- err
			}()
		}
		started.Wait()
		requireSwap(t, from, nil, []byte("overtakes"))
		cancel()
		for range blocked {
			require.ErrorIs(t, <-errs, context.Canceled)
		}
		requireSwap(t, from, nil, []byte("does not get the response to a cancelled request"))
		stop()
		require.EqualValues(t, blocked, finished.Load())
		_, err := from.Request(t.Context(), 2, Stage, nil, nil)
		require.ErrorIs(t, err, bus.ErrNoResponders)
	})
}

func TestPanicFailsOnlyItsRequest(t *testing.T) {
	forEachPath(t, func(t *testing.T, from, to *Transport) {
		t.Helper()
		serve(t, to, Stage, swap)
		serve(t, to, Copy, func(context.Context, []byte, []byte) ([]byte, error) { panic("test") })
		_, err := from.Request(t.Context(), 2, Copy, nil, nil)
		require.ErrorIs(t, err, bus.ErrHandler)
		serve(t, to, Snapshot, func(context.Context, []byte, []byte) ([]byte, error) {
			return nil, fmt.Errorf("disk 1: %w", messages.ErrStorage)
		})
		_, err = from.Request(t.Context(), 2, Snapshot, nil, nil)
		require.ErrorIs(t, err, messages.ErrStorage)
		require.ErrorContains(t, err, "disk 1")
		requireSwap(t, from, nil, []byte("body"))
	})
}

// hastyClock sleeps a hundred times faster, which shortens the interval between attempts to
// reconnect to a peer's port.
type hastyClock struct{ clock.Wall }

func (c hastyClock) Sleep(ctx context.Context, d time.Duration) error {
	return c.Wall.Sleep(ctx, d/100)
}

// firewall is a connection that discards writes while the dropping flag is set.
type firewall struct {
	net.Conn
	dropping *atomic.Bool
}

func (f firewall) Write(b []byte) (int, error) {
	if f.dropping.Load() {
		return len(b), nil
	}
	return f.Conn.Write(b)
}

// A firewall starts to drop the data of established connections and to reject new ones.
func TestRequestsUseTheBusWhileThePortIsUnreachable(t *testing.T) {
	open := newCluster(t)
	p, err := proxy.Listen(proxy.AnyPort)
	require.NoError(t, err)
	t.Cleanup(p.Close)
	core, logs := observer.New(zap.WarnLevel)
	from := open(1, func(o *Options) { o.Clock, o.Logger = hastyClock{}, zap.New(core) })
	to := open(2, func(o *Options) { o.Network.Advertise = p.Addr() })
	serve(t, to, Stage, swap)
	var dropping atomic.Bool
	var rejected atomic.Int32
	forward := func(dst, src net.Conn) { _, _ = io.Copy(firewall{dst, &dropping}, src); _ = dst.Close() }
	p.Serve(func(c net.Conn) {
		if dropping.Load() {
			rejected.Add(1)
			_ = c.Close()
			return
		}
		p.Forward(c, to.listener.Addr().String(), forward, forward)
	})
	awaitDirect(t, from)

	dropping.Store(true)
	testkit.Eventually(t, func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		_, err := from.Request(ctx, 2, Stage, nil, nil)
		return err == nil && rejected.Load() > 8
	}, "several failed probes")
	require.True(t, from.Relayed()[2])
	require.Equal(t, 1, logs.Len())
	require.Contains(t, logs.All()[0].ContextMap()["hint"], "cluster.replication.listen")

	dropping.Store(false)
	awaitDirect(t, from)
	require.False(t, from.Relayed()[2])
}

func TestRequestsDoNotWaitForASilentPort(t *testing.T) {
	open := newCluster(t)
	silent, err := net.Listen("tcp", anyPort)
	require.NoError(t, err)
	defer silent.Close()
	from := open(1, nil)
	serve(t, open(2, func(o *Options) { o.Network.Advertise = silent.Addr().String() }), Stage, swap)
	requireSwap(t, from, nil, []byte("body"))
	require.False(t, from.Relayed()[2], "the probe must still be running")
}
