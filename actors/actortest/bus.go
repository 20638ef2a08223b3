package actortest

import (
	"context"
	"fmt"
	"sync"

	"kagami/cluster/bus"
	"kagami/messages"
)

// LocalBus delivers requests by calling their handlers directly.
type LocalBus struct {
	mu       sync.Mutex
	handlers map[string]*func(context.Context, []byte) []byte
}

// MirrorRead returns the subject for read requests to the coordinator of __mirror_state partition
// n.
func (b *LocalBus) MirrorRead(n, epoch int32) string { return fmt.Sprintf("read.%d.%d", n, epoch) }

// MirrorWrite returns the subject for write requests to the coordinator of __mirror_state
// partition n.
func (b *LocalBus) MirrorWrite(n, epoch int32) string { return fmt.Sprintf("write.%d.%d", n, epoch) }

// Serve registers a handler and returns a function that removes it.
func (b *LocalBus) Serve(subject string, h func(context.Context, []byte) []byte) (func(), error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.handlers == nil {
		b.handlers = map[string]*func(context.Context, []byte) []byte{}
	}
	b.handlers[subject] = &h
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		if b.handlers[subject] == &h { // keep a newer handler that has replaced this one
			delete(b.handlers, subject)
		}
	}, nil
}

// Request calls the subject's handler.
func (b *LocalBus) Request(ctx context.Context, subject string, body []byte) ([]byte, error) {
	b.mu.Lock()
	h := b.handlers[subject]
	b.mu.Unlock()
	if h == nil {
		return nil, fmt.Errorf("%s: %w", subject, bus.ErrNoResponders)
	}
	return (*h)(ctx, body), nil
}

// ScriptedBus simulates failed nodes. Requests to the subjects in Hanging block until they are
// canceled, requests to the subjects in Unserved fail, and all others return Response.
type ScriptedBus struct {
	LocalBus
	Hanging, Unserved map[string]bool
	Response          []byte
	Requested         []string
}

// ControllerBump returns the subject for BumpLeaderEpochs requests to the controller on a node.
func (b *ScriptedBus) ControllerBump(node messages.NodeID) string {
	return fmt.Sprintf("bump.%d", node)
}

// Request records the subject and responds as scripted.
func (b *ScriptedBus) Request(ctx context.Context, subject string, _ []byte) ([]byte, error) {
	b.Requested = append(b.Requested, subject)
	switch {
	case b.Unserved[subject]:
		return nil, bus.ErrNoResponders
	case b.Hanging[subject]:
		<-ctx.Done()
		return nil, context.Cause(ctx)
	}
	return b.Response, nil
}
