package fetch

import (
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"kagami/internal/clock"
)

// Stats collects the metrics of all workers on a node. It is safe for concurrent use.
type Stats struct {
	clock clock.Clock
	bytes atomic.Int64
	dead  atomic.Int64

	mu   sync.Mutex
	live map[*workerStats]struct{}
}

// NewStats returns an empty Stats.
func NewStats(c clock.Clock) *Stats {
	return &Stats{clock: c, live: make(map[*workerStats]struct{})}
}

// Bytes returns the total size of all fetched batches.
func (s *Stats) Bytes() int64 { return s.bytes.Load() }

// Dead returns the number of workers that failed to start.
func (s *Stats) Dead() int64 { return s.dead.Load() }

// CountDead adds n to the number that Dead returns. The code that runs a worker adds 1 if the
// worker fails to start, and subtracts it again when shutting down.
func (s *Stats) CountDead(n int64) { s.dead.Add(n) }

// Workers returns a sample of each running worker, sorted by client id and address.
func (s *Stats) Workers() []WorkerSample {
	s.mu.Lock()
	out := make([]WorkerSample, 0, len(s.live))
	for w := range s.live {
		out = append(out, w.sample())
	}
	s.mu.Unlock()
	slices.SortFunc(out, func(a, b WorkerSample) int {
		return strings.Compare(a.ClientID+"\x00"+a.Host+":"+a.Port, b.ClientID+"\x00"+b.Host+":"+b.Port)
	})
	return out
}

// WorkerSample is a snapshot of one worker's metrics.
type WorkerSample struct {
	ClientID, Mirror, Host, Port string

	Requests int64   // completed Fetch requests
	Bytes    int64   // total size of fetched batches
	Rate     float64 // requests per second over the last ten seconds
}

// workerStats holds the counters of one worker.
type workerStats struct {
	node     *Stats
	labels   WorkerSample
	requests atomic.Int64
	bytes    atomic.Int64
	rate     *Meter
}

func (s *Stats) registerWorker(c WorkerConfig) *workerStats {
	w := &workerStats{
		node:   s,
		rate:   NewMeter(s.clock, Unlimited),
		labels: WorkerSample{ClientID: c.ClientID(), Mirror: c.Mirror},
	}
	w.labels.Host, w.labels.Port, _ = net.SplitHostPort(c.Address)
	s.mu.Lock()
	s.live[w] = struct{}{}
	s.mu.Unlock()
	return w
}

func (w *workerStats) close() {
	w.node.mu.Lock()
	delete(w.node.live, w)
	w.node.mu.Unlock()
}

func (w *workerStats) recordResponse(bytes int64) {
	w.requests.Add(1)
	w.bytes.Add(bytes)
	w.node.bytes.Add(bytes)
	w.rate.Record(1)
}

func (w *workerStats) sample() WorkerSample {
	s := w.labels
	s.Requests = w.requests.Load()
	s.Bytes = w.bytes.Load()
	s.Rate = w.rate.Rate()
	return s
}
