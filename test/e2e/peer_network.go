package e2e

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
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
// The connections of an isolated node or a cut link stay open. Their data is held back and delivered
// late when the fault ends.
type PeerNetwork struct {
	proxies map[string]*proxy.Server // by target address

	mu       sync.Mutex
	isolated map[int]bool
	cut      map[peerLink]bool
	servers  map[string]int // node ids by the random id of their NATS server
	changed  chan struct{}  // closed and replaced when isolated or cut changes
}

// peerLink is a pair of node ids, the lower one first.
type peerLink [2]int

func linkBetween(a, b int) peerLink { return peerLink{min(a, b), max(a, b)} }

// connectID extracts the id of the connecting NATS server from its first message.
var connectID = regexp.MustCompile(`^CONNECT .*"name":"(\w+)"`)

// serverName extracts the node id from the handshake of its NATS server or its probe server.
var serverName = regexp.MustCompile(`"server_name":"kagami-(\d+)["-]`)

// replicationMagic is the string that a node sends, followed by its id, when it connects to a
// peer's replication port.
const replicationMagic = "kagami-peer/1\n"

const handshakeBytesMax = 64 << 10

var errNoName = errors.New("no server name in the NATS handshake")

// NewPeerNetwork starts a proxy for each listener in targets, which maps a listener's address to
// the id of its node. The caller must close the network.
func NewPeerNetwork(targets map[string]int) (*PeerNetwork, error) {
	c := &PeerNetwork{
		proxies: map[string]*proxy.Server{}, isolated: map[int]bool{}, cut: map[peerLink]bool{},
		servers: map[string]int{}, changed: make(chan struct{}),
	}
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
func (pn *PeerNetwork) Isolate(node int) { pn.change(func() { pn.isolated[node] = true }) }

// Reconnect unblocks a node's traffic.
func (pn *PeerNetwork) Reconnect(node int) { pn.change(func() { delete(pn.isolated, node) }) }

// Cut blocks the traffic between two nodes in both directions.
func (pn *PeerNetwork) Cut(a, b int) { pn.change(func() { pn.cut[linkBetween(a, b)] = true }) }

// Mend unblocks the traffic between two nodes.
func (pn *PeerNetwork) Mend(a, b int) { pn.change(func() { delete(pn.cut, linkBetween(a, b)) }) }

func (pn *PeerNetwork) change(apply func()) {
	pn.mu.Lock()
	defer pn.mu.Unlock()
	apply()
	close(pn.changed)
	pn.changed = make(chan struct{})
}

// Close stops all proxies. It is idempotent.
func (pn *PeerNetwork) Close() {
	pn.change(func() {
		clear(pn.isolated)
		clear(pn.cut)
	})
	for _, p := range pn.proxies {
		p.Close()
	}
}

// awaitLink blocks while either node is isolated or their link is cut.
func (pn *PeerNetwork) awaitLink(a, b int) {
	for {
		pn.mu.Lock()
		blocked := pn.isolated[a] || pn.isolated[b] || pn.cut[linkBetween(a, b)]
		changed := pn.changed
		pn.mu.Unlock()
		if !blocked {
			return
		}
		<-changed
	}
}

func (pn *PeerNetwork) serve(p *proxy.Server, client net.Conn, node int, target string) {
	pn.awaitLink(node, node)
	var peer atomic.Int64          // id of the connecting node, or zero until its handshake has been read
	greeted := make(chan struct{}) // closed when the connecting node's first message has been read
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
		first := make([]byte, 4<<10)
		n, _ := src.Read(first) // readHandshake gets the error again.
		server := connectID.FindSubmatch(first[:n])
		peer.Store(int64(pn.nodeOfServer(server)))
		close(greeted)
		greeting, id, err := readHandshake(io.MultiReader(bytes.NewReader(first[:n]), src))
		if err != nil {
			dst.Close()
			return
		}
		peer.Store(int64(id))
		if server != nil {
			pn.change(func() { pn.servers[string(server[1])] = id })
		}
		copyStream(dst, io.MultiReader(bytes.NewReader(greeting), src))
	}, func(dst, src net.Conn) {
		// A NATS server names its node only after it has received the listener's greeting. That greeting must
		// not cross a cut link, or the server would consider its route established.
		if pn.hasCut() {
			<-greeted
		}
		copyStream(dst, src)
	})
}

func (pn *PeerNetwork) hasCut() bool {
	pn.mu.Lock()
	defer pn.mu.Unlock()
	return len(pn.cut) > 0
}

// nodeOfServer returns the node for a match of connectID, or zero if no earlier handshake has named it.
func (pn *PeerNetwork) nodeOfServer(match [][]byte) int {
	if match == nil {
		return 0
	}
	pn.mu.Lock()
	defer pn.mu.Unlock()
	return pn.servers[string(match[1])]
}

// readHandshake reads until the connecting node has identified itself, and returns the bytes
// read and its id.
func readHandshake(in io.Reader) (output []byte, node int, err error) {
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
