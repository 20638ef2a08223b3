// Package wan simulates a wide-area network. A [Link] is a TCP proxy that adds latency and limits
// bandwidth.
package wan

import (
	"net"
	"sync"
	"time"

	"kagami/test/kafka/proxy"
)

// chunk is the maximum number of bytes delayed as a unit.
const chunk = 16 << 10

// queued is the maximum number of chunks in flight per connection and direction.
const queued = 16384

// Link forwards TCP from its address to a target.
type Link struct{ *proxy.Server }

// pipe is one direction of a link. All connections share its bandwidth.
type pipe struct {
	delay time.Duration
	rate  int64 // bytes per second; zero means unlimited

	mu   sync.Mutex
	free time.Time // when all queued bytes will have been transmitted
}

// reserve reserves bandwidth for n bytes and returns when their transmission completes.
func (p *pipe) reserve(arrived time.Time, n int) time.Time {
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

// NewLink listens on a free loopback port. rate is the bandwidth of each direction in bytes per
// second, and zero means unlimited. The caller must close the link.
func NewLink(target string, roundTrip time.Duration, rate int64) (*Link, error) {
	s, err := proxy.Listen(proxy.AnyPort)
	if err != nil {
		return nil, err
	}
	up := &pipe{rate: rate, delay: roundTrip / 2}
	down := &pipe{rate: rate, delay: roundTrip / 2}
	s.Serve(func(client net.Conn) {
		time.Sleep(roundTrip) // Simulate the TCP handshake.
		s.Forward(client, target, up.forward, down.forward)
	})
	return &Link{s}, nil
}

type piece struct {
	bytes []byte
	at    time.Time // delivery time
}

// forward copies from src to dst until src is closed.
func (p *pipe) forward(dst, src net.Conn) {
	inFlight := make(chan piece, queued)
	var sender sync.WaitGroup
	sender.Go(func() {
		for x := range inFlight {
			time.Sleep(time.Until(x.at))
			if _, err := dst.Write(x.bytes); err != nil {
				_ = src.Close() // Closing both sockets stops the readers of both directions.
				_ = dst.Close()
				for range inFlight { // Discard the data in flight.
					continue
				}
				return
			}
		}
		if c, ok := dst.(*net.TCPConn); ok {
			_ = c.CloseWrite() // The other direction stays open.
		}
	})
	for {
		buf := make([]byte, chunk)
		n, err := src.Read(buf)
		if n > 0 {
			inFlight <- piece{bytes: buf[:n], at: p.reserve(time.Now(), n).Add(p.delay)}
		}
		if err != nil {
			close(inFlight)
			sender.Wait()
			return
		}
	}
}
