package admin

import (
	"bytes"
	"container/list"
	"context"
	"net"
	"net/http"
	"sync"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// These limits keep slow clients from tying up the server.
const (
	readTimeout  = 30 * time.Second
	writeTimeout = 5 * time.Minute // long enough to record and send a CPU profile from /debug/pprof
	idleTimeout  = 2 * time.Minute
	headerBytes  = 64 << 10
	bodyBytes    = 64 << 10
	// requestsMax limits the concurrent requests to each endpoint whose response grows with the cluster.
	requestsMax = 16
	// connectionsMax limits all connections. silentMax limits silent connections, which have not
	// sent a request yet. When a limit is exceeded, the oldest silent connection is closed, or
	// else the oldest idle one. Health probes therefore still get through during a connection
	// flood.
	connectionsMax = 1024
	silentMax      = 256
)

// connections tracks which connections can be evicted to make room for new ones.
type connections struct {
	silentMax, max int

	mu     sync.Mutex
	all    map[net.Conn]*list.Element
	silent *list.List // connections without a request so far, oldest first
	idle   *list.List // connections between requests, oldest first
}

func newConnections() *connections {
	return &connections{
		silentMax: silentMax,
		max:       connectionsMax,
		all:       map[net.Conn]*list.Element{},
		silent:    list.New(),
		idle:      list.New(),
	}
}

// track is the http.Server.ConnState callback.
func (c *connections) track(nc net.Conn, state http.ConnState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.all[nc]; e != nil {
		c.silent.Remove(e) // e is in only one of the two lists; removing it from the other does nothing
		c.idle.Remove(e)
	}
	switch state {
	case http.StateNew:
		c.all[nc] = c.silent.PushBack(nc)
	case http.StateIdle:
		c.all[nc] = c.idle.PushBack(nc)
	case http.StateActive:
		c.all[nc] = nil
		if len(c.all) > 2*c.max { // all connections are busy, so none could be evicted
			closeSocket(nc)
		}
	case http.StateClosed, http.StateHijacked:
		delete(c.all, nc)
		return
	}
	for c.silent.Len() > c.silentMax || (len(c.all) > c.max && c.silent.Len() > 1) {
		c.closeOldestLocked(c.silent)
	}
	if len(c.all) > c.max && c.idle.Len() > 0 {
		c.closeOldestLocked(c.idle)
	}
}

// closeOldestLocked closes the oldest connection in a list.
func (c *connections) closeOldestLocked(queue *list.List) {
	e := queue.Front()
	queue.Remove(e)
	nc := e.Value.(net.Conn)
	delete(c.all, nc)
	closeSocket(nc)
}

// closeSocket closes the TCP connection directly, because sending the TLS close_notify alert can block.
func closeSocket(nc net.Conn) {
	if t, ok := nc.(interface{ NetConn() net.Conn }); ok {
		nc = t.NetConn()
	}
	_ = nc.Close()
}

// closeSilent closes the connections that have not sent a request, which would delay Shutdown.
func (c *connections) closeSilent() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.silent.Len() > 0 {
		c.closeOldestLocked(c.silent)
	}
}

// limitConcurrency serves requestsMax requests at a time with h. Another one waits up to timeout.
func limitConcurrency(timeout time.Duration, h http.HandlerFunc) http.Handler {
	slots := make(chan struct{}, requestsMax)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), timeout)
		defer cancel()
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
			h(w, r)
		case <-ctx.Done():
			http.Error(w, "too many concurrent requests; retry later", http.StatusTooManyRequests)
		}
	})
}

// errorLog forwards the connection errors of net/http, mostly failed TLS handshakes, to zap. It is
// rate-limited, because any client can cause an unlimited number of errors.
type errorLog struct{ log *zap.Logger }

const logLinesPerMinute = 20

func newErrorLog(log *zap.Logger) errorLog {
	return errorLog{log.WithOptions(zap.WrapCore(func(core zapcore.Core) zapcore.Core {
		return zapcore.NewSamplerWithOptions(core, time.Minute, logLinesPerMinute, 0)
	}))}
}

// Write logs one line.
func (l errorLog) Write(line []byte) (int, error) {
	text := zap.ByteString("error", bytes.TrimSpace(line))
	// An EOF is probably a TCP health check or a port scan, so it is not logged as a warning.
	if bytes.HasSuffix(bytes.TrimSpace(line), []byte(": EOF")) {
		l.log.Debug("admin connection closed by the client", text)
		return len(line), nil
	}
	l.log.Warn("a connection to the admin HTTP server failed", text)
	return len(line), nil
}
