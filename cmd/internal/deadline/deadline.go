// Package deadline limits how long a command runs, and explains what it was waiting for.
//
// [Run] gives the whole command one timeout, so no sequence of requests and retries can exceed it.
// Kafka clients that were created with [ClientOptions] report their outstanding requests to it.
package deadline

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"
)

// grace is how long a command has after its deadline to report what it has done. Run then returns
// without it.
const grace = 2 * time.Second

// ErrExceeded is wrapped by the cause of a context whose timeout has passed.
var ErrExceeded = errors.New("timed out")

type contextKey struct{}

// limit is the state of one call of Run.
type limit struct {
	requests *requests

	mu    sync.Mutex
	timer *time.Timer // nil without a timeout
	due   time.Time
}

// Run calls f with a context that is canceled after timeout, or never if timeout is 0. If f fails
// after that, the error says that it timed out, and which servers had not responded. Calls can be
// nested.
func Run(ctx context.Context, timeout time.Duration, f func(context.Context) error) error {
	l := &limit{requests: requestsOf(ctx)}
	ctx, cancel := context.WithCancelCause(context.WithValue(ctx, contextKey{}, l))
	defer cancel(nil)
	if timeout == 0 {
		return f(ctx)
	}
	l.timer = time.NewTimer(timeout)
	l.due = time.Now().Add(timeout)
	defer l.timer.Stop()
	done := make(chan error, 1)
	go func() { done <- f(ctx) }()
	var cause error
	for {
		select {
		case err := <-done:
			if err == nil || cause == nil {
				return err
			}
			return &exceededError{cause: cause, err: err}
		case <-l.timer.C:
			if cause != nil {
				return cause
			}
			cause = fmt.Errorf("%w after %s%s", ErrExceeded, timeout, l.requests.describe(min(timeout/4, time.Second)))
			l.expireIn(grace)
			cancel(cause)
		}
	}
}

func (l *limit) expireIn(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.due = time.Now().Add(d)
	l.timer.Reset(d)
}

// Pause stops the clock of the innermost Run until resume is called. It is for time that must not
// count: a question to the user, or undoing a change after the deadline.
func Pause(ctx context.Context) (resume func()) {
	l, ok := ctx.Value(contextKey{}).(*limit)
	if !ok || l.timer == nil {
		return func() {}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.timer.Stop()
	left := time.Until(l.due)
	return func() { l.expireIn(left) }
}

// exceededError is the error of a command that failed after its deadline.
type exceededError struct{ cause, err error }

// Error mentions the cause once. Libraries report only that the context was canceled, so the cause
// takes the place of those words.
func (e *exceededError) Error() string {
	text := e.err.Error()
	cause := e.cause.Error()
	canceled := context.Canceled.Error()
	switch {
	case strings.Contains(text, cause):
		return strings.ReplaceAll(text, canceled, "no response")
	case strings.Contains(text, canceled):
		return strings.ReplaceAll(strings.Replace(text, canceled, cause, 1), canceled, "no response")
	}
	return strings.TrimSuffix(cause+": "+text, ": ")
}

func (e *exceededError) Unwrap() []error { return []error{e.cause, e.err} }
