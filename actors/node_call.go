package actors

import (
	"context"
	"encoding/json"
	"errors"

	"kagami/cluster/bus"
	"kagami/messages"
)

// NodeCall is a request that any node can run on any other, as JSON over the bus. Errors from
// another node keep only their text.
type NodeCall[Request, Response any] struct {
	Bus     *bus.Bus
	Self    messages.NodeID
	Subject func(messages.NodeID) string
	Run     func(context.Context, Request) (Response, error)
}

// nodeReply is the outcome of a NodeCall on one node.
type nodeReply[Response any] struct {
	Response Response
	Error    string
}

// Serve handles the requests of other nodes until stop is called.
func (c NodeCall[Request, Response]) Serve() (stop func(), _ error) {
	return c.Bus.Serve(c.Subject(c.Self), func(ctx context.Context, payload []byte) []byte {
		var request Request
		var reply nodeReply[Response]
		err := json.Unmarshal(payload, &request)
		if err == nil {
			reply.Response, err = c.Run(ctx, request)
		}
		if err != nil {
			reply.Error = err.Error()
		}
		out, _ := json.Marshal(reply) // if encoding fails, the reply is empty and the calling node reports an error
		return out
	})
}

// On runs the request on one node.
func (c NodeCall[Request, Response]) On(ctx context.Context, node messages.NodeID, request Request) (Response, error) {
	if node == c.Self {
		return c.Run(ctx, request)
	}
	var reply nodeReply[Response]
	payload, err := json.Marshal(request)
	if err == nil {
		payload, err = c.Bus.Request(ctx, c.Subject(node), payload)
	}
	if err == nil {
		err = json.Unmarshal(payload, &reply)
	}
	if err == nil && reply.Error != "" {
		err = errors.New(reply.Error)
	}
	return reply.Response, err
}
