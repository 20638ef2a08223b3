package shard

import (
	"context"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/messages"
)

// resigner is a stream whose lead can be given up.
type resigner interface {
	Resign(ctx context.Context) error
}

// stepDownTimeout bounds one try: who leads a stream here answers at once.
const stepDownTimeout = time.Second

// stepDownWhenIsolated has this node's server give up the streams that it leads while it hears no
// other one: what such a leader takes down is never committed, and it undoes it message
// by message, two seconds each, before its copy is whole again. By itself it gives up
// after ten seconds at the earliest.
func (set *Set) stepDownWhenIsolated(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-set.stepDownWake:
		}
		for again := true; again; again = set.clock.Sleep(ctx, set.opts.BeatInterval) == nil {
			left := set.awaitingStepDown()
			if len(left) == 0 {
				break
			}
			if set.lacksMajority() {
				set.stepDown(ctx, left)
			}
		}
	}
}

// awaitingStepDown are the isolated shards whose streams weren't given up yet.
func (set *Set) awaitingStepDown() (out []*Shard) {
	for _, s := range set.shards {
		if s.link.Load() == linkIsolated {
			out = append(out, s)
		}
	}
	return out
}

// lacksMajority: this node hears of no majority of the nodes.
func (set *Set) lacksMajority() bool {
	v := set.opts.Trim()
	live := 0
	for _, node := range v.Nodes {
		if _, alive, ok := v.Progress(node); node == set.opts.Node || ok && alive {
			live++
		}
	}
	return 2*live <= len(v.Nodes)
}

func (set *Set) stepDown(ctx context.Context, shards []*Shard) {
	ctx, cancel := context.WithTimeoutCause(ctx, stepDownTimeout, messages.ErrTimedOut)
	defer cancel()
	var all sync.WaitGroup
	for _, s := range shards {
		st, ok := s.stream.(resigner)
		if s.link.CompareAndSwap(linkIsolated, linkSteppedDown); !ok {
			continue
		}
		all.Go(func() {
			if err := st.Resign(ctx); err == nil {
				set.log.Info("nobody hears this node: it gives up the lead of a journal stream", zap.Int32("shard", s.id))
			} // else another one leads it, or nobody
		})
	}
	all.Wait()
}
