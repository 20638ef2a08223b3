package peer

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"kagami/cluster"
	"kagami/messages"
)

const (
	// probeInterval is the time between connection attempts to a peer, after its port was found
	// unreachable or a request to it has timed out.
	probeInterval = time.Second
	// dialPatience is how long requests wait for the first direct connection before they are sent
	// over NATS instead.
	dialPatience = 250 * time.Millisecond
	// A NATS request is lost if it is sent just as the peer dies. The request for a peer's address
	// therefore starts with a short timeout, which doubles on each retry up to the maximum.
	discoveryTimeoutMin = 125 * time.Millisecond
	discoveryTimeoutMax = 2 * time.Second
)

// link holds this node's connections to one peer and records whether the peer's port is reachable.
type link struct {
	node  messages.NodeID
	lanes [servicesEnd]lane

	// Transport.mu guards the remaining fields.
	direct  *endpoint // the peer's address and credentials; nil unless its port is known to be reachable
	idle    []*conn   // unused connections to the endpoint in direct, the most recently used last
	relayed bool      // the peer's port is unreachable, so requests go through NATS instead
	suspect bool      // a direct request got no response in time
	probe   *probe    // the running attempt to discover and dial the peer's port, or nil
}

// lane limits the requests and bytes in flight for one service of one peer.
type lane struct{ requests, receivedBytes, relayedBytes *semaphore.Weighted }

// probe is an attempt to discover a peer's endpoint and connect to it.
type probe struct {
	ready chan struct{} // closed when the attempt ends or has taken so long that requests should use the bus
	err   error         // set if the peer did not respond on the bus; guarded by Transport.mu
}

func (t *Transport) link(node messages.NodeID) *link {
	t.mu.Lock()
	defer t.mu.Unlock()
	l := t.links[node]
	if l == nil {
		l = &link{node: node}
		for s := Stage; s < servicesEnd; s++ {
			l.lanes[s] = lane{
				semaphore.NewWeighted(t.requests), semaphore.NewWeighted(receivedBytesMax),
				semaphore.NewWeighted(relayedBytesMax),
			}
		}
		t.links[node] = l
	}
	return l
}

// route returns the endpoint to send a request to, or nil if the request must use the bus.
func (t *Transport) route(ctx context.Context, l *link) (*endpoint, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return nil, cluster.ErrClosed
	}
	if l.direct != nil || l.relayed {
		return l.direct, nil
	}
	p := t.probeLocked(l)
	t.mu.Unlock()
	select {
	case <-p.ready:
	case <-ctx.Done():
	}
	t.mu.Lock()
	return l.direct, errors.Join(ctx.Err(), p.err)
}

// probeLocked returns the running attempt to connect to the link's peer, and starts one if there is
// none.
func (t *Transport) probeLocked(l *link) *probe {
	if l.probe == nil {
		p := &probe{ready: make(chan struct{})}
		l.probe = p
		l.suspect = false
		t.spawn(func(ctx context.Context) { t.runProbe(ctx, l, p) })
	}
	return l.probe
}

func (t *Transport) runProbe(ctx context.Context, l *link, p *probe) {
	release := sync.OnceFunc(func() { close(p.ready) })
	defer release()
	var c *conn
	var dialErr error
	to, err := t.discover(ctx, l.node)
	// If a dial fails, ask the peer for its address again and redial. A peer that has just died,
	// restarted or resumed after a pause is then not mistaken for one whose port is blocked.
	for attempt := 0; attempt < 2 && err == nil && c == nil; attempt++ {
		stop := t.clock.AfterFunc(dialPatience, release)
		c, dialErr = t.dial(ctx, to)
		stop()
		if dialErr != nil {
			t.mu.Lock()
			l.setDirectLocked(nil)
			t.mu.Unlock()
			to, err = t.discover(ctx, l.node)
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	wasRelayed := l.relayed
	l.probe = nil
	p.err = err
	l.relayed = err == nil && c == nil
	if c != nil {
		if !t.closed {
			l.setDirectLocked(to)
		}
		l.keepLocked(c, to, t.clock.Now())
	}
	switch {
	case l.relayed && !wasRelayed:
		t.log.Warn("the replication port of a peer is unreachable; sending records through NATS, which is slower",
			zap.Int32("peer", int32(l.node)), zap.String("address", to.Address), zap.Error(dialErr),
			zap.String("hint", "on that node, set cluster.replication.listen to a port that the firewall allows, "+
				"and cluster.replication.advertised.listen if other nodes reach it at another address or its "+
				"certificate has another name"))
	case c != nil && wasRelayed:
		t.log.Info("the replication port of a peer is reachable again", zap.Int32("peer", int32(l.node)))
	}
}

// discover asks a peer, over the bus, for the address and credentials of its replication port.
func (t *Transport) discover(ctx context.Context, node messages.NodeID) (*endpoint, error) {
	for timeout := discoveryTimeoutMin; ; timeout *= 2 {
		attempt, cancel := context.WithTimeoutCause(ctx, timeout, messages.ErrTimedOut)
		e, err := announce.Call(attempt, t.bus, node, struct{}{})
		cancel()
		if err == nil {
			return &e, nil
		}
		if !errors.Is(err, messages.ErrTimedOut) || timeout >= discoveryTimeoutMax {
			return nil, fmt.Errorf("discover the replication address: %w", err)
		}
	}
}

// suspect schedules a test connection to a peer after a request has timed out. The test
// distinguishes a slow handler from a port that drops packets.
func (t *Transport) suspect(l *link) {
	t.mu.Lock()
	defer t.mu.Unlock()
	l.suspect = true
}

// forget discards a peer's address and credentials after a request with them has failed, so that
// they are discovered again. It does nothing if they have already been replaced.
func (t *Transport) forget(l *link, failed *endpoint) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if l.direct == failed {
		l.setDirectLocked(nil)
	}
}

// setDirectLocked replaces the endpoint and closes the idle connections, which may be dead.
func (l *link) setDirectLocked(e *endpoint) {
	for _, c := range l.idle {
		c.abort()
	}
	l.direct = e
	l.idle = nil
}

// keepLocked saves a connection for reuse. If to is no longer the peer's current endpoint, it
// closes the connection instead.
func (l *link) keepLocked(c *conn, to *endpoint, now time.Time) {
	if l.direct != to {
		c.abort()
		return
	}
	c.idleSince = now
	l.idle = append(l.idle, c)
}

// takeIdle returns the most recently used idle connection, or nil.
func (t *Transport) takeIdle(l *link) (c *conn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if last := len(l.idle) - 1; last >= 0 {
		c = l.idle[last]
		l.idle = l.idle[:last]
	}
	return c
}

// maintain periodically closes idle connections, and tries to connect to peers whose port is
// unreachable or has had a request time out.
func (t *Transport) maintain(ctx context.Context) {
	for t.clock.Sleep(ctx, probeInterval) == nil {
		t.mu.Lock()
		for _, l := range t.links {
			for len(l.idle) > 0 && t.clock.Now().Sub(l.idle[0].idleSince) >= idleTimeout {
				l.idle[0].abort()
				l.idle = l.idle[1:]
			}
			if l.relayed || l.suspect {
				t.probeLocked(l)
			}
		}
		t.mu.Unlock()
	}
}
