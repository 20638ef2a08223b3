package broker

import (
	"fmt"
	"io"
	"net"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/network"
	"kagami/persistence"
)

const (
	writeBufferKeep = 32 << 10 // larger encode buffers are not reused
	copyBufferSize  = 128 << 10
	sendfileStep    = 1 << 20 // bytes per sendfile call; each call resets the write deadline
)

// frameWriter writes responses to a connection. Only the handler goroutine uses it.
type frameWriter struct {
	nc            net.Conn
	tcp           *net.TCPConn // non-nil if sendfile can be used
	resetDeadline func()       // resets the write deadline
	buf           []byte
	copies        *sync.Pool // *[]byte buffers for copying records
}

func newFrameWriter(nc net.Conn, sendfile bool, copies *sync.Pool, extend func()) *frameWriter {
	w := &frameWriter{nc: nc, copies: copies, resetDeadline: extend}
	if sendfile && haveSendfile {
		w.tcp, _ = nc.(*net.TCPConn)
	}
	return w
}

func (w *frameWriter) writeResponse(resp kmsg.Response, correlation int32, flexibleHeader bool) error {
	return w.write(w.encode(resp, correlation, flexibleHeader))
}

// encode returns a response frame that is valid until the next call.
func (w *frameWriter) encode(resp kmsg.Response, correlation int32, flexibleHeader bool) []byte {
	buf := resp.AppendTo(beginResponse(w.buf[:0], correlation, flexibleHeader))
	endResponse(buf, 0)
	w.keepBufferIfSmall(buf)
	return buf
}

func (w *frameWriter) keepBufferIfSmall(buf []byte) {
	if cap(buf) <= writeBufferKeep {
		w.buf = buf
	} else {
		w.buf = nil
	}
}

// smallChunkBytes is the size up to which a partition's records are copied, so that those of many partitions share one
// write. Otherwise each would take two, and wake the consumer.
const smallChunkBytes = 16 << 10

// writeFetch writes a Fetch response, interleaving the encoded fields with record data. On plain
// TCP, records go from file to socket without being copied, unless a partition has only a few.
func (w *frameWriter) writeFetch(f *fetchReply, correlation int32) error {
	buf, splices := f.encode(beginResponse(w.buf[:0], correlation, f.version >= fetchFlexible))
	extra := 0
	for _, c := range splices {
		extra += c.chunk.Len
	}
	endResponse(buf, extra)
	w.keepBufferIfSmall(buf)
	var pending net.Buffers
	copies := w.takeCopyBuffer()
	defer w.copies.Put(copies)
	at := 0
	room := *copies
	for _, c := range splices {
		pending = append(pending, buf[at:c.at])
		at = c.at
		if c.chunk.File == nil {
			pending = append(pending, c.chunk.Bytes)
			continue
		}
		small := c.chunk.Len <= smallChunkBytes
		if !small || c.chunk.Len > len(room) {
			if err := w.flush(&pending); err != nil {
				return err
			}
			room = *copies
		}
		var err error
		if small {
			err = readChunkPart(c.chunk, room[:c.chunk.Len], c.chunk.Pos)
			pending = append(pending, room[:c.chunk.Len])
			room = room[c.chunk.Len:]
		} else {
			err = w.writeFile(c.chunk, *copies)
		}
		if err != nil {
			return err
		}
	}
	if at < len(buf) {
		pending = append(pending, buf[at:])
	}
	return w.flush(&pending)
}

func (w *frameWriter) flush(b *net.Buffers) error {
	for rest := *b; len(rest) > 0; {
		// Each piece gets its own deadline. Small buffers share a piece, which saves system calls.
		count := 1
		size := len(rest[0])
		for ; count < len(rest) && size+len(rest[count]) <= network.PieceBytes; count++ {
			size += len(rest[count])
		}
		piece := rest[:count]
		rest = rest[count:]
		if count == 1 {
			if err := w.write(piece[0]); err != nil {
				return err
			}
			continue
		}
		w.resetDeadline()
		if _, err := piece.WriteTo(w.nc); err != nil {
			return fmt.Errorf("write response: %w", err)
		}
	}
	*b = (*b)[:0]
	return nil
}

func (w *frameWriter) write(b []byte) error {
	w.resetDeadline()
	if _, err := network.WritePieces(w.nc, b, w.resetDeadline); err != nil {
		return fmt.Errorf("write response: %w", err)
	}
	return nil
}

// writeFile sends the range of a segment file that c describes. If the file has been truncated
// since c was read, the response cannot be completed, so writeFile returns an error that closes the
// connection.
func (w *frameWriter) writeFile(c *persistence.Chunk, buf []byte) error {
	if w.tcp != nil {
		return w.sendfile(c)
	}
	for pos, end := c.Pos, c.Pos+int64(c.Len); pos < end; {
		part := buf[:min(int64(len(buf)), end-pos)]
		if err := readChunkPart(c, part, pos); err != nil {
			return err
		}
		if err := w.write(part); err != nil {
			return err
		}
		pos += int64(len(part))
	}
	return nil
}

func (w *frameWriter) takeCopyBuffer() *[]byte {
	if buf, ok := w.copies.Get().(*[]byte); ok {
		return buf
	}
	return new(make([]byte, copyBufferSize))
}

func readChunkPart(c *persistence.Chunk, part []byte, pos int64) error {
	if n, err := c.File.ReadAt(part, pos); n < len(part) {
		return fmt.Errorf("read %s at %d: %w", c.File.Name(), pos, shortReadError(err))
	}
	return nil
}

func shortReadError(err error) error {
	if err == nil || err == io.EOF { //nolint:errorlint // ReadAt returns io.EOF unwrapped
		return io.ErrUnexpectedEOF
	}
	return err
}
