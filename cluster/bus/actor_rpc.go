package bus

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"google.golang.org/protobuf/proto"

	"kagami/messages"
	pb "kagami/messages/proto"
)

// ActorHandler delivers a message to the named local actor and returns its response. On the
// requesting node, errors.Is still matches an error that wraps ErrUnknownActor, ErrNotReady,
// messages.ErrNotLeader, messages.ErrInvalidRequest or messages.ErrTimedOut.
type ActorHandler func(ctx context.Context, actor string, msg []byte) ([]byte, error)

// ActorRPC sends requests to named actors on any node. The caller finds the actor's node in the
// metadata image. If the image is stale, the request fails with messages.ErrNotLeader.
type ActorRPC struct {
	bus  *Bus
	node messages.NodeID

	mu      sync.Mutex
	handler ActorHandler
	stop    func()
}

// NewActorRPC returns the RPC endpoint of the bus's node.
func NewActorRPC(bus *Bus) *ActorRPC { return &ActorRPC{bus: bus, node: bus.opts.Node} }

// RegisterActorHandler serves requests for this node's actors until Close. It can be called only
// once.
func (a *ActorRPC) RegisterActorHandler(h func(ctx context.Context, actor string, msg []byte) ([]byte, error)) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.handler != nil {
		return errors.New("register actor handler: a handler is already registered")
	}
	stop, err := a.bus.Serve(a.bus.NodeActor(a.node), func(ctx context.Context, payload []byte) []byte {
		return handleActorRequest(ctx, h, payload)
	})
	if err != nil {
		return fmt.Errorf("register actor handler: %w", err)
	}
	a.handler, a.stop = h, stop
	return nil
}

// Close stops serving and waits for running handlers. It is idempotent.
func (a *ActorRPC) Close() {
	a.mu.Lock()
	stop := a.stop
	a.mu.Unlock()
	if stop != nil {
		stop()
	}
}

// Request sends msg to an actor on a node and waits for the response. It returns the errors of
// [Bus.Request] and [ActorHandler]. ErrNoResponders means that the node is unreachable.
func (a *ActorRPC) Request(ctx context.Context, node messages.NodeID, actor string, msg []byte) ([]byte, error) {
	request, err := proto.Marshal(&pb.ActorRequest{Actor: actor, Payload: msg})
	if err != nil {
		return nil, fmt.Errorf("call actor %s on node %d: %w", actor, node, err)
	}
	reply, err := a.bus.Request(ctx, a.bus.NodeActor(node), request)
	if err != nil {
		return nil, fmt.Errorf("call actor %s on node %d: %w", actor, node, err)
	}
	var response pb.ActorResponse
	if err := proto.Unmarshal(reply, &response); err != nil {
		return nil, fmt.Errorf("call actor %s on node %d: decode response: %w", actor, node, err)
	}
	if err := StatusError(response.GetStatus()); err != nil {
		return nil, fmt.Errorf("call actor %s on node %d: %w", actor, node, err)
	}
	return response.GetPayload(), nil
}

// Query sends a protobuf query to an actor on a node and returns the decoded result.
func (a *ActorRPC) Query(ctx context.Context, node messages.NodeID, actor string, q *pb.Query) (*pb.QueryResult, error) {
	msg, err := proto.Marshal(q)
	if err != nil {
		return nil, fmt.Errorf("encode query to %s: %w", actor, err)
	}
	reply, err := a.Request(ctx, node, actor, msg)
	if err != nil {
		return nil, err
	}
	result := new(pb.QueryResult)
	if err := proto.Unmarshal(reply, result); err != nil {
		return nil, fmt.Errorf("read result of query to %s: %w", actor, err)
	}
	return result, nil
}

func handleActorRequest(ctx context.Context, h ActorHandler, payload []byte) []byte {
	var request pb.ActorRequest
	response := &pb.ActorResponse{}
	if err := proto.Unmarshal(payload, &request); err != nil {
		response.Status = &pb.Status{Code: pb.Code_CODE_BAD_REQUEST, Message: err.Error()}
	} else {
		out, err := h(ctx, request.GetActor(), request.GetPayload())
		response.Status = ErrorStatus(err)
		if err == nil {
			response.Payload = out
		}
	}
	b, err := proto.Marshal(response)
	if err != nil { // protobuf rejects an error message that is not valid UTF-8
		b, _ = proto.Marshal(&pb.ActorResponse{Status: &pb.Status{Code: pb.Code_CODE_INTERNAL, Message: "response cannot be encoded"}})
	}
	return b
}

// actorErrors maps sentinel errors to status codes and back, so that errors.Is works on an error
// that was returned by another node.
var actorErrors = []struct {
	code pb.Code
	err  error
}{
	{pb.Code_CODE_UNKNOWN_ACTOR, ErrUnknownActor},
	{pb.Code_CODE_NOT_READY, ErrNotReady},
	{pb.Code_CODE_NOT_LEADER, messages.ErrNotLeader},
	{pb.Code_CODE_NOT_LEADER, messages.ErrNotCoordinator},
	{pb.Code_CODE_NOT_READY, messages.ErrCoordinatorLoading},
	{pb.Code_CODE_BAD_REQUEST, messages.ErrInvalidRequest},
	{pb.Code_CODE_POLICY_VIOLATION, messages.ErrPolicyViolation},
	{pb.Code_CODE_TIMED_OUT, messages.ErrTimedOut},
	{pb.Code_CODE_TIMED_OUT, context.DeadlineExceeded},
}

// ErrorStatus encodes an error, or nil, for transmission to another node.
func ErrorStatus(err error) *pb.Status {
	if err == nil {
		return &pb.Status{Code: pb.Code_CODE_OK}
	}
	for _, e := range actorErrors {
		if errors.Is(err, e.err) {
			return &pb.Status{Code: e.code, Message: err.Error()}
		}
	}
	return &pb.Status{Code: pb.Code_CODE_INTERNAL, Message: err.Error()}
}

// StatusError converts a status received from another node back into an error. It returns nil if
// the status is nil or OK.
func StatusError(s *pb.Status) error {
	if s == nil || s.GetCode() == pb.Code_CODE_OK {
		return nil
	}
	for _, e := range actorErrors {
		if e.code == s.GetCode() {
			return remoteError{text: s.GetMessage(), is: e.err}
		}
	}
	return remoteError{text: s.GetMessage(), is: ErrHandler}
}

// remoteError carries the text of another node's error and the sentinel that it wrapped.
type remoteError struct {
	text string
	is   error
}

func (e remoteError) Error() string { return e.text }
func (e remoteError) Unwrap() error { return e.is }
