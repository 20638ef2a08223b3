package broker

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/testkit"
)

// rawConn is a minimal protocol client that can also send invalid requests.
type rawConn struct {
	net.Conn
	t   testing.TB
	seq int32
}

func (fn *fakeNode) dial() *rawConn {
	fn.t.Helper()
	return dialRaw(fn.t, fn.addr)
}

// rawTimeout limits the wait for a response. It is shorter than the long polls that must end early.
const rawTimeout = testkit.Timeout

func dialRaw(tb testing.TB, addr string) *rawConn {
	tb.Helper()
	c, err := net.Dial("tcp", addr)
	require.NoError(tb, err)
	tb.Cleanup(func() { _ = c.Close() })
	require.NoError(tb, c.SetDeadline(time.Now().Add(rawTimeout)))
	return &rawConn{Conn: c, t: tb}
}

// encodeRequest returns a complete frame, including its size.
func encodeRequest(req kmsg.Request, correlation int32, clientID string) []byte {
	b := kbin.AppendInt32(nil, 0)
	b = kbin.AppendInt16(b, req.Key())
	b = kbin.AppendInt16(b, req.GetVersion())
	b = kbin.AppendInt32(b, correlation)
	b = kbin.AppendNullableString(b, &clientID)
	if req.IsFlexible() {
		b = append(b, 0)
	}
	b = req.AppendTo(b)
	binary.BigEndian.PutUint32(b, uint32(len(b)-4))
	return b
}

func (c *rawConn) send(req kmsg.Request) (correlation int32) {
	c.t.Helper()
	c.seq++
	require.NoError(c.t, c.SetDeadline(time.Now().Add(rawTimeout)))
	_, err := c.Write(encodeRequest(req, c.seq, "raw"))
	require.NoError(c.t, err)
	return c.seq
}

// readFrame reads one response frame without its size.
func (c *rawConn) readFrame() ([]byte, error) {
	var size [4]byte
	if _, err := io.ReadFull(c, size[:]); err != nil {
		return nil, err
	}
	b := make([]byte, binary.BigEndian.Uint32(size[:]))
	_, err := io.ReadFull(c, b)
	return b, err
}

func (c *rawConn) receive(req kmsg.Request, correlation int32) kmsg.Response {
	c.t.Helper()
	b, err := c.readFrame()
	require.NoError(c.t, err, "connection closed after %s version %d", kmsg.NameForKey(req.Key()), req.GetVersion())
	require.Equal(c.t, correlation, int32(binary.BigEndian.Uint32(b)))
	b = b[4:]
	resp := req.ResponseKind()
	resp.SetVersion(req.GetVersion())
	if resp.IsFlexible() && req.Key() != keyAPIVersions {
		require.Zero(c.t, b[0])
		b = b[1:]
	}
	require.NoError(c.t, resp.ReadFrom(b))
	// Re-encode the response to detect trailing bytes.
	require.Len(c.t, resp.AppendTo(nil), len(b))
	return resp
}

func (c *rawConn) call(req kmsg.Request) kmsg.Response {
	c.t.Helper()
	return c.receive(req, c.send(req))
}

// tryRequest sends one request on a new connection. ok is false if the server closed it.
func (fn *fakeNode) tryRequest(req kmsg.Request) (resp kmsg.Response, ok bool) {
	fn.t.Helper()
	c := fn.dial()
	defer c.Close()
	if _, err := c.Write(encodeRequest(req, 1, "try")); err != nil {
		return nil, false
	}
	b, err := c.readFrame()
	if err != nil {
		return nil, false
	}
	resp = req.ResponseKind()
	resp.SetVersion(req.GetVersion())
	return resp, resp.ReadFrom(b[5:]) == nil // skip the correlation ID and the empty tag list
}

// requireClosed waits for the server to close the connection without responding.
func (c *rawConn) requireClosed() {
	c.t.Helper()
	n, err := c.Read(make([]byte, 1))
	require.Zero(c.t, n, "unexpected response")
	var ne net.Error
	if !errors.Is(err, io.EOF) && (!errors.As(err, &ne) || ne.Timeout()) {
		c.t.Fatalf("connection not closed: %v", err)
	}
}

// recomputeCRC recomputes the CRC of a modified batch.
func recomputeCRC(b []byte) {
	binary.BigEndian.PutUint32(b[17:], crc32.Checksum(b[21:], crc32.MakeTable(crc32.Castagnoli)))
}
