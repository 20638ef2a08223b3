package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"kagami/messages"
)

// Errors returned by Config.Validate and by the Server's lifecycle methods.
var (
	ErrNoListener        = errors.New("no listener")
	ErrBadListener       = errors.New("bad listener")
	ErrBadLimit          = errors.New("bad limit")
	ErrBadNode           = errors.New("bad node id")
	ErrNotSupported      = errors.New("not supported")
	ErrServerClosed      = errors.New("server is closed")
	errMissingDependency = errors.New("missing dependency")
)

// Config configures a Server. A zero limit selects the default.
type Config struct {
	NodeID    messages.NodeID
	Listeners []Listener

	RequestBytesMax      int // largest Produce request; default 100 MiB (socket.request.max.bytes)
	SmallRequestBytesMax int // largest request of any other API; default 8 MiB
	// Total for buffered requests, at least RequestBytesMax; default 256 MiB, negative for unlimited
	// (queued.max.request.bytes).
	RequestBytesQueued int
	// Total for buffered responses; default 256 MiB, negative for unlimited (kagami.queued.max.answer.bytes).
	ResponseBytesQueued int
	ConnectionsMax      int           // open connections on all listeners; default 10000
	ConnectionsPerIPMax int           // open connections per client address; 0 = no limit
	IdleTimeout         time.Duration // closes idle connections; default 10m (connections.max.idle.ms)
	FrameTimeout        time.Duration // closes connections that stall in the middle of a request; default 60s
	WriteTimeout        time.Duration // closes connections that stop reading responses; default 60s
	FetchBytesMax       int           // largest Fetch response; default 55 MiB (fetch.max.bytes)
	// Incremental fetch sessions kept; default 1000 (max.incremental.fetch.session.cache.slots).
	FetchSessionsMax   int
	FetchSessionMinAge time.Duration // idle time before a fetch session may be evicted; default 2m
	FetchWaitMax       time.Duration // cap on a Fetch request's MaxWait; default 5m
	QuotaWindow        time.Duration // how long unused quota accumulates for bursts; default 10s

	// StaticConfigs holds the settings from the node's config file, by Kafka name. Dynamic broker
	// configs override them.
	StaticConfigs map[string]string

	// Live reports whether a node is up. Nodes that are down are omitted from metadata, so that
	// clients do not time out connecting to them. If Live is nil, all nodes count as up.
	Live func(messages.NodeID) bool
	// InSync takes a snapshot of replica health and returns a function that reports whether a
	// replica is alive and caught up. If nil, the ISR comes from the metadata image.
	InSync func() func(messages.NodeID, messages.PartitionKey) bool
	// OutOfSync, if set, reports whether a replica is known to lack committed records.
	OutOfSync func(messages.NodeID, messages.PartitionKey) bool
	// ElectUnclean, if set, elects the replica with the longest surviving log for a partition that has
	// no in-sync replica. It returns a description of the lost records.
	ElectUnclean func(
		ctx context.Context, by messages.Requester, key messages.PartitionKey, dryRun bool,
	) (string, error)

	// NodeFence is nil in a single-node cluster.
	NodeFence NodeFence

	// LogLevel, if set, is exposed to clients as the root broker logger.
	LogLevel *zap.AtomicLevel

	// LogDir, if set, supplies the data for DescribeLogDirs.
	LogDir func() LogDir
	// DiskWarnings, if set, describes the disks of the cluster that have reached a reserve.
	DiskWarnings func() []string
	// NodeWarnings, if set, describes the nodes of the cluster that are sick or down.
	NodeWarnings func() []string
	// JournalUse, if set, reports how many JetStream streams of the replication journal still
	// depend on this node. DescribeLogDirs returns the result to the tool that drains a node.
	JournalUse func(context.Context) messages.JournalUse

	// UnstableVersions enables Fetch v19 and CreateTopics v8 (unstable.api.versions.enable).
	UnstableVersions bool

	// NoSendfile disables sendfile, so that records are copied from segment files through memory
	// even on connections without TLS.
	NoSendfile bool
}

func (c Config) withDefaults() Config {
	c.RequestBytesMax = cmp.Or(c.RequestBytesMax, 100<<20)
	c.SmallRequestBytesMax = cmp.Or(c.SmallRequestBytesMax, 8<<20)
	c.RequestBytesQueued = cmp.Or(c.RequestBytesQueued, max(256<<20, c.RequestBytesMax))
	c.ResponseBytesQueued = cmp.Or(c.ResponseBytesQueued, 256<<20)
	c.ConnectionsMax = cmp.Or(c.ConnectionsMax, 10000)
	c.FetchBytesMax = cmp.Or(c.FetchBytesMax, 55<<20)
	c.FetchSessionsMax = cmp.Or(c.FetchSessionsMax, 1000)
	c.IdleTimeout = cmp.Or(c.IdleTimeout, 10*time.Minute)
	c.FrameTimeout = cmp.Or(c.FrameTimeout, time.Minute)
	c.WriteTimeout = cmp.Or(c.WriteTimeout, time.Minute)
	c.FetchSessionMinAge = cmp.Or(c.FetchSessionMinAge, 2*time.Minute)
	c.FetchWaitMax = cmp.Or(c.FetchWaitMax, 5*time.Minute)
	c.QuotaWindow = cmp.Or(c.QuotaWindow, 10*time.Second)
	return c
}

// Validate returns all problems in c as one joined error.
func (c Config) Validate() error {
	var errs []error
	if c.NodeID < 0 {
		errs = append(errs, fmt.Errorf("%w: %d", ErrBadNode, c.NodeID))
	}
	if len(c.Listeners) == 0 {
		errs = append(errs, ErrNoListener)
	}
	names := map[string]bool{}
	for _, l := range c.Listeners {
		if l.Name == "" || names[l.Name] {
			errs = append(errs, fmt.Errorf("%w: name %q is empty or used twice", ErrBadListener, l.Name))
		}
		names[l.Name] = true
		if err := l.validate(); err != nil {
			errs = append(errs, err)
		}
	}
	for _, limit := range []struct {
		name  string
		value int
	}{
		{"RequestBytesMax", c.RequestBytesMax},
		{"SmallRequestBytesMax", c.SmallRequestBytesMax},
		{"ConnectionsMax", c.ConnectionsMax},
		{"ConnectionsPerIPMax", c.ConnectionsPerIPMax},
		{"FetchBytesMax", c.FetchBytesMax},
		{"FetchSessionsMax", c.FetchSessionsMax},
	} {
		if limit.value < 0 {
			errs = append(errs, fmt.Errorf("%w: %s is %d", ErrBadLimit, limit.name, limit.value))
		}
	}
	if q := c.RequestBytesQueued; q > 0 && q < c.withDefaults().RequestBytesMax {
		errs = append(errs, fmt.Errorf("%w: RequestBytesQueued is %d, less than the largest request (%d)",
			ErrBadLimit, q, c.withDefaults().RequestBytesMax))
	}
	for _, limit := range []struct {
		name  string
		value time.Duration
	}{
		{"IdleTimeout", c.IdleTimeout},
		{"WriteTimeout", c.WriteTimeout},
		{"FrameTimeout", c.FrameTimeout},
		{"FetchSessionMinAge", c.FetchSessionMinAge},
		{"FetchWaitMax", c.FetchWaitMax},
		{"QuotaWindow", c.QuotaWindow},
	} {
		if limit.value < 0 {
			errs = append(errs, fmt.Errorf("%w: %s is %s", ErrBadLimit, limit.name, limit.value))
		}
	}
	return errors.Join(errs...)
}
