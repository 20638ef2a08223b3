package diff

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/wire"
)

// responseTimeout is how long to wait before recording that a cluster did not respond.
const responseTimeout = 15 * time.Second

// side is a raw protocol connection to either Kafka or Kagami. It also remembers the topic,
// producer and member IDs that this cluster has assigned.
type side struct {
	name, addr string
	saslToken  string // SASL PLAIN token; empty on a listener without SASL
	prefix     string // prepended to topic, group and transaction names; the same for Kafka and Kagami
	// Waits for Kafka's broker to apply metadata changes; nil for Kagami, which needs no wait.
	barrier   *metadataBarrier
	timeout   time.Duration
	nc        net.Conn
	seq       int32
	ids       map[string][16]byte // topic IDs by name
	names     map[[16]byte]string
	saved     map[string]any   // values that steps save for later steps
	producers map[int64]string // transactional IDs by producer ID
}

func newSide(name, addr, prefix string) *side {
	return &side{
		name:      name,
		addr:      addr,
		prefix:    prefix,
		timeout:   responseTimeout,
		ids:       map[string][16]byte{},
		names:     map[[16]byte]string{},
		saved:     map[string]any{},
		producers: map[int64]string{},
	}
}

func (s *side) close() {
	if s.nc != nil {
		_ = s.nc.Close()
		s.nc = nil
	}
}

// scopedName returns a resource name that is unique to this run.
func (s *side) scopedName(name string) string { return s.prefix + name }

// versionedName returns a resource name that is unique to this run and API version, so that a step can
// create it once per version.
func (s *side) versionedName(name string, version int16) string {
	return fmt.Sprintf("%s%s-v%d", s.prefix, name, version)
}

func (s *side) topicID(topic string) [16]byte { return s.ids[topic] }

func (s *side) saveTopicID(topic string, id [16]byte) {
	if topic != "" && id != [16]byte{} {
		s.ids[topic] = id
		s.names[id] = topic
	}
}

// outcome is the result of a request: a response, or the reason that there is none.
type outcome struct {
	resp    kmsg.Response
	body    []byte
	failure string
}

// Reasons why a request got no usable response.
const (
	failureClosed      = "the connection is closed"
	failureNoResponse  = "no response"
	failureUndecodable = "an undecodable response"
)

func requestHeader(key, version int16, seq int32, flexible bool) []byte {
	b := kbin.AppendInt32(nil, 0)
	b = kbin.AppendInt16(b, key)
	b = kbin.AppendInt16(b, version)
	b = kbin.AppendInt32(b, seq)
	b = kbin.AppendNullableString(b, new("diff"))
	if flexible {
		b = append(b, 0)
	}
	return b
}

// send writes a request, connecting first if necessary. A non-nil body replaces the encoded body
// of req.
func (s *side) send(req kmsg.Request, body []byte) error {
	if s.nc == nil {
		nc, err := net.DialTimeout("tcp", s.addr, responseTimeout)
		if err != nil {
			return fmt.Errorf("dial %s: %w", s.name, err)
		}
		s.nc = nc
		if err := s.authenticate(); err != nil {
			return err
		}
	}
	s.seq++
	b := requestHeader(req.Key(), req.GetVersion(), s.seq, req.IsFlexible())
	if body == nil {
		b = req.AppendTo(b)
	} else {
		b = append(b, body...)
	}
	binary.BigEndian.PutUint32(b, uint32(len(b)-4))
	_, err := s.nc.Write(b)
	return err
}

func (s *side) authenticate() error {
	if s.saslToken == "" {
		return nil
	}
	hello := kmsg.NewPtrSASLHandshakeRequest()
	token := kmsg.NewPtrSASLAuthenticateRequest()
	hello.Version = 1
	hello.Mechanism = "PLAIN"
	token.Version = 1
	token.SASLAuthBytes = []byte(s.saslToken)
	for _, req := range []kmsg.Request{hello, token} {
		o, err := s.call(req, nil)
		if err != nil {
			return err
		}
		if a, ok := o.resp.(*kmsg.SASLAuthenticateResponse); o.failure != "" || (ok && a.ErrorCode != 0) {
			return fmt.Errorf("authenticate to %s: %s", s.name, o.failure)
		}
	}
	return nil
}

// call sends a request and waits for its outcome. A closed connection or a timeout is an outcome
// to compare, not an error.
func (s *side) call(req kmsg.Request, body []byte) (outcome, error) {
	if s.send(req, body) == nil {
		return s.receive(req)
	}
	s.close()
	return outcome{failure: failureClosed}, nil
}

func (s *side) receive(req kmsg.Request) (outcome, error) {
	_ = s.nc.SetReadDeadline(time.Now().Add(s.timeout))
	var size [4]byte
	switch _, err := io.ReadFull(s.nc, size[:]); {
	case errors.Is(err, os.ErrDeadlineExceeded):
		s.close()
		return outcome{failure: failureNoResponse}, nil
	case err != nil:
		s.close()
		return outcome{failure: failureClosed}, nil //nolint:nilerr // a closed connection is an outcome to compare
	}
	b := make([]byte, binary.BigEndian.Uint32(size[:]))
	if _, err := io.ReadFull(s.nc, b); err != nil {
		s.close()
		return outcome{}, fmt.Errorf("read response from %s: %w", s.name, err)
	}
	if got := int32(binary.BigEndian.Uint32(b)); got != s.seq {
		s.close()
		return outcome{}, fmt.Errorf("%s returned correlation ID %d, want %d", s.name, got, s.seq)
	}
	resp := responseOf(req)
	body := b[4:]
	if resp.IsFlexible() && req.Key() != int16(kmsg.ApiVersions) {
		var err error
		if body, err = skipHeaderTags(body); err != nil {
			return outcome{}, err
		}
	}
	if err := resp.ReadFrom(body); err != nil {
		if fallback := decodeAPIVersionsV0(req, body); fallback != nil {
			return outcome{resp: fallback, body: body}, nil
		}
		return outcome{failure: failureUndecodable, body: body}, nil
	}
	return outcome{resp: resp, body: body}, nil
}

// decodeAPIVersionsV0 decodes body as an ApiVersions v0 response, the format in which brokers
// reject an unsupported version. It returns nil if req is for another API or decoding fails.
func decodeAPIVersionsV0(req kmsg.Request, body []byte) kmsg.Response {
	if req.Key() != int16(kmsg.ApiVersions) {
		return nil
	}
	resp := kmsg.NewPtrApiVersionsResponse()
	if resp.ReadFrom(body) != nil {
		return nil
	}
	return resp
}

func skipHeaderTags(b []byte) ([]byte, error) {
	r := kbin.Reader{Src: b}
	for range r.Uvarint() {
		r.Uvarint()
		r.Span(int(r.Uvarint()))
	}
	if !r.Ok() {
		return nil, errors.New("truncated response header")
	}
	return r.Src, nil
}

func responseOf(req kmsg.Request) kmsg.Response {
	resp := req.ResponseKind()
	resp.SetVersion(req.GetVersion())
	return resp
}

func requestOf(key int16) kmsg.Request {
	if r := kmsg.RequestForKey(key); r != nil {
		return r
	}
	return wire.RequestForKey(key)
}
