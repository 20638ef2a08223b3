package broker

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// request is a decoded request with its sender. Handlers must not retain it.
type request struct {
	api       *api
	version   int16
	body      kmsg.Request
	requester messages.Requester
	listener  string
	conn      *conn
	mirrorIDs map[int]messages.TopicID // CreateTopics v8 only; see extractMirrorInfo

	decompressedBytes atomic.Int64 // Produce only; the total of the batches validated so far
	invalidRecords    atomic.Int64 // Produce only; the invalid records found so far
	following         []*call      // Produce only; the later requests of its group, whose replies the handler sets

	// throttle is a quota delay that the handler imposes on the client. idleTime is how long the
	// handler waited for data. That wait does not count toward the request_percentage quota.
	throttle, idleTime time.Duration

	// disconnected is closed when the client disconnects or the server shuts down. Closing it ends
	// long polls but does not cancel writes.
	disconnected <-chan struct{}
	log          *zap.Logger
}

// reply is a handler's result. Exactly one of the first four fields is set.
type reply struct {
	resp       kmsg.Response
	fetch      *fetchReply
	silent     bool  // send no response (acks=0)
	drop       error // close the connection without responding
	closeAfter error // close the connection after sending resp
}

func respond(resp kmsg.Response) reply { return reply{resp: resp} }

// errorCode returns the Kafka error code for err, and logs errors that map to
// UNKNOWN_SERVER_ERROR.
func (r *request) errorCode(err error) int16 {
	c := errorCode(err)
	if c == kerr.UnknownServerError.Code {
		r.log.Error("unexpected error while handling a request", zap.String("api", r.api.name), zap.Error(err))
	}
	return c
}

func (s *Server) image() *metadata.Image { return s.deps.Images.Image() }

// submitToController sends cmd to the controller and waits until this node has applied the change, so that the
// client can read its own write. A committed change succeeds even if that wait times out.
func (s *Server) submitToController(
	ctx context.Context, r *request, timeout time.Duration, cmd messages.Command,
) messages.Outcome {
	ctx, cancel := context.WithTimeoutCause(ctx, clampTimeout(timeout), messages.ErrTimedOut)
	defer cancel()
	out := s.deps.Controller.Submit(ctx, r.requester, cmd)
	if out.Err != nil {
		if errors.Is(out.Err, context.DeadlineExceeded) {
			out.Err = messages.ErrTimedOut
		}
		return out
	}
	if out.Offset > 0 {
		wait := s.deps.Images.WaitFor
		if _, stop := cmd.(messages.StopMirrorTopics); stop {
			wait = s.deps.Images.WaitForStops
		}
		ctx, cancel := context.WithTimeoutCause(ctx, max(timeout, applyPatience), messages.ErrTimedOut)
		defer cancel()
		if err := wait(ctx, out.Offset); err != nil {
			r.log.Warn("metadata change is committed but not yet applied on this node",
				zap.Int64(messages.FieldOffset, out.Offset), zap.Error(err))
		}
	}
	return out
}

const (
	adminTimeoutDefault = 30 * time.Second
	adminTimeoutMax     = 10 * time.Minute
	// applyPatience is how long a request without a longer timeout waits for this node to apply a committed change.
	// Creating many logs can take minutes, and clients give up on a response after 30 s by default.
	applyPatience = 15 * time.Second
)

func clampTimeout(d time.Duration) time.Duration {
	if d <= 0 {
		return adminTimeoutDefault
	}
	return min(d, adminTimeoutMax)
}

func millis(ms int32) time.Duration { return time.Duration(ms) * time.Millisecond }

// endpointOf returns a node's address on a listener. ok is false if the node is down or lacks that
// listener.
func (s *Server) endpointOf(n *messages.Node, listener string) (e messages.Endpoint, ok bool) {
	if n == nil || (s.cfg.Live != nil && !s.cfg.Live(n.ID)) {
		return messages.Endpoint{}, false
	}
	for _, e := range n.Endpoints {
		if e.Listener == listener {
			return e, true
		}
	}
	return messages.Endpoint{}, false
}

// nodeAddress tells a client how to reach a node. The responses that name leaders have structs with the same fields.
type nodeAddress = kmsg.MetadataResponseBroker

// addressOf is like endpointOf, but returns the address as a response has it.
func (s *Server) addressOf(n *messages.Node, listener string) (_ nodeAddress, ok bool) {
	e, ok := s.endpointOf(n, listener)
	if !ok {
		return nodeAddress{}, false
	}
	return nodeAddress{NodeID: int32(n.ID), Host: e.Host, Port: e.Port, Rack: nilIfEmpty(n.Rack)}, true
}

// leaderReplica returns the leader replica after validating the client's leader epoch (KIP-320).
// A negative epoch skips the validation.
func (s *Server) leaderReplica(t *metadata.Topic, partition, epoch int32) (Partition, error) {
	if _, ok := t.Partition(partition); !ok {
		return nil, messages.ErrUnknownTopicOrPartition
	}
	tp := messages.TopicPartition{Topic: t.Name, Partition: partition}
	if s.resigned(tp) {
		return nil, messages.ErrNotLeader
	}
	p, err := s.deps.Partitions.Partition(tp, t.ID)
	if err != nil {
		return nil, err
	}
	if err := checkLeaderEpoch(epoch, p.State().LeaderEpoch); err != nil {
		return nil, err
	}
	return p, nil
}

func checkLeaderEpoch(client, own int32) error {
	switch {
	case client < 0 || client == own:
		return nil
	case client < own:
		return messages.ErrFencedLeaderEpoch
	default:
		return messages.ErrUnknownLeaderEpoch
	}
}

// mergeResults copies the controller's results into items. Only some items were submitted to the
// controller, and submitted holds their indexes in order. If the whole command failed, each of
// them gets that error.
func mergeResults(items []messages.Item, submitted []int, out messages.Outcome) {
	for i, at := range submitted {
		switch {
		case out.Err != nil:
			items[at].Err = out.Err
		case i < len(out.Items):
			items[at] = out.Items[i]
		default:
			items[at].Err = fmt.Errorf("controller returned %d of %d items", len(out.Items), len(submitted))
		}
	}
}

// allIndexes returns the argument of mergeResults for a command that has all of the items.
func allIndexes(items []messages.Item) []int {
	indexes := make([]int, len(items))
	for i := range indexes {
		indexes[i] = i
	}
	return indexes
}

func failAll(items []messages.Item, err error) {
	for i := range items {
		items[i].Err = err
	}
}

// firstError returns the command's error, or else the first error among its items.
func firstError(out messages.Outcome) error {
	if out.Err != nil {
		return out.Err
	}
	for _, item := range out.Items {
		if item.Err != nil {
			return item.Err
		}
	}
	return nil
}

// stringOrEmpty returns *s, or "" if s is nil.
func stringOrEmpty(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}

// nilIfEmpty returns a pointer to s, or nil if s is empty.
func nilIfEmpty(s string) *string {
	if s == "" {
		return nil
	}
	return &s
}

// repeatsMax limits how many results a request gets for a name that it lists repeatedly. Otherwise
// a request could repeat a one-byte name a million times and get kilobytes of response for each.
// Kafka has no such limit.
const repeatsMax = 4

// repeats counts the occurrences of each name in a request.
type repeats[K comparable] map[K]int

// exceeded counts k and reports whether it has occurred more than repeatsMax times.
func (r repeats[K]) exceeded(k K) bool {
	r[k]++
	return r[k] > repeatsMax
}

// limitRepeats keeps at most repeatsMax occurrences of each name.
func limitRepeats(names []string) []string {
	seen := make(repeats[string], len(names))
	out := names[:0:0]
	for _, n := range names {
		if !seen.exceeded(n) {
			out = append(out, n)
		}
	}
	return out
}
