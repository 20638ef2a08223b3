package broker

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"kagami/broker/quota"
	"kagami/broker/share"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/network"
)

// Server is a node's Kafka protocol server. Call New, Listen, Serve and Close, in that order.
type Server struct {
	cfg          Config
	deps         Deps
	noAuthorizer bool
	guest        *guest // nil unless NewGuest created the server
	clock        clock.Clock
	log          *zap.Logger

	byKey    map[int16]*api
	sessions *sessionCache
	shares   *share.Manager
	quotas   *quota.Limiter
	pids     producerIDs
	traffic  traffic
	connLog  *sampledLogger // logs rejected and failed connections

	// Memory limits that connections share; see memory_budget.go.
	shared, failover, preAuth *budgets
	decompression             decompression
	copyBuffers               sync.Pool // buffers for sending records when sendfile is unavailable

	started  int64         // when the server was created, in Unix milliseconds
	stopping chan struct{} // closed when Close begins
	connSeq  atomic.Int64
	wg       sync.WaitGroup // tracks the goroutines that accept and serve connections

	mu              sync.Mutex
	listeners       []*listener
	conns           map[*conn]struct{}
	perIP           map[string]int
	unauthenticated *list.List // *conn values that have yet to authenticate, oldest first
	throttled       int        // connections over their IP's rate quota that are waiting to be closed
	closed          bool
}

// listener is a configured Listener together with its open socket.
type listener struct {
	Listener
	socket net.Listener
	auth   authMetrics
}

// New validates cfg and deps and returns a server that is not yet listening.
func New(cfg Config, deps Deps, clk clock.Clock, log *zap.Logger) (*Server, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("check broker config: %w", err)
	}
	unguarded := deps.Authorizer == nil
	if unguarded {
		deps.Authorizer = AllowAll{}
	}
	isIncomplete := deps.Partitions == nil || deps.Images == nil || deps.Controller == nil || deps.Mirrors == nil ||
		deps.Planner == nil || deps.Targets == nil || deps.History == nil || deps.Quarantine == nil ||
		deps.Bus == nil || deps.Groups == nil || deps.Shares == nil
	if isIncomplete {
		return nil, fmt.Errorf("build broker: %w", errMissingDependency)
	}
	s := newServer(cfg, deps, clk, log)
	s.noAuthorizer = unguarded
	s.shares = share.NewManager(deps.Shares, clk,
		config.BrokerValues(nil, cfg.StaticConfigs).Int(config.ShareMaxSessions))
	for _, a := range cfg.servedAPIs() {
		s.byKey[a.key] = &a
	}
	return s, nil
}

func newServer(cfg Config, deps Deps, clk clock.Clock, log *zap.Logger) *Server {
	cfg = cfg.withDefaults()
	return &Server{
		cfg:           cfg,
		deps:          deps,
		clock:         clk,
		log:           log.Named("broker"),
		byKey:         map[int16]*api{},
		sessions:      newSessionCache(cfg.FetchSessionsMax, cfg.FetchSessionMinAge, clk),
		quotas:        quota.NewLimiter(cfg.QuotaWindow),
		connLog:       newSampledLogger(log.Named("broker")),
		decompression: newDecompression(),

		shared:   newBudgets("", int64(cfg.RequestBytesQueued), int64(cfg.ResponseBytesQueued), clk),
		failover: newBudgets(" of a failover", failoverBytesMax, failoverBytesMax, clk),
		preAuth:  newBudgets(" before authentication", preAuthBytesMax, preAuthBytesMax, clk),

		started:         clk.Now().UnixMilli(),
		stopping:        make(chan struct{}),
		conns:           map[*conn]struct{}{},
		perIP:           map[string]int{},
		unauthenticated: list.New(),
	}
}

// Listen binds all listeners. If one fails, it closes the others.
func (s *Server) Listen(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return ErrServerClosed
	}
	for _, l := range s.cfg.Listeners {
		socket := l.Socket
		if socket == nil {
			var err error
			if socket, err = network.Listen(ctx, "tcp", l.Address); err != nil {
				for _, bound := range s.listeners {
					_ = bound.socket.Close()
				}
				s.listeners = nil
				return fmt.Errorf("listen on %s for %s: %w", l.Address, l.Name, err)
			}
		}
		s.listeners = append(s.listeners, &listener{
			Listener: l,
			socket:   socket,
			auth:     authMetrics{log: newSampledLogger(s.log)},
		})
	}
	return nil
}

// Addr returns the bound address of the named listener, or nil if there is none.
func (s *Server) Addr(name string) net.Addr {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.listeners {
		if l.Name == name {
			return l.socket.Addr()
		}
	}
	return nil
}

// Serve accepts connections until Close is called, and then returns nil. Cancelling ctx aborts all
// requests. Call it once, after Listen.
func (s *Server) Serve(ctx context.Context) error {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return ErrServerClosed
	}
	listeners := s.listeners
	if len(listeners) == 0 {
		s.mu.Unlock()
		return ErrNoListener
	}
	errs := make(chan error, len(listeners))
	for _, l := range listeners {
		s.wg.Go(func() { errs <- s.acceptLoop(ctx, l) })
	}
	s.mu.Unlock()
	var all error
	for range listeners {
		all = errors.Join(all, <-errs)
	}
	return all
}

func (s *Server) acceptLoop(ctx context.Context, l *listener) error {
	s.log.Info("listening for Kafka clients", zap.String("listener", l.Name), zap.Stringer("address", l.socket.Addr()))
	for {
		nc, err := l.socket.Accept()
		if err == nil {
			s.admitConnection(ctx, l, nc)
			continue
		}
		select {
		case <-s.stopping:
			return nil
		default:
		}
		if errors.Is(err, net.ErrClosed) {
			return fmt.Errorf("accept on %s: %w", l.Name, err)
		}
		// Errors such as running out of file descriptors are temporary, so keep accepting.
		s.log.Warn("cannot accept connection; retrying", zap.String("listener", l.Name), zap.Error(err))
		if err := s.clock.Sleep(ctx, acceptPause); err != nil {
			return fmt.Errorf("accept on %s: %w", l.Name, err)
		}
	}
}

// admitConnection starts serving a connection, or closes it if a limit is reached.
func (s *Server) admitConnection(ctx context.Context, l *listener, nc net.Conn) {
	host, _, err := net.SplitHostPort(nc.RemoteAddr().String())
	if err != nil {
		host = nc.RemoteAddr().String()
	}
	if s.throttleConnection(nc, host) {
		return
	}
	s.mu.Lock()
	var reason string
	switch {
	case s.closed:
		reason = "server is closing"
	case len(s.conns) >= s.cfg.ConnectionsMax && !s.evictUnauthenticatedLocked():
		reason = "too many connections"
	case s.cfg.ConnectionsPerIPMax > 0 && s.perIP[host] >= s.cfg.ConnectionsPerIPMax:
		reason = "too many connections from this address"
	}
	if reason != "" {
		s.mu.Unlock()
		s.connLog.warn("rejected a new client connection", zap.String("client", host), zap.String("reason", reason))
		_ = nc.Close()
		return
	}
	c := newConn(s, l, nc, host, s.connSeq.Add(1))
	s.conns[c] = struct{}{}
	s.perIP[host]++
	if l.TLS != nil || l.SASL != nil {
		c.evictionEntry = s.unauthenticated.PushBack(c)
	}
	s.wg.Go(func() {
		c.run(ctx)
		s.removeConn(c)
	})
	s.mu.Unlock()
}

// evictUnauthenticatedLocked closes the oldest unauthenticated connection and reports whether there
// was one. Eviction keeps unauthenticated clients from using up the connection limit.
func (s *Server) evictUnauthenticatedLocked() bool {
	oldest := s.unauthenticated.Front()
	if oldest == nil {
		return false
	}
	c := oldest.Value.(*conn)
	s.exemptFromEvictionLocked(c)
	s.connLog.warn("connection limit reached; closing the oldest unauthenticated connection", c.clientLogField())
	c.evict()
	return true
}

// exemptFromEviction removes c from the list of unauthenticated connections.
func (s *Server) exemptFromEviction(c *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.exemptFromEvictionLocked(c)
}

func (s *Server) exemptFromEvictionLocked(c *conn) {
	if c.evictionEntry != nil {
		s.unauthenticated.Remove(c.evictionEntry)
		c.evictionEntry = nil
	}
}

func (s *Server) removeConn(c *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.exemptFromEvictionLocked(c)
	delete(s.conns, c)
	s.perIP[c.host]--
	if s.perIP[c.host] <= 0 {
		delete(s.perIP, c.host)
	}
}

// Connections is the number of open connections.
func (s *Server) Connections() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.conns)
}

// Close stops accepting connections, ends long polls and waits for requests in flight. If ctx ends
// first, it aborts the remaining connections and returns the cause. It is idempotent.
func (s *Server) Close(ctx context.Context) error {
	s.mu.Lock()
	if !s.closed {
		s.closed = true
		close(s.stopping)
		for _, l := range s.listeners {
			_ = l.socket.Close()
		}
	}
	for c := range s.conns {
		c.stopReading()
	}
	s.mu.Unlock()

	done := make(chan struct{})
	go func() {
		s.wg.Wait()
		close(done)
	}()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
	}
	s.mu.Lock()
	for c := range s.conns {
		s.wg.Go(c.abort) // as in ResetConnections
	}
	s.mu.Unlock()
	<-done
	return fmt.Errorf("close broker: %w", context.Cause(ctx))
}
