package bus_test

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kagami/cluster"
	"kagami/cluster/bus"
	"kagami/cluster/bus/bustest"
	"kagami/messages"
	"kagami/test/testkit"
)

func TestSingleNodeServerHasNoListener(t *testing.T) {
	s, err := bus.OpenServer(t.Context(), bus.ServerOptions{Node: 1, Logger: zap.NewNop()})
	require.NoError(t, err)
	defer s.Close()
	require.False(t, s.Clustered())
	require.Empty(t, s.ListenAddress())
	require.Empty(t, s.Connected())
	require.Nil(t, s.NATS().Addr(), "no listener")
	require.False(t, s.NATS().JetStreamEnabled())
}

// Requests of the maximum size pass between nodes, and the servers have no client listener.
func TestLargestRequestPassesBetweenNodes(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	c := bustest.StartCluster(t, 3, func(o *bus.ServerOptions) {
		o.Logger = zap.New(core)
		o.Cluster.User = "between"
		o.Cluster.Password = "geheim-4711"
	})
	for id, s := range c.Servers {
		require.Nil(t, s.NATS().Addr(), "node %d listens for clients", id)
		require.True(t, s.NATS().JetStreamEnabled())
		require.Equal(t, c.Peers[id], s.ListenAddress())
		testkit.Eventually(t, func() bool { return len(s.Connected()) == 2 }, "routes")
	}
	require.Equal(t, []messages.NodeID{1, 3}, c.Servers[2].Connected())
	from := c.Bus(1)
	to := c.Bus(3)
	bustest.Serve(t, to, "echo", func(_ context.Context, p []byte) []byte { return p })
	want := bytes.Repeat([]byte("k"), 20<<20)
	var got []byte
	testkit.Eventually(t, func() bool {
		var err error
		got, err = from.Request(bustest.Context(t), "echo", want)
		return err == nil
	}, "the other node's subscription")
	require.True(t, bytes.Equal(want, got))
	// The first two warnings are expected until the peers have started, and the others on a busy machine.
	expected := regexp.MustCompile("connect to route|while catchups running|Readloop processing time|took too " +
		"long|Producer was stalled")
	for _, e := range logs.All() {
		if text, _ := e.ContextMap()["text"].(string); e.Level == zap.WarnLevel && expected.MatchString(text) {
			continue
		}
		t.Errorf("start logs %s: %v", e.Message, e.ContextMap())
	}
}

func TestServerRejectsUnauthenticatedPeers(t *testing.T) {
	ca := newTestCA(t)
	other := newTestCA(t)
	for _, tc := range []struct {
		name          string
		right, change func(o *bus.ClusterOptions, id messages.NodeID)
	}{
		{"password", func(o *bus.ClusterOptions, _ messages.NodeID) {
			o.User = "u"
			o.Password = "right"
		},
			func(o *bus.ClusterOptions, _ messages.NodeID) { o.Password = "wrong" }},
		{"cluster name", func(*bus.ClusterOptions, messages.NodeID) {},
			func(o *bus.ClusterOptions, _ messages.NodeID) { o.Name = "other" }},
		{"TLS CA", ca.issue, other.issue},
		{"no TLS", ca.issue, func(o *bus.ClusterOptions, _ messages.NodeID) {
			o.TLSCert = ""
			o.TLSKey = ""
			o.TLSCA = ""
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			c := bustest.StartCluster(t, 3, func(o *bus.ServerOptions) {
				tc.right(o.Cluster, o.Node)
				if o.Node == 3 {
					tc.change(o.Cluster, o.Node)
				}
			})
			right := c.Bus(1)
			both := c.Bus(2)
			outsider := c.Bus(3)
			for id, link := range map[string]*bus.Bus{"right": right, "outsider": outsider} {
				bustest.Serve(t, link, id, func(context.Context, []byte) []byte { return nil })
			}
			testkit.Eventually(t, func() bool {
				_, err := both.Request(bustest.Context(t), "right", nil)
				return err == nil
			}, "the correctly configured nodes to connect")
			// A server briefly lists an outgoing connection that its peer is about to reject.
			testkit.Eventually(t, func() bool {
				return slices.Equal(c.Servers[1].Connected(), []messages.NodeID{2}) &&
					slices.Equal(c.Servers[2].Connected(), []messages.NodeID{1})
			}, "no connection to node 3")
			_, err := outsider.Request(bustest.Context(t), "right", nil)
			require.ErrorIs(t, err, bus.ErrNoResponders)
			_, err = right.Request(bustest.Context(t), "outsider", nil)
			require.ErrorIs(t, err, bus.ErrNoResponders)
		})
	}
}

// Two servers with the same node ID discover each other through their peers, and one of them
// reports the duplicate.
func TestServerReportsDuplicateNodeID(t *testing.T) {
	taken := make(chan error, 1)
	c := bustest.StartCluster(t, 3, func(o *bus.ServerOptions) {
		o.OnNodeIDTaken = func(err error) {
			select {
			case taken <- err:
			default:
			}
		}
	})
	testkit.Eventually(t, func() bool { return len(c.Servers[1].Connected()) == 2 }, "routes")
	o := c.Options(1)
	o.Cluster.Listen, o.Cluster.StoreDir = bustest.FreeAddress(t), t.TempDir()
	twin, err := bus.OpenServer(t.Context(), o)
	require.NoError(t, err)
	defer twin.Close()
	select {
	case err := <-taken:
		require.ErrorIs(t, err, cluster.ErrNodeIDTaken)
		require.ErrorContains(t, err, "node 1")
	case <-time.After(testkit.Timeout):
		t.Fatal("the duplicate node ID was not reported")
	}
}

func TestServerFailsToStartOnPortInUse(t *testing.T) {
	c := bustest.NewCluster(t, 2, nil)
	l, err := net.Listen("tcp", c.Peers[1])
	require.NoError(t, err)
	defer l.Close()
	_, err = bus.OpenServer(t.Context(), c.Options(1))
	require.ErrorContains(t, err, "address already in use")
}

func TestInvalidClusterOptionsAreRejected(t *testing.T) {
	good := bus.ClusterOptions{
		Listen: "127.0.0.1:1", StoreDir: "d", Peers: map[messages.NodeID]string{1: "127.0.0.1:1", 2: "127.0.0.1:2"},
	}
	require.NoError(t, good.Validate(1))
	for _, tc := range []struct {
		name   string
		change func(*bus.ClusterOptions)
		want   []string
	}{
		{
			"nothing set", func(o *bus.ClusterOptions) { *o = bus.ClusterOptions{} },
			[]string{"no directory", `listen address ""`, "no peers"},
		},
		{
			"only itself", func(o *bus.ClusterOptions) { o.Peers = map[messages.NodeID]string{1: "127.0.0.1:1"} },
			[]string{"no peers"},
		},
		{
			"bad port", func(o *bus.ClusterOptions) { o.Peers = map[messages.NodeID]string{2: "127.0.0.1:0"} },
			[]string{"node 2 \"127.0.0.1:0\": port"},
		},
		{
			"same address", func(o *bus.ClusterOptions) {
				o.Peers = map[messages.NodeID]string{2: "127.0.0.1:1", 3: "127.0.0.1:1"}
			}, []string{"nodes 2 and 3"},
		},
		{"half TLS", func(o *bus.ClusterOptions) { o.TLSCert = "c" }, []string{"1 of these 3"}},
		{"user alone", func(o *bus.ClusterOptions) { o.User = "u" }, []string{"together"}},
		{"bcrypt", func(o *bus.ClusterOptions) {
			o.User = "u"
			o.Password = "$2a$11$x"
		}, []string{"bcrypt"}},
		{
			"open to the world", func(o *bus.ClusterOptions) { o.Listen = "0.0.0.0:7000" },
			[]string{"neither TLS nor credentials", "cluster.allow.clear=true"},
		},
		{"a password in the clear", func(o *bus.ClusterOptions) {
			o.Listen = "[fe80::1]:7000"
			o.User = "u"
			o.Password = "p"
		}, []string{"have no TLS"}},
		{"a peer elsewhere", func(o *bus.ClusterOptions) {
			o.Peers = map[messages.NodeID]string{2: "node2:7000"}
			o.AllowClear = true
		}, []string{"neither TLS nor credentials"}},
		{"name", func(o *bus.ClusterOptions) { o.Name = "a b" }, []string{"white space"}},
		{
			"heartbeats", func(o *bus.ClusterOptions) { o.DeadAfter = 300 * time.Millisecond },
			[]string{"two heartbeats"},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			o := good
			tc.change(&o)
			err := o.Validate(1)
			require.ErrorIs(t, err, cluster.ErrBadOption)
			require.Len(t, strings.Split(err.Error(), "\n"), len(tc.want), "%v", err)
			for _, w := range tc.want {
				require.ErrorContains(t, err, w)
			}
			require.NotContains(t, err.Error(), "$2a$11$x")
		})
	}
}

// Without TLS, the listener may bind only to a loopback address unless AllowClear is set. The
// server applies this check to the bound address, in case "localhost" does not resolve to loopback.
func TestPlaintextListenerNeedsLoopbackOrOptIn(t *testing.T) {
	here := net.IPv6loopback
	there := net.IPv4zero
	require.True(t, bus.MayListen(bus.ClusterOptions{}, here))
	require.False(t, bus.MayListen(bus.ClusterOptions{}, there))
	require.True(t, bus.MayListen(bus.ClusterOptions{AllowClear: true}, there))
	require.True(t, bus.MayListen(bus.ClusterOptions{TLSCert: "c"}, there))
}

type testCA struct {
	tb   testing.TB
	dir  string
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

func newTestCA(tb testing.TB) *testCA {
	tb.Helper()
	ca := &testCA{tb: tb, dir: tb.TempDir()}
	ca.cert, ca.key = ca.sign("ca", nil)
	return ca
}

// sign writes <name>.pem and <name>.key. The certificate is self-signed if parent is nil.
func (ca *testCA) sign(name string, parent *x509.Certificate) (*x509.Certificate, *ecdsa.PrivateKey) {
	ca.tb.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(ca.tb, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: name},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, BasicConstraintsValid: true, IsCA: parent == nil,
		KeyUsage:    x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth},
	}
	signer := ca.key
	if parent == nil {
		parent = template
		signer = key
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer)
	require.NoError(ca.tb, err)
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(ca.tb, err)
	for suffix, block := range map[string]*pem.Block{
		".pem": {Type: "CERTIFICATE", Bytes: der}, ".key": {Type: "PRIVATE KEY", Bytes: secret},
	} {
		require.NoError(ca.tb, os.WriteFile(filepath.Join(ca.dir, name+suffix), pem.EncodeToMemory(block), 0o600))
	}
	cert, err := x509.ParseCertificate(der)
	require.NoError(ca.tb, err)
	return cert, key
}

func (ca *testCA) issue(o *bus.ClusterOptions, id messages.NodeID) {
	// The timestamp keeps parallel tests from using the same file.
	name := fmt.Sprintf("%s-%d", bus.ServerName(id), time.Now().UnixNano())
	ca.sign(name, ca.cert)
	o.TLSCert = filepath.Join(ca.dir, name+".pem")
	o.TLSKey = filepath.Join(ca.dir, name+".key")
	o.TLSCA = filepath.Join(ca.dir, "ca.pem")
}
