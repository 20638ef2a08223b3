package peer

import (
	"bufio"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"time"

	pool "github.com/libp2p/go-buffer-pool"

	"kagami/cluster/bus"
	"kagami/internal/network"
	"kagami/messages"
)

// The wire format follows the TLS handshake, if there is one. Integers are big-endian.
//
//	greeting:  magic | requester's node ID (4) | client token (32)
//	welcome:   server token (32)
//	request:   service (1) | timeout in ms (4) | header size (4) | body size (4) | header | body
//	response:  status (1) | size (4) | response
//
// Messages that are relayed over the bus have this format:
//
//	request:   header size (4) | header | body
//	response:  response | status (1)
const (
	magic = "kagami-peer/1\n"

	tokenSize          = 32
	greetingSize       = len(magic) + 4 + tokenSize
	requestPrefixSize  = 13
	responsePrefixSize = 5
	relayPrefixSize    = 4
)

// The statuses of a response.
const (
	statusOK     byte = iota + 1
	statusFailed      // the response is an error, encoded by bus.EncodeError
)

// conn is a connection between two nodes. Only abort may be called concurrently.
type conn struct {
	socket    net.Conn
	stream    net.Conn // socket, or TLS on top of it
	reader    *bufio.Reader
	idleSince time.Time
}

// newConn wraps a socket. side is tls.Client or tls.Server, and config is nil for plaintext.
func newConn(socket net.Conn, side func(net.Conn, *tls.Config) *tls.Conn, config *tls.Config) *conn {
	c := &conn{socket: socket, stream: socket}
	if config != nil {
		c.stream = side(socket, config)
	}
	c.reader = bufio.NewReader(c.stream) // reads that are larger than the buffer bypass it
	return c
}

// abort closes the socket and interrupts reads and writes. It sends no TLS alert, which could block.
func (c *conn) abort() { _ = c.socket.Close() }

// setDeadline sets the socket's read and write deadline. It ignores the error of a closed socket,
// which the next read or write reports.
func (c *conn) setDeadline(at time.Time) { _ = c.socket.SetDeadline(at) }

// write sends the parts without copying them, unless it has to encrypt them.
func (c *conn) write(parts ...[]byte) error {
	_, err := (*net.Buffers)(&parts).WriteTo(c.stream)
	return err
}

func (c *conn) read(into []byte) error {
	_, err := io.ReadFull(c.reader, into)
	return err
}

// readPooled reads size bytes into a buffer from the pool.
func readPooled(from io.Reader, size int64) ([]byte, error) {
	b := pool.Get(int(size))
	if _, err := io.ReadFull(from, b); err != nil {
		pool.Put(b)
		return nil, err
	}
	return b, nil
}

type request struct {
	service      Service
	header, body []byte
}

type response struct {
	status byte
	data   []byte
}

func failure(err error) response { return response{status: statusFailed, data: bus.EncodeError(err)} }

func (c *conn) writeRequest(r request, timeout time.Duration) error {
	b := append(make([]byte, 0, requestPrefixSize+len(r.header)), byte(r.service))
	b = binary.BigEndian.AppendUint32(b, uint32(max(0, timeout.Milliseconds())+1))
	b = binary.BigEndian.AppendUint32(b, uint32(len(r.header)))
	b = binary.BigEndian.AppendUint32(b, uint32(len(r.body)))
	return c.write(append(b, r.header...), r.body)
}

type requestPrefix struct {
	service              Service
	timeout              time.Duration
	headerSize, bodySize int64
}

func (c *conn) readRequestPrefix(bytesMax int) (requestPrefix, error) {
	var b [requestPrefixSize]byte
	if err := c.read(b[:]); err != nil {
		return requestPrefix{}, err
	}
	p := requestPrefix{
		service:    Service(b[0]),
		timeout:    min(time.Duration(binary.BigEndian.Uint32(b[1:]))*time.Millisecond, requestTimeout),
		headerSize: int64(binary.BigEndian.Uint32(b[5:])), bodySize: int64(binary.BigEndian.Uint32(b[9:])),
	}
	if p.service < Stage || p.service >= servicesEnd {
		return p, fmt.Errorf("unknown service %d", b[0])
	}
	return p, checkSize(p.headerSize+p.bodySize, bytesMax)
}

// writeResponse calls renew before each piece of a large response, so that it can move the deadline.
func (c *conn) writeResponse(r response, renew func()) error {
	prefix := binary.BigEndian.AppendUint32([]byte{r.status}, uint32(len(r.data)))
	if len(r.data) <= network.PieceBytes {
		return c.write(prefix, r.data)
	}
	renew()
	if err := c.write(prefix); err != nil {
		return err
	}
	_, err := network.WritePieces(c.stream, r.data, renew)
	return err
}

func (c *conn) readResponse(bytesMax int, received *network.Progress) (response, error) {
	var b [responsePrefixSize]byte
	if err := c.read(b[:]); err != nil {
		return response{}, err
	}
	size := int64(binary.BigEndian.Uint32(b[1:]))
	if err := checkSize(size, bytesMax); err != nil {
		return response{}, err
	}
	data, err := readPooled(io.TeeReader(c.reader, received), size)
	return response{status: b[0], data: data}, err
}

func checkSize(size int64, bytesMax int) error {
	if size > int64(bytesMax) {
		return fmt.Errorf("%w: %d bytes, limit %d", messages.ErrTooLarge, size, bytesMax)
	}
	return nil
}
