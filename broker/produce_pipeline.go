package broker

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Producers send several requests without waiting for the responses, five with Java's defaults. An append
// costs a replication round trip almost regardless of its size, so a connection handles the Produce requests
// that have arrived together as one group. A partition's batches then share one append.

const (
	produceGroupMax      = 64
	produceGroupBytesMax = 4 << 20
	smallBatchBytes      = 128 << 10
	// produceWindowMin is the number of outstanding requests from which a producer counts as limited by this
	// server. Waiting for the requests of a producer with fewer would only add to their latency.
	produceWindowMin = 4
	produceWaitMax   = 25 * time.Millisecond
)

// producePipeline is what a connection has learned from its last group of Produce requests. It is accessed
// only by the handler goroutine.
type producePipeline struct {
	window int           // requests that were outstanding when the group was answered, including its own
	took   time.Duration // how long handling the group took
	next   *frame        // a request that was taken from the queue but does not belong to the group
}

// call is a decoded request of a group.
type call struct {
	*request
	frame   frame
	release func() // frees the memory reserved for the decoded request; idempotent
	reply   reply
}

// frames yields the connection's requests until the reader has exited and none is left.
func (c *conn) frames(yield func(frame) bool) {
	for {
		var f frame
		var ok bool
		if next := c.pipeline.next; next != nil {
			f = *next
			c.pipeline.next = nil
		} else if f, ok = <-c.queue; !ok {
			return
		}
		if !yield(f) {
			return
		}
	}
}

// serveProduces handles first and the Produce requests that follow it, and writes their responses in order.
func (c *conn) serveProduces(ctx context.Context, first *call) error {
	if c.s.guest == nil && c.s.isCluster() && hasSmallBatches(first) {
		first.following = c.gatherProduces(ctx, first)
	}
	began := c.s.clock.Now()
	first.reply = c.handle(ctx, first.request)
	took := c.s.clock.Now().Sub(began)
	c.pipeline.window = int(c.pending.Load())
	c.pipeline.took = took
	var throttle time.Duration
	var err error
	for _, p := range append([]*call{first}, first.following...) {
		if err == nil {
			throttle = max(throttle, c.s.chargeQuotas(p.request, len(p.frame.body), &p.reply, took))
			took = 0
			err = c.writeReply(ctx, p.api, p.frame, p.reply, throttle, func() {})
		}
		p.release()
		if p != first {
			p.frame.release(c)
			c.pending.Add(-1)
		}
	}
	if err == nil {
		c.mute(ctx, throttle)
	}
	return err
}

// hasSmallBatches reports whether the average batch of a request gains from sharing an append. Requests with
// larger ones are handled one by one, so that the client can send the next meanwhile.
func hasSmallBatches(p *call) bool {
	batches := 0
	for _, t := range p.body.(*kmsg.ProduceRequest).Topics {
		batches += len(t.Partitions)
	}
	return len(p.frame.body) < batches*smallBatchBytes
}

// gatherProduces returns the Produce requests that follow first and can be handled with it.
//
// A producer whose window is full sends one request for each response. Unless the connection waits for all
// of them, a small and a large group alternate forever. It waits for at most half the time of a group.
func (c *conn) gatherProduces(ctx context.Context, first *call) (following []*call) {
	expired := make(chan struct{})
	expected := 1
	if wait := min(c.pipeline.took/2, produceWaitMax); wait > 0 && c.pipeline.window >= produceWindowMin {
		expected = c.pipeline.window
		defer c.s.clock.AfterFunc(wait, func() { close(expired) })()
	}
	for size := len(first.frame.body); 1+len(following) < produceGroupMax && size < produceGroupBytesMax; {
		// A request that is counted as pending is in the queue, or the reader is about to put it there.
		wait := expired
		if taken := 1 + len(following); int(c.pending.Load()) > taken {
			wait = nil
		} else if taken >= expected {
			break
		}
		select {
		case <-wait:
			return following
		case f, ok := <-c.queue:
			if !ok {
				return following
			}
			next := c.decodeFollowing(ctx, first, f)
			if next == nil {
				c.pipeline.next = &f
				return following
			}
			following = append(following, next)
			size = size + len(f.body)
		}
	}
	return following
}

// decodeFollowing decodes f if it is a Produce request with the settings of first. It does not wait for
// memory, because the group already holds some. If it returns nil, f must be served by itself, which also
// reports any error in it.
func (c *conn) decodeFollowing(ctx context.Context, first *call, f frame) *call {
	if f.key != keyProduce || f.version != first.version || c.session.expired(f.key, c.s.clock.Now()) {
		return nil
	}
	noWait, cancel := context.WithCancel(ctx)
	cancel()
	// The budgets exempt small frames and requests, but only because a connection otherwise holds few of them.
	releaseExempt, err := f.budgets.reserveRequest(noWait, c, 2*budgetSmall)
	if err != nil {
		return nil
	}
	r, releaseRequest, err := c.decode(noWait, first.api, f)
	release := func() {
		releaseRequest()
		releaseExempt()
	}
	if err == nil {
		a := first.body.(*kmsg.ProduceRequest)
		b := r.body.(*kmsg.ProduceRequest)
		if a.Acks == b.Acks && a.TimeoutMillis == b.TimeoutMillis {
			return &call{request: r, frame: f, release: release}
		}
	}
	release()
	return nil
}
