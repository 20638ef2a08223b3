//go:build integration

package e2e

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka/proxy"
)

// responseDropper is a proxy that can close a connection instead of delivering a response. The
// node has processed the request, but the client cannot know that.
type responseDropper struct {
	*proxy.Server

	mu    sync.Mutex
	armed map[requestKind]int // number of responses still to be dropped, by kind of request
	lost  map[requestKind]int
}

// requestKind identifies requests by client id and API key.
type requestKind struct {
	client string
	key    int16
}

func newResponseDropper(tb testing.TB) *responseDropper {
	tb.Helper()
	s, err := proxy.Listen(proxy.AnyPort)
	require.NoError(tb, err)
	tb.Cleanup(s.Close)
	return &responseDropper{Server: s, armed: map[requestKind]int{}, lost: map[requestKind]int{}}
}

// dropNext drops the next count responses for a client and API key.
func (d *responseDropper) dropNext(client string, key int16, count int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.armed[requestKind{client, key}] = count
}

// droppedCount returns how many responses have been dropped.
func (d *responseDropper) droppedCount(client string, key int16) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.lost[requestKind{client, key}]
}

func (d *responseDropper) claimDrop(a requestKind) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.armed[a] == 0 {
		return false
	}
	d.armed[a]--
	d.lost[a]++
	return true
}

func (d *responseDropper) serve(target string) {
	d.Serve(func(client net.Conn) {
		var inFlight sync.Map // request kinds by correlation id
		d.Forward(client, target, copyFrames(func(request []byte) bool {
			if correlation, kind, ok := parseRequestHeader(request); ok {
				inFlight.Store(correlation, kind)
			}
			return true
		}), copyFrames(func(response []byte) bool {
			kind, ok := inFlight.LoadAndDelete(binary.BigEndian.Uint32(response[4:]))
			return !ok || !d.claimDrop(kind.(requestKind))
		}))
	})
}

// copyFrames forwards Kafka frames and disconnects at the first one that allow rejects.
func copyFrames(allow func(frame []byte) bool) func(dst, src net.Conn) {
	return func(dst, src net.Conn) {
		defer dst.Close()
		defer src.Close()
		for {
			frame, err := readFrame(src)
			if err != nil || len(frame) < 8 || !allow(frame) {
				return
			}
			if _, err := dst.Write(frame); err != nil {
				return
			}
		}
	}
}

// parseRequestHeader extracts the correlation id, client id and API key from a request frame.
func parseRequestHeader(frame []byte) (uint32, requestKind, bool) {
	const fixed = 4 + 2 + 2 + 4 + 2
	if len(frame) < fixed {
		return 0, requestKind{}, false
	}
	size := int(int16(binary.BigEndian.Uint16(frame[12:])))
	if size < 0 || len(frame) < fixed+size {
		return 0, requestKind{}, false
	}
	return binary.BigEndian.Uint32(frame[8:]), requestKind{string(frame[fixed : fixed+size]), int16(binary.BigEndian.Uint16(frame[4:]))}, true
}

// readFrame reads one frame, including its size prefix.
func readFrame(r io.Reader) ([]byte, error) {
	var size [4]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return nil, err
	}
	n := binary.BigEndian.Uint32(size[:])
	if n > 128<<20 {
		return nil, errors.New("frame too large")
	}
	frame := make([]byte, 4+n)
	copy(frame, size[:])
	if _, err := io.ReadFull(r, frame[4:]); err != nil {
		return nil, fmt.Errorf("read frame: %w", err)
	}
	return frame, nil
}
