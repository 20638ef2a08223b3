package testkit

import (
	"io"
	"strings"
	"sync"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// Output collects the log of a server. It is safe for concurrent use, which is needed even after the
// server has stopped: franz-go can log a failed dial after its client was closed.
type Output struct {
	mu   sync.Mutex
	text strings.Builder
}

// Write implements [io.Writer].
func (o *Output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.Write(p)
}

// String returns what was written so far.
func (o *Output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

// Logger returns a logger that writes entries of at least level to the test's output. Unlike zaptest's,
// it drops the entries that a goroutine logs after the test has ended.
func Logger(tb testing.TB, level zapcore.Level) *zap.Logger {
	tb.Helper()
	w := &redirectable{to: tb.Output()}
	tb.Cleanup(func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.to = io.Discard
	})
	return zap.New(zapcore.NewCore(zapcore.NewConsoleEncoder(zap.NewDevelopmentEncoderConfig()),
		zapcore.AddSync(w), level))
}

type redirectable struct {
	mu sync.Mutex
	to io.Writer
}

func (r *redirectable) Write(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.to.Write(p)
}
