package mirrorservice

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// serve handles the requests of other nodes until this node is closed.
func (n *Node) serve(call interface{ Serve() (func(), error) }) {
	stop, err := call.Serve()
	if err != nil {
		n.config.Log.Error("cannot subscribe to a bus subject; mirror start checks or recover requests from other nodes will fail", zap.Error(err))
		return
	}
	n.cancels = append(n.cancels, stop)
}

// runOnLeaders runs the request concurrently on every node that leads a partition of the topics. It
// returns the responses, and an error for each topic for which the request failed on one of those
// nodes.
func runOnLeaders[Request, Response any](ctx context.Context, c actors.NodeCall[Request, Response], image *metadata.Image, topics []string, request Request) ([]Response, map[string]error) {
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
		calls.Go(func() { responses[i], errs[i] = c.On(ctx, node, request) })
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
