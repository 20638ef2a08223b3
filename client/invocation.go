package client

import (
	"context"
	"crypto/rand"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/wire"
)

type invocationKey struct{}

// WithInvocation returns a context whose requests the audit trail shows as one command. An empty ID becomes a random
// one, and an empty Command the name of the first request that changes a mirror. v is stored, so it must have no
// secrets. [messages.Invocation.Sanitized] has its limits.
func WithInvocation(ctx context.Context, v messages.Invocation) context.Context {
	if v.ID == "" {
		v.ID = rand.Text()
	}
	return context.WithValue(ctx, invocationKey{}, v)
}

// annotated adds the invocation of ctx to req, and returns req.
func annotated[Request kmsg.Request](ctx context.Context, req Request) Request {
	if v, ok := ctx.Value(invocationKey{}).(messages.Invocation); ok {
		wire.SetInvocation(req, v)
	}
	return req
}
