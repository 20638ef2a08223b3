// Package bus connects the nodes of a cluster over NATS. [Server] is the embedded NATS server,
// or the connection settings of an external one. [Bus] provides request-reply messaging on it,
// and [Method] is actor RPC, the typed calls that most components use. subjects.go lists the few
// other kinds of requests.
package bus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/internal/clock"
	"kagami/messages"
)

// Config configures a Bus. ClusterID, Node and Logger are required.
type Config struct {
	ClusterID string
	Node      messages.NodeID
	// Server is the server to connect to. The caller closes it after closing the bus. If Server is
	// nil, the bus runs a private single-node server.
	Server *Server
	// MessageBytesMax limits the size of requests and responses. The default fits the largest
	// journal message.
	MessageBytesMax int
	// RequestTimeout applies to requests whose context has no deadline. Default 5 s.
	RequestTimeout time.Duration
	// DrainTimeout is how long Close waits before it cancels running handlers. Default 5 s.
	DrainTimeout time.Duration
	// HandlersMax limits the concurrent handlers per subject. Further requests are queued. Default
	// 64.
	HandlersMax int
	Clock       clock.Clock // default clock.Wall
	Logger      *zap.Logger
}

func (c Config) withDefaults() Config {
	c.MessageBytesMax = cmp.Or(c.MessageBytesMax, batchBytesMax+busHeadroom)
	c.RequestTimeout = cmp.Or(c.RequestTimeout, 5*time.Second)
	c.DrainTimeout = cmp.Or(c.DrainTimeout, 5*time.Second)
	c.HandlersMax = cmp.Or(c.HandlersMax, 64)
	if c.Clock == nil {
		c.Clock = clock.Wall{}
	}
	return c
}

// Handler serves one request and may keep the payload. ctx is cancelled at the requester's
// deadline or when the bus closes.
type Handler func(ctx context.Context, payload []byte) []byte

const (
	headerTimeout = "Kagami-Timeout-Ms" // in requests: how long the requester will wait
	headerError   = "Kagami-Error"      // in responses: the body is an error, encoded by EncodeError
)

// Bus provides request-reply messaging between nodes over NATS. It also reaches the local node, so
// a single-node cluster needs no special handling. It is safe for concurrent use.
type Bus struct {
	Subjects
	opts  Config
	log   *zap.Logger
	owned *Server // the server that Open started and Close stops; nil if the caller supplied one
	conn  *nats.Conn

	// newHandlerContext creates the context of one handler. cancelHandlers cancels all those
	// contexts.
	newHandlerContext func(timeout time.Duration) (context.Context, context.CancelFunc)
	cancelHandlers    context.CancelCauseFunc

	// Time of the last failed ping of the NATS server, in Unix nanoseconds; 0 after a successful ping.
	unresponsiveSince atomic.Int64

	routes sync.Map // the Route of each method that this node serves, by name
	calls  sync.Map // the target node of each call in flight, by its *context.CancelCauseFunc

	mu     sync.Mutex
	served map[*service]struct{}
	closed bool
}

// Open connects to the NATS server in o.Server, or starts a private one if that is nil. The bus
// runs until Close, even if ctx is cancelled.
func Open(ctx context.Context, o Config) (*Bus, error) {
	o = o.withDefaults()
	log := o.Logger.Named("bus")
	srv := o.Server
	owned := (*Server)(nil)
	if srv == nil {
		var err error
		owned, err = OpenServer(ctx, ServerOptions{
			Node:            o.Node,
			MessageBytesMax: o.MessageBytesMax,
			Clock:           o.Clock,
			Logger:          log,
		})
		if err != nil {
			return nil, err
		}
		srv = owned
	}
	conn, err := srv.Connect(fmt.Sprintf("node-%d", o.Node), log)
	if err != nil {
		if owned != nil {
			owned.Close()
		}
		return nil, err
	}
	work, endWork := context.WithCancelCause(context.WithoutCancel(ctx))
	return &Bus{
		Subjects: NewSubjects(o.ClusterID), opts: o, log: log, owned: owned, conn: conn,
		newHandlerContext: func(timeout time.Duration) (context.Context, context.CancelFunc) {
			return context.WithTimeoutCause(work, timeout, messages.ErrTimedOut)
		},
		cancelHandlers: endWork,
		served:         make(map[*service]struct{}),
	}, nil
}

// Request sends payload to the handler of subject and waits for the response. It fails immediately
// with ErrNoResponders if there is no handler. Other errors are messages.ErrTimedOut,
// messages.ErrTooLarge for an oversized request or response, ErrHandler after a panic,
// cluster.ErrClosed, and the cause of ctx.
func (b *Bus) Request(ctx context.Context, subject string, payload []byte) ([]byte, error) {
	if len(payload) > b.opts.MessageBytesMax {
		return nil, fmt.Errorf("request %s: %w: %d bytes, limit %d",
			subject, messages.ErrTooLarge, len(payload), b.opts.MessageBytesMax)
	}
	if err := ctx.Err(); err != nil {
		return nil, fmt.Errorf("request %s: %w", subject, requestError(ctx, err))
	}
	timeout := b.opts.RequestTimeout
	if d, ok := ctx.Deadline(); ok {
		timeout = d.Sub(b.opts.Clock.Now())
	} else {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, timeout, messages.ErrTimedOut)
		defer cancel()
	}
	msg := nats.NewMsg(subject)
	msg.Data = payload
	msg.Header.Set(headerTimeout, strconv.FormatInt(max(1, timeout.Milliseconds()), 10))
	reply, err := b.conn.RequestMsgWithContext(ctx, msg)
	if err != nil {
		return nil, fmt.Errorf("request %s: %w", subject, requestError(ctx, err))
	}
	if reply.Header.Get(headerError) != "" {
		return nil, DecodeError(reply.Data)
	}
	return reply.Data, nil
}

// requestError translates errors of the NATS client into this package's errors.
func requestError(ctx context.Context, err error) error {
	switch {
	case errors.Is(err, nats.ErrNoResponders):
		return ErrNoResponders
	case errors.Is(err, nats.ErrMaxPayload):
		return fmt.Errorf("%w: %w", messages.ErrTooLarge, err)
	case errors.Is(err, nats.ErrConnectionClosed), errors.Is(err, nats.ErrConnectionDraining):
		return cluster.ErrClosed
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, nats.ErrTimeout):
		return messages.ErrTimedOut
	case ctx.Err() != nil:
		return context.Cause(ctx)
	default:
		return err
	}
}

// Close stops serving, waits for running handlers and disconnects. If Open started the NATS server,
// Close stops it too. Close is idempotent and must not be called from a handler.
func (b *Bus) Close() error {
	b.mu.Lock()
	if b.closed {
		b.mu.Unlock()
		return nil
	}
	b.closed = true
	running := slices.Collect(maps.Keys(b.served))
	b.mu.Unlock()
	stopTimer := b.opts.Clock.AfterFunc(b.opts.DrainTimeout, func() { b.cancelHandlers(cluster.ErrClosed) })
	b.stop(running...)
	stopTimer()
	b.cancelHandlers(cluster.ErrClosed)
	var err error
	if b.ServerResponds() {
		err = b.conn.Flush()
	}
	b.conn.Close()
	if b.owned != nil {
		b.owned.Close()
	}
	if err != nil {
		return fmt.Errorf("flush bus: %w", err)
	}
	return nil
}

// Node returns the ID of the local node.
func (b *Bus) Node() messages.NodeID { return b.opts.Node }

// Conn returns the underlying connection, for broadcasts that expect no response.
func (b *Bus) Conn() *nats.Conn { return b.conn }
