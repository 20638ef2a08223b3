package parallel

import "context"

// Batcher combines concurrent calls into one request. Create it with make, and start [Batcher.Run].
type Batcher[In, Out any] chan batchItem[In, Out]

type batchItem[In, Out any] struct {
	in    In
	reply chan Out
}

// Run calls send with at most limit waiting items at a time, until ctx ends. send must return one result per item.
func (b Batcher[In, Out]) Run(ctx context.Context, limit int, send func(context.Context, []In) []Out) {
	for items := b.collect(ctx, limit); items != nil; items = b.collect(ctx, limit) {
		in := make([]In, len(items))
		for i, item := range items {
			in[i] = item.in
		}
		for i, out := range send(ctx, in) {
			items[i].reply <- out
		}
	}
}

// collect waits for one item and returns it with all others that are waiting. It returns nil once
// ctx has ended.
func (b Batcher[In, Out]) collect(ctx context.Context, limit int) (items []batchItem[In, Out]) {
	select {
	case first := <-b:
		items = append(items, first)
	case <-ctx.Done():
		return nil
	}
	for len(items) < limit {
		select {
		case next := <-b:
			items = append(items, next)
		default:
			return items
		}
	}
	return items
}

// Call adds an item to the next request. Once the item is accepted, Call waits for the result even
// if ctx ends, so that a cancelled caller leaves no request in flight. The error is the cause of ctx.
func (b Batcher[In, Out]) Call(ctx context.Context, in In) (out Out, _ error) {
	item := batchItem[In, Out]{in: in, reply: make(chan Out, 1)}
	select {
	case b <- item:
		return <-item.reply, nil
	case <-ctx.Done():
		return out, context.Cause(ctx)
	}
}
