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
	"kagami/test/testkit"
)

// silentProxy is a TCP proxy that can blackhole its current connections while it still forwards
// new ones.
type silentProxy struct {
	net.Listener
	mu      sync.Mutex
	silence chan struct{} // closing it blackholes the connections accepted so far
	open    []net.Conn
	work    sync.WaitGroup
}

func newSilentProxy(t *testing.T, target string) *silentProxy {
	t.Helper()
	l, err := net.Listen("tcp4", "127.0.0.1:0")
	require.NoError(t, err)
	p := &silentProxy{Listener: l, silence: make(chan struct{})}
	p.work.Go(func() {
		for {
			in, err := l.Accept()
			if err != nil {
				return
			}
			out, err := net.Dial("tcp4", target)
			if err != nil {
				in.Close()
				continue
			}
			p.mu.Lock()
			silence := p.silence
			p.open = append(p.open, in, out)
			p.mu.Unlock()
			p.work.Go(func() { pumpUntil(silence, in, out) })
			p.work.Go(func() { pumpUntil(silence, out, in) })
		}
	})
	t.Cleanup(func() {
		l.Close()
		p.mu.Lock()
		for _, c := range p.open {
			c.Close()
		}
		p.mu.Unlock()
		p.work.Wait()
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
		o.Cluster.Peers, o.Cluster.Advertise = peers, peers[o.Node]
		o.Cluster.DeadAfter = time.Second
	})
	for id, target := range c.Peers {
		proxies[id] = newSilentProxy(t, target)
		peers[id] = proxies[id].Addr().String()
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
