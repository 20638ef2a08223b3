package fetch

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"kagami/internal/clock"
	"kagami/messages"
)

// WorkerConfig configures a [Worker]. Address, Clock and Log are required.
type WorkerConfig struct {
	Source       Config
	Mirror       string
	Node         messages.NodeID // this node's id, used in the client id
	SourceBroker messages.NodeID // broker id on the source
	Address      string          // host:port of that broker
	// Distinguishes a mirror's fetchers for the same source broker; see messages.FetcherNumber.
	Number int32
	// ClusterID is the source's cluster id. Responses from brokers of any other cluster are
	// discarded. An empty value disables the check.
	ClusterID string

	// MaxWait is replica.fetch.wait.max.ms; default 500 ms.
	MaxWait time.Duration
	// MinBytes is replica.fetch.min.bytes; default 1.
	MinBytes int32
	// MaxBytes is replica.fetch.response.max.bytes; default 10485760.
	MaxBytes int32
	// PartitionMaxBytes is replica.fetch.max.bytes; default 1048576. A larger batch is still
	// returned if it is the first in the response.
	PartitionMaxBytes int32
	// WindowMaxBytes is kagami.fetch.window.max.bytes. On a high-latency link, the worker raises its
	// fetch sizes above MaxBytes and PartitionMaxBytes, up to this value. Zero keeps the sizes fixed.
	WindowMaxBytes int32
	// Backoff is mirror.fetch.backoff.ms. It is at least 10 ms, to avoid a busy loop when requests
	// fail immediately.
	Backoff time.Duration
	// RequestTimeout is replica.socket.timeout.ms, the longest wait for the next byte; default 30 s.
	RequestTimeout time.Duration
	// Credit is how many bytes of one partition may wait to be appended before the partition is
	// left out of requests. The default is twice PartitionMaxBytes, so that one fetch can be in
	// flight while the previous one is appended.
	Credit int
	// Appenders is the number of partitions that may append concurrently; default 8.
	Appenders int
	// AppendersMax is a higher limit on concurrent appends that applies while their total size is
	// below AppendersBytes. It helps when small appends mostly wait for replication. The default
	// is Appenders.
	AppendersMax int
	// AppendBytesMax splits a response into appends of at most this size; a larger
	// batch is appended alone. Default: responses are not split.
	AppendBytesMax int

	// Progress holds back progress topics and purges; nil means that they never wait.
	Progress ProgressGate

	Budget   *Budget  // memory limit for fetched data, shared by the node's workers; nil means no limit
	Throttle Throttle // rate limit shared by the node's workers; nil means no throttling
	Stats    *Stats   // optional collector for the metrics of all the node's workers
	Clock    clock.Clock
	Log      *zap.Logger
}

func (c WorkerConfig) withDefaults() WorkerConfig {
	c.MaxWait = cmp.Or(c.MaxWait, 500*time.Millisecond)
	c.MinBytes = cmp.Or(c.MinBytes, 1)
	c.MaxBytes = cmp.Or(c.MaxBytes, 10<<20)
	c.PartitionMaxBytes = cmp.Or(c.PartitionMaxBytes, 1<<20)
	if c.Budget == nil {
		c.Budget = NewBudget(1 << 62)
	}
	// Cap the fetch sizes, so that a response stays well below the largest size that the client
	// accepts (frameBytesMax) and leaves most of the shared memory budget to other workers.
	sizeLimit := int32(min(frameBytesMax/2, max(c.Budget.limit/4, 1<<20)))
	c.MaxBytes = min(c.MaxBytes, sizeLimit)
	c.PartitionMaxBytes = min(c.PartitionMaxBytes, sizeLimit)
	c.WindowMaxBytes = min(c.WindowMaxBytes, sizeLimit)
	c.AppendBytesMax = cmp.Or(c.AppendBytesMax, frameBytesMax)
	c.RequestTimeout = cmp.Or(c.RequestTimeout, 30*time.Second)
	c.Credit = cmp.Or(c.Credit, 2*int(c.PartitionMaxBytes))
	c.Appenders = cmp.Or(c.Appenders, 8)
	c.AppendersMax = max(c.AppendersMax, c.Appenders)
	if c.Stats == nil {
		c.Stats = NewStats(c.Clock)
	}
	c.Backoff = max(c.Backoff, backoffMin)
	return c
}

// AppendersBytes is the total size of running appends at which a worker lowers its limit on
// concurrent appends from WorkerConfig.AppendersMax to WorkerConfig.Appenders.
const AppendersBytes = 4 << 20

const backoffMin = 10 * time.Millisecond

var errWorkerConfig = errors.New("worker config")

// Validate returns all problems with the config, joined into one error.
func (c WorkerConfig) Validate() error {
	var errs []error
	check := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf("%w: "+format, append([]any{errWorkerConfig}, args...)...))
		}
	}
	check(c.Clock != nil, "no clock")
	check(c.Log != nil, "no logger")
	check(c.Address != "", "no address for source broker %d", c.SourceBroker)
	check(c.MaxWait >= 0, "max wait %s is negative", c.MaxWait)
	check(c.Backoff >= 0, "backoff %s is negative", c.Backoff)
	check(min(c.MaxBytes, c.PartitionMaxBytes, c.MinBytes, c.WindowMaxBytes) >= 0, "negative fetch sizes")
	return errors.Join(errs...)
}

// ClientID returns the client id that the worker sends to the source. Operators use it to set
// quotas there, so its format is fixed by KIP-1279.
func (c WorkerConfig) ClientID() string {
	return fmt.Sprintf("broker-%d-fetcher-%d-mirror-%s", c.Node, c.Number, c.Mirror)
}

// Name returns the worker's name in logs and metrics.
func (c WorkerConfig) Name() string {
	return fmt.Sprintf("MirrorFetcherThread-%d-%d-%s", c.Number, c.SourceBroker, c.Mirror)
}
