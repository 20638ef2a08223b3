package broker

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"time"

	"kagami/broker/sasl"
)

// Security protocols of listeners, by Kafka's names.
const (
	ProtocolPlaintext     = "PLAINTEXT"
	ProtocolSSL           = "SSL"
	ProtocolSASLPlaintext = "SASL_PLAINTEXT"
	ProtocolSASLSSL       = "SASL_SSL"
)

// Listener is one address that clients connect to.
type Listener struct {
	Name     string // unique name, such as "PLAINTEXT"
	Protocol string // one of the Protocol constants
	Address  string // host:port to bind; port 0 picks a free port, an empty host binds all addresses

	// Socket is used instead of Address when not nil; the server closes it.
	Socket net.Listener
	// TLS is required for ProtocolSSL and ProtocolSASLSSL and forbidden for the others.
	TLS *tls.Config
	// Expires, if set, returns the expiry time of the TLS certificate.
	Expires func() time.Time
	// User maps a client certificate to a user name on ProtocolSSL listeners. If nil, clients are
	// anonymous.
	User func(*x509.Certificate) (string, error)
	// SASL is required for the two SASL protocols and forbidden for the others.
	SASL *SASL
}

// SASL configures SASL authentication on a listener.
type SASL struct {
	Mechanisms []Mechanism // in the order advertised to clients
	// ReceiveBytesMax is the largest frame before a client has authenticated
	// (sasl.server.max.receive.size).
	ReceiveBytesMax int
	// FailureDelay delays the response to a failed authentication
	// (connection.failed.authentication.delay.ms).
	FailureDelay time.Duration
}

// Mechanism is a SASL mechanism of a listener.
type Mechanism struct {
	sasl.Mechanism
	// MaxReauth is the maximum session lifetime (connections.max.reauth.ms). If 0, a session lasts
	// until its credentials expire.
	MaxReauth time.Duration
}

func (s *SASL) mechanismByName(name string) *Mechanism {
	for i := range s.Mechanisms {
		if s.Mechanisms[i].Name() == name {
			return &s.Mechanisms[i]
		}
	}
	return nil
}

func (s *SASL) mechanismNames() []string {
	out := make([]string, 0, len(s.Mechanisms))
	for _, m := range s.Mechanisms {
		out = append(out, m.Name())
	}
	return out
}

func (l Listener) validate() error {
	wantTLS := l.Protocol == ProtocolSSL || l.Protocol == ProtocolSASLSSL
	wantSASL := l.Protocol == ProtocolSASLPlaintext || l.Protocol == ProtocolSASLSSL
	switch {
	case !wantTLS && !wantSASL && l.Protocol != ProtocolPlaintext:
		return fmt.Errorf("%w: security protocol %q of listener %s", ErrNotSupported, l.Protocol, l.Name)
	case !wantTLS && l.TLS != nil:
		return fmt.Errorf("%w: %s is %s but has TLS settings", ErrBadListener, l.Name, l.Protocol)
	case wantTLS && l.TLS == nil:
		return fmt.Errorf("%w: %s is %s but has no TLS settings", ErrBadListener, l.Name, l.Protocol)
	case !wantSASL && l.SASL != nil:
		return fmt.Errorf("%w: %s is %s but has SASL settings", ErrBadListener, l.Name, l.Protocol)
	case wantSASL && (l.SASL == nil || len(l.SASL.Mechanisms) == 0):
		return fmt.Errorf("%w: %s is %s but has no SASL mechanism", ErrBadListener, l.Name, l.Protocol)
	}
	return nil
}
