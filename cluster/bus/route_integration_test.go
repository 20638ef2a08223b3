//go:build integration

package bus_test

import (
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/cluster/bus"
	"kagami/cluster/bus/bustest"
	"kagami/messages"
	"kagami/test/kafka/proxy"
	"kagami/test/testkit"
)

// silentProxy is a TCP proxy that can blackhole its current connections while it still forwards
// new ones.
type silentProxy struct {
	*proxy.Server
	mu      sync.Mutex
	silence chan struct{} // closing it blackholes the connections accepted so far
}

func newSilentProxy(t *testing.T, target string) *silentProxy {
	t.Helper()
	server, err := proxy.Listen(proxy.AnyPort)
	require.NoError(t, err)
	t.Cleanup(server.Close)
	p := &silentProxy{Server: server, silence: make(chan struct{})}
	server.Serve(func(client net.Conn) {
		p.mu.Lock()
		silence := p.silence
		p.mu.Unlock()
		pump := func(to, from net.Conn) { pumpUntil(silence, to, from) }
		server.Forward(client, target, pump, pump)
	})
	return p
}

func pumpUntil(silence <-chan struct{}, to io.WriteCloser, from io.Reader) {
	buf := make([]byte, 32<<10)
	for {
		n, err := from.Read(buf)
		select {
		case <-silence:
			if err != nil {
				return // a blackholed connection must not tell the other side that it has closed
			}
			continue
		default:
		}
		if n > 0 {
			if _, err := to.Write(buf[:n]); err != nil {
				return
			}
		}
		if err != nil {
			to.Close()
			return
		}
	}
}

func (p *silentProxy) silenceAll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	close(p.silence)
	p.silence = make(chan struct{})
}

// A connection between two NATS servers that silently drops all data is replaced within seconds,
// instead of after the NATS default of 90 seconds.
func TestSilentRouteIsReplaced(t *testing.T) {
	proxies := map[messages.NodeID]*silentProxy{}
	peers := map[messages.NodeID]string{}
	c := bustest.NewCluster(t, 2, func(o *bus.ServerOptions) {
		o.Cluster.Peers = peers
		o.Cluster.Advertise = peers[o.Node]
		o.Cluster.DeadAfter = time.Second
	})
	for id, target := range c.Peers {
		proxies[id] = newSilentProxy(t, target)
		peers[id] = proxies[id].Addr()
	}
	c.Start(1)
	c.Start(2)
	one, err := c.Servers[1].Connect("one", zap.NewNop())
	require.NoError(t, err)
	defer one.Close()
	two, err := c.Servers[2].Connect("two", zap.NewNop())
	require.NoError(t, err)
	defer two.Close()
	_, err = one.Subscribe("ask", func(m *nats.Msg) { _ = m.Respond(nil) })
	require.NoError(t, err)
	reaches := func() bool {
		_, err := two.Request("ask", nil, 200*time.Millisecond)
		return err == nil
	}
	testkit.Eventually(t, reaches)
	for _, p := range proxies {
		p.silenceAll()
	}
	require.False(t, reaches())
	testkit.Eventually(t, reaches)
}
