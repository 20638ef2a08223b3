package stub

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/clock"
	"kagami/internal/network"
	"kagami/internal/ports"
	"kagami/messages/wire"
	"kagami/test/testkit"
)

// Options configures [Start].
type Options struct {
	Brokers   int    // number of brokers, whose ids start at 0; defaults to 1
	ClusterID string // default "stub-cluster"
	Host      string // listen address; defaults to 127.0.0.1
	// TLS, if set, enables TLS on all listeners.
	TLS *tls.Config
}

// Cluster is a scripted Kafka cluster. It is safe for concurrent use.
type Cluster struct {
	tls  *tls.Config
	work sync.WaitGroup

	mu        sync.Mutex
	state     State
	brokers   []*Broker
	changed   chan struct{} // closed and replaced by every Update, to wake pending fetches and Wait
	requested chan struct{} // closed and replaced whenever a request arrives, to wake Wait
	seen      []Seen
	handlers  map[int16][]handler
	edits     map[int16][]func(*Request, kmsg.Response)
	closed    bool
	dropped   int // number of connections closed because of an unsupported API key or version
}

// Request is a decoded request that a broker received.
type Request struct {
	Broker   int32
	Key      int16
	Version  int16
	ClientID string
	Body     kmsg.Request
}

// Seen is a recorded request and its arrival time.
type Seen struct {
	Request
	At time.Time
}

// Reply tells the broker what to do with a request that was passed to a [Cluster.Intercept]
// function. The zero value passes the request to the next handler.
type Reply struct {
	Response kmsg.Response
	Close    bool // close the connection without responding
	Hang     bool // keep the connection open but never respond on it again
}

type handler func(*Request) Reply

// Start starts a cluster. The caller must close it.
func Start(o Options) (*Cluster, error) {
	if o.Brokers == 0 {
		o.Brokers = 1
	}
	if o.ClusterID == "" {
		o.ClusterID = "stub-cluster"
	}
	c := &Cluster{
		tls: o.TLS, changed: make(chan struct{}), requested: make(chan struct{}), handlers: make(map[int16][]handler),
		edits: make(map[int16][]func(*Request, kmsg.Response)),
		state: State{
			ClusterID: o.ClusterID, Topics: make(map[string]*Topic), Groups: make(map[string]*Group),
			Mirrors: make(map[int32][]wire.DescribeClusterMirrorsResponseDescribedMirror), Versions: NewestVersions(),
		},
	}
	if o.Host == "" {
		o.Host = "127.0.0.1"
	}
	reserved, err := reservePorts(o.Brokers)
	if err != nil {
		return nil, err
	}
	for id := range int32(o.Brokers) {
		b := &Broker{ID: id, c: c, sessions: make(map[int32]*fetchSession), conns: make(map[net.Conn]struct{})}
		if err := b.listen(net.JoinHostPort(o.Host, strconv.Itoa(reserved[id]))); err != nil {
			return nil, errors.Join(err, c.Close())
		}
		c.brokers = append(c.brokers, b)
	}
	return c, nil
}

// reservePorts returns n ports that no other test takes while their broker is down. A network in memory
// belongs to one test, so there it returns zeros, which select any free port.
func reservePorts(n int) ([]int, error) {
	if network.Default != (network.TCP{}) {
		return make([]int, n), nil
	}
	return ports.Free(n)
}

// Close stops all brokers and waits for their goroutines. It is idempotent.
func (c *Cluster) Close() error {
	c.mu.Lock()
	c.closed = true
	brokers := c.brokers
	c.notifyChangeLocked()
	c.mu.Unlock()
	for _, b := range brokers {
		b.Down()
	}
	c.work.Wait()
	return nil
}

// Broker returns the broker with the given id.
func (c *Cluster) Broker(id int32) *Broker {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.brokers[id]
}

// Address returns the address of broker 0.
func (c *Cluster) Address() string { return c.Broker(0).Address() }

// Update lets f modify the state, then wakes pending fetches.
func (c *Cluster) Update(f func(*State)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f(&c.state)
	c.state.ids = nil
	c.notifyChangeLocked()
}

// Read calls f with the state locked. f must not modify the state.
func (c *Cluster) Read(f func(*State)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f(&c.state)
}

func (c *Cluster) notifyChangeLocked() {
	close(c.changed)
	c.changed = make(chan struct{})
}

// Intercept registers f to handle requests with an API key before the stub does. The most
// recent interceptor runs first. f runs on the connection's goroutine and may call the
// cluster's methods.
func (c *Cluster) Intercept(key int16, f func(*Request) Reply) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.handlers[key] = append([]handler{f}, c.handlers[key]...)
}

// Edit registers f to modify the stub's responses for an API key.
func (c *Cluster) Edit(key int16, f func(*Request, kmsg.Response)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.edits[key] = append(c.edits[key], f)
}

// Seen returns the requests received so far, optionally filtered by API key.
func (c *Cluster) Seen(keys ...int16) []Seen {
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []Seen
	for _, s := range c.seen {
		if len(keys) == 0 {
			out = append(out, s)
			continue
		}
		for _, k := range keys {
			if s.Key == k {
				out = append(out, s)
			}
		}
	}
	return out
}

// Dropped counts connections that were closed for an unknown key or version.
func (c *Cluster) Dropped() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.dropped
}

// Wait blocks until ok returns true. It calls ok after every Update and every request.
func (c *Cluster) Wait(ctx context.Context, ok func(*State, []Seen) bool) error {
	for {
		c.mu.Lock()
		done := ok(&c.state, c.seen)
		wake := c.changed
		requested := c.requested
		c.mu.Unlock()
		if done {
			return nil
		}
		select {
		case <-wake:
		case <-requested:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// recordRequest adds a request to the list that Seen returns. It wakes Wait but not pending
// fetches.
func (c *Cluster) recordRequest(r Request) {
	c.mu.Lock()
	c.seen = append(c.seen, Seen{Request: r, At: clock.Wall{}.Now()})
	close(c.requested)
	c.requested = make(chan struct{})
	c.mu.Unlock()
}

// Broker is one broker of a [Cluster].
type Broker struct {
	ID int32
	c  *Cluster

	mu         sync.Mutex
	listener   net.Listener
	address    string
	advertised string // if set, Metadata responses report this address instead of the real one
	blackHole  bool
	conns      map[net.Conn]struct{}
	sessions   map[int32]*fetchSession
	lastID     int32
}

// Address returns the broker's host:port, even while it is down.
func (b *Broker) Address() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.address
}

// Advertise overrides the address that Metadata reports. An empty string restores the real
// one.
func (b *Broker) Advertise(address string) {
	b.mu.Lock()
	b.advertised = address
	b.mu.Unlock()
}

func (b *Broker) hostPort() (host string, port int32) {
	b.mu.Lock()
	address := b.advertised
	if address == "" {
		address = b.address
	}
	b.mu.Unlock()
	host, p, err := net.SplitHostPort(address)
	if err != nil {
		return address, 0
	}
	n, err := strconv.ParseInt(p, 10, 32)
	if err != nil {
		return host, 0
	}
	return host, int32(n)
}

// BlackHole controls whether the broker discards requests without responding.
func (b *Broker) BlackHole(on bool) {
	b.mu.Lock()
	b.blackHole = on
	b.mu.Unlock()
}

// DropSessions evicts all fetch sessions.
func (b *Broker) DropSessions() {
	b.mu.Lock()
	b.sessions = make(map[int32]*fetchSession)
	b.mu.Unlock()
}

// Disconnect closes all connections; the broker stays up.
func (b *Broker) Disconnect() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for conn := range b.conns {
		_ = conn.Close()
	}
}

// Down closes the listener and all connections.
func (b *Broker) Down() {
	b.mu.Lock()
	l := b.listener
	b.listener = nil
	b.mu.Unlock()
	if l != nil {
		_ = l.Close()
	}
	b.Disconnect()
}

// Up resumes listening on the same address. It waits for the port, because a child process that another test
// is starting holds the closed listener for a moment.
func (b *Broker) Up() error {
	return testkit.Poll(context.Background(), func() error { return b.listen(b.Address()) })
}

func (b *Broker) listen(address string) error {
	l, err := network.Listen(context.Background(), "tcp", address)
	if err != nil {
		return fmt.Errorf("listen at %s: %w", address, err)
	}
	b.mu.Lock()
	b.address = l.Addr().String()
	b.listener = l
	b.mu.Unlock()
	if b.c.tls != nil {
		l = tls.NewListener(l, b.c.tls)
	}
	b.c.work.Go(func() { b.accept(l) })
	return nil
}
