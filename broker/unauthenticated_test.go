package broker

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/hex"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/kafka/pki"
	"kagami/test/testkit"
)

// Unauthenticated clients that send incomplete large tokens must stay within their own memory
// budget.
func TestUnauthenticatedMemoryIsBounded(t *testing.T) {
	const clients, tokenBytes = 600, 500 << 10
	w := newFakeNode(t, withSASL(0), func(_ *fakeNode, cfg *Config) {
		cfg.Listeners[0].SASL.ReceiveBytesMax = tokenBytes
		cfg.RequestBytesMax = 8 << 20
		cfg.RequestBytesQueued = 8 << 20
	})
	topic := w.createTopic("t", 1, nil)
	good := w.dial()
	good.authenticate("alice")
	before := heapBytes()

	hello := kmsg.NewPtrSASLHandshakeRequest()
	hello.Mechanism = "PLAIN"
	bare := append(encodeRequest(hello, 1, "attacker"), kbin.AppendInt32(nil, tokenBytes)...)
	bare = append(bare, make([]byte, tokenBytes-1)...)
	framed := make([]byte, tokenBytes)
	binary.BigEndian.PutUint32(framed, tokenBytes)
	binary.BigEndian.PutUint16(framed[4:], uint16(keySASLAuthenticate))
	for range clients / 2 {
		w.sendWithoutReading(bare)
		w.sendWithoutReading(framed)
	}
	testkit.Eventually(t, func() bool { return w.srv.preAuth.frames.waiting.Load() > 0 }, "the budget is exhausted")
	large := oneBatch(string(make([]byte, 500<<10)))
	for range 5 {
		resp := good.call(produceRequest(9, 1, "t", topic.ID, 0, large)).(*kmsg.ProduceResponse)
		require.Zero(t, resp.Topics[0].Partitions[0].ErrorCode)
		another := w.dial()
		// A small SASL token is exempt from the memory limit, so this client can still authenticate.
		another.authenticate("bob")
		_ = another.Close()
	}
	require.Less(t, heapBytes()-before, int64(preAuthBytesMax+clients*96<<10+64<<20),
		"memory used by %d unauthenticated clients", clients)
	runtime.KeepAlive(bare)
}

func TestConnectionLimitEvictsOnlyUnauthenticated(t *testing.T) {
	w := newFakeNode(t, withSASL(0), func(_ *fakeNode, cfg *Config) { cfg.ConnectionsMax = 3 })
	known := w.dial()
	known.authenticate("alice")
	first := w.dial()
	second := w.dial()
	testkit.Eventually(t, func() bool { return w.srv.Connections() == 3 })
	bob := w.dial()
	bob.authenticate("bob")
	first.requireClosed()
	carol := w.dial()
	carol.authenticate("alice")
	second.requireClosed()
	testkit.Eventually(t, func() bool { return w.srv.Connections() == 3 })
	w.dial().requireClosed() // the new connection is refused, because all three open ones are authenticated
	for _, c := range []*rawConn{known, bob, carol} {
		c.requireMetadataResponse()
	}
	_ = carol.Close()
	testkit.Eventually(t, func() bool { return w.srv.Connections() == 2 })
	next := w.dial()
	next.authenticate("alice")
	next.requireMetadataResponse()
}

func withTLS(config *tls.Config) nodeOption {
	return func(_ *fakeNode, cfg *Config) {
		cfg.Listeners[0].Protocol, cfg.Listeners[0].TLS = ProtocolSSL, config
	}
}

func TestInvalidTLSHandshakesDoNotBlockOtherClients(t *testing.T) {
	p := pki.NewAuthority(t)
	node := p.Issue(t, "node", time.Now().Add(time.Hour))
	config := &tls.Config{
		MinVersion:   tls.VersionTLS12,
		Certificates: []tls.Certificate{{Certificate: [][]byte{node.Cert.Raw}, PrivateKey: node.Key}},
	}
	w := newFakeNode(t, withTLS(config), func(_ *fakeNode, cfg *Config) { cfg.ConnectionsMax = 20 })
	roots := x509.NewCertPool()
	roots.AddCert(p.Cert)
	good := func() {
		t.Helper()
		raw := w.dial()
		raw.Conn = tls.Client(raw.Conn, &tls.Config{
			RootCAs: roots, ServerName: "localhost", MinVersion: tls.VersionTLS12,
		})
		raw.requireMetadataResponse()
		_ = raw.Close()
	}
	bytesOf := func(text string) []byte {
		b, err := hex.DecodeString(text)
		require.NoError(t, err)
		return b
	}
	hello := append(bytesOf("1603010200010001fc0303"), make([]byte, 32+1+2)...)
	for name, input := range map[string][]byte{
		"a request in the clear":    encodeRequest(kmsg.NewPtrApiVersionsRequest(), 1, "clear"),
		"HTTP":                      []byte("GET / HTTP/1.1\r\nHost: x\r\n\r\n"),
		"an impossible length":      bytesOf("160301ffff01"),
		"an alert":                  bytesOf("15030300020228"),
		"data before the handshake": bytesOf("170303001000000000000000000000000000000000"),
		"SSL 2":                     bytesOf("802e0100020015000000100100800200800300800400800500800600400700c0"),
		"zeros":                     make([]byte, 1<<16),
		"zero-filled ClientHello":   append(hello, make([]byte, 512)...),
	} {
		t.Run(name, func(t *testing.T) {
			c := w.dial()
			_, err := c.Write(input)
			require.NoError(t, err)
			for err == nil { // the server may send a TLS alert before it closes the connection
				_, err = c.Read(make([]byte, 1024))
			}
			good()
		})
	}
	for range 50 {
		w.sendWithoutReading(hello) // each of these clients starts a TLS handshake and never completes it
	}
	for range 5 {
		good()
	}
}
