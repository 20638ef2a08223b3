package actors

import (
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"
	"go.uber.org/zap/exp/zapslog"
	"go.uber.org/zap/zapcore"

	"kagami/internal/clock"
)

// System is the actor system of one node.
type System = actor.ActorSystem

// NewSystem creates an actor system that logs to log. The caller must shut it down. Dead letters
// are not logged, because timers and responses routinely outlive their actors.
func NewSystem(log *zap.Logger) *System {
	core := log.Named("protoactor").Core()
	// protoactor logs dead letters, including their contents, at the info level.
	if quiet, err := zapcore.NewIncreaseLevelCore(core, zap.WarnLevel); err == nil {
		core = quiet
	}
	return actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger {
		return slog.New(zapslog.NewHandler(core))
	}))
}

// Backoff for restarting an actor after a panic. It replaces protoactor's default strategy, which
// gives up after ten failures in ten seconds and would leave a partition without an actor.
const (
	restartDelayFirst = 100 * time.Millisecond
	restartDelayMax   = 30 * time.Second
	restartWindow     = time.Minute // the backoff resets after this long without a failure
)

// backoffStrategy restarts a failed child with exponential backoff and never gives up.
type backoffStrategy struct{ clock clock.Clock }

var _ actor.SupervisorStrategy = backoffStrategy{}

// HandleFailure implements [actor.SupervisorStrategy]. The child's mailbox stays suspended until
// the restart.
func (s backoffStrategy) HandleFailure(
	_ *actor.ActorSystem, sup actor.Supervisor, child *actor.PID, rs *actor.RestartStatistics, _, _ any,
) {
	if rs.NumberOfFailures(restartWindow) == 0 {
		rs.Reset()
	}
	rs.Fail()
	s.clock.AfterFunc(restartDelay(rs.FailureCount()), func() { sup.RestartChildren(child) })
}

func restartDelay(failures int) time.Duration {
	d := restartDelayFirst
	for range failures - 1 {
		if d *= 2; d >= restartDelayMax {
			return restartDelayMax
		}
	}
	return d
}

// RequestFailed is the response to a request whose receiver panicked or was stopping.
type RequestFailed struct{ Err error }

var errPanicked = errors.New("actor panicked")

// logPanics logs a panic with its stack trace, which protoactor would omit, and fails the request
// that caused the panic.
func logPanics(log *zap.Logger) actor.ReceiverMiddleware {
	return func(next actor.ReceiverFunc) actor.ReceiverFunc {
		return func(c actor.ReceiverContext, env *actor.MessageEnvelope) {
			defer func() {
				if reason := recover(); reason != nil {
					log.Error("actor panicked and will be restarted",
						zap.String("actor", c.Self().GetId()),
						zap.String("message", fmt.Sprintf("%T", env.Message)),
						zap.Any("reason", reason),
						zap.ByteString("stack", debug.Stack()))
					if env.Sender != nil {
						c.ActorSystem().Root.Send(env.Sender,
							RequestFailed{Err: fmt.Errorf("%w on %T", errPanicked, env.Message)})
					}
					panic(reason)
				}
			}()
			next(c, env)
		}
	}
}

var errStopping = errors.New("the actor is stopping")

// dropWhileStopping rejects messages that arrive after Stopping or Restarting. protoactor keeps
// delivering messages while an actor waits for its children to stop. If such a message made the
// actor spawn a child, that child would never be stopped and would block the node's shutdown.
func dropWhileStopping() actor.ReceiverMiddleware {
	// Each actor has its own flag, because Props calls dropWhileStopping once for each actor.
	stopping := false
	return func(next actor.ReceiverFunc) actor.ReceiverFunc {
		return func(c actor.ReceiverContext, env *actor.MessageEnvelope) {
			switch env.Message.(type) {
			case *actor.Started:
				stopping = false
			case *actor.Stopping, *actor.Restarting:
				stopping = true
			case *actor.Stopped:
			default:
				if stopping {
					if env.Sender != nil {
						c.ActorSystem().Root.Send(env.Sender, RequestFailed{Err: errStopping})
					}
					return
				}
			}
			next(c, env)
		}
	}
}

// Props returns the properties that all actors use: an unbounded mailbox, panic logging, and
// restarts of children with backoff. The result must not be shared between actors.
func Props(c clock.Clock, log *zap.Logger, producer actor.Producer) *actor.Props {
	return actor.PropsFromProducer(producer,
		actor.WithReceiverMiddleware(logPanics(log), dropWhileStopping()),
		actor.WithSupervisor(backoffStrategy{clock: c}), actor.WithDispatcher(dispatcher{}))
}

// SendAfter sends message to the calling actor after d, unless stop is called first.
func SendAfter(c actor.Context, clk clock.Clock, d time.Duration, message any) (stop func() bool) {
	root := c.ActorSystem().Root
	self := c.Self()
	return clk.AfterFunc(d, func() { root.Send(self, message) })
}
