package peer

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/subtle"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"strconv"
	"time"

	"kagami/messages"
)

var (
	errUnauthenticated = errors.New("the other side is not the expected node of this cluster")
	errPlaintext       = errors.New("a connection without TLS is not allowed: set cluster.tls.* on all nodes, " +
		"or cluster.allow.clear=true on a trusted network")
)

// endpoint holds the address and credentials of a node's replication port, as announced over the
// bus. It contains secrets and must not be logged.
type endpoint struct {
	Address string `json:"address"`
	// A connecting node presents ClientToken, and this node responds with ServerToken. Both are
	// random and change at every start.
	ClientToken [tokenSize]byte `json:"client_token"`
	ServerToken [tokenSize]byte `json:"server_token"`
	// Certificate is the node's self-signed certificate in DER form, if it uses one.
	Certificate []byte `json:"certificate,omitempty"`
}

// listen binds the listener and sets this node's endpoint and TLS configuration.
func (t *Transport) listen(ctx context.Context) error {
	host, port, err := net.SplitHostPort(t.network.Advertise)
	if err != nil {
		return err
	}
	_, _ = rand.Read(t.self.ClientToken[:]) // crypto/rand.Read never fails
	_, _ = rand.Read(t.self.ServerToken[:])
	if t.network.TLS != nil {
		t.serverTLS = &tls.Config{
			MinVersion:         tls.VersionTLS12,
			GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return t.network.TLS(), nil },
		}
	}
	if t.network.SelfSigned {
		cert, err := selfSign()
		if err != nil {
			return fmt.Errorf("create a certificate: %w", err)
		}
		t.self.Certificate = cert.Certificate[0]
		t.serverTLS = &tls.Config{MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{cert}}
	}
	if t.listener, err = new(net.ListenConfig).Listen(ctx, "tcp", t.network.Listen); err != nil {
		return err
	}
	if t.serverTLS == nil && !t.allowsPlaintext(t.listener.Addr()) {
		return errors.Join(errPlaintext, t.listener.Close())
	}
	if bound, ok := t.listener.Addr().(*net.TCPAddr); ok && port == "0" {
		port = strconv.Itoa(bound.Port)
	}
	t.self.Address = net.JoinHostPort(host, port)
	return nil
}

func (t *Transport) allowsPlaintext(a net.Addr) bool {
	tcp, ok := a.(*net.TCPAddr)
	isLocal := ok && tcp.IP.IsLoopback()
	return t.serverTLS == nil && (t.network.AllowClear || isLocal)
}

const selfSignedName = "kagami-peer"

// selfSign creates a certificate that never expires. Its key exists only in this process.
func selfSign() (tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return tls.Certificate{}, err
	}
	template := &x509.Certificate{
		DNSNames:  []string{selfSignedName},
		NotBefore: time.Unix(0, 0),
		NotAfter:  time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
}

// clientTLS returns the configuration for connecting to a peer, or nil for plaintext.
func (t *Transport) clientTLS(to *endpoint) (config *tls.Config, err error) {
	switch {
	case t.network.TLS != nil:
		config = t.network.TLS()
		config.ServerName, _, err = net.SplitHostPort(to.Address)
	case to.Certificate != nil:
		cert, err := x509.ParseCertificate(to.Certificate)
		if err != nil {
			return nil, err
		}
		config = &tls.Config{MinVersion: tls.VersionTLS13, ServerName: selfSignedName, RootCAs: x509.NewCertPool()}
		config.RootCAs.AddCert(cert)
	}
	return config, err
}

// dial opens a connection on which both sides have authenticated.
func (t *Transport) dial(ctx context.Context, to *endpoint) (*conn, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, handshakeTimeout, messages.ErrTimedOut)
	defer cancel()
	config, err := t.clientTLS(to)
	if err != nil {
		return nil, err
	}
	socket, err := new(net.Dialer).DialContext(ctx, "tcp", to.Address)
	if err != nil {
		return nil, err
	}
	if config == nil && !t.allowsPlaintext(socket.RemoteAddr()) {
		return nil, errors.Join(errPlaintext, socket.Close())
	}
	c := newConn(socket, tls.Client, config)
	if err := c.use(ctx, func() error { return c.greet(t.bus.Node(), to) }); err != nil {
		return nil, fmt.Errorf("handshake with %s: %w", to.Address, err)
	}
	return c, nil
}

// use runs f, and interrupts its reads and writes if ctx ends. After an error, c is closed.
func (c *conn) use(ctx context.Context, f func() error) error {
	stop := context.AfterFunc(ctx, c.abort)
	err := f()
	if !stop() {
		err = context.Cause(ctx)
	}
	if err != nil {
		c.abort()
	}
	return err
}

// greet performs the connecting side of the handshake: it sends this node's ID and the peer's
// ClientToken, and verifies the ServerToken in the response.
func (c *conn) greet(self messages.NodeID, to *endpoint) error {
	if err := c.write(append(binary.BigEndian.AppendUint32([]byte(magic), uint32(self)),
		to.ClientToken[:]...)); err != nil {
		return err
	}
	var token [tokenSize]byte
	if err := c.read(token[:]); err != nil {
		return err
	}
	if subtle.ConstantTimeCompare(token[:], to.ServerToken[:]) != 1 {
		return errUnauthenticated
	}
	return nil
}

// welcome performs the accepting side of the handshake: it verifies the ClientToken and responds
// with the ServerToken. It returns the connecting node's ID.
func (c *conn) welcome(self *endpoint) (messages.NodeID, error) {
	var b [greetingSize]byte
	if err := c.read(b[:]); err != nil {
		return messages.NoNode, err
	}
	if string(b[:len(magic)]) != magic ||
		subtle.ConstantTimeCompare(b[greetingSize-tokenSize:], self.ClientToken[:]) != 1 {
		return messages.NoNode, errUnauthenticated
	}
	return messages.NodeID(binary.BigEndian.Uint32(b[len(magic):])), c.write(self.ServerToken[:])
}
