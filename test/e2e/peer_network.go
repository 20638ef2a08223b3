package e2e

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"maps"
	"net"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"

	"kagami/test/kafka/proxy"
)

// PeerNetwork simulates network partitions with a proxy in front of each inter-node listener.
// It identifies the connecting node from the handshake, so peers must not use TLS.
//
// The connections of an isolated node stay open. Their data is held back and delivered late when
// the node is reconnected.
type PeerNetwork struct {
	proxies map[string]*proxy.Server // by target address

	mu       sync.Mutex
	isolated map[int]bool
	changed  chan struct{} // closed and replaced when a node is isolated or reconnected
}

// serverName extracts the node id from a NATS handshake.
var serverName = regexp.MustCompile(`"server_name":"kagami-(\d+)"`)

// replicationMagic is the string that a node sends, followed by its id, when it connects to a
// peer's replication port.
const replicationMagic = "kagami-peer/1\n"

const handshakeBytesMax = 64 << 10

var errNoName = errors.New("no server name in the NATS handshake")

// NewPeerNetwork starts a proxy for each listener in targets, which maps a listener's address to
// the id of its node. The caller must close the network.
func NewPeerNetwork(targets map[string]int) (*PeerNetwork, error) {
	c := &PeerNetwork{proxies: map[string]*proxy.Server{}, isolated: map[int]bool{}, changed: make(chan struct{})}
	for target, id := range targets {
		p, err := proxy.Listen(proxy.AnyPort)
		if err != nil {
			c.Close()
			return nil, err
		}
		c.proxies[target] = p
		p.Serve(func(client net.Conn) { c.serve(p, client, id, target) })
	}
	return c, nil
}

// Addr returns the address at which peers reach a target.
func (pn *PeerNetwork) Addr(target string) string { return pn.proxies[target].Addr() }

// Isolate blocks all traffic between a node and its peers.
func (pn *PeerNetwork) Isolate(node int) { pn.setIsolated(node, true) }

// Reconnect unblocks a node's traffic.
func (pn *PeerNetwork) Reconnect(node int) { pn.setIsolated(node, false) }

func (pn *PeerNetwork) setIsolated(node int, isolated bool) {
	pn.mu.Lock()
	defer pn.mu.Unlock()
	pn.isolated[node] = isolated
	close(pn.changed)
	pn.changed = make(chan struct{})
}

// Close stops all proxies. It is idempotent.
func (pn *PeerNetwork) Close() {
	pn.mu.Lock()
	isolated := maps.Clone(pn.isolated)
	pn.mu.Unlock()
	for id := range isolated {
		pn.Reconnect(id)
	}
	for _, p := range pn.proxies {
		p.Close()
	}
}

// awaitLink blocks while either node is isolated.
func (pn *PeerNetwork) awaitLink(a, b int) {
	for {
		pn.mu.Lock()
		blocked, changed := pn.isolated[a] || pn.isolated[b], pn.changed
		pn.mu.Unlock()
		if !blocked {
			return
		}
		<-changed
	}
}

func (pn *PeerNetwork) serve(p *proxy.Server, client net.Conn, node int, target string) {
	pn.awaitLink(node, node)
	var peer atomic.Int64 // id of the connecting node, or zero until its handshake has been read
	copyStream := func(dst net.Conn, src io.Reader) {
		defer dst.Close()
		buf := make([]byte, 64<<10)
		for {
			n, readErr := src.Read(buf)
			if n > 0 {
				pn.awaitLink(node, int(peer.Load()))
			}
			if _, err := dst.Write(buf[:n]); err != nil || readErr != nil {
				return
			}
		}
	}
	p.Forward(client, target, func(dst, src net.Conn) {
		greeting, id, err := readHandshake(src)
		if err != nil {
			dst.Close()
			return
		}
		peer.Store(int64(id))
		copyStream(dst, io.MultiReader(bytes.NewReader(greeting), src))
	}, func(dst, src net.Conn) { copyStream(dst, src) })
}

// readHandshake reads until the connecting node has identified itself, and returns the bytes
// read and its id.
func readHandshake(in net.Conn) (output []byte, node int, err error) {
	buf := make([]byte, 4<<10)
	for len(output) < handshakeBytesMax {
		n, err := in.Read(buf)
		output = append(output, buf[:n]...)
		if id, ok := bytes.CutPrefix(output, []byte(replicationMagic)); ok && len(id) >= 4 {
			return output, int(binary.BigEndian.Uint32(id)), nil
		}
		if m := serverName.FindSubmatch(output); m != nil && bytes.HasSuffix(output, []byte("\n")) {
			node, err := strconv.Atoi(string(m[1]))
			return output, node, err
		}
		if err != nil {
			return output, 0, err
		}
	}
	return output, 0, errNoName
}
