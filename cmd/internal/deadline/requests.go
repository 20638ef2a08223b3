package deadline

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/wire"
)

// greetingTimeout limits the wait for the first response on a connection. That response, to
// ApiVersions, takes no work. A server that accepts connections but hangs is therefore given up
// early, which leaves time to try the other servers. The client keeps returning to it, so for the
// next suspectFor it gets only suspectTimeout.
const (
	greetingTimeout = 5 * time.Second
	suspectTimeout  = 500 * time.Millisecond
	suspectFor      = time.Minute
)

// ClientOptions returns the options that tie a kgo client to the Run call that ctx comes from. The
// client connects with dial, starting from the bootstrap addresses.
func ClientOptions(
	ctx context.Context, bootstrap []string, dial func(ctx context.Context, network, address string) (net.Conn, error),
) []kgo.Opt {
	r := requestsOf(ctx)
	return []kgo.Opt{kgo.WithHooks(r), kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
		attempt := request{address, "a connection attempt"}
		greeting := request{address, kmsg.ApiVersions.Name()}
		timeout := greetingTimeout
		if silent := max(r.age(attempt), r.age(greeting)); silent >= greetingTimeout/2 && silent < suspectFor {
			timeout = suspectTimeout
		}
		alone := slices.Equal(bootstrap, []string{address}) // without an alternative, waiting is best
		if !alone {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, timeout) // a TLS handshake hangs too
			defer cancel()
		}
		r.begin(attempt)
		conn, err := dial(ctx, network, address)
		r.end(attempt, err)
		switch {
		case alone:
			return conn, err
		case errors.Is(err, context.DeadlineExceeded):
			// kgo would take a context's error for the end of the request, and try no other server.
			return nil, &net.OpError{
				Op:  "dial",
				Net: network,
				Err: fmt.Errorf("%s: %w", address, os.ErrDeadlineExceeded),
			}
		case err != nil:
			return nil, err
		}
		return &greetedConn{Conn: conn, greetBy: time.Now().Add(timeout)}, nil
	})}
}

// greetedConn is a connection whose reads time out at greetBy until it has received something.
type greetedConn struct {
	net.Conn
	greetBy time.Time
	greeted atomic.Bool
}

func (c *greetedConn) SetReadDeadline(t time.Time) error {
	if !c.greeted.Load() && t.After(c.greetBy) {
		t = c.greetBy
	}
	return c.Conn.SetReadDeadline(t)
}

func (c *greetedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.greeted.Store(true)
	}
	return n, err
}

// request identifies the requests of one kind to one server.
type request struct{ address, name string }

// requests tracks the requests of a command that have had no response.
type requests struct {
	mu    sync.Mutex
	since map[request]time.Time
}

// requestsOf returns the requests of the Run call that ctx comes from, or else an empty set.
func requestsOf(ctx context.Context) *requests {
	if l, ok := ctx.Value(contextKey{}).(*limit); ok {
		return l.requests
	}
	return &requests{since: map[request]time.Time{}}
}

func (r *requests) begin(req request) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, retried := r.since[req]; !retried {
		r.since[req] = time.Now()
	}
}

// age returns how long a request has been without a response, or 0.
func (r *requests) age(req request) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if since, ok := r.since[req]; ok {
		return time.Since(since)
	}
	return 0
}

// end forgets a request, unless the client has only stopped waiting for it.
func (r *requests) end(req request, err error) {
	if errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, context.DeadlineExceeded) ||
		errors.Is(err, context.Canceled) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.since, req)
}

func requestTo(broker kgo.BrokerMetadata, key int16) request {
	return request{
		net.JoinHostPort(broker.Host, strconv.Itoa(int(broker.Port))), cmp.Or(wire.KeyName(key), kmsg.NameForKey(key)),
	}
}

// OnBrokerWrite implements kgo.HookBrokerWrite.
func (r *requests) OnBrokerWrite(broker kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, err error) {
	if err == nil {
		r.begin(requestTo(broker, key))
	}
}

// OnBrokerRead implements kgo.HookBrokerRead.
func (r *requests) OnBrokerRead(broker kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, err error) {
	r.end(requestTo(broker, key), err)
}

// describe names the requests that are at least the given age, as the end of a sentence about a
// timeout. It returns "" if there are none.
func (r *requests) describe(age time.Duration) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	var silent []string
	for req, since := range r.since {
		if time.Since(since) >= age {
			silent = append(silent, fmt.Sprintf("%s has not responded to %s", req.address, req.name))
		}
	}
	if silent == nil {
		return ""
	}
	slices.Sort(silent)
	return " (" + strings.Join(silent, ", ") + ")"
}
