package bus

import (
	"cmp"
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/bus/guard"
	"kagami/internal/clock"
	"kagami/messages"
)

const (
	// natsReadyWait bounds the startup of the embedded server, including JetStream's recovery.
	natsReadyWait = 10 * time.Second
	natsReadyPoll = 5 * time.Millisecond
	// natsNoPort is a deliberately invalid client port. The server logs an error for it and then
	// listens only for other servers. The DontListen option cannot be used, because it disables
	// both listeners.
	natsNoPort = 1 << 16
	// natsPendingMin is the minimum number of bytes that the server buffers for a client before it
	// disconnects the client as a slow consumer. It fits 16 responses to a node that is catching up
	// with a journal stream.
	natsPendingMin = 64 << 20
	// natsStoreMax effectively disables JetStream's default quota of 75% of the free disk. Each
	// stream has a size limit instead.
	natsStoreMax = 1 << 50
	// natsMemoryMax is small because all streams are stored in files.
	natsMemoryMax = 64 << 20
)

// ServerName returns the name by which JetStream identifies a node's server.
func ServerName(node messages.NodeID) string { return fmt.Sprintf("kagami-%d", node) }

// NodeOfServer is the inverse of ServerName. It returns false for other names.
func NodeOfServer(name string) (messages.NodeID, bool) {
	digits, ok := strings.CutPrefix(name, "kagami-")
	id, err := strconv.ParseInt(digits, 10, 32)
	return messages.NodeID(id), ok && err == nil
}

// ServerOptions configures a Server. Node and Logger are required.
type ServerOptions struct {
	Node messages.NodeID
	// Cluster is nil for a single-node cluster.
	Cluster *ClusterOptions
	// Guard, if set, records what JetStream has stored. The caller has it repair JetStream's files
	// before opening the server, and closes it after closing the server.
	Guard *guard.Guard
	// MessageBytesMax limits a message's payload. The default of 20 MiB fits a 16 MiB record.
	MessageBytesMax int
	// OnNodeIDTaken is called, possibly repeatedly, when a server with this node's ID tries to
	// connect. The error wraps cluster.ErrNodeIDTaken. The callback must not block.
	OnNodeIDTaken func(error)
	Clock         clock.Clock // default clock.Wall
	Logger        *zap.Logger
}

func (o ServerOptions) withDefaults() ServerOptions {
	o.MessageBytesMax = cmp.Or(o.MessageBytesMax, batchBytesMax)
	if o.Clock == nil {
		o.Clock = clock.Wall{}
	}
	return o
}

// Server is the embedded NATS server, which accepts only in-process clients. In a multi-node
// cluster it also connects to the other nodes' servers and runs JetStream. If
// ClusterOptions.External is set, there is no embedded server, and Server only opens client
// connections to the external cluster.
type Server struct {
	opts         ServerOptions
	nats         guard.Server  // see natsServer; nil with an external cluster
	external     []nats.Option // connection options for the external cluster
	system       nats.Option   // authenticates to the NATS system account; nil on a single node
	stoppedSince time.Time     // when JetStream was first seen stopped
	writeFailed  atomic.Bool   // JetStream has given up a store or a Raft group after an error
}

// natsServer returns the embedded server, which s must have. No field or method of [Server] names its type, because
// every package that uses a [Bus] would then compile the generic types of nats-server again.
func natsServer(s *Server) *server.Server { return s.nats.(*server.Server) }

// OpenServer starts the server without waiting for other nodes.
func OpenServer(ctx context.Context, o ServerOptions) (*Server, error) {
	s, err := openServer(ctx, o.withDefaults())
	if err == nil && o.Guard != nil {
		o.Guard.Start(ctx, s.nats)
	}
	return s, err
}

func openServer(ctx context.Context, o ServerOptions) (*Server, error) {
	if o.Cluster != nil && o.Cluster.External != nil {
		return openExternal(ctx, o)
	}
	options, err := natsOptions(o)
	if err != nil {
		return nil, err
	}
	var system nats.Option
	if o.Cluster != nil {
		if system, err = configureSystemUsers(options); err != nil {
			return nil, err
		}
		setRejoinDelay()
	}
	s, err := newServer(o, options)
	if err != nil {
		return nil, err
	}
	s.system = system
	return s.start(ctx)
}

func newServer(o ServerOptions, options *server.Options) (*Server, error) {
	if o.Cluster != nil {
		if err := SetElectionTimeout(o.Cluster.ElectionTimeout); err != nil {
			return nil, fmt.Errorf("check options of cluster: %w", err)
		}
	}
	srv, err := server.NewServer(options)
	if err != nil {
		return nil, fmt.Errorf("create embedded NATS server: %w", err)
	}
	return &Server{opts: o, nats: srv}, nil
}

// start starts the embedded server, and returns s once it is ready.
func (s *Server) start(ctx context.Context) (*Server, error) {
	o := s.opts
	logger := natsLogger{
		log:           o.Logger.Named("nats"),
		onNodeIDTaken: o.OnNodeIDTaken,
		node:          o.Node,
		fatal:         make(chan string, 1),
		writeFailed:   &s.writeFailed,
	}
	natsServer(s).SetLoggerV2(logger, false, false, false)
	natsServer(s).Start()
	if err := s.waitReady(ctx, logger.fatal); err != nil {
		s.Close()
		return nil, fmt.Errorf("start embedded NATS server: %w", err)
	}
	return s, nil
}

// A route (a connection between two NATS servers) is replaced after routePingsOut unanswered pings.
// A quick replacement matters because TCP backoff keeps a connection silent long after packet loss
// has ended. With the NATS defaults, the peer would stay cut off for 90 seconds, and the journal
// would lose its quorum if another node failed in that time.
const (
	routePingMin  = time.Second
	routePingsOut = 2
)

func natsOptions(o ServerOptions) (*server.Options, error) {
	payload := o.MessageBytesMax + natsHeadroom
	options := &server.Options{
		ServerName: ServerName(o.Node),
		DontListen: true,
		NoSigs:     true,
		NoLog:      true, // start installs our logger
		MaxPayload: int32(payload),
		MaxPending: max(int64(payload)*8, natsPendingMin),
	}
	if o.Cluster == nil {
		return options, nil
	}
	c := o.Cluster.WithDefaults()
	if err := c.Validate(o.Node); err != nil {
		return nil, fmt.Errorf("check options of cluster: %w", err)
	}
	tlsConfig, err := c.routeTLSConfig(o.Logger)
	if err != nil {
		return nil, err
	}
	host, port, err := parseHostPort(c.Listen)
	if err != nil {
		return nil, err
	}
	options.DontListen = false
	options.Host = "127.0.0.1"
	options.Port = natsNoPort
	options.Cluster = server.ClusterOpts{
		Name: c.Name, Host: host, Port: port, Advertise: c.Advertise,
		Username: c.User, Password: c.Password, TLSConfig: tlsConfig, TLSTimeout: 5, AuthTimeout: 5,
		PingInterval: max(c.DeadAfter, routePingMin), MaxPingsOut: routePingsOut,
	}
	if c.AlternatePassword != "" {
		options.CustomRouterAuthentication = routeLogin{c.User, [2]string{c.Password, c.AlternatePassword}}
	}
	if port == 0 {
		options.Cluster.Port = server.RANDOM_PORT
	}
	options.Routes = c.routes(o.Node)
	options.Tags = []string{ServerName(o.Node)}
	options.JetStream = true
	options.DisableJetStreamBanner = true
	options.StoreDir = c.StoreDir
	options.JetStreamMaxStore = natsStoreMax
	options.JetStreamMaxMemory = natsMemoryMax
	options.SyncInterval = c.SyncInterval
	options.SyncAlways = c.SyncInterval == 0
	return options, nil
}

// routeLogin admits the routes of a user with either of two passwords. The NATS server itself knows only one.
type routeLogin struct {
	user      string
	passwords [2]string
}

// Check implements server.Authentication.
func (l routeLogin) Check(c server.ClientAuthentication) bool {
	given := c.GetOpts()
	matches := 0
	for _, password := range l.passwords {
		matches += subtle.ConstantTimeCompare([]byte(given.Password), []byte(password))
	}
	return given.Username == l.user && matches > 0
}

func parseHostPort(address string) (host string, port int, err error) {
	host, text, err := net.SplitHostPort(address)
	if err == nil {
		port, err = strconv.Atoi(text)
	}
	if err != nil {
		return "", 0, fmt.Errorf("read address %q: %w", address, err)
	}
	return host, port, nil
}

func (s *Server) waitReady(ctx context.Context, fatal <-chan string) error {
	if s.opts.Cluster == nil {
		if !natsServer(s).ReadyForConnections(natsReadyWait) {
			return errors.New("not ready in time")
		}
		return nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, natsReadyWait, messages.ErrTimedOut)
	defer cancel()
	for {
		select {
		case text := <-fatal:
			return errors.New(text)
		default:
		}
		if at := natsServer(s).ClusterAddr(); at != nil {
			if o := s.opts.Cluster; !o.mayListen(at.IP) {
				return fmt.Errorf("%w: %s is %s, which isn't a loopback address, and there is no TLS: "+
					"set cluster.tls.*, or cluster.allow.clear=true", cluster.ErrBadOption, o.Listen, at)
			}
			return nil
		}
		if err := s.opts.Clock.Sleep(ctx, natsReadyPoll); err != nil {
			return fmt.Errorf("wait for the inter-node listener: %w", err)
		}
	}
}

// Node returns the ID of the local node.
func (s *Server) Node() messages.NodeID { return s.opts.Node }

// Clustered reports whether this node is configured as part of a multi-node cluster.
func (s *Server) Clustered() bool { return s.opts.Cluster != nil }

// Connected returns the sorted IDs of the nodes whose NATS servers are connected to this one. It
// returns nil with external NATS.
func (s *Server) Connected() []messages.NodeID {
	if !s.Embedded() {
		return nil
	}
	routes, err := natsServer(s).Routez(nil)
	if err != nil {
		return nil
	}
	var ids []messages.NodeID
	for _, r := range routes.Routes {
		if id, ok := NodeOfServer(r.RemoteName); ok {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// Embedded reports whether the server runs in this process instead of an external cluster.
func (s *Server) Embedded() bool { return s.nats != nil }

// Connect opens a client connection to the embedded server or the external cluster. It reconnects
// automatically.
func (s *Server) Connect(name string, log *zap.Logger, more ...nats.Option) (*nats.Conn, error) {
	report := func(_ *nats.Conn, sub *nats.Subscription, err error) {
		subject := ""
		if sub != nil {
			subject = sub.Subject
		}
		log.Warn("NATS connection reported an error", zap.String("subject", subject), zap.Error(err))
	}
	options := append([]nats.Option{
		nats.Name(name), nats.MaxReconnects(-1), nats.ReconnectWait(50 * time.Millisecond), nats.ErrorHandler(report),
	}, more...)
	if !s.Embedded() {
		return s.opts.Cluster.External.dialExternal(append(append(options, reconnectOptions(log, report)...),
			s.external...))
	}
	conn, err := nats.Connect("", append(options, nats.InProcessServer(natsServer(s)))...)
	if err != nil {
		return nil, fmt.Errorf("connect to embedded NATS server: %w", err)
	}
	return conn, nil
}

// Close stops the server, which first hands over leadership of its streams. Close all the server's
// clients before calling Close. Close is idempotent.
func (s *Server) Close() {
	if !s.Embedded() {
		return
	}
	natsServer(s).Shutdown()
	natsServer(s).WaitForShutdown()
}

// OpenProbeServer starts a temporary server on the node's address that connects to the peers without
// running JetStream. A node uses it to find out whether it may join their elections. Close it before
// calling OpenServer.
func OpenProbeServer(ctx context.Context, o ServerOptions) (*Server, error) {
	o = o.withDefaults()
	options, err := natsOptions(o)
	if err != nil {
		return nil, err
	}
	options.ServerName += "-probe-" + messages.NewTopicID().String()
	s, err := newServer(o, options)
	if err != nil {
		return nil, err
	}
	// JetStream is turned off only now, so that the server still announces it. A starting peer that sees
	// servers without JetStream shrinks its meta group to the others, and a minority could then elect a leader.
	options.JetStream = false
	return s.start(ctx)
}

// Peers returns the sorted IDs of the other configured nodes of a clustered server.
func (s *Server) Peers() []messages.NodeID { return s.opts.Cluster.peerIDs(s.opts.Node) }
