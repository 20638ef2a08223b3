package shard

import (
	"context"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/internal/wakeup"
	"kagami/messages"
)

// resigner is a stream whose local server can resign as leader.
type resigner interface {
	Resign(ctx context.Context) error
}

// stepDownTimeout is short because the request goes to the local NATS server, which responds
// immediately if it leads the stream.
const stepDownTimeout = time.Second

// stepDownWhenIsolated resigns stream leadership while this node cannot reach a majority. An
// isolated JetStream leader accepts messages that can never commit, and later needs two seconds to
// roll back each one. JetStream itself would step down only after ten seconds or more.
func (set *Set) stepDownWhenIsolated(ctx context.Context) {
	for wakeup.Receive(ctx, set.stepDownWake) {
		for again := true; again; again = set.clock.Sleep(ctx, set.opts.HeartbeatInterval) == nil {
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

// awaitingStepDown returns the shards that this node cannot reach and whose stream leadership it
// has not yet tried to resign.
func (set *Set) awaitingStepDown() (out []*Shard) {
	for s := range set.All() {
		if s.link.Load() == linkIsolated {
			out = append(out, s)
		}
	}
	return out
}

// lacksMajority reports whether at most half of the nodes, including this one, appear alive.
func (set *Set) lacksMajority() bool {
	v := set.opts.Trim()
	live := 0
	for _, node := range v.Nodes {
		if _, alive, ok := v.Progress(node); node == set.opts.Node || (ok && alive) {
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
		st, ok := s.stream.inner.(resigner)
		s.link.CompareAndSwap(linkIsolated, linkSteppedDown)
		if !ok {
			continue
		}
		all.Go(func() {
			if err := st.Resign(ctx); err == nil {
				set.log.Info("node is isolated; stepped down as leader of a journal stream", zap.Int32("shard", s.id))
			} // ignore errors, which normally mean that this node did not lead the stream
		})
	}
	all.Wait()
}
