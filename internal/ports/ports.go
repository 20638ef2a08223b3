// Package ports finds free local ports for the nodes and brokers that tests and the demo start.
package ports

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"sync"
	"syscall"
	"time"
)

// Ports are chosen below Linux's ephemeral range (32768 and up). Otherwise an outgoing connection
// could take the port of a broker while it restarts.
const portMin, portMax = 12000, 32000

const probeTimeout = time.Second

// blockSize is the number of consecutive ports that a process reserves at a time.
const blockSize = 100

// allocator keeps two processes from choosing the same TCP port, even while no server is listening
// on it. A process reserves a block of TCP ports by binding the UDP port that has the block's first
// number, and keeps that socket open until it exits.
var allocator struct {
	sync.Mutex
	next         int // the next port to try is portMin+next
	reservations []net.PacketConn
}

// Free returns n distinct unused ports on 127.0.0.1. No other call returns the same ports,
// in any process, while this process runs.
func Free(n int) ([]int, error) {
	allocator.Lock()
	defer allocator.Unlock()
	ports := make([]int, 0, n)
	for len(ports) < n {
		port := portMin + allocator.next
		if port >= portMax {
			return nil, fmt.Errorf("find %d free ports: only %d available", n, len(ports))
		}
		if allocator.next%blockSize == 0 {
			reservation, err := net.ListenPacket("udp4", Addr(port))
			if err != nil {
				allocator.next += blockSize
				continue
			}
			allocator.reservations = append(allocator.reservations, reservation)
		}
		allocator.next++
		// Probe by connecting. A child process that is being started would inherit a listener, and
		// keep its port busy for a moment after it was closed.
		if c, err := net.DialTimeout("tcp4", Addr(port), probeTimeout); err == nil {
			_ = c.Close()
		} else if errors.Is(err, syscall.ECONNREFUSED) {
			ports = append(ports, port)
		}
	}
	return ports, nil
}

// Addr returns 127.0.0.1:port.
func Addr(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }

// FreeAddr returns a loopback address with an unused port.
func FreeAddr() (string, error) {
	ports, err := Free(1)
	if err != nil {
		return "", err
	}
	return Addr(ports[0]), nil
}
