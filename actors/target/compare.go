package target

import (
	"context"
	"slices"
	"time"

	"kagami/fetch/kraft"
	"kagami/fsm/feed"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/messages/batch"
)

const (
	// parallelComparisons limits the partitions that are read at once, each of which holds whole batches in memory.
	parallelComparisons = 16
	// comparisonsTime is how long one action begins further comparisons. It then returns what it has, so that those
	// partitions advance and the others get a new view of the target.
	comparisonsTime = 2 * time.Second
	// probesKept is the number of responses that a [probeCache] holds.
	probesKept = 4
	// probeBytes is how much it asks for. Small batches then share a request, and a large one arrives whole anyway.
	probeBytes = 4 << 10
)

func (r *run) compare(ctx context.Context, a *feed.Compare) {
	var hosts []kraft.Replica
	for _, c := range a.Partitions {
		hosts = append(hosts, c.Hosts...)
	}
	bounded, cancel := context.WithTimeoutCause(ctx, actionTimeout, messages.ErrTimedOut)
	defer cancel()

	ranges := r.conn.Cluster.Readable(bounded, hosts)
	r.compareInTurn(ctx, len(a.Partitions), func(ctx context.Context, n int) {
		c := a.Partitions[n]
		c.Found = make([]feed.Compared, len(c.Hosts))
		parallel.For(len(c.Hosts), len(c.Hosts), func(i int) {
			host, err := hostLog(ctx, r.conn.Cluster, ranges[c.Hosts[i]])
			c.Found[i].Err = err
			if err == nil {
				c.Found[i] = c.With(localReader(ctx, r.node, c.Comparison), host)
			}
		})
	})
}

func (r *run) checkPrefixes(ctx context.Context, a *feed.CheckPrefixes) {
	r.compareInTurn(ctx, len(a.Partitions), func(ctx context.Context, n int) {
		c := a.Partitions[n]
		c.Checked = true
		c.Intact, c.Err = c.StillHas(localReader(ctx, r.node, c.Comparison), *c.Prefix)
	})
}

// compareInTurn calls compare for as many of count partitions as comparisonsTime allows.
func (r *run) compareInTurn(ctx context.Context, count int, compare func(ctx context.Context, n int)) {
	deadline := r.node.Clock.Now().Add(comparisonsTime)
	parallel.For(count, parallelComparisons, func(n int) {
		if r.node.Clock.Now().After(deadline) {
			return
		}
		ctx, cancel := context.WithTimeoutCause(ctx, actionTimeout, messages.ErrTimedOut)
		defer cancel()
		compare(ctx, n)
	})
}

// hostLog returns the log of a replica for one comparison. The log is not safe for concurrent use.
func hostLog(ctx context.Context, cluster *kraft.Cluster, r kraft.Range) (feed.HostLog, error) {
	cache := &probeCache{fetch: func(offset int64, maxBytes int32) ([]byte, error) {
		return cluster.Read(ctx, r.Replica, offset, maxBytes)
	}}
	return feed.HostLog{Start: r.Start, End: r.End, Read: cache.read}, r.Err
}

// probeCache remembers the last reads of single batches. The searches of a comparison keep returning to the same few.
type probeCache struct {
	fetch  func(offset int64, maxBytes int32) ([]byte, error)
	probes []probe
}

// probe has the batches from the first one that ends at or after an offset.
type probe struct {
	offset  int64
	batches []byte
}

// find returns the first batch that ends at or after an offset, or nil if p does not tell.
func (p probe) find(offset int64) []byte {
	from := p.offset
	for h, b, rest, err := batch.Next(p.batches); err == nil; h, b, rest, err = batch.Next(rest) {
		from = min(from, h.BaseOffset)
		if from <= offset && offset <= h.LastOffset() {
			return slices.Clone(b)
		}
	}
	return nil
}

// read returns bytes that the caller may modify.
func (c *probeCache) read(offset int64, maxBytes int32) ([]byte, error) {
	if maxBytes > 1 {
		return c.fetch(offset, maxBytes)
	}

	for _, p := range c.probes {
		if b := p.find(offset); b != nil {
			return b, nil
		}
	}

	read, err := c.fetch(offset, probeBytes)
	latest := probe{offset: offset, batches: read}
	b := latest.find(offset)
	if err != nil || b == nil {
		return read, err
	}
	c.probes = append(c.probes[max(0, len(c.probes)+1-probesKept):], latest)
	return b, nil
}
