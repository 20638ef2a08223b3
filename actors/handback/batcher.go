package handback

import (
	"cmp"
	"context"

	"kagami/internal/parallel"
)

// batchMax limits the partitions in one request.
const batchMax = 2000

// result is the outcome for one item of a batch.
type result[T any] struct {
	value T
	err   error
}

// batcher combines the concurrent calls of partition actors into one request. A controller takes
// about as long to commit a change to a thousand partitions as to one.
type batcher[In, Out any] parallel.Batcher[In, result[Out]]

// startBatcher starts a batcher that runs until ctx ends. send must return one result per item.
func startBatcher[In, Out any](ctx context.Context, r *run, send func(context.Context, []In) []result[Out]) batcher[In, Out] {
	b := make(parallel.Batcher[In, result[Out]])
	r.workers.Go(func() { b.Run(ctx, batchMax, send) })
	return batcher[In, Out](b)
}

// startErrorBatcher is like startBatcher, for requests whose results are only errors.
func startErrorBatcher[In any](ctx context.Context, r *run, send func(context.Context, []In) []error) batcher[In, struct{}] {
	return startBatcher(ctx, r, func(ctx context.Context, in []In) []result[struct{}] {
		out := make([]result[struct{}], len(in))
		for i, err := range send(ctx, in) {
			out[i].err = err
		}
		return out
	})
}

// call is like [parallel.Batcher.Call], but also returns the item's error.
func (b batcher[In, Out]) call(ctx context.Context, in In) (Out, error) {
	r, err := parallel.Batcher[In, result[Out]](b).Call(ctx, in)
	return r.value, cmp.Or(err, r.err)
}

// do is like call, but returns only the error.
func (b batcher[In, Out]) do(ctx context.Context, in In) error {
	_, err := b.call(ctx, in)
	return err
}
