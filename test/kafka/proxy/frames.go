package proxy

import (
	"encoding/binary"
	"io"
	"net"
	"sync"

	"github.com/twmb/franz-go/pkg/kbin"
)

const frameBytesMax = 128 << 20

// RequestHeader describes the request that a response belongs to.
type RequestHeader struct {
	Key, Version int16
	ClientID     string
}

// ServeKafka forwards unencrypted Kafka connections to target in the background. It passes each
// response to edit, from the correlation ID on, and delivers the result. A nil result closes the
// connection. Different connections call edit concurrently.
func (s *Server) ServeKafka(target string, edit func(req RequestHeader, response []byte) []byte) {
	s.Serve(func(client net.Conn) {
		var inFlight sync.Map // request headers by correlation ID
		s.Forward(client, target, CopyFrames(func(request []byte) []byte {
			r := kbin.Reader{Src: request}
			header := RequestHeader{Key: r.Int16(), Version: r.Int16()}
			correlationID := r.Int32()
			if id := r.NullableString(); id != nil {
				header.ClientID = *id
			}
			inFlight.Store(correlationID, header)
			return request
		}), CopyFrames(func(response []byte) []byte {
			r := kbin.Reader{Src: response}
			if header, ok := inFlight.LoadAndDelete(r.Int32()); ok {
				return edit(header.(RequestHeader), response)
			}
			return response
		}))
	})
}

// CopyFrames returns a function that forwards size-prefixed frames through edit, for [Server.Forward].
func CopyFrames(edit func(frame []byte) []byte) func(dst, src net.Conn) {
	return func(dst, src net.Conn) {
		defer dst.Close()
		defer src.Close()
		for {
			var size uint32
			if err := binary.Read(src, binary.BigEndian, &size); err != nil || size > frameBytesMax {
				return
			}
			frame := make([]byte, size)
			if _, err := io.ReadFull(src, frame); err != nil {
				return
			}
			if frame = edit(frame); frame == nil {
				return
			}
			if _, err := dst.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(frame))),
				frame...)); err != nil {
				return
			}
		}
	}
}
