package broker

import (
	"context"
	"errors"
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

	// Handlers set throttle to a quota delay, and add to waited any idle time that must not count
	// toward request_percentage.
	throttle, waited time.Duration

	// gone is closed when the client disconnects or the server shuts down. It ends long polls but
	// does not cancel writes.
	gone <-chan struct{}
	log  *zap.Logger
}

// reply is a handler's result. Exactly one of the first four fields is set.
type reply struct {
	resp       kmsg.Response
	fetch      *fetchReply
	silent     bool
	drop       error
	closeAfter error
}

func respond(resp kmsg.Response) reply { return reply{resp: resp} }

// code returns errorCode(err) and logs errors that map to UNKNOWN_SERVER_ERROR.
func (r *request) code(err error) int16 {
	c := errorCode(err)
	if c == kerr.UnknownServerError.Code {
		r.log.Error("request failed", zap.String("api", r.api.name), zap.Error(err))
	}
	return c
}

func (s *Server) allowed(r *request, op Operation, kind ResourceKind, name string) bool {
	ok := s.deps.Authorizer.Allowed(r.requester, op, kind, name)
	if !ok && r.log.Core().Enabled(zap.DebugLevel) {
		r.log.Debug("authorization denied", zap.String("api", r.api.name), zap.String(messages.FieldPrincipal, r.requester.Principal), zap.Stringer("operation", op), zap.Stringer("resource_type", kind), zap.String("resource", name))
	}
	return ok
}

func (s *Server) allowedCluster(r *request, op Operation) bool {
	return s.allowed(r, op, KindCluster, ClusterResourceName)
}

// missingTopicError returns err, or an authorization error if the client lacks op on the topic, so
// that it cannot probe which topics exist. name is empty for lookups by ID.
func (s *Server) missingTopicError(r *request, op Operation, name string, err error) error {
	if name != "" && !s.allowed(r, op, KindTopic, name) {
		return messages.ErrTopicNotAuthorized
	}
	return err
}

func (s *Server) allowedAny(r *request, op Operation, kind ResourceKind) bool {
	return s.deps.Authorizer.AllowedAny(r.requester, op, kind)
}

func (s *Server) image() *metadata.Image { return s.deps.Images.Image() }

// submit sends cmd to the controller and waits until this node has applied the change, so that the
// client can read its own write.
func (s *Server) submit(ctx context.Context, r *request, timeout time.Duration, cmd messages.Command) messages.Outcome {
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
		if err := s.deps.Images.WaitFor(ctx, out.Offset); err != nil {
			r.log.Warn("metadata change is committed but not yet applied on this node", zap.Int64(messages.FieldOffset, out.Offset), zap.Error(err))
		}
	}
	return out
}

const (
	adminTimeoutDefault = 30 * time.Second
	adminTimeoutMax     = 10 * time.Minute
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
	if n == nil || s.cfg.Live != nil && !s.cfg.Live(n.ID) {
		return messages.Endpoint{}, false
	}
	for _, e := range n.Endpoints {
		if e.Listener == listener {
			return e, true
		}
	}
	return messages.Endpoint{}, false
}

func rackOf(n *messages.Node) *string {
	if n.Rack == "" {
		return nil
	}
	return &n.Rack
}

// checkPartition returns the leader replica after validating the client's leader epoch (KIP-320).
// A negative epoch skips the validation.
func (s *Server) checkPartition(t *metadata.Topic, partition, epoch int32) (Partition, error) {
	if _, ok := t.Partition(partition); !ok {
		return nil, messages.ErrUnknownTopicOrPartition
	}
	p, err := s.deps.Partitions.Partition(messages.TopicPartition{Topic: t.Name, Partition: partition}, t.ID)
	if err != nil {
		return nil, err
	}
	if epoch < 0 {
		return p, nil
	}
	switch own := p.State().LeaderEpoch; {
	case epoch < own:
		return nil, messages.ErrFencedLeaderEpoch
	case epoch > own:
		return nil, messages.ErrUnknownLeaderEpoch
	default:
		return p, nil
	}
}
