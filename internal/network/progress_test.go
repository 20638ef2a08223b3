package network

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// drip returns a connection on which size bytes arrive every second, for a minute.
func drip(t *testing.T, size int) net.Conn {
	t.Helper()
	near, far := net.Pipe()
	done := make(chan struct{})
	go func() {
		defer close(done)
		for range 60 {
			time.Sleep(time.Second)
			_, _ = far.Write(make([]byte, size))
		}
	}()
	t.Cleanup(func() { _ = near.Close(); <-done })
	return near
}

func TestSlidingDeadlineFollowsDataUnlessInterrupted(t *testing.T) {
	const timeout = 5 * time.Second
	for _, tc := range []struct {
		size                 int
		interruptAfter, want time.Duration
	}{
		{readStepBytes, time.Hour, time.Minute + timeout}, {readStepBytes, 20 * time.Second, 20 * time.Second},
		{1, time.Hour, timeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := WithSlidingDeadlines(drip(t, tc.size))
			began := time.Now()
			require.NoError(t, c.SetReadDeadline(began.Add(timeout)))
			defer time.AfterFunc(tc.interruptAfter, func() { _ = c.SetDeadline(time.Now()) }).Stop()
			_, err := io.ReadAll(c)
			require.ErrorIs(t, err, os.ErrDeadlineExceeded)
			require.Equal(t, tc.want, time.Since(began))
		})
	}
}

func TestTimeoutFollowsProgressButNotSingleBytes(t *testing.T) {
	const timeout = 5 * time.Second
	for size, want := range map[int]time.Duration{progressBytes: time.Minute + timeout, 1: timeout} {
		synctest.Test(t, func(t *testing.T) {
			var p Progress
			c := p.Watch(drip(t, size))
			began := time.Now()
			cause := errors.New("silent")
			go func() { _, _ = io.Copy(io.Discard, c) }()
			ctx, cancel := p.WithTimeout(t.Context(), timeout, cause)
			defer cancel()
			<-ctx.Done()
			require.ErrorIs(t, context.Cause(ctx), cause)
			require.Equal(t, want, time.Since(began))
		})
	}
}
