package certs

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/internal/security/keystore"
	"kagami/test/kafka/pki"
	"kagami/test/testkit"
)

// After a CA is removed from the trust store, its clients must not be able to resume earlier TLS
// sessions.
func TestUntrustedCACannotResumeSession(t *testing.T) {
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		old := pki.NewAuthority(t)
		next := pki.NewAuthority(t)
		dir := t.TempDir()
		key := filepath.Join(dir, "key.pem")
		trust := filepath.Join(dir, "trust.pem")
		pki.Put(t, key, old.Issue(t, "node", time.Now().Add(time.Hour)).PEM(t))
		pki.Put(t, trust, old.CA())
		s, err := NewServer(Settings{
			ClientAuth: "required", Key: keystore.Store{Type: "PEM", File: key},
			Trust: keystore.Store{Type: "PEM", File: trust},
		}, zap.NewNop())
		require.NoError(t, err)
		config := s.Config() // shared by all connections, as on a listener
		user := old.Issue(t, "user", time.Now().Add(time.Hour))
		roots := x509.NewCertPool()
		roots.AddCert(old.Cert)
		client := &tls.Config{
			RootCAs: roots, ServerName: "localhost", MaxVersion: version,
			ClientSessionCache: tls.NewLRUClientSessionCache(1),
			Certificates:       []tls.Certificate{{Certificate: [][]byte{user.Cert.Raw}, PrivateKey: user.Key}},
		}
		connect := func() (resumed bool, err error) {
			socket, err := net.Listen("tcp", "127.0.0.1:0")
			require.NoError(t, err)
			defer socket.Close()
			near, err := net.Dial("tcp", socket.Addr().String())
			require.NoError(t, err)
			defer near.Close()
			far, err := socket.Accept()
			require.NoError(t, err)
			require.NoError(t, near.SetDeadline(time.Now().Add(testkit.Timeout)))
			require.NoError(t, far.SetDeadline(time.Now().Add(testkit.Timeout)))
			done := make(chan error, 1)
			server := tls.Server(far, config)
			go func() {
				err := server.HandshakeContext(t.Context())
				if err == nil {
					_, err = server.Write([]byte{1}) // the client receives the session ticket while it reads this byte
				}
				done <- err
				_ = far.Close()
			}()
			c := tls.Client(near, client)
			if err := c.HandshakeContext(t.Context()); err != nil {
				_ = near.Close()
				<-done
				return false, err
			}
			_, err = c.Read(make([]byte, 1))
			_ = near.Close()
			served := <-done
			if err == nil {
				err = served
			}
			return server.ConnectionState().DidResume, err
		}
		resumed, err := connect()
		require.NoError(t, err)
		require.False(t, resumed)
		resumed, err = connect()
		require.NoError(t, err)
		require.True(t, resumed, "the test requires working session resumption")
		pki.Put(t, trust, next.CA())
		_, err = connect()
		require.Error(t, err, "TLS %x: the client's CA is no longer trusted", version)
	}
}
