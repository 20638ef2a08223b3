// Package peer carries record batches between nodes over direct TCP connections, which avoids the
// copies that NATS makes and keeps bulk data from delaying heartbeats. Start with
// [Transport.Request] and [Transport.Serve].
//
// A node learns a peer's address and authentication tokens over the bus (NATS), so only a process
// that may use the bus can connect. Each connection carries one request at a time. If a peer
// responds on the bus but its port is unreachable, requests are relayed over the bus until a direct
// connection succeeds.
package peer

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/bus"
	"kagami/internal/clock"
	"kagami/messages"
)

// Service identifies a kind of request. Each service has its own limits on concurrent requests and
// bytes, so that one service cannot block another.
type Service uint8

const (
	// Stage sends the batches of a large append from a leader to a follower, bypassing the journal.
	Stage Service = iota + 1
	// Copy reads a part of a log for an out-of-sync replica.
	Copy
	// Snapshot reads a part of a metadata snapshot.
	Snapshot
	// GuestRead reads a part of a log for a guest. Its name on the bus is "handback".
	GuestRead

	servicesEnd
)

// String returns the name of the service.
func (s Service) String() string {
	return [servicesEnd]string{Stage: "stage", Copy: "copy", Snapshot: "snapshot", GuestRead: "handback"}[s]
}

// timeout returns how long a request may go without progress. That includes the time that its handler takes.
func (s Service) timeout() time.Duration {
	return [servicesEnd]time.Duration{
		Stage:     requestTimeout,
		Copy:      10 * time.Second,
		Snapshot:  requestTimeout,
		GuestRead: 5 * time.Second,
	}[s]
}

// Handler serves one request. It owns header and body, and may return body to the buffer pool.
// ctx ends at the requester's deadline or when the service stops. A request whose connection breaks
// is sent once more, so a handler must tolerate duplicates.
type Handler = func(ctx context.Context, header, body []byte) (response []byte, _ error)

// These limits apply separately to each combination of peer and service. Requests beyond them wait.
const (
	requestsMax      = 64
	receivedBytesMax = 32 << 20 // total size of the received requests whose handlers are running
	relayedBytesMax  = 4 << 20  // bytes in flight over NATS; kept low because heartbeats queue behind them
)

const (
	// connectionsMax limits inbound connections. A much lower limit applies to those that have not
	// authenticated yet; see accept.
	connectionsMax = 4096

	handshakeTimeout = 3 * time.Second
	// requestTimeout is the longest timeout of any service.
	requestTimeout = 30 * time.Second
	// idleTimeout is how long the requesting node keeps an unused connection open. The serving node
	// closes it after twice that time.
	idleTimeout = time.Minute
)

const announce bus.Method[struct{}, endpoint] = "peer.endpoint"

// Options configures a Transport. Only RequestsMax is optional.
type Options struct {
	Bus     *bus.Bus
	Network bus.ReplicationNetwork
	// RequestsMax lowers the limit of 64 concurrent requests per peer and service, each of which needs a
	// file descriptor.
	RequestsMax int
	Clock       clock.Clock
	Logger      *zap.Logger
}

// Transport sends requests to other nodes and serves theirs. It is safe for concurrent use.
type Transport struct {
	bus       *bus.Bus
	network   bus.ReplicationNetwork
	clock     clock.Clock
	log       *zap.Logger
	self      endpoint
	serverTLS *tls.Config // nil for plaintext
	listener  net.Listener
	requests  int64 // limit of concurrent requests per peer and service

	// spawn runs f in a goroutine that Close cancels and waits for.
	spawn func(f func(context.Context))
	stop  func()

	mu       sync.Mutex
	closed   bool
	links    map[messages.NodeID]*link
	handlers [servicesEnd]*registration
}

// Open starts listening. The transport runs until Close, even if ctx is cancelled.
func Open(ctx context.Context, o Options) (*Transport, error) {
	t := &Transport{
		bus:     o.Bus,
		network: o.Network,
		clock:   o.Clock,
		log:     o.Logger.Named("peer"),
		links:   map[messages.NodeID]*link{},
	}
	t.requests = int64(min(cmp.Or(o.RequestsMax, requestsMax), requestsMax))
	if err := t.listen(ctx); err != nil {
		return nil, fmt.Errorf("listen for replication on %s (cluster.replication.listen): %w", o.Network.Listen, err)
	}
	stopAnnouncing, err := t.bus.Handle(announce.Route(func(context.Context, struct{}) (endpoint, error) {
		return t.self, nil
	}))
	if err != nil {
		return nil, errors.Join(err, t.listener.Close())
	}
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	t.spawn = func(f func(context.Context)) { running.Go(func() { f(ctx) }) }
	t.stop = sync.OnceFunc(func() {
		stopAnnouncing()
		cancel(cluster.ErrClosed)
		_ = t.listener.Close()
		running.Wait()
	})
	t.spawn(t.accept)
	t.spawn(t.maintain)
	t.log.Info("listening for replication", zap.Stringer("address", t.listener.Addr()),
		zap.String("advertised", t.self.Address), zap.Bool("tls", t.serverTLS != nil))
	return t, nil
}

// Close closes the listener and the connections. First call the stop functions that Serve returned.
// Close is idempotent.
func (t *Transport) Close() {
	t.mu.Lock()
	t.closed = true
	for _, l := range t.links {
		l.setDirectLocked(nil)
	}
	t.mu.Unlock()
	t.stop()
}

// Relayed reports, for each peer that this node has exchanged requests with, whether requests to
// it use the bus because its port is unreachable.
func (t *Transport) Relayed() map[messages.NodeID]bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	out := make(map[messages.NodeID]bool, len(t.links))
	for id, l := range t.links {
		out[id] = l.relayed
	}
	return out
}

// frameBytesMax limits the size of a response, and of a request's header and body together. It is
// derived from the NATS message limit, so that any request can fall back to NATS.
func (t *Transport) frameBytesMax() int { return t.bus.MessageBytesMax() - relayPrefixSize }
