package cleaner

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/replica"
	"kagami/fsm/rewind"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/wakeup"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// Replica is the local replica of a partition of a compacted topic.
type Replica interface {
	Key() messages.PartitionKey
	TopicPartition() messages.TopicPartition
	Log() persistence.Log
	Compact(ctx context.Context, p persistence.CompactionPolicy) (persistence.Compaction, error)
}

// Limit is the compaction that a rewind window allows.
type Limit = rewind.Compaction

// Config configures a [Cleaner]. All fields are required.
type Config struct {
	// CheckSpace, if set, returns an error if the disk has no room for more temporary files.
	CheckSpace func() error
	// Pin, if set, returns the offset from which a mirror partition must not be compacted.
	Pin func(context.Context, messages.TopicPartition) int64
	// Window returns the limit for a partition of a mirrored topic.
	Window func(messages.TopicPartition) Limit
	// KeepDeletesFrom, if set, returns a partition's [persistence.CompactionPolicy].KeepDeletesFrom.
	KeepDeletesFrom func(messages.TopicPartition) int64
	Node            messages.NodeID
	// Each calls f for every replica of a compacted topic until f returns false.
	Each   func(f func(Replica, replica.CompactionSettings) bool)
	Static map[string]string // settings from the node's config file
	Clock  clock.Clock
	Log    *zap.Logger
}

// Cleaner compacts a node's logs one at a time, throttled to log.cleaner.io.max.bytes.per.second.
//
// Every log.cleaner.backoff.ms it selects the logs that have grown, have changed configs or have
// reached a compaction deadline. Other logs are not read from disk.
type Cleaner struct {
	config  Config
	log     *zap.Logger
	current atomic.Pointer[cleanerSettings]
	wake    chan struct{}
	logs    map[messages.PartitionKey]*logState
	cancel  context.CancelFunc
	done    sync.WaitGroup

	counts atomic.Pointer[Counts] // written only by the run goroutine
}

// Counts holds a [Cleaner]'s totals since startup and the gauges from its latest pass over the
// logs.
type Counts struct {
	Cleaned           int64 // completed compactions
	BytesIn, BytesOut int64 // segment bytes read and retained
	Failures          int64
	LastMillis        int64   // Unix time at which the cleaner last finished a pass over the logs, or 0
	DirtyRatioMax     float64 // highest dirty ratio of any cleanable log
	Uncleanable       int     // logs whose last compaction failed
}

// Counts returns the current metrics. It is safe for concurrent use.
func (c *Cleaner) Counts() Counts { return *c.counts.Load() }

type cleanerSettings struct {
	enabled  bool
	backoff  time.Duration
	mapBytes int
	rate     float64 // limit on compaction I/O, in bytes per second
}

// logState is what the cleaner remembers about a log between its passes over all logs.
type logState struct {
	pass       uint64 // latest pass over the logs that saw this log; used to detect deleted logs
	checked    bool
	end        int64
	settings   replica.CompactionSettings
	dueMillis  int64 // when to check the log even without appends; 0 means never
	failures   int
	dirtyRatio float64 // uncompacted fraction of the log at the last check; reset by a compaction
}

const (
	// firstChecksMax limits how many logs the cleaner checks for the first time in one pass. A check
	// loads the log from disk, so the limit spreads that work out after a restart, when most logs
	// have nothing to compact.
	firstChecksMax = 100
	cleanRetry     = time.Minute
	cleanRetryMax  = time.Hour
)

// New starts a cleaner. It runs until Close, even if ctx is canceled.
func New(ctx context.Context, config Config) *Cleaner {
	c := &Cleaner{
		config: config,
		log:    config.Log.Named("cleaner"),
		wake:   make(chan struct{}, 1),
		logs:   map[messages.PartitionKey]*logState{},
	}
	c.counts.Store(&Counts{})
	c.ApplySettings(metadata.EmptyImage())
	ctx, c.cancel = context.WithCancel(context.WithoutCancel(ctx))
	c.done.Go(func() { c.run(ctx) })
	return c
}

// ApplySettings applies the node's dynamic settings from a metadata image. It does not block.
func (c *Cleaner) ApplySettings(image *metadata.Image) {
	v := config.BrokerValues(image.BrokerConfig(c.config.Node), c.config.Static)
	c.current.Store(&cleanerSettings{
		enabled:  v.Bool(config.CleanerEnable),
		backoff:  time.Duration(v.Int64(config.CleanerBackoff)) * time.Millisecond,
		mapBytes: int(min(v.Int64(config.CleanerMapBytes), math.MaxInt)), rate: v.Float(config.CleanerRate),
	})
	c.wakeUp()
}

// Close interrupts any running compaction and waits for the cleaner to stop. It is idempotent.
func (c *Cleaner) Close() {
	c.cancel()
	c.done.Wait()
}

func (c *Cleaner) wakeUp() { wakeup.Send(c.wake) }

func (c *Cleaner) run(ctx context.Context) {
	for pass := uint64(1); ; pass++ {
		stop := c.config.Clock.AfterFunc(c.current.Load().backoff, c.wakeUp)
		select {
		case <-ctx.Done():
			stop()
			return
		case <-c.wake:
			stop()
		}
		if c.current.Load().enabled {
			c.compactDueLogs(ctx, pass)
		}
	}
}

type dueLog struct {
	log   Replica
	state *logState
	grown int64
	force bool
}

// compactDueLogs compacts the logs that are new, have grown, have changed configs or have reached a
// deadline, starting with the log that has grown most. It then updates the cleaner's gauges.
func (c *Cleaner) compactDueLogs(ctx context.Context, pass uint64) {
	due := c.selectDueLogs(pass)
	slices.SortStableFunc(due, func(a, b dueLog) int { return cmp.Compare(b.grown, a.grown) })
	for _, d := range due {
		if ctx.Err() != nil {
			return
		}
		c.compactLog(ctx, d)
	}
	c.updateCounts(func(n *Counts) {
		n.LastMillis = c.config.Clock.Now().UnixMilli()
		n.DirtyRatioMax = 0
		n.Uncleanable = 0
		for _, state := range c.logs {
			n.DirtyRatioMax = max(n.DirtyRatioMax, state.dirtyRatio)
			if state.failures > 0 {
				n.Uncleanable++
			}
		}
	})
}

func (c *Cleaner) updateCounts(f func(n *Counts)) {
	next := *c.counts.Load()
	f(&next)
	c.counts.Store(&next)
}

func (c *Cleaner) selectDueLogs(pass uint64) (due []dueLog) {
	now := c.config.Clock.Now().UnixMilli()
	firstChecks := 0
	c.config.Each(func(l Replica, s replica.CompactionSettings) bool {
		state := c.logs[l.Key()]
		if state == nil {
			state = &logState{settings: s}
			c.logs[l.Key()] = state
		}
		state.pass = pass
		end := l.Log().End()
		byTime := state.dueMillis > 0 && now >= state.dueMillis
		changed := state.settings != s
		state.settings = s
		switch {
		case l.Log().SizeBytes() == 0:
		case !state.checked && firstChecks >= firstChecksMax:
		case state.failures > 0 && !byTime && !changed:
		case !state.checked, changed, byTime, end != state.end:
			if !state.checked {
				firstChecks++
			}
			due = append(due, dueLog{
				log:   l,
				state: state,
				grown: end - state.end,
				force: s.MirrorStates && (byTime || changed),
			})
		}
		return true
	})
	for key, state := range c.logs {
		if state.pass != pass {
			delete(c.logs, key) // the topic was deleted or is no longer compacted
		}
	}
	return due
}

func (c *Cleaner) compactLog(ctx context.Context, d dueLog) {
	now := c.config.Clock.Now()
	settings := c.current.Load()
	end := d.log.Log().End()
	p := d.state.settings.Policy()
	p.NowMillis = now.UnixMilli()
	p.MapBytes = settings.mapBytes
	p.Force = d.force
	p.Pace = c.throttle
	if c.config.Pin != nil {
		p.Pin = func(ctx context.Context) int64 { return c.config.Pin(ctx, d.log.TopicPartition()) }
	}
	if c.config.KeepDeletesFrom != nil {
		p.KeepDeletesFrom = new(c.config.KeepDeletesFrom(d.log.TopicPartition()))
	}
	done, err := c.compactWithinWindow(ctx, d, p)
	state := d.state
	state.checked = true
	state.end = end
	state.dueMillis = done.NextDue
	c.updateCounts(func(n *Counts) {
		n.BytesIn = n.BytesIn + done.Stats.Bytes
		n.BytesOut = n.BytesOut + done.Stats.BytesKept
	})
	switch {
	case err == nil:
		state.failures = 0
		state.dirtyRatio = done.DirtyRatio
		if done.Passes > 0 {
			state.dirtyRatio = 0
			c.updateCounts(func(n *Counts) { n.Cleaned++ })
		}
	case ctx.Err() != nil, errors.Is(err, cluster.ErrClosed), errors.Is(err, persistence.ErrClosed), errors.Is(err,
		messages.ErrNotLeader):
		state.checked = false // the replica is closed or still catching up; retry in the next pass
	default:
		state.dueMillis = now.Add(min(cleanRetry<<min(state.failures, 10), cleanRetryMax)).UnixMilli()
		state.failures++
		c.updateCounts(func(n *Counts) { n.Failures++ })
		c.log.Error("log compaction failed and will be retried",
			zap.String(messages.FieldTopic, d.log.TopicPartition().Topic),
			zap.Int32(messages.FieldPartition, d.log.TopicPartition().Partition),
			zap.Int64("retry_at_unix_ms", state.dueMillis), zap.Error(err))
	}
}

// compactWithinWindow removes only what both the policy and the rewind window allow. It goes by the settings and not by
// the replica's mode, because a rewind may have made the replica writable since the mistaken settings were read.
func (c *Cleaner) compactWithinWindow(
	ctx context.Context, d dueLog, p persistence.CompactionPolicy,
) (persistence.Compaction, error) {
	if !d.state.settings.Mirrored {
		return d.log.Compact(ctx, p)
	}
	limit := c.config.Window(d.log.TopicPartition())
	if !limit.Allowed {
		return persistence.Compaction{NextDue: p.NowMillis}, nil
	}
	p.MinLagMillis = max(p.MinLagMillis, limit.MinLagMillis)
	p.MaxLagMillis = max(p.MaxLagMillis, limit.MaxLagMillis)
	p.DeleteRetentionMillis = max(p.DeleteRetentionMillis, limit.DeleteRetentionMillis)
	p.MinDirtyRatio = max(p.MinDirtyRatio, limit.MinDirtyRatio)
	if limit.AsOf != 0 {
		p.DelayMillis = max(0, p.NowMillis-limit.AsOf)
	}
	return d.log.Compact(ctx, p)
}

// throttle sleeps for as long as reading or writing the given bytes takes at the configured rate.
// It ends the compaction if its temporary files are about to fill the disk.
func (c *Cleaner) throttle(ctx context.Context, bytes int) error {
	if c.config.CheckSpace != nil {
		if err := c.config.CheckSpace(); err != nil {
			return err
		}
	}
	pause := float64(bytes) / c.current.Load().rate * float64(time.Second)
	if pause < float64(time.Microsecond) {
		return context.Cause(ctx)
	}
	return c.config.Clock.Sleep(ctx, time.Duration(min(pause, float64(time.Hour))))
}
