package peer

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	pool "github.com/libp2p/go-buffer-pool"

	"kagami/cluster/bus"
	"kagami/internal/network"
	"kagami/messages"
)

// Request sends header and body to a node's handler and returns the response, which the caller may
// return to the buffer pool. It does not use header or body after it returns. Cancelling ctx closes
// the request's connection, so callers should not do that routinely. The service's timeout starts again
// while the response is arriving, unless the request is relayed over the bus.
//
// It returns the handler's error as [bus.Method.Call] does, or one of the errors of [bus.Bus.Request].
// bus.ErrNoResponders means that the node is down or does not serve s. After any error, the
// handler may or may not have run.
func (t *Transport) Request(ctx context.Context, node messages.NodeID, s Service, header, body []byte) ([]byte, error) {
	call := &outbound{
		request:  request{service: s, header: header, body: body},
		deadline: t.clock.Now().Add(s.timeout()),
	}
	if deadline, ok := ctx.Deadline(); ok && deadline.Before(call.deadline) {
		call.deadline = deadline
	}
	ctx, cancel := call.received.WithTimeout(ctx, s.timeout(), messages.ErrTimedOut)
	defer cancel()
	r, err := t.send(ctx, t.link(node), call)
	switch {
	case err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded):
		err = messages.ErrTimedOut
	case err != nil && ctx.Err() != nil:
		err = context.Cause(ctx)
	case err != nil:
	case r.status == statusOK:
		return r.data, nil
	default:
		err = bus.DecodeError(r.data)
	}
	return nil, fmt.Errorf("%s request to node %d: %w", s, node, err)
}

// outbound is a request of this node.
type outbound struct {
	request
	deadline time.Time // for the response to begin
	received network.Progress
}

func (t *Transport) send(ctx context.Context, l *link, call *outbound) (response, error) {
	if err := checkSize(int64(len(call.header)+len(call.body)), t.frameBytesMax()); err != nil {
		return response{}, err
	}
	slots := l.lanes[call.service].requests
	if err := slots.Acquire(ctx, 1); err != nil {
		return response{}, err
	}
	defer slots.Release(1)
	for retried := false; ; retried = true {
		to, err := t.route(ctx, l)
		if err != nil {
			return response{}, err
		}
		if to == nil {
			return t.relay(ctx, l, call)
		}
		r, err := t.sendDirect(ctx, l, to, call)
		if err == nil {
			return r, nil
		}
		if ctx.Err() != nil || (t.timeLeft(call) <= 0 && call.received.Bytes() == 0) {
			// The peer can close the connection at the deadline slightly before ctx expires here.
			// Wait for ctx, so that the caller also sees it as expired.
			<-ctx.Done()
			t.suspect(l)
			return response{}, messages.ErrTimedOut
		}
		// Discard the cached address and credentials, which change if the peer restarts.
		t.forget(l, to)
		if retried || t.timeLeft(call) <= 0 {
			return response{}, err
		}
	}
}

func (t *Transport) timeLeft(call *outbound) time.Duration {
	return call.deadline.Sub(t.clock.Now())
}

func (t *Transport) sendDirect(ctx context.Context, l *link, to *endpoint, call *outbound) (r response, err error) {
	c := t.takeIdle(l)
	if c == nil {
		if c, err = t.dial(ctx, to); err != nil {
			return r, err
		}
	}
	err = c.use(ctx, func() (err error) {
		if err = c.writeRequest(call.request, t.timeLeft(call)); err == nil {
			r, err = c.readResponse(t.frameBytesMax(), &call.received)
		}
		return err
	})
	if err == nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		l.keepLocked(c, to, t.clock.Now())
	}
	return r, err
}

// relay sends a request over the NATS bus, for a peer whose replication port is unreachable.
func (t *Transport) relay(ctx context.Context, l *link, call *outbound) (response, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, t.timeLeft(call), messages.ErrTimedOut)
	defer cancel()
	size := relayPrefixSize + len(call.header) + len(call.body)
	weight := int64(min(size, relayedBytesMax))
	if call.service != Stage {
		// The request is small but its response is large and of unknown size. Reserve half of
		// the limit on bytes in flight for it.
		weight = relayedBytesMax / 2
	}
	inFlight := l.lanes[call.service].relayedBytes
	if inFlight.Acquire(ctx, weight) != nil {
		return response{}, context.Cause(ctx)
	}
	defer inFlight.Release(weight)
	payload := binary.BigEndian.AppendUint32(pool.Get(size)[:0], uint32(len(call.header)))
	defer pool.Put(payload)
	b, err := t.bus.Request(ctx, t.bus.NodeRelay(l.node, call.service.String()),
		append(append(payload, call.header...), call.body...))
	if err != nil || len(b) == 0 {
		return response{}, err
	}
	return response{status: b[len(b)-1], data: b[:len(b)-1]}, nil
}
