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

// answerProxy stands between clients and a node, whose advertised address it is. It can
// lose an answer: the request has been carried out, and its connection ends in place of
// the answer, as when a route goes away at the wrong moment.
type answerProxy struct {
	*proxy.Server

	mu    sync.Mutex
	armed map[lostAnswer]int // how many to lose still
	lost  map[lostAnswer]int
}

// lostAnswer names requests: those of one client id and API key.
type lostAnswer struct {
	client string
	key    int16
}

func newAnswerProxy(tb testing.TB) *answerProxy {
	tb.Helper()
	s, err := proxy.Listen(proxy.AnyPort)
	require.NoError(tb, err)
	tb.Cleanup(s.Close)
	return &answerProxy{Server: s, armed: map[lostAnswer]int{}, lost: map[lostAnswer]int{}}
}

// lose loses the next answers to requests of a client.
func (p *answerProxy) lose(client string, key int16, count int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.armed[lostAnswer{client, key}] = count
}

// hasLost is how many answers have been lost.
func (p *answerProxy) hasLost(client string, key int16) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.lost[lostAnswer{client, key}]
}

func (p *answerProxy) take(a lostAnswer) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.armed[a] == 0 {
		return false
	}
	p.armed[a]--
	p.lost[a]++
	return true
}

func (p *answerProxy) serve(target string) {
	p.Serve(func(client net.Conn) {
		var inFlight sync.Map // request kinds by correlation id
		p.Forward(client, target, copyFrames(func(request []byte) bool {
			if correlation, kind, ok := asks(request); ok {
				inFlight.Store(correlation, kind)
			}
			return true
		}), copyFrames(func(response []byte) bool {
			kind, ok := inFlight.LoadAndDelete(binary.BigEndian.Uint32(response[4:]))
			return !ok || !p.take(kind.(lostAnswer))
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

// asks reads a request's header: key, version, correlation id, client id.
func asks(frame []byte) (uint32, lostAnswer, bool) {
	const fixed = 4 + 2 + 2 + 4 + 2
	if len(frame) < fixed {
		return 0, lostAnswer{}, false
	}
	size := int(int16(binary.BigEndian.Uint16(frame[12:])))
	if size < 0 || len(frame) < fixed+size {
		return 0, lostAnswer{}, false
	}
	return binary.BigEndian.Uint32(frame[8:]), lostAnswer{string(frame[fixed : fixed+size]), int16(binary.BigEndian.Uint16(frame[4:]))}, true
}

// readFrame reads a frame with its size in front.
func readFrame(r io.Reader) ([]byte, error) {
	var size [4]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return nil, err
	}
	n := binary.BigEndian.Uint32(size[:])
	if n > 128<<20 {
		return nil, errors.New("a frame too large for a test")
	}
	frame := make([]byte, 4+n)
	copy(frame, size[:])
	if _, err := io.ReadFull(r, frame[4:]); err != nil {
		return nil, fmt.Errorf("read frame: %w", err)
	}
	return frame, nil
}
