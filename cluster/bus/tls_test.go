package bus_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kagami/cluster/bus"
	"kagami/cluster/bus/bustest"
	"kagami/messages"
	"kagami/test/testkit"
)

// issueUntil writes a certificate that expires at until.
func (ca *testCA) issueUntil(name string, until time.Time) (certFile, keyFile string) {
	ca.tb.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(ca.tb, err)
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: name},
		NotBefore: time.Now().Add(-2 * time.Hour), NotAfter: until, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth},
	}, ca.cert, key.Public(), ca.key)
	require.NoError(ca.tb, err)
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(ca.tb, err)
	certFile = filepath.Join(ca.dir, name+".pem")
	keyFile = filepath.Join(ca.dir, name+".key")
	require.NoError(ca.tb,
		os.WriteFile(certFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600))
	require.NoError(ca.tb,
		os.WriteFile(keyFile, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret}), 0o600))
	return certFile, keyFile
}

// Both sides log why a connection was rejected, and the log contains no secrets.
func TestServerLogsWhyPeerWasRejected(t *testing.T) {
	ca := newTestCA(t)
	other := newTestCA(t)
	const secret, wrong = "right-4711", "wrong-0815"
	for _, tc := range []struct {
		name, want string
		change     func(o *bus.ClusterOptions, id messages.NodeID)
	}{
		{"password", "cluster.password", func(o *bus.ClusterOptions, _ messages.NodeID) { o.Password = wrong }},
		{"TLS CA", "cluster.tls", other.issue},
		{"expired", "cluster.tls", func(o *bus.ClusterOptions, _ messages.NodeID) {
			o.TLSCert, o.TLSKey = ca.issueUntil("expired", time.Now().Add(-time.Hour))
		}},
		{"no TLS", "TLS itself", func(o *bus.ClusterOptions, _ messages.NodeID) {
			o.TLSCert = ""
			o.TLSKey = ""
			o.TLSCA = ""
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			core, logs := observer.New(zap.DebugLevel)
			c := bustest.StartCluster(t, 3, func(o *bus.ServerOptions) {
				o.Logger = zap.New(core).With(zap.Int32("at", int32(o.Node)))
				o.Cluster.User = "between"
				o.Cluster.Password = secret
				ca.issue(o.Cluster, o.Node)
				if o.Node == 3 {
					tc.change(o.Cluster, o.Node)
				}
			})
			testkit.Eventually(t, func() bool { return len(c.Servers[1].Connected()) == 1 },
				"the correctly configured nodes to connect")
			logged := func(at messages.NodeID) bool {
				for _, e := range logs.FilterFieldKey("text").All() {
					if e.ContextMap()["at"] == int32(at) && strings.Contains(e.Message, "between nodes refused") &&
						strings.Contains(fmt.Sprint(e.ContextMap()["hint"]), tc.want) {
						return true
					}
				}
				return false
			}
			testkit.Eventually(t, func() bool { return logged(1) || logged(2) }, "a log entry on a rejecting node")
			testkit.Eventually(t, func() bool { return logged(3) }, "a log entry on the rejected node")
			for _, e := range logs.All() {
				line := fmt.Sprint(e.Message, e.ContextMap())
				require.NotContains(t, line, secret)
				require.NotContains(t, line, wrong)
			}
		})
	}
}

// Each step of a change of the password leaves two settings in the cluster, and those must work in both directions.
func TestAlternatePasswordIsAcceptedAndNoOther(t *testing.T) {
	core, logs := observer.New(zap.DebugLevel)
	passwords := map[messages.NodeID][2]string{1: {"old", "new"}, 2: {"new", "old"}, 3: {"other", "another"}}
	c := bustest.StartCluster(t, 3, func(o *bus.ServerOptions) {
		o.Logger = zap.New(core).With(zap.Int32("at", int32(o.Node)))
		o.Cluster.User = "between"
		o.Cluster.Password = passwords[o.Node][0]
		o.Cluster.AlternatePassword = passwords[o.Node][1]
	})
	first, err := c.Servers[1].Connect("first", zap.NewNop())
	require.NoError(t, err)
	defer first.Close()
	second, err := c.Servers[2].Connect("second", zap.NewNop())
	require.NoError(t, err)
	defer second.Close()
	_, err = second.Subscribe("echo", func(m *nats.Msg) { _ = m.Respond(nil) })
	require.NoError(t, err)
	testkit.Await(t, "a response of node 2", func() error {
		_, err := first.Request("echo", nil, time.Second)
		return err
	})
	// A server logs an "authentication error" only for a route that it has refused itself.
	testkit.Eventually(t, func() bool {
		return slices.ContainsFunc(logs.FilterField(zap.Int32("at", 1)).All(), func(e observer.LoggedEntry) bool {
			return strings.Contains(fmt.Sprint(e.ContextMap()["text"]), "authentication error")
		})
	}, "node 1 to refuse node 3")
}

// A replaced certificate is used at the next handshake. While only the certificate file has been
// replaced and not yet the key, the previous certificate stays in use.
func TestServerCertificateReloaded(t *testing.T) {
	ca := newTestCA(t)
	o := bus.ClusterOptions{TLSCA: filepath.Join(ca.dir, "ca.pem")}
	o.TLSCert, o.TLSKey = ca.issueUntil("first", time.Now().Add(time.Hour))
	core, logs := observer.New(zap.ErrorLevel)
	config, err := bus.TLSConfig(o, zap.New(core))
	require.NoError(t, err)
	shown := func() string {
		cert, err := config.GetCertificate(&tls.ClientHelloInfo{})
		require.NoError(t, err)
		leaf, err := x509.ParseCertificate(cert.Certificate[0])
		require.NoError(t, err)
		return leaf.Subject.CommonName
	}
	require.Equal(t, "first", shown())
	cert, key := ca.issueUntil("second", time.Now().Add(time.Hour))
	later := time.Now().Add(time.Minute)
	replace := func(from, to string) {
		content, err := os.ReadFile(from)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(to, content, 0o600))
		require.NoError(t, os.Chtimes(to, later, later))
	}
	replace(cert, o.TLSCert)
	for range 3 {
		require.Equal(t, "first", shown(), "the key does not match the new certificate yet")
	}
	replace(key, o.TLSKey)
	require.Equal(t, "second", shown())
	require.NoError(t, os.Remove(o.TLSKey))
	require.Equal(t, "second", shown())
	require.Equal(t, 2, logs.Len(), "each of the two errors is logged once")
	_, err = bus.TLSConfig(o, zap.NewNop())
	require.ErrorContains(t, err, o.TLSCert)
}

// When certificates expire, existing connections between nodes stay up, but a restarted node is
// rejected. Renewed certificates let that node connect without another restart.
func TestExpiredCertificatesBlockOnlyNewConnections(t *testing.T) {
	ca := newTestCA(t)
	name := func(id messages.NodeID) string { return fmt.Sprint("route-", id) }
	inAnHour := time.Now().Add(time.Hour)
	for id := range messages.NodeID(3) {
		ca.issueUntil(name(id+1), inAnHour)
	}
	core, logs := observer.New(zap.DebugLevel)
	c := bustest.StartCluster(t, 3, func(o *bus.ServerOptions) {
		o.Logger = zap.New(core).With(zap.Int32("at", int32(o.Node)))
		file := filepath.Join(ca.dir, name(o.Node))
		o.Cluster.TLSCA = filepath.Join(ca.dir, "ca.pem")
		o.Cluster.TLSCert = file + ".pem"
		o.Cluster.TLSKey = file + ".key"
	})
	for id := range c.Peers {
		testkit.Eventually(t, func() bool { return len(c.Servers[id].Connected()) == 2 }, "routes")
	}
	for id := range c.Peers {
		ca.issueUntil(name(id), time.Now().Add(-time.Hour))
	}
	c.Stop(3)
	c.Start(3)
	testkit.Eventually(t, func() bool {
		for _, e := range logs.FilterFieldKey("text").All() {
			if strings.Contains(e.Message, "between nodes refused") &&
				strings.Contains(fmt.Sprint(e.ContextMap()["text"]), "expired") {
				return true
			}
		}
		return false
	}, "a log entry about the expiry")
	require.Empty(t, c.Servers[3].Connected())
	testkit.Eventually(t, func() bool { return slices.Equal(c.Servers[1].Connected(), []messages.NodeID{2}) },
		"node 1 notices that node 3 has stopped")
	for id := range c.Peers {
		ca.issueUntil(name(id), inAnHour)
	}
	for id := range c.Peers {
		testkit.Eventually(t, func() bool { return len(c.Servers[id].Connected()) == 2 }, "routes again")
	}
}

// Routes are verified by verifyRoute instead of crypto/tls, against the current CA file.
func TestOutgoingRoutesVerifyNameAndCurrentCA(t *testing.T) {
	ca := newTestCA(t)
	other := newTestCA(t)
	o := bus.ClusterOptions{Peers: map[messages.NodeID]string{2: "127.0.0.1:1"}}
	ca.issue(&o, 1)
	config, err := bus.TLSConfig(o, zap.NewNop())
	require.NoError(t, err)
	verify := func(issuer *testCA, name string) error {
		cert, _ := issuer.sign("peer", issuer.cert)
		return config.VerifyConnection(tls.ConnectionState{
			ServerName: name, PeerCertificates: []*x509.Certificate{cert},
		})
	}
	require.NoError(t, verify(ca, ""))
	require.ErrorContains(t, verify(ca, "node2"), "node2")
	require.ErrorContains(t, verify(other, ""), "unknown authority")

	require.NoError(t, os.Rename(filepath.Join(other.dir, "ca.pem"), o.TLSCA))
	require.NoError(t, verify(other, ""))
	require.ErrorContains(t, verify(ca, ""), "unknown authority")
	o.Peers[2] = "10.0.0.2:1"
	require.ErrorContains(t, verify(other, ""), "not 10.0.0.2")
}
