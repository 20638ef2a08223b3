package admin

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	stdlog "log"
	"net"
	"net/http"
	"net/http/pprof"
	"net/url"
	"strings"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"kagami/internal/network"
	"kagami/messages"
)

// ErrNotLoopback is returned by Start if Config.LoopbackOnly is set and Config.Listen resolves to
// a non-loopback address.
var ErrNotLoopback = errors.New("not a loopback address")

// Queries supplies the node state that the server exposes.
type Queries interface {
	// Live returns nil while the node is running.
	Live(ctx context.Context) error
	// Ready returns nil when the node can serve clients, whatever the state of its mirrors.
	Ready(ctx context.Context) error
	// MirrorHealth returns nil when every mirror in the cluster is keeping up with its source.
	MirrorHealth(ctx context.Context) error
	// Query runs the query "partitions", "mirrors", "actors", "nodes", "journal", "groups" or
	// "console/VIEW", filtered by the URL parameters in args. The result is encoded as JSON. An
	// unknown name returns an error that wraps messages.ErrInvalidRequest.
	Query(ctx context.Context, what string, args url.Values) (any, error)
}

// Config configures a Server.
type Config struct {
	// Listen is the host:port to bind. Port 0 picks a free port.
	Listen string
	// LoopbackOnly makes Start fail unless the bound address is a loopback address. The check
	// happens after binding, because even "localhost" can resolve to an external address.
	LoopbackOnly bool
	// QueryTimeout bounds one query. Zero means 10 s.
	QueryTimeout time.Duration
	// HeaderTimeout bounds the TLS handshake and, separately, reading the request headers. Zero
	// means 10 s.
	HeaderTimeout time.Duration
	// Pprof enables /debug/pprof.
	Pprof bool
	// TLS enables HTTPS if it is not nil.
	TLS *tls.Config
	// ClientCertificate requires a verified client certificate for all paths except /healthz and
	// /readyz. To keep those two reachable, TLS.ClientAuth must be tls.VerifyClientCertIfGiven.
	ClientCertificate bool
	// User and Password enable basic authentication for all paths except /healthz and /readyz. An
	// empty User disables it.
	User, Password string
	// Hosts lists this server's DNS names, which a server with neither TLS nor a password accepts in
	// the Host header besides localhost and IP addresses.
	Hosts []string
	// Metrics, if not nil, serves /metrics.
	Metrics http.Handler
	// Docs, if not nil, serves the paths below /docs/.
	Docs http.Handler
	// Level, if not nil, can be read and changed at /loglevel.
	Level *zap.AtomicLevel
}

// Server is a running admin HTTP server.
type Server struct {
	http  *http.Server
	conns *connections
	ln    net.Listener
	done  chan struct{}
	log   *zap.Logger
}

// Start binds the listener and serves in the background. The caller must call Close.
func Start(ctx context.Context, cfg Config, q Queries, log *zap.Logger) (*Server, error) {
	cfg.QueryTimeout = cmp.Or(cfg.QueryTimeout, 10*time.Second)
	cfg.HeaderTimeout = cmp.Or(cfg.HeaderTimeout, 10*time.Second)
	ln, err := network.Listen(ctx, "tcp", cfg.Listen)
	if err != nil {
		return nil, fmt.Errorf("listen for admin requests on %s: %w", cfg.Listen, err)
	}
	if at, ok := ln.Addr().(*net.TCPAddr); cfg.LoopbackOnly && (!ok || !at.IP.IsLoopback()) {
		return nil, errors.Join(fmt.Errorf("listen for admin requests on %s: %w: it resolves to %s",
			cfg.Listen, ErrNotLoopback, ln.Addr()), ln.Close())
	}
	s := &Server{ln: ln, conns: newConnections(), done: make(chan struct{}), log: log}
	s.http = &http.Server{
		Handler: http.MaxBytesHandler(withBrowserHeaders(refuseOtherSites(cfg,
			authenticate(cfg, s.routes(cfg, q)))), bodyBytes),
		ReadHeaderTimeout: cfg.HeaderTimeout,
		ReadTimeout:       readTimeout,
		WriteTimeout:      writeTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    headerBytes,
		ConnState:         s.conns.track,
		ErrorLog:          stdlog.New(newErrorLog(log), "", 0),
	}
	if cfg.TLS != nil {
		ln = tls.NewListener(ln, cfg.TLS)
	}
	go func() {
		defer close(s.done)
		if err := s.http.Serve(ln); err != nil && !errors.Is(err, http.ErrServerClosed) {
			log.Error("admin server stopped unexpectedly", zap.Error(err))
		}
	}()
	return s, nil
}

// Addr is the address that the server listens on.
func (s *Server) Addr() string { return s.ln.Addr().String() }

// Close stops the server and waits for requests in flight until ctx is done. It may be called
// twice.
func (s *Server) Close(ctx context.Context) error {
	s.http.SetKeepAlivesEnabled(false)
	s.conns.closeSilent()
	err := s.http.Shutdown(ctx)
	if err != nil {
		err = errors.Join(err, s.http.Close())
	}
	<-s.done
	return err
}

func (s *Server) routes(cfg Config, q Queries) *http.ServeMux {
	mux := http.NewServeMux()
	check := func(f func(context.Context) error) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			ctx, cancel := context.WithTimeout(r.Context(), cfg.QueryTimeout)
			defer cancel()
			if err := f(ctx); err != nil {
				http.Error(w, err.Error(), http.StatusServiceUnavailable)
				return
			}
			s.write(w, []byte("ok\n"))
		}
	}
	mux.HandleFunc("GET /healthz", check(q.Live))
	mux.HandleFunc("GET /readyz", check(q.Ready))
	mux.Handle("GET /healthz/mirrors", limitConcurrency(cfg.QueryTimeout, check(q.MirrorHealth)))
	mux.Handle("GET /api/{what...}", limitConcurrency(cfg.QueryTimeout, func(w http.ResponseWriter, r *http.Request) {
		timeout := cfg.QueryTimeout
		if strings.HasPrefix(r.PathValue("what"), "console/") {
			timeout = consoleTimeout
		}
		ctx, cancel := context.WithTimeout(r.Context(), timeout)
		defer cancel()
		result, err := q.Query(ctx, r.PathValue("what"), r.URL.Query())
		if err != nil {
			http.Error(w, err.Error(), httpStatusOf(err))
			return
		}
		b, err := json.Marshal(result)
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		s.write(w, append(b, '\n'))
	}))
	mux.HandleFunc("GET /{$}", serveConsole)
	mux.HandleFunc("GET /console/{file}", serveConsole)
	if cfg.Docs != nil {
		mux.Handle("GET /docs/", limitConcurrency(cfg.QueryTimeout, cfg.Docs.ServeHTTP))
	}
	if cfg.Metrics != nil {
		mux.Handle("GET /metrics", limitConcurrency(cfg.QueryTimeout, cfg.Metrics.ServeHTTP))
	}
	if cfg.Level != nil {
		mux.Handle("/loglevel", cfg.Level)
	}
	if cfg.Pprof {
		mux.HandleFunc("/debug/pprof/", pprof.Index)
		mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
		mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
		mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	}
	return mux
}

func httpStatusOf(err error) int {
	switch {
	case errors.Is(err, messages.ErrInvalidRequest):
		return http.StatusBadRequest
	case errors.Is(err, messages.ErrUnknownMirror), errors.Is(err, messages.ErrUnknownTopicOrPartition):
		return http.StatusNotFound
	case errors.Is(err, messages.ErrTimedOut), errors.Is(err, context.DeadlineExceeded):
		return http.StatusGatewayTimeout
	default:
		return http.StatusInternalServerError
	}
}

func (s *Server) write(w http.ResponseWriter, b []byte) {
	if _, err := w.Write(b); err != nil && s.log.Core().Enabled(zapcore.DebugLevel) {
		s.log.Debug("could not write admin response", zap.Error(err))
	}
}
