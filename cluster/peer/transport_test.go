package peer

import (
	"bytes"
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"go.uber.org/zap"

	"kagami/cluster/bus"
	"kagami/cluster/bus/bustest"
	"kagami/internal/clock"
	"kagami/messages"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const anyPort = "127.0.0.1:0"

// opener starts a node's transport. change may be nil.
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
			Bus:     bustest.Open(t, func(c *bus.Config) { c.Node, c.Server, c.MessageBytesMax = id, server, 1<<20 }),
			Network: bus.ReplicationNetwork{Listen: anyPort, Advertise: anyPort}, Clock: clock.Wall{}, Logger: zap.NewNop(),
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

func swap(_ context.Context, header, body []byte) []byte { return slices.Concat(body, header) }

// requireSwap sends a request to node 2, which must serve Stage with swap.
func requireSwap(t *testing.T, from *Transport, header, body []byte) {
	t.Helper()
	got, err := from.Request(t.Context(), 2, Stage, header, body)
	require.NoError(t, err)
	require.True(t, bytes.Equal(slices.Concat(body, header), got))
}

// awaitDirect waits until a request to node 2 succeeds without a message on the bus.
func awaitDirect(t *testing.T, from *Transport) {
	t.Helper()
	bustest.Eventually(t, "a direct request", func() bool {
		before := from.bus.Conn().Stats().OutMsgs
		requireSwap(t, from, []byte("header"), []byte("body"))
		return from.bus.Conn().Stats().OutMsgs == before
	})
}

func selfSigned(o *Options) { o.Network.SelfSigned = true }

func unreachable(o *Options) { o.Network.Advertise = "127.0.0.1:1" }

// forEachPath runs a test with nodes 1 and 2 for each path that a request can take.
func forEachPath(t *testing.T, test func(t *testing.T, from, to *Transport)) {
	t.Helper()
	t.Parallel()
	for name, change := range map[string]func(*Options){"plaintext": nil, "TLS": selfSigned, "relayed": unreachable} {
		t.Run(name, func(t *testing.T) {
			open := newCluster(t)
			from := open(1, change)
			test(t, from, open(2, change))
			bustest.Eventually(t, "the expected path", func() bool { return from.Relayed()[2] == (name == "relayed") })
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
		serve(t, to, Copy, func(context.Context, []byte, []byte) []byte { return make([]byte, len(largest)+1) })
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
