package world

import (
	"context"
	"encoding/binary"
	"net"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/network"
)

// kagamiKeysFrom is the lowest key of the APIs that Apache Kafka lacks.
const kagamiKeysFrom = 2000

// likeKafka is a network on which one listener does not advertise Kagami's own APIs. A mirror takes the site for
// Apache Kafka, and so can neither fence it nor import its users.
type likeKafka struct {
	network.Network
	port string
}

func (n likeKafka) Listen(ctx context.Context, protocol, address string) (net.Listener, error) {
	l, err := n.Network.Listen(ctx, protocol, address)
	if _, port, _ := net.SplitHostPort(address); err != nil || port != n.port {
		return l, err
	}
	return likeKafkaListener{l}, nil
}

type likeKafkaListener struct{ net.Listener }

func (l likeKafkaListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &likeKafkaConn{Conn: c}, nil
}

// likeKafkaConn rewrites the ApiVersions responses of a server's connection.
type likeKafkaConn struct {
	net.Conn
	read, written []byte   // the beginning of the next request and response
	versions      sync.Map // of the ApiVersions requests that await a response, by correlation ID
}

// cutFrame removes the first frame from a buffer, and returns nil if that is incomplete.
func cutFrame(buffer *[]byte) (frame []byte) {
	if len(*buffer) < 4 {
		return nil
	}
	if size := 4 + int(binary.BigEndian.Uint32(*buffer)); size <= len(*buffer) {
		frame, *buffer = (*buffer)[:size:size], (*buffer)[size:]
	}
	return frame
}

func (c *likeKafkaConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.read = append(c.read, b[:n]...)
	for request := cutFrame(&c.read); request != nil; request = cutFrame(&c.read) {
		if kmsg.Key(binary.BigEndian.Uint16(request[4:])) == kmsg.ApiVersions {
			c.versions.Store(binary.BigEndian.Uint32(request[8:]), int16(binary.BigEndian.Uint16(request[6:])))
		}
	}
	return n, err
}

func (c *likeKafkaConn) Write(b []byte) (int, error) {
	c.written = append(c.written, b...)
	for response := cutFrame(&c.written); response != nil; response = cutFrame(&c.written) {
		if version, ok := c.versions.LoadAndDelete(binary.BigEndian.Uint32(response[4:])); ok {
			response = withoutKagamiAPIs(response, version.(int16))
		}
		if _, err := c.Conn.Write(response); err != nil {
			return 0, err
		}
	}
	return len(b), nil
}

func withoutKagamiAPIs(frame []byte, version int16) []byte {
	const headerBytes = 8
	resp := kmsg.ApiVersionsResponse{Version: version}
	if resp.ReadFrom(frame[headerBytes:]) != nil || resp.ErrorCode != 0 {
		return frame
	}
	resp.ApiKeys = slices.DeleteFunc(resp.ApiKeys, func(k kmsg.ApiVersionsResponseApiKey) bool {
		return k.ApiKey >= kagamiKeysFrom
	})
	resp.FinalizedFeatures = slices.DeleteFunc(resp.FinalizedFeatures,
		func(f kmsg.ApiVersionsResponseFinalizedFeature) bool { return f.Name == "mirror.version" })
	frame = resp.AppendTo(slices.Clone(frame[:headerBytes]))
	binary.BigEndian.PutUint32(frame, uint32(len(frame)-4))
	return frame
}
