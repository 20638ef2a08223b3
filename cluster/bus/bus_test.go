package bus_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kagami/cluster"
	"kagami/cluster/bus"
	"kagami/cluster/bus/bustest"
	"kagami/messages"
)

func TestBusRequestReturnsResponsesAndErrors(t *testing.T) {
	b := bustest.Open(t, func(o *bus.Config) { o.MessageBytesMax = 1 << 20 })
	release := make(chan struct{})
	bustest.Serve(t, b, b.MirrorRead(7, 4), func(_ context.Context, p []byte) []byte {
		return append([]byte("re:"), p...)
	})
	bustest.Serve(t, b, b.MirrorWrite(7, 4), func(context.Context, []byte) []byte { return make([]byte, 2<<20) })
	bustest.Serve(t, b, b.ControllerBump(1), func(context.Context, []byte) []byte { panic("boom") })
	bustest.Serve(t, b, "slow", func(ctx context.Context, _ []byte) []byte {
		// The context ends at the requester's deadline, which is sent along with the request.
		<-ctx.Done()
		<-release
		return nil
	})
	for _, tc := range []struct {
		name    string
		subject string
		payload []byte
		wait    time.Duration
		want    string
		wantErr error
	}{
		{"response", b.MirrorRead(7, 4), []byte("x"), time.Minute, "re:x", nil},
		{"empty payload", b.MirrorRead(7, 4), nil, time.Minute, "re:", nil},
		{"no responders", b.MirrorRead(8, 4), nil, time.Minute, "", bus.ErrNoResponders},
		{"payload too large", b.MirrorRead(7, 4), make([]byte, 1<<20+1), time.Minute, "", messages.ErrTooLarge},
		{"response too large", b.MirrorWrite(7, 4), nil, time.Minute, "", messages.ErrTooLarge},
		{"handler panics", b.ControllerBump(1), nil, time.Minute, "", bus.ErrHandler},
		{"request timed out", "slow", nil, 50 * time.Millisecond, "", messages.ErrTimedOut},
	} {
		t.Run(tc.name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), tc.wait)
			defer cancel()
			got, err := b.Request(ctx, tc.subject, tc.payload)
			require.ErrorIs(t, err, tc.wantErr)
			require.Equal(t, tc.want, string(got))
		})
	}
	close(release)
}

func TestBusLargestMessagesPass(t *testing.T) {
	b := bustest.Open(t, nil)
	bustest.Serve(t, b, "echo", func(_ context.Context, p []byte) []byte { return p })
	want := bytes.Repeat([]byte("k"), 20<<20)
	got, err := b.Request(t.Context(), "echo", want)
	require.NoError(t, err)
	require.True(t, bytes.Equal(want, got))
}

func TestBusStopCompletesReceivedRequests(t *testing.T) {
	b := bustest.Open(t, func(o *bus.Config) { o.HandlersMax = 2 })
	const n = 20
	arrived := make(chan struct{}, n)
	release := make(chan struct{})
	stop := bustest.Serve(t, b, "s", func(context.Context, []byte) []byte {
		arrived <- struct{}{}
		<-release
		return []byte("done")
	})
	errs := make([]error, n)
	var requests sync.WaitGroup
	for i := range n {
		requests.Go(func() { _, errs[i] = b.Request(t.Context(), "s", nil) })
	}
	<-arrived
	<-arrived // two handlers are now running, which is the limit
	close(release)
	for range n - 2 {
		<-arrived
	}
	stop()
	stop()
	requests.Wait()
	require.NoError(t, errors.Join(errs...))
	_, err := b.Request(t.Context(), "s", nil)
	require.ErrorIs(t, err, bus.ErrNoResponders)
}

func TestBusCloseEndsHandlers(t *testing.T) {
	b := bustest.Open(t, func(o *bus.Config) { o.DrainTimeout = 10 * time.Millisecond })
	started := make(chan struct{})
	stop := bustest.Serve(t, b, "s", func(ctx context.Context, _ []byte) []byte {
		close(started)
		<-ctx.Done()
		return []byte(context.Cause(ctx).Error())
	})
	var got []byte
	var err error
	var requests sync.WaitGroup
	requests.Go(func() { got, err = b.Request(t.Context(), "s", nil) })
	<-started
	require.NoError(t, b.Close())
	require.NoError(t, b.Close())
	requests.Wait()
	if err != nil { // the connection may close before the response arrives
		require.ErrorIs(t, err, cluster.ErrClosed)
	} else {
		require.Equal(t, cluster.ErrClosed.Error(), string(got))
	}
	stop()
	_, err = b.Request(t.Context(), "s", nil)
	require.ErrorIs(t, err, cluster.ErrClosed)
	_, err = b.Serve("s", func(context.Context, []byte) []byte { return nil })
	require.ErrorIs(t, err, cluster.ErrClosed)
}

func TestBusStartLogsNothing(t *testing.T) {
	core, logs := observer.New(zap.InfoLevel)
	bustest.Open(t, func(o *bus.Config) { o.Logger = zap.New(core) })
	require.Empty(t, logs.All())
}

func TestSubjectsEscapeClusterID(t *testing.T) {
	for _, tc := range []struct{ name, id, want string }{
		{"base64 id", "lBq12jYZRp-9wF3M9MPopg", "kagami.lBq12jYZRp-9wF3M9MPopg.mirror.3.4.read"},
		{"dots and stars", "a.b*c>d e", "kagami.a%2Eb%2Ac%3Ed%20e.mirror.3.4.read"},
		{"percent", "a%2Eb", "kagami.a%252Eb.mirror.3.4.read"},
		{"empty", "", "kagami.%.mirror.3.4.read"},
		{"not ASCII", "鏡", "kagami.%E9%8F%A1.mirror.3.4.read"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			require.Equal(t, tc.want, bus.NewSubjects(tc.id).MirrorRead(3, 4))
			require.Equal(t, 6, len(strings.Split(tc.want, ".")))
		})
	}
	s := bus.NewSubjects("c")
	require.Equal(t, "kagami.c.mirror.0.4.write", s.MirrorWrite(0, 4))
	require.Equal(t, "kagami.c.controller.1.bump", s.ControllerBump(1))
	require.Equal(t, "kagami.c.node.4.call.groups.list", s.NodeMethod(4, "groups.list"))
}

func TestBusServesAnyClusterID(t *testing.T) {
	b := bustest.Open(t, func(o *bus.Config) { o.ClusterID = "a.b >*" })
	bustest.Serve(t, b, b.ControllerBump(1), func(context.Context, []byte) []byte { return []byte("ok") })
	got, err := b.Request(t.Context(), b.ControllerBump(1), nil)
	require.NoError(t, err)
	require.Equal(t, "ok", string(got))
}

func BenchmarkBusRequest(b *testing.B) {
	for _, size := range []int{100, 64 << 10} {
		b.Run(fmt.Sprintf("payload=%dB", size), func(b *testing.B) {
			link := bustest.Open(b, nil)
			bustest.Serve(b, link, "echo", func(_ context.Context, p []byte) []byte { return p })
			payload := make([]byte, size)
			b.ReportAllocs()
			b.SetBytes(int64(size))
			for b.Loop() {
				if _, err := link.Request(b.Context(), "echo", payload); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
