package e2e

import (
	"bytes"
	"errors"
	"io"
	"net"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"

	"kagami/test/kafka/proxy"
)

// Cuts is a network between nodes that can be cut: one proxy in front of each
// node's listener for others. It knows both ends of a connection: whoever connects
// says its name at once, in clear (these clusters have no TLS between nodes).
//
// A cut node hears nothing and isn't heard. Its connections stay open and keep what
// was sent, as long routes do that lose their packets for a while: after the cut
// all of it arrives, late.
type Cuts struct {
	proxies map[int]*proxy.Server

	mu      sync.Mutex
	cut     map[int]bool
	changed chan struct{} // closed and replaced when a node is isolated or reconnected
}

// serverName is how a node introduces itself to another: kagami-<id>.
var serverName = regexp.MustCompile(`"server_name":"kagami-(\d+)"`)

const helloMax = 64 << 10

var errNoName = errors.New("the other side doesn't say its name")

// NewCuts listens once per node, for the given targets. The caller closes it.
func NewCuts(targets map[int]string) (*Cuts, error) {
	c := &Cuts{proxies: map[int]*proxy.Server{}, cut: map[int]bool{}, changed: make(chan struct{})}
	for id, target := range targets {
		p, err := proxy.Listen(proxy.AnyPort)
		if err != nil {
			c.Close()
			return nil, err
		}
		c.proxies[id] = p
		p.Serve(func(client net.Conn) { c.serve(p, client, id, target) })
	}
	return c, nil
}

// Addr is where other nodes connect to.
func (c *Cuts) Addr(node int) string { return c.proxies[node].Addr() }

// Cut cuts a node off from the others.
func (c *Cuts) Cut(node int) { c.set(node, true) }

// Heal ends the cut.
func (c *Cuts) Heal(node int) { c.set(node, false) }

func (c *Cuts) set(node int, cut bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cut[node] = cut
	close(c.changed)
	c.changed = make(chan struct{})
}

// Close ends everything and waits. It may be called twice.
func (c *Cuts) Close() {
	for id := range c.proxies {
		c.Heal(id)
	}
	for _, p := range c.proxies {
		p.Close()
	}
}

// awaitLink blocks while either node is isolated.
func (c *Cuts) awaitLink(a, b int) {
	for {
		c.mu.Lock()
		blocked, changed := c.cut[a] || c.cut[b], c.changed
		c.mu.Unlock()
		if !blocked {
			return
		}
		<-changed
	}
}

func (c *Cuts) serve(p *proxy.Server, client net.Conn, node int, target string) {
	c.awaitLink(node, node)
	var peer atomic.Int64 // zero until the connecting node has identified itself
	copyStream := func(dst net.Conn, src io.Reader) {
		defer dst.Close()
		buf := make([]byte, 64<<10)
		for {
			n, readErr := src.Read(buf)
			if n > 0 {
				c.awaitLink(node, int(peer.Load()))
			}
			if _, err := dst.Write(buf[:n]); err != nil || readErr != nil {
				return
			}
		}
	}
	p.Forward(client, target, func(dst, src net.Conn) {
		greeting, id, err := hello(src)
		if err != nil {
			dst.Close()
			return
		}
		peer.Store(int64(id))
		copyStream(dst, io.MultiReader(bytes.NewReader(greeting), src))
	}, func(dst, src net.Conn) { copyStream(dst, src) })
}

// hello reads until the connecting node has said its name.
func hello(in net.Conn) (said []byte, node int, err error) {
	buf := make([]byte, 4<<10)
	for len(said) < helloMax {
		n, err := in.Read(buf)
		said = append(said, buf[:n]...)
		if m := serverName.FindSubmatch(said); m != nil && bytes.HasSuffix(said, []byte("\n")) {
			node, err := strconv.Atoi(string(m[1]))
			return said, node, err
		}
		if err != nil {
			return said, 0, err
		}
	}
	return said, 0, errNoName
}
