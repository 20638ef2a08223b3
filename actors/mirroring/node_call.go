package mirroring

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"

	"go.uber.org/zap"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// nodeCall is a request that any node can run on any other, as JSON over the bus.
type nodeCall[Request, Response any] struct {
	node    *Node
	subject func(messages.NodeID) string
	run     func(context.Context, Request) (Response, error)
}

// nodeReply is the outcome of a nodeCall on one node.
type nodeReply[Response any] struct {
	Response Response
	Error    string
}

// serve handles the requests of other nodes until this node is closed.
func (c nodeCall[Request, Response]) serve() {
	subject := c.subject(c.node.config.Node)
	stop, err := c.node.config.Bus.Serve(subject, func(ctx context.Context, payload []byte) []byte {
		var request Request
		var reply nodeReply[Response]
		err := json.Unmarshal(payload, &request)
		if err == nil {
			reply.Response, err = c.run(ctx, request)
		}
		if err != nil {
			reply.Error = err.Error()
		}
		out, _ := json.Marshal(reply) // if encoding fails, the reply is empty and the calling node reports an error
		return out
	})
	if err != nil {
		c.node.config.Log.Error("cannot subscribe to a bus subject; mirror start checks or recover requests from other nodes will fail", zap.String("subject", subject), zap.Error(err))
		return
	}
	c.node.cancels = append(c.node.cancels, stop)
}

// runOnNode runs the request on one node.
func (c nodeCall[Request, Response]) runOnNode(ctx context.Context, node messages.NodeID, request Request) (Response, error) {
	if node == c.node.config.Node {
		return c.run(ctx, request)
	}
	var reply nodeReply[Response]
	payload, err := json.Marshal(request)
	if err == nil {
		payload, err = c.node.config.Bus.Request(ctx, c.subject(node), payload)
	}
	if err == nil {
		err = json.Unmarshal(payload, &reply)
	}
	if err == nil && reply.Error != "" {
		err = errors.New(reply.Error)
	}
	return reply.Response, err
}

// runOnLeaders runs the request concurrently on every node that leads a partition of the topics. It
// returns the responses, and an error for each topic for which the request failed on one of those
// nodes.
func (c nodeCall[Request, Response]) runOnLeaders(ctx context.Context, image *metadata.Image, topics []string, request Request) ([]Response, map[string]error) {
	var nodes []messages.NodeID
	led := map[messages.NodeID][]string{}
	for _, name := range topics {
		t := image.Topic(name)
		if t == nil {
			continue
		}
		for _, p := range t.Partitions {
			if !slices.Contains(nodes, p.Leader) {
				nodes = append(nodes, p.Leader)
			}
			led[p.Leader] = append(led[p.Leader], name)
		}
	}
	responses, errs := make([]Response, len(nodes)), make([]error, len(nodes))
	var calls sync.WaitGroup
	for i, node := range nodes {
		calls.Go(func() { responses[i], errs[i] = c.runOnNode(ctx, node, request) })
	}
	calls.Wait()
	failures := map[string]error{}
	for i, node := range nodes {
		if errs[i] == nil {
			continue
		}
		err := fmt.Errorf("%w: node %d, which leads partitions of the topic: %w", messages.ErrTimedOut, node, errs[i])
		for _, name := range led[node] {
			failures[name] = err
		}
	}
	return responses, failures
}
