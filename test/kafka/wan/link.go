// Package wan is a long way between a client and a server: bytes take time each
// way, and only so many pass in a second.
package wan

import (
	"net"
	"sync"
	"time"

	"kagami/test/kafka/proxy"
)

// chunk is the largest piece that travels as one.
const chunk = 16 << 10

// queued is how many pieces may be on their way in one direction of a connection.
const queued = 16384

// Link forwards TCP from its address to a target.
type Link struct{ *proxy.Server }

// pipe is the room of one direction, which all connections share.
type pipe struct {
	delay time.Duration
	rate  int64 // bytes per second, 0 = without limit

	mu   sync.Mutex
	free time.Time // when what was taken before is through
}

// take is when n bytes that arrived at the pipe are through.
func (p *pipe) take(arrived time.Time, n int) time.Time {
	if p.rate == 0 {
		return arrived
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.free.Before(arrived) {
		p.free = arrived
	}
	p.free = p.free.Add(time.Duration(int64(n) * int64(time.Second) / p.rate))
	return p.free
}

// NewLink listens on 127.0.0.1, on a free port. roundTrip is the time there and back;
// rate is bytes per second each way, 0 for no limit. The caller closes it.
func NewLink(target string, roundTrip time.Duration, rate int64) (*Link, error) {
	s, err := proxy.Listen(proxy.AnyPort)
	if err != nil {
		return nil, err
	}
	up, down := &pipe{rate: rate, delay: roundTrip / 2}, &pipe{rate: rate, delay: roundTrip / 2}
	s.Serve(func(client net.Conn) {
		time.Sleep(roundTrip) // Simulate the TCP handshake.
		s.Forward(client, target, up.carry, down.carry)
	})
	return &Link{s}, nil
}

type piece struct {
	bytes []byte
	at    time.Time // when it arrives
}

// carry moves bytes one way until src ends.
func (p *pipe) carry(dst, src net.Conn) {
	way := make(chan piece, queued)
	var sender sync.WaitGroup
	sender.Go(func() {
		for x := range way {
			time.Sleep(time.Until(x.at))
			if _, err := dst.Write(x.bytes); err != nil {
				_ = src.Close() // ends the reader, and what the other way reads from dst
				_ = dst.Close()
				for range way { // what is on its way is lost
					continue
				}
				return
			}
		}
		if c, ok := dst.(*net.TCPConn); ok {
			_ = c.CloseWrite() // the other way may go on
		}
	})
	for {
		buf := make([]byte, chunk)
		n, err := src.Read(buf)
		if n > 0 {
			way <- piece{bytes: buf[:n], at: p.take(time.Now(), n).Add(p.delay)}
		}
		if err != nil {
			close(way)
			sender.Wait()
			return
		}
	}
}
