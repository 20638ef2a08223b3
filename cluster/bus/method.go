package bus

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"sync"

	"google.golang.org/protobuf/proto"

	"kagami/messages"
	pb "kagami/messages/proto"
)

// Method names one kind of actor RPC and fixes its types. Declare it as a constant, serve it with
// [Method.Route] and [Bus.Handle], and send it with [Method.Call]. The name is part of the wire format.
//
// Request and Response are generated protobuf messages. A call that carries another component's Go
// type, such as a controller command or a target's report, sends that type as JSON, so that it is not
// defined twice. JSON alters strings that are not valid UTF-8.
type Method[Request, Response any] string

// Route is a method with its handler.
type Route struct {
	Method string
	Run    func(ctx context.Context, request any) (response any, _ error)
	decode func([]byte) (any, error)
}

// Route returns the route that serves the method with h. h must return soon after ctx has ended, and must
// not change the request.
func (m Method[Request, Response]) Route(h func(context.Context, Request) (Response, error)) Route {
	return Route{
		Method: string(m),
		Run:    func(ctx context.Context, request any) (any, error) { return h(ctx, request.(Request)) },
		decode: func(b []byte) (any, error) { return decode[Request](b) },
	}
}

// Call runs the method on a node and returns its response. It returns the handler's error as
// described at proto.NewStatus, or one of the errors of [Bus.Request]. ErrNoResponders means that the node is
// down or does not serve the method yet.
//
// On the local node, Call runs the handler directly, without encoding, size limit or default timeout. It
// returns ErrNotReady if there is no handler.
func (m Method[Request, Response]) Call(
	ctx context.Context, b *Bus, node messages.NodeID, request Request,
) (response Response, err error) {
	if node == b.Node() {
		out, err := b.callLocal(ctx, string(m), request)
		if err != nil {
			return response, err
		}
		return out.(Response), nil
	}
	payload, err := encode(request)
	if err != nil {
		return response, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	b.calls.Store(&cancel, node)
	defer b.calls.Delete(&cancel)
	if payload, err = b.Request(ctx, b.NodeMethod(node, string(m)), payload); err != nil {
		return response, err
	}
	return decode[Response](payload)
}

// Interrupt makes the calls that are waiting for a node time out now, so that their callers can turn to the nodes
// that take over its roles.
func (b *Bus) Interrupt(node messages.NodeID) {
	for cancel, to := range b.calls.Range {
		if to == node {
			(*cancel.(*context.CancelCauseFunc))(fmt.Errorf("%w: node %d is sick", messages.ErrTimedOut, node))
		}
	}
}

func (b *Bus) callLocal(ctx context.Context, method string, request any) (_ any, err error) {
	r, ok := b.routes.Load(method)
	switch {
	case ctx.Err() != nil:
		return nil, fmt.Errorf("call %s: %w", method, requestError(ctx, ctx.Err()))
	case !ok:
		return nil, fmt.Errorf("call %s: %w", method, ErrNotReady)
	}
	defer b.recoverHandler(method, &err)
	return r.(Route).Run(ctx, request)
}

// Handle serves the routes on this node until stop is called, which waits for the calls of other nodes.
// Each route has its own limit on concurrent calls, so that one cannot block another.
func (b *Bus) Handle(routes ...Route) (stop func(), _ error) {
	var services []*service
	var methods []string
	stop = sync.OnceFunc(func() {
		for _, method := range methods {
			b.routes.Delete(method)
		}
		b.stop(services...)
	})
	for _, r := range routes {
		if _, taken := b.routes.LoadOrStore(r.Method, r); taken {
			stop()
			return nil, fmt.Errorf("serve %s: the method already has a handler", r.Method)
		}
		methods = append(methods, r.Method)
		s, err := b.serve(b.NodeMethod(b.Node(), r.Method), r.serve)
		if err != nil {
			stop()
			return nil, err
		}
		services = append(services, s)
	}
	return stop, nil
}

func (r Route) serve(ctx context.Context, payload []byte) ([]byte, error) {
	request, err := r.decode(payload)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", messages.ErrUnsupportedVersion, err)
	}
	response, err := r.Run(ctx, request)
	if err != nil {
		return nil, err
	}
	return encode(response)
}

func encode(v any) ([]byte, error) {
	if m, ok := v.(proto.Message); ok {
		return proto.Marshal(m)
	}
	return json.Marshal(v)
}

func decode[T any](b []byte) (none T, err error) {
	var v T
	if m, ok := any(v).(proto.Message); ok {
		m = m.ProtoReflect().Type().New().Interface()
		v = m.(T)
		err = proto.Unmarshal(b, m)
	} else {
		err = json.Unmarshal(b, &v)
	}
	if err != nil {
		return none, fmt.Errorf("decode %T from another node: %w", v, err)
	}
	return v, nil
}

// EncodeError returns the wire form of a handler's error.
func EncodeError(err error) []byte {
	b, _ := proto.Marshal(pb.NewStatus(err)) // a Status has no field that can be invalid
	return b
}

// DecodeError is the inverse of [EncodeError]. It never returns nil.
func DecodeError(b []byte) error {
	s, err := decode[*pb.Status](b)
	return cmp.Or(err, s.Err(), ErrHandler)
}
