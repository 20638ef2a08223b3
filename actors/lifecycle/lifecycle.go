package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence/metadata"
)

const (
	appendTimeout = 5 * time.Second
	reloadDelay   = time.Second
)

var (
	// ErrStopped is passed to [Hooks].Unloaded when the shard's actor stops.
	ErrStopped = fmt.Errorf("the shard has stopped: %w", messages.ErrNotCoordinator)
	// errLogAhead means that the log has records that the coordinator has not loaded, because an
	// append that had timed out reached the log after all.
	errLogAhead = fmt.Errorf("the log has records that the coordinator has not loaded: %w",
		messages.ErrCoordinatorLoading)
)

// Events that [Lifecycle.Next] returns.
type (
	// Loaded reports that the log has been replayed into Core.
	Loaded struct{ Millis int64 }
	// Appended reports that the append in flight is durable.
	Appended struct{}
	// Prune requests the removal of state that belongs to deleted topics or mirrors.
	Prune struct{}
)

type (
	replayed[Core any] struct {
		core *Core
		end  int64
		err  error
	}
	appended struct {
		end int64
		err error
	}
	reload struct{}
	// stamped wraps a message from a worker or timer with the log replay that was current when the
	// work began, so that the message can be dropped if the state has been reloaded since.
	stamped struct {
		attempt *loadAttempt
		message any
	}
)

// loadAttempt identifies one replay of the log. Attempts are compared by pointer, which is unique
// even across actor restarts.
type loadAttempt struct{ startMillis int64 }

type state int8

const (
	stateLoading state = iota + 1 // replaying the log, or waiting to retry the replay
	stateIdle
	stateAppending
)

// Hooks adapt a [Lifecycle] to one kind of coordinator.
type Hooks[Core any] struct {
	// Replay rebuilds the coordinator's in-memory state from the records below endOffset. It runs
	// in a worker goroutine.
	Replay func(ctx context.Context, endOffset int64) (*Core, error)
	// Unloaded is called after the in-memory state has been discarded because of err. It must fail
	// all pending requests.
	Unloaded func(err error)
	// AppendBytesMax is the maximum size of one append. Larger appends are split at batch boundaries.
	// Zero means no limit.
	AppendBytesMax int
}

// Lifecycle keeps a coordinator's in-memory state (Core) consistent with its log. It replays the
// log at startup, and again whenever the two may differ. A shard actor embeds the Lifecycle and
// uses it only from Receive.
type Lifecycle[Core any] struct {
	Env
	Core *Core // the coordinator's in-memory state; nil while the log is being replayed

	hooks   Hooks[Core]
	cancel  context.CancelFunc
	state   state
	attempt *loadAttempt
	end     int64 // Core includes all log records below this offset
}

// NewLifecycle returns a lifecycle that begins to load when its actor starts.
func NewLifecycle[Core any](env Env, hooks Hooks[Core]) *Lifecycle[Core] {
	l := &Lifecycle[Core]{Env: env, hooks: hooks, state: stateLoading}
	l.ctx, l.cancel = context.WithCancel(env.ctx) //nolint:gosec // l.cancel is called when the shard stops
	return l
}

// Next handles the actor's current message if it concerns loading, appending or stopping. It
// returns the event or message that the actor must handle itself, or nil if there is none.
func (l *Lifecycle[Core]) Next(c actor.Context) any {
	message := c.Message()
	if m, ok := message.(stamped); ok {
		if m.attempt != l.attempt || l.ctx.Err() != nil {
			return nil
		}
		message = m.message
	}
	switch m := message.(type) {
	case *actor.Started, reload:
		l.load(c)
	case *actor.Stopping, *actor.Restarting:
		l.cancel()
		l.unload(ErrStopped)
	case replayed[Core]:
		if m.err != nil {
			l.Log.Error("cannot load coordinator state, retrying", zap.Error(m.err))
			l.After(c, reloadDelay, reload{})
			return nil
		}
		l.Core = m.core
		l.end = m.end
		l.state = stateIdle
		l.Log.Debug("coordinator state loaded", zap.Int64("log_end", m.end))
		return Loaded{Millis: l.NowMillis() - l.attempt.startMillis}
	case appended:
		if m.err != nil {
			l.reloadAfterError(c, m.err)
			return nil
		}
		l.end = m.end
		l.state = stateIdle
		return Appended{}
	case inspect[Core]:
		m(l.Core, l.CheckAvailable())
	case Prune:
		if l.CheckAvailable() != nil {
			// The coordinator is not serving requests, so drop the Prune message. Nothing is lost,
			// because the state is also pruned after every replay of the log.
			return nil
		}
	}
	return message
}

func (l *Lifecycle[Core]) load(c actor.Context) {
	l.attempt = &loadAttempt{startMillis: l.NowMillis()}
	l.Go(c, func(ctx context.Context) any {
		end := l.Replica.Log().End()
		core, err := l.hooks.Replay(ctx, end)
		return replayed[Core]{core: core, end: end, err: err}
	})
}

func (l *Lifecycle[Core]) unload(err error) {
	l.Core = nil
	l.state = stateLoading
	l.attempt = &loadAttempt{}
	l.hooks.Unloaded(err)
}

// reloadAfterError discards the in-memory state and replays the log, because any part of a failed
// append may have been written.
func (l *Lifecycle[Core]) reloadAfterError(c actor.Context, err error) {
	l.Log.Error("coordinator state may differ from its log, reloading", zap.Error(err))
	l.unload(err)
	if errors.Is(err, errLogAhead) {
		l.load(c)
		return
	}
	l.After(c, reloadDelay, reload{})
}

// ReloadIfStale starts a reload if the log has records that have not been applied to Core. Call it
// before serving a request from Core.
func (l *Lifecycle[Core]) ReloadIfStale(c actor.Context) {
	if l.Idle() && l.Replica.Log().End() != l.end {
		l.reloadAfterError(c, errLogAhead)
	}
}

// CheckAvailable returns an error wrapping [messages.ErrNotCoordinator] or
// [messages.ErrCoordinatorLoading] if the shard cannot serve requests.
func (l *Lifecycle[Core]) CheckAvailable() error {
	switch {
	case !l.Replica.Leads() || l.ctx.Err() != nil:
		return l.set.shardError(l.Number, messages.ErrNotCoordinator)
	case l.state == stateLoading:
		return l.set.shardError(l.Number, messages.ErrCoordinatorLoading)
	}
	return nil
}

// Idle reports whether the log has been replayed and no append is in flight.
func (l *Lifecycle[Core]) Idle() bool { return l.state == stateIdle }

// NowMillis returns the current Unix time in milliseconds.
func (l *Lifecycle[Core]) NowMillis() int64 { return l.set.config.Clock.Now().UnixMilli() }

// Image returns the latest metadata image.
func (l *Lifecycle[Core]) Image() *metadata.Image { return l.set.Image() }

// Go runs work in a goroutine whose context ends with the actor. The actor receives the result
// through [Lifecycle.Next], unless Core has been discarded in the meantime.
func (l *Lifecycle[Core]) Go(c actor.Context, work func(context.Context) any) {
	root := c.ActorSystem().Root
	self := c.Self()
	attempt := l.attempt
	l.set.workers.Go(func() {
		result := work(l.ctx)
		if l.ctx.Err() == nil {
			root.Send(self, stamped{attempt: attempt, message: result})
		}
	})
}

// After delivers a message to the actor through [Lifecycle.Next] after the delay d, unless Core
// has been discarded in the meantime.
func (l *Lifecycle[Core]) After(c actor.Context, d time.Duration, message any) (stop func() bool) {
	return actors.SendAfter(c, l.set.config.Clock, d, stamped{attempt: l.attempt, message: message})
}

// Append starts to write batches to the log. The shard must be idle. On success the actor receives
// [Appended], and on failure the state is reloaded. effect names the append in the fault points
// that crash tests use.
func (l *Lifecycle[Core]) Append(c actor.Context, batches []byte, effect string) {
	l.state = stateAppending
	end := l.end
	l.Go(c, func(ctx context.Context) any {
		actors.FaultPoint(l.set.config.Kind, effect, "before")
		defer actors.FaultPoint(l.set.config.Kind, effect, "after")
		return l.appendAt(ctx, end, batches)
	})
}

// appendAt appends the batches and fails unless they start at expectedOffset. Any other offset
// means that the batches were derived from an outdated in-memory state.
func (l *Lifecycle[Core]) appendAt(ctx context.Context, expectedOffset int64, batches []byte) appended {
	ctx, cancel := context.WithTimeoutCause(ctx, appendTimeout, messages.ErrTimedOut)
	defer cancel()
	for len(batches) > 0 {
		if l.Replica.Log().End() != expectedOffset {
			return appended{err: errLogAhead}
		}
		head := batches
		rest := []byte(nil)
		if l.hooks.AppendBytesMax > 0 {
			head, rest = batch.Split(batches, l.hooks.AppendBytesMax)
		}
		info, err := l.Replica.AppendInternal(ctx, head)
		if err != nil {
			return appended{err: err}
		}
		if info.FirstOffset != expectedOffset {
			return appended{err: errLogAhead}
		}
		expectedOffset = info.LastOffset + 1
		batches = rest
	}
	return appended{end: expectedOffset}
}
