package broker

import (
	"net"
	"time"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// throttledConnectionsMax limits how many throttled connections are held open. Further ones are
// closed immediately.
const throttledConnectionsMax = 1000

// ForIP returns the connection creation quota for an address, falling back to the default IP quota
// (KIP-612). ok is false if neither is set.
func ForIP(img *metadata.Image, host string) (s Quota, ok bool) {
	if len(img.Quotas()) == 0 {
		return Quota{}, false
	}
	for _, part := range []messages.QuotaPart{{Set: true, Name: host}, {Set: true, Default: true}} {
		if rate, set := img.QuotaOf(messages.QuotaEntity{IP: part})[messages.QuotaConnections]; set {
			return Quota{key: bucketKey{limit: messages.QuotaConnections, user: host}, Rate: rate}, true
		}
	}
	return Quota{}, false
}

// TryTake consumes one token and returns 0. If none is available, it consumes nothing and returns
// the time until one is, at most the window.
func (q *Limiter) TryTake(now time.Time, s Quota) time.Duration {
	q.mu.Lock()
	defer q.mu.Unlock()
	b := q.bucketLocked(now, s)
	if b.tokens < 1 {
		missing := bucket{tokens: b.tokens - 1}
		return min(throttleTime(&missing, s), q.window)
	}
	b.tokens--
	return 0
}

// throttleConnection reports whether the address has exceeded its connection creation quota, and
// if so takes ownership of nc. Like Kafka, it holds the connection for the throttle time before
// closing it, to slow down clients that reconnect immediately.
func (s *Server) throttleConnection(nc net.Conn, host string) bool {
	sh, ok := ForIP(s.image(), host)
	if !ok {
		return false
	}
	pause := s.quotas.TryTake(s.clock.Now(), sh)
	if pause == 0 {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || s.throttled >= throttledConnectionsMax {
		_ = nc.Close()
		return true
	}
	s.throttled++
	s.wg.Go(func() {
		expired := make(chan struct{})
		cancel := s.clock.AfterFunc(pause, func() { close(expired) })
		select {
		case <-expired:
		case <-s.stopping:
			cancel()
		}
		_ = nc.Close()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.throttled--
	})
	return true
}
