package handback

import "context"

// batchMax limits the partitions in one request.
const batchMax = 2000

// result is the outcome for one item of a batch.
type result[T any] struct {
	value T
	err   error
}

// batcher combines the concurrent calls of partition actors into one request. A controller takes
// about as long to commit a change to a thousand partitions as to one.
type batcher[In, Out any] chan batchItem[In, Out]

type batchItem[In, Out any] struct {
	in    In
	reply chan result[Out]
}

// startBatcher starts a batcher that runs until ctx ends. send must return one result per item.
func startBatcher[In, Out any](ctx context.Context, r *run, send func(context.Context, []In) []result[Out]) batcher[In, Out] {
	b := make(batcher[In, Out])
	r.workers.Go(func() {
		for items := b.collect(ctx); items != nil; items = b.collect(ctx) {
			in := make([]In, len(items))
			for i, item := range items {
				in[i] = item.in
			}
			for i, out := range send(ctx, in) {
				items[i].reply <- out
			}
		}
	})
	return b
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

// collect waits for one item and returns it with all others that are waiting. It returns nil once
// ctx has ended.
func (b batcher[In, Out]) collect(ctx context.Context) (items []batchItem[In, Out]) {
	select {
	case first := <-b:
		items = append(items, first)
	case <-ctx.Done():
		return nil
	}
	for len(items) < batchMax {
		select {
		case next := <-b:
			items = append(items, next)
		default:
			return items
		}
	}
	return items
}

// call adds an item to the next request. Once the item is accepted, call waits for the result even
// if ctx ends, so that a cancelled step leaves no request in flight.
func (b batcher[In, Out]) call(ctx context.Context, in In) (out Out, _ error) {
	item := batchItem[In, Out]{in: in, reply: make(chan result[Out], 1)}
	select {
	case b <- item:
		r := <-item.reply
		return r.value, r.err
	case <-ctx.Done():
		return out, context.Cause(ctx)
	}
}

// do is like call, but returns only the error.
func (b batcher[In, Out]) do(ctx context.Context, in In) error {
	_, err := b.call(ctx, in)
	return err
}
