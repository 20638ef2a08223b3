package fetch

import (
	"net"
	"sync/atomic"
	"time"

	"kagami/internal/clock"
)

const (
	// highLatency is the time to first byte at or above which fetch sizes may be scaled up.
	highLatency = 10 * time.Millisecond
	// Fetch sizes stop growing once the time to first byte is at most 1/latencyShare of a
	// request's duration, because the link is then nearly saturated.
	latencyShare = 16
	scaleMax     = 1 << 10
)

// window adapts the fetch size to the latency of the link. A partition is in only one request at a
// time, so it receives at most one response per round trip. On a high-latency link, larger
// responses therefore raise its throughput. Only the worker's fetch loop uses the window.
type window struct {
	limit int32 // maximum bytes, both per partition and per response
	scale int32 // a power of two that multiplies the configured fetch sizes
}

// size returns base, a configured fetch size, multiplied by the scale and capped at the limit. The
// result is never below base.
func (w *window) size(base int32) int32 {
	if int64(base)*int64(w.scale) >= int64(w.limit) {
		return max(base, w.limit)
	}
	return base * w.scale
}

// windowSample describes one response.
type windowSample struct {
	bounded bool          // a higher fetch size limit would probably have returned more data
	wait    time.Duration // time to first byte
	elapsed time.Duration // duration of the entire request
	bytes   int64         // size of the response's batches
	backlog int64         // bytes of earlier responses that were not yet appended when this response arrived
}

// adjust doubles the scale if latency limits the throughput, and halves it if the response was not
// full, took too long or appends are far behind. The scale does not grow while appends are the bottleneck,
// because larger responses would only use memory.
func (w *window) adjust(s windowSample) {
	latencyDominates := s.wait >= highLatency && s.wait*latencyShare > s.elapsed
	switch {
	case !s.bounded, s.elapsed-s.wait > overlongResponse, s.backlog > max(AppendersBytes, 2*s.bytes),
		s.backlog > int64(w.limit):
		w.scale = max(1, w.scale/2)
	case s.backlog >= AppendersBytes:
	case w.scale > 1 && s.bytes > int64(w.limit/4*3):
		// Keep the scale, because the response is near the size limit. A larger scale would only
		// fill the response with fewer partitions, which means fewer concurrent appends.
	case latencyDominates && w.scale < scaleMax && w.limit > 0:
		w.scale *= 2
	}
}

// latencyMeter measures the time from a request to the next byte received, during which the
// connection is idle. That time is near zero if the request overlaps an earlier response.
type latencyMeter struct {
	clock clock.Clock
	wait  atomic.Int64 // latest measurement, in nanoseconds
	dials atomic.Int64 // number of connections opened
}

func (m *latencyMeter) last() time.Duration { return time.Duration(m.wait.Load()) }

func (m *latencyMeter) wrap(c net.Conn) net.Conn {
	m.dials.Add(1)
	return &meteredConn{Conn: c, meter: m}
}

type meteredConn struct {
	net.Conn
	meter   *latencyMeter
	written atomic.Pointer[time.Time] // time of the last write; cleared by the next read
}

func (c *meteredConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	now := c.meter.clock.Now()
	c.written.Store(&now)
	return n, err
}

func (c *meteredConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		if at := c.written.Swap(nil); at != nil {
			c.meter.wait.Store(int64(c.meter.clock.Now().Sub(*at)))
		}
	}
	return n, err
}
