package broker

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/bits"
	"os"

	pool "github.com/libp2p/go-buffer-pool"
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
	// framePooledMax is the size of the largest pooled buffer. The pool rounds sizes up to a power
	// of two, which would waste too much memory on larger frames.
	framePooledMax = 16 << 20
)

// frame is an undecoded request.
type frame struct {
	key           int16
	version       int16
	correlation   int32
	body          []byte   // the rest of the frame, starting at the client ID
	budgets       *budgets // the memory limits that apply to the request; nil until its key is known
	reservedBytes int64    // bytes reserved from budgets.frames
}

// pooled reports whether a body buffer of n bytes belongs to the buffer pool. Only Produce uses
// the pool, because other APIs, such as JoinGroup, retain parts of the request.
func (f *frame) pooled(n int) bool { return f.key == keyProduce && n <= framePooledMax }

// replaceBody sets the body and recycles the previous buffer.
func (f *frame) replaceBody(body []byte) {
	if f.pooled(cap(f.body)) {
		pool.Put(f.body)
	}
	f.body = body
}

// release frees the frame's memory. The request decoded from it must not be used afterwards.
func (f *frame) release(c *conn) {
	f.replaceBody(nil)
	if f.reservedBytes > 0 {
		f.budgets.frames.release(c, f.reservedBytes)
	}
}

// frameLimits holds the maximum frame sizes in bytes.
type frameLimits struct {
	largest int // limit for Produce requests
	small   int // limit for all other requests
	// previous is the size of the connection's previous frame. The body buffer may grow to four
	// times this size in one step, which saves repeated copying when a producer sends large frames.
	previous int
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
	// afterHeaderRead, if set, is called with the API key.
	afterHeaderRead func(key int16)
	// beforeBodyRead is called before each read of the body, with the bytes received and reserved
	// so far. Reads that time out are retried until this hook returns an error.
	beforeBodyRead func(got int, reservedBytes int64) error
	// grow resizes the frame's memory reservation to the given number of bytes, and returns the
	// number now reserved.
	grow func(bytes int, reservedBytes int64) (int64, error)
}

// readFrame reads one frame, or returns io.EOF if the client closed the connection between frames.
// The buffer grows as data arrives, so a forged size cannot cause a large allocation. The caller
// must release the frame, even after an error.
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
	if hooks.afterHeaderRead != nil {
		hooks.afterHeaderRead(f.key)
	}
	err := f.readBody(r, size-frameHeaderMin, limits.previous, hooks)
	return f, err
}

func (f *frame) readBody(r io.Reader, size, previous int, hooks frameHooks) error {
	for got := 0; got < size; {
		if got == len(f.body) {
			next := frameChunk
			if got > 0 {
				next = 4 * max(got, previous)
			}
			if err := f.growBody(min(size, next), hooks); err != nil {
				return err
			}
		}
		if err := hooks.beforeBodyRead(got, f.reservedBytes); err != nil {
			return fmt.Errorf("%w after %d of %d bytes: %w", errFrameTruncated, got, size, err)
		}
		n, err := r.Read(f.body[got:])
		got += n
		if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) && got < size {
			return fmt.Errorf("%w after %d of %d bytes: %w", errFrameTruncated, got, size, err)
		}
	}
	return nil
}

// growBody extends the body to n bytes. If the new buffer is larger than frameChunk, growBody first
// reserves its capacity from the memory budget.
func (f *frame) growBody(n int, hooks frameHooks) (err error) {
	capacity := n
	allocate := func(n int) []byte { return make([]byte, n) }
	if f.pooled(n) {
		capacity = 1 << bits.Len(uint(n-1))
		allocate = pool.Get
	}
	if capacity > frameChunk {
		if f.reservedBytes, err = hooks.grow(capacity, f.reservedBytes); err != nil {
			return err
		}
	}
	grown := allocate(n)
	copy(grown, f.body)
	f.replaceBody(grown)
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
