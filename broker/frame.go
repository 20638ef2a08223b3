package broker

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/twmb/franz-go/pkg/kbin"
)

// A request frame (all integers big-endian):
//
//	int32 size            bytes that follow
//	int16 api key
//	int16 api version
//	int32 correlation id
//	int16 n, n bytes      client id, -1 = null
//	tagged fields         only where the version is flexible (header v2)
//	body
//
// A response frame:
//
//	int32 size
//	int32 correlation id
//	tagged fields         one 0 byte, where flexible, never for ApiVersions
//	body

// Framing errors. Each one closes the connection.
var (
	errFrameSize      = errors.New("frame size out of range")
	errFrameTruncated = errors.New("truncated frame")
	errFrameMalformed = errors.New("malformed frame")
	errAPIUnknown     = errors.New("api key not served")
	errAPIVersion     = errors.New("api version not served")
)

const (
	frameHeaderMin = 8           // bytes taken by the API key, version and correlation ID
	frameChunk     = budgetSmall // initial size of the body buffer
)

// frame is an undecoded request.
type frame struct {
	key           int16
	version       int16
	correlation   int32
	body          []byte // the rest of the frame, starting at the client ID
	reservedBytes int64  // bytes reserved from the memory budget
}

// frameLimits holds the maximum frame sizes in bytes.
type frameLimits struct {
	largest int // limit for Produce requests
	small   int // limit for all other requests
}

func (l frameLimits) maxSizeFor(key int16) int {
	if key == keyProduce {
		return l.largest
	}
	return l.small
}

// frameHooks lets a connection apply deadlines and memory limits while a frame is read.
type frameHooks struct {
	// beforeHeaderRead is called before reading the frame size, with midFrame false, and again
	// before reading the header, with midFrame true.
	beforeHeaderRead func(midFrame bool)
	// beforeBodyRead is called before each read of the body, with the bytes received and reserved
	// so far. Reads that time out are retried until this hook returns an error.
	beforeBodyRead func(got int, reservedBytes int64) error
	// grow resizes the frame's memory reservation to the given number of bytes, and returns the
	// number now reserved.
	grow func(bytes int, reservedBytes int64) (int64, error)
}

// readFrame reads one frame, or returns io.EOF if the client closed the connection between frames.
// The buffer grows as data arrives, so a forged size cannot cause a large allocation. The caller
// must return frame.reservedBytes to the memory budget, even after an error.
func readFrame(r io.Reader, limits frameLimits, hooks frameHooks) (frame, error) {
	var fixed [4 + frameHeaderMin]byte
	hooks.beforeHeaderRead(false)
	if n, err := io.ReadFull(r, fixed[:4]); err != nil {
		if n == 0 {
			return frame{}, err
		}
		return frame{}, fmt.Errorf("%w after %d bytes of its size: %w", errFrameTruncated, n, err)
	}
	size := int(int32(binary.BigEndian.Uint32(fixed[:])))
	if size < frameHeaderMin || size > max(limits.largest, limits.small) {
		return frame{}, fmt.Errorf("%w: %d bytes", errFrameSize, size)
	}
	hooks.beforeHeaderRead(true)
	if n, err := io.ReadFull(r, fixed[4:]); err != nil {
		return frame{}, fmt.Errorf("%w after %d of %d bytes: %w", errFrameTruncated, n, size, err)
	}
	f := frame{
		key:         int16(binary.BigEndian.Uint16(fixed[4:])),
		version:     int16(binary.BigEndian.Uint16(fixed[6:])),
		correlation: int32(binary.BigEndian.Uint32(fixed[8:])),
	}
	if limit := limits.maxSizeFor(f.key); size > limit {
		return f, fmt.Errorf("%w: %d bytes for key %d, at most %d are allowed", errFrameSize, size, f.key, limit)
	}
	err := f.readBody(r, size-frameHeaderMin, hooks)
	return f, err
}

func (f *frame) readBody(r io.Reader, size int, hooks frameHooks) error {
	buf := make([]byte, 0, min(size, frameChunk))
	for len(buf) < size {
		if len(buf) == cap(buf) {
			next := min(size, 4*cap(buf))
			var err error
			if f.reservedBytes, err = hooks.grow(next, f.reservedBytes); err != nil {
				return err
			}
			grown := make([]byte, len(buf), next)
			copy(grown, buf)
			buf = grown
		}
		if err := hooks.beforeBodyRead(len(buf), f.reservedBytes); err != nil {
			return fmt.Errorf("%w after %d of %d bytes: %w", errFrameTruncated, len(buf), size, err)
		}
		n, err := r.Read(buf[len(buf):cap(buf)])
		buf = buf[:len(buf)+n]
		if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) && len(buf) < size {
			return fmt.Errorf("%w after %d of %d bytes: %w", errFrameTruncated, len(buf), size, err)
		}
	}
	f.body = buf
	return nil
}

// splitHeader parses the client ID and skips the header's tagged fields.
func splitHeader(body []byte, flexible bool) (clientID string, rest []byte, err error) {
	r := kbin.Reader{Src: body}
	if id := r.NullableString(); id != nil {
		clientID = *id
	}
	skipTags(&r, flexible)
	if !r.Ok() {
		return "", nil, fmt.Errorf("%w: request header", errFrameMalformed)
	}
	return clientID, r.Src, nil
}

// beginResponse appends a size placeholder and the response header.
func beginResponse(dst []byte, correlation int32, flexible bool) []byte {
	dst = kbin.AppendInt32(dst, 0)
	dst = kbin.AppendInt32(dst, correlation)
	if flexible {
		dst = append(dst, 0)
	}
	return dst
}

// endResponse fills in the frame size. extra counts the bytes that are sent separately from dst.
func endResponse(dst []byte, extra int) {
	binary.BigEndian.PutUint32(dst, uint32(len(dst)-4+extra))
}

func skipTags(r *kbin.Reader, flex bool) {
	if !flex {
		return
	}
	for n := r.Uvarint(); n > 0 && r.Ok(); n-- {
		r.Uvarint()
		r.Span(int(r.Uvarint()))
	}
}
