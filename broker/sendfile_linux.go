package broker

import (
	"errors"
	"fmt"
	"io"

	"golang.org/x/sys/unix"

	"kagami/persistence"
)

const haveSendfile = true

// sendfile sends a chunk from the page cache to the socket. It passes the file offset explicitly,
// because all readers of a segment share one open file. net.TCPConn.ReadFrom would not work,
// because it reads from the file's shared current position.
func (w *frameWriter) sendfile(c *persistence.Chunk) error {
	out, err := w.tcp.SyscallConn()
	if err != nil {
		return fmt.Errorf("write response: %w", err)
	}
	in, err := c.File.SyscallConn()
	if err != nil {
		return fmt.Errorf("read %s: %w", c.File.Name(), err)
	}
	pos := c.Pos
	end := c.Pos + int64(c.Len)
	for pos < end {
		w.resetDeadline()
		var n int
		var sendErr error
		// Control keeps the file open for the call; Write waits for the socket and
		// honours its deadline.
		err := in.Control(func(inFD uintptr) {
			sendErr = out.Write(func(outFD uintptr) bool {
				n, err = unix.Sendfile(int(outFD), int(inFD), &pos, int(min(end-pos, sendfileStep)))
				return !errors.Is(err, unix.EAGAIN) && !errors.Is(err, unix.EINTR)
			})
			if sendErr == nil {
				sendErr = err
			}
		})
		switch {
		case err != nil:
			return fmt.Errorf("read %s: %w", c.File.Name(), err)
		case sendErr != nil:
			return fmt.Errorf("send %s at %d: %w", c.File.Name(), pos, sendErr)
		case n == 0:
			return fmt.Errorf("send %s at %d: %w", c.File.Name(), pos, io.ErrUnexpectedEOF)
		}
	}
	return nil
}
