package fetch

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"
	"github.com/twmb/franz-go/plugin/kzap"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"kagami/internal/network"
	"kagami/messages/wire"
)

const (
	// frameBytesMax is the largest response accepted from the source. It therefore also limits the
	// size of a mirrored batch.
	frameBytesMax = 256 << 20
	// softwareName and softwareVersion identify this client in ApiVersions (KIP-511).
	softwareName, softwareVersion = "kagami", "1"
	// fetchVersionMin is the first Fetch version with record batches (magic 2).
	fetchVersionMin = 4
)

// clientOptions configures one kgo client for the source cluster.
type clientOptions struct {
	config   Config
	clientID string
	seeds    []string
	timeout  time.Duration // replica.socket.timeout.ms
	retries  int           // number of retries for requests that any broker can serve
	log      *zap.Logger
	// quiet, if set, suppresses kgo's log output while it returns true. The worker logs an outage
	// once, whereas kgo would log every failed attempt.
	quiet    func() bool
	latency  *latencyMeter     // if set, measures response latency and counts new connections
	received *network.Progress // if set, counts the bytes that arrive
}

func (o clientOptions) dial(ctx context.Context, kind, address string) (net.Conn, error) {
	if gate := o.config.Gate; gate != nil {
		return gate.Dial(ctx, o.open, kind, address)
	}
	return o.open(ctx, kind, address)
}

func (o clientOptions) open(ctx context.Context, kind, address string) (net.Conn, error) {
	c, err := o.config.Auth.Dial(ctx, kind, address)
	if _, unreachable := errors.AsType[*net.OpError](err); err != nil && !unreachable && o.config.SkipUntrusted {
		err = &net.OpError{Op: "dial", Net: kind, Err: err} // kgo tries another broker only after this type
	}
	if err != nil {
		return nil, err
	}
	if o.received != nil {
		c = o.received.Watch(c)
	}
	if o.latency != nil {
		c = o.latency.wrap(c)
	}
	return c, nil
}

func (o clientOptions) logLevel() kgo.LogLevel {
	if o.quiet != nil && o.quiet() {
		return kgo.LogLevelNone
	}
	return kgo.LogLevelWarn
}

// maxVersions includes the mirroring APIs, because kgo rejects API keys that it does not know. Clients only read it.
var maxVersions = sync.OnceValue(func() *kversion.Versions {
	versions := kversion.Stable()
	wire.RaiseMaxVersions(versions)
	return versions
})

// newClient creates a kgo client that is used only to send raw requests. ctx only selects its network.
func newClient(ctx context.Context, o clientOptions, more ...kgo.Opt) (*kgo.Client, error) {
	authOpts, err := o.config.Auth.ClientOptions()
	if err != nil {
		return nil, err
	}
	lowest := &kversion.Versions{}
	lowest.SetMaxKeyVersion(1, fetchVersionMin)
	opts := []kgo.Opt{
		kgo.SeedBrokers(o.seeds...),
		kgo.ClientID(o.clientID),
		kgo.SoftwareNameAndVersion(softwareName, softwareVersion),
		kgo.MaxVersions(maxVersions()),
		kgo.MinVersions(lowest),
		kgo.RequestRetries(o.retries),
		kgo.RetryTimeout(o.timeout),
		kgo.RequestTimeoutOverhead(max(o.timeout, time.Second)),
		kgo.BrokerMaxReadBytes(frameBytesMax),
		kgo.DisableClientMetrics(),
		kgo.WithLogger(kzap.New(o.log.WithOptions(zap.AddStacktrace(zapcore.DPanicLevel)), kzap.LevelFn(o.logLevel))),
		kgo.Dialer(o.dial),
		// kgo dials with the context of a request, or with this one when it loads metadata by itself.
		kgo.WithContext(context.WithoutCancel(ctx)),
	}
	return kgo.NewClient(slices.Concat(opts, authOpts, more)...)
}

// toolMetadataAge is how long a tool's client caches metadata. With kgo's default of 5 s, a tool that
// polls would overlook new topics and partitions.
const toolMetadataAge = 50 * time.Millisecond

// NewClient returns a kgo client with the given connection settings, for use by command line
// tools. ctx only selects its network. The caller must close it.
func NewClient(ctx context.Context, c Config, clientID string, log *zap.Logger, more ...kgo.Opt) (*kgo.Client, error) {
	client, err := newClient(ctx, clientOptions{
		config: c, clientID: clientID, seeds: c.Bootstrap, timeout: 30 * time.Second, retries: sourceRetries, log: log,
	}, append(more, kgo.MetadataMinAge(toolMetadataAge))...)
	if err != nil {
		return nil, fmt.Errorf("open connection to %s: %w", c, err)
	}
	return client, nil
}
