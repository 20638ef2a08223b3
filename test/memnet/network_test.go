package memnet

import (
	"context"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// connect returns both ends of a connection from host a to host b.
func connect(t *testing.T, a, b *Host) (client, server net.Conn) {
	t.Helper()
	l, err := b.Listen(t.Context(), "tcp", "b:1")
	require.NoError(t, err)
	client, err = a.Dial(t.Context(), "tcp", "b:1")
	require.NoError(t, err)
	server, err = l.Accept()
	require.NoError(t, err)
	return client, server
}

func TestLinkDelaysAndThrottles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New()
		client, server := connect(t, n.Host("a"), n.Host("b"))
		n.SetLink("b", "a", Link{Delay: time.Second, BytesPerSecond: windowBytes / 4})
		began := time.Now()
		go func() {
			client.Write(make([]byte, 3*windowBytes))
			client.Close()
		}()
		received, err := io.ReadAll(server)
		require.NoError(t, err)
		require.Len(t, received, 3*windowBytes)
		require.Equal(t, 13*time.Second+latency, time.Since(began))
	})
}

func TestCutLinkHoldsBytesAndDials(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New()
		client, server := connect(t, n.Host("a"), n.Host("b"))
		n.SetLink("a", "b", Link{Cut: true})
		_, err := client.Write([]byte("late"))
		require.NoError(t, err)
		client.Close()

		server.SetReadDeadline(time.Now().Add(time.Minute))
		_, err = server.Read(make([]byte, 1))
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err = n.Host("a").Dial(ctx, "tcp", "b:1")
		require.ErrorIs(t, err, context.DeadlineExceeded)
		_, err = n.Host("c").Dial(t.Context(), "tcp", "b:1")
		require.NoError(t, err)

		server.SetReadDeadline(time.Time{})
		time.AfterFunc(time.Minute, func() { n.SetLink("a", "b", Link{}) })
		received, err := io.ReadAll(server)
		require.NoError(t, err)
		require.Equal(t, "late", string(received))
	})
}

func TestCrashedHostIsSilentAndFreesItsPorts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New()
		a := n.Host("a")
		b := n.Host("b")
		client, server := connect(t, a, b)
		b.Crash()
		_, err := server.Write([]byte("goodbye"))
		require.ErrorIs(t, err, net.ErrClosed)
		_, err = client.Read(make([]byte, 1))
		require.ErrorIs(t, err, io.EOF)
		_, err = a.Dial(t.Context(), "tcp", "b:1")
		require.ErrorIs(t, err, syscall.ECONNREFUSED)

		connect(t, a, n.Host("b"))
		_, err = b.Dial(t.Context(), "tcp", "b:1")
		require.ErrorIs(t, err, syscall.ENETDOWN)
	})
}
