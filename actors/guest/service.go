package guest

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/bus"
	"kagami/cluster/peer"
	"kagami/cluster/replica"
	"kagami/fetch/kraft"
	"kagami/fsm/plan"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/persistence/metadata"
	"kagami/persistence/quarantine"
)

const (
	// PlanTimeout limits a plan, and a request about many partitions.
	PlanTimeout = 2 * time.Minute
	// CallTimeout limits a request to this cluster's controller or to another node.
	CallTimeout = 15 * time.Second
	// StatusTimeout limits a request whose result is soon out of date.
	StatusTimeout = 3 * time.Second
	// PollInterval is how often the local partitions' offsets are read. The target's brokers can fetch
	// a new record only after the next such read.
	PollInterval = 100 * time.Millisecond
)

// Config holds a Service's interfaces to the rest of the node. All fields but Secrets and Peers are required.
type Config struct {
	Node     messages.NodeID
	Bus      *bus.Bus
	Peers    *peer.Transport // nil in a single-node cluster
	Store    Store
	Replicas *replica.Replicas
	Secrets  *secrets.Ring
	// IsController reports whether this node is the controller and can reach a majority.
	IsController func() bool
	Submit       func(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome
	IsLive       func(messages.NodeID) bool
	// NodeConfigs returns this node's static and dynamic settings.
	NodeConfigs func() map[string]string

	Quarantine *quarantine.Store
	// ReportRemovals tries for a moment to bring the quarantine's notices to the audit.
	ReportRemovals func(context.Context)
	// TempDir holds records fetched from the target until they are quarantined. It must be on the
	// quarantine's file system. The service deletes its contents at startup.
	TempDir string

	Groups Groups
	Shares Shares
	// OldSourceClients returns what has been seen of the topics of a mirror that have left the cluster with an ID.
	OldSourceClients func(ctx context.Context, mirror, clusterID string) map[string]plan.Clients
	// Listen starts the Kafka server from which the target's brokers fetch.
	Listen func(context.Context, messages.Guest, kraft.ListenerSettings, *Broker) (Listener, error)

	Clock clock.Clock
	Log   *zap.Logger
}

// Store is this node's copy of the metadata log.
type Store interface {
	Image() *metadata.Image
	Subscribe(func(metadata.Delta)) (cancel func())
	WaitFor(ctx context.Context, offset int64) error
}

// Groups is this node's group coordinator.
type Groups interface {
	List(context.Context) ([]groups.Listed, error)
	Handle(ctx context.Context, abandoned <-chan struct{}, req groups.Request) groups.Response
	PendingProducers(ctx context.Context, topics []string) ([]int64, error)
}

// Shares is this node's share coordinator.
type Shares interface {
	DescribeOffsets(
		ctx context.Context, group string,
	) (*groups.LookupShareResponse, map[groups.ShareKey]groups.ShareState, error)
}

// Service gives a guest on any node access to this node's logs and groups. It is safe for concurrent use.
type Service struct {
	Config
	lingering sync.Map // the functions that close the listeners and views of guests that have left
	closers   []func()
}

// New starts a service, which runs until Close.
func New(c Config) (*Service, error) {
	if err := os.RemoveAll(c.TempDir); err != nil {
		return nil, err
	}
	s := &Service{Config: c}
	stop, err := s.Bus.Handle(groupsCall.Route(WhenApplied(s, s.localGroups)), saveTailCall.Route(s.saveTail),
		findAbortedCall.Route(s.findAborted))
	if err == nil && s.Peers != nil {
		s.closers = append(s.closers, stop)
		stop, err = s.Peers.Serve(peer.GuestRead, s.serveRead)
	}
	if err != nil {
		s.Close()
		return nil, err
	}
	s.closers = append(s.closers, stop, s.stopLingering)
	return s, nil
}

// Close stops the service. Its brokers must have been stopped.
func (s *Service) Close() {
	for _, stop := range s.closers {
		stop()
	}
	s.closers = nil
}

// Apply sends a command to the controller and waits until this node has applied it.
func (s *Service) Apply(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome {
	ctx, cancel := context.WithTimeoutCause(ctx, CallTimeout, messages.ErrTimedOut)
	defer cancel()
	out := s.Submit(ctx, who, cmd)
	if out.Err == nil && out.Offset > 0 {
		out.Err = s.Store.WaitFor(ctx, out.Offset)
	}
	return out
}

// NodeSettings returns this node's settings with their defaults.
func (s *Service) NodeSettings() config.Values { return config.BrokerValues(s.NodeConfigs(), nil) }

// HasAuthorizer reports whether this cluster enforces ACLs.
func (s *Service) HasAuthorizer() bool { return s.NodeSettings().String(config.AuthorizerClass) != "" }

// OpenSettings combines the settings that an operator gave with the configs of a mirror.
func (s *Service) OpenSettings(mirror string, given map[string]string) (kraft.Settings, error) {
	m := s.Store.Image().Mirror(mirror)
	if m == nil {
		return kraft.Settings{}, fmt.Errorf("%w: %q", messages.ErrUnknownMirror, mirror)
	}
	configs, err := metadata.OpenConfigs(s.Secrets, messages.ResourceClusterMirror, mirror, m.Configs)
	if err != nil {
		return kraft.Settings{}, err
	}
	return kraft.ParseSettings(given, configs)
}

// Connection has the clients of a target. It contains secrets and must not be logged.
type Connection struct {
	Settings   kraft.Settings
	Cluster    *kraft.Cluster
	Controller *kraft.Controller
}

// StoredSettings returns the decrypted settings of a mirror's return if ofReturn is set, and otherwise of its standing
// target.
func (s *Service) StoredSettings(mirror string, ofReturn bool) (map[string]string, error) {
	m := s.Store.Image().Mirror(mirror)
	if m == nil {
		return nil, fmt.Errorf("%w: %q", messages.ErrUnknownMirror, mirror)
	}
	return metadata.OpenSettings(s.Secrets, m, ofReturn)
}

// Connect returns clients with a target's stored settings. The caller must close the result unless there is an error.
func (s *Service) Connect(ctx context.Context, t messages.Target) (c Connection, err error) {
	stored, err := s.StoredSettings(t.Mirror, t.Return != nil)
	if err != nil {
		return c, fmt.Errorf("%w; to store the settings again, %s", err, plan.SettingsAdvice(t.Return != nil))
	}
	if c.Settings, err = s.OpenSettings(t.Mirror, stored); err != nil {
		return c, err
	}
	if c.Controller, err = kraft.NewController(t.Controllers, c.Settings.Controller); err != nil {
		return c, err
	}
	if c.Cluster, err = kraft.NewCluster(ctx, c.Settings.Brokers,
		s.Log.With(zap.String(messages.FieldMirror, t.Mirror))); err != nil {
		return c, err
	}
	c.Cluster.Guest = t.Guest.BrokerID
	return c, nil
}

// Close closes all connections. No request may be in progress.
func (c Connection) Close() {
	c.Cluster.Close()
	if c.Controller != nil {
		c.Controller.Close()
	}
}

// Hosts returns the running brokers that are not guests, ordered by ID.
func Hosts(brokers map[int32]kraft.Broker) []kraft.Broker {
	hosts := slices.DeleteFunc(slices.Collect(maps.Values(brokers)), func(b kraft.Broker) bool {
		return !b.Live() || b.Guest
	})
	slices.SortFunc(hosts, func(a, b kraft.Broker) int { return cmp.Compare(a.BrokerID, b.BrokerID) })
	return hosts
}
