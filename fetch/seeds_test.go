package fetch_test

import (
	"crypto/tls"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fetch"
	"kagami/fetch/auth"
	"kagami/internal/network"
	"kagami/messages"
	"kagami/test/kafka/pki"
	"kagami/test/kafka/stub"
	"kagami/test/virtual"
)

func TestOnlyMissingResponsesAreSilence(t *testing.T) {
	dial := func(errno syscall.Errno) error {
		return &net.OpError{Op: "dial", Err: os.NewSyscallError("connect", errno)}
	}
	for _, err := range []error{
		dial(syscall.ECONNREFUSED), dial(syscall.ECONNRESET), dial(syscall.EHOSTUNREACH), messages.ErrTimedOut,
		os.ErrDeadlineExceeded,
		&net.DNSError{IsNotFound: true}, io.EOF,
	} {
		require.True(t, fetch.IsSilence(&fetch.ConnectionError{Err: err}), "%v", err)
	}
	for _, err := range []error{
		nil, errors.New("anything else"), dial(syscall.EMFILE), dial(syscall.EADDRNOTAVAIL), &fetch.CodeError{Code: 7},
		&auth.TokenError{Err: dial(syscall.ECONNREFUSED)}, &auth.TokenError{Err: &net.DNSError{IsNotFound: true}},
	} {
		require.False(t, fetch.IsSilence(err), "%v", err)
	}
}

func TestOnlyValidBrokersAreLearned(t *testing.T) {
	c := fetch.Config{Bootstrap: []string{"a:1"}}
	brokers := []fetch.Broker{
		{Host: "b", Port: 1}, {Host: "a", Port: 1}, {Host: "::1", Port: 2}, {Host: "b", Port: 1}, {Host: "c"},
	}
	for _, host := range []string{"", "x,y", "x\ny", strings.Repeat("x", 300)} {
		brokers = append(brokers, fetch.Broker{Host: host, Port: 1})
	}
	require.Equal(t, []string{"[::1]:2", "b:1"}, c.Learn(brokers))
	for port := range int32(1000) {
		brokers = append(brokers, fetch.Broker{Host: "many", Port: port})
	}
	require.Len(t, c.Learn(brokers), 64)
}

// peer starts something at an address, and returns that.
type peer func(t *testing.T) string

func stubPeer(o stub.Options, prepare func(*stub.Cluster)) peer {
	return func(t *testing.T) string {
		t.Helper()
		c, err := stub.Start(o)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, c.Close()) })
		prepare(c)
		return c.Address()
	}
}

// closingPeer sends text on each connection and closes it.
func closingPeer(text string) peer {
	return func(t *testing.T) string {
		t.Helper()
		l, err := network.Listen(t.Context(), "tcp", "127.0.0.1:0")
		require.NoError(t, err)
		t.Cleanup(func() { _ = l.Close() })
		go func() {
			for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
				_, _ = conn.Read(make([]byte, 4096))
				_, _ = io.WriteString(conn, text)
				_ = conn.Close()
			}
		}()
		return l.Addr().String()
	}
}

func untrustedPeer(t *testing.T) string {
	t.Helper()
	pem := pki.NewAuthority(t).IssueSubject(t, pkix.Name{CommonName: "untrusted"}, time.Now().Add(time.Hour)).PEM(t)
	pair, err := tls.X509KeyPair(pem, pem)
	require.NoError(t, err)
	return stubPeer(stub.Options{ClusterID: "source", TLS: &tls.Config{Certificates: []tls.Certificate{pair}}},
		func(*stub.Cluster) {})(t)
}

func TestLearnedBrokersReplaceOnlySilentBootstrapServers(t *testing.T) {
	source := func(prepare func(*stub.Cluster)) peer { return stubPeer(stub.Options{ClusterID: "source"}, prepare) }
	metadata := func(reply stub.Reply) peer {
		return source(func(c *stub.Cluster) { c.Intercept(3, func(*stub.Request) stub.Reply { return reply }) })
	}
	live := source(func(*stub.Cluster) {})
	otherCluster := stubPeer(stub.Options{ClusterID: "other"}, func(*stub.Cluster) {})
	refusing := source(func(c *stub.Cluster) { c.Broker(0).Down() })
	mute := source(func(c *stub.Cluster) { c.Broker(0).BlackHole(true) })
	for name, row := range map[string]struct {
		protocol   string
		bootstrap  peer
		learned    []peer
		substitute bool // the last learned broker is used
		silent     bool
		want       string // in the diagnosis, or empty for none
	}{
		"the bootstrap server responds": {bootstrap: live, learned: []peer{live}},
		"it leads to another cluster":   {bootstrap: otherCluster, learned: []peer{live}},
		"it refuses": {
			bootstrap: refusing, learned: []peer{refusing, mute, otherCluster, live}, substitute: true,
		},
		"it is mute":       {bootstrap: mute, learned: []peer{live}, substitute: true},
		"its proxy closes": {bootstrap: closingPeer(""), learned: []peer{live}, substitute: true},
		"all are silent": {
			bootstrap: refusing, learned: []peer{mute, closingPeer("")}, silent: true,
			want: "2 other known brokers did not respond",
		},
		"only a proxy is left": {bootstrap: closingPeer(""), silent: true, want: "down behind a proxy"},
		"only a proxy is left, TLS": {
			protocol: "SSL", bootstrap: closingPeer(""), silent: true, want: "down behind a proxy",
		},
		"only another cluster is left": {
			bootstrap: refusing, learned: []peer{refusing, otherCluster}, want: "belongs to another cluster",
		},
		"a learned one is not trusted": {
			protocol: "SSL", bootstrap: refusing, learned: []peer{untrustedPeer}, want: "ssl.truststore",
		},
		"a web server responds": {
			bootstrap: closingPeer("HTTP/1.1 503\r\n\r\n"), learned: []peer{live}, want: "other than a Kafka listener",
		},
		"the listener has TLS":   {bootstrap: untrustedPeer, want: "does not match the listener"},
		"the listener lacks TLS": {protocol: "SSL", bootstrap: live, want: "does not match the listener"},
		"the listener wants a login": {
			bootstrap: metadata(stub.Reply{Close: true}), learned: []peer{live}, want: "responds, but",
		},
		"the broker hangs": {bootstrap: metadata(stub.Reply{Hang: true}), want: "responds, but"},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				var learned []string
				for _, start := range row.learned {
					learned = append(learned, start(t))
				}
				c, err := fetch.ParseConfig(map[string]string{
					"bootstrap.servers": row.bootstrap(t), "security.protocol": row.protocol,
					"mirror.source.brokers": strings.Join(learned, ","), "mirror.source.cluster.id": "source",
				})
				require.NoError(t, err)
				want := c.Bootstrap
				if row.substitute {
					want = learned[len(learned)-1:]
				}
				require.Equal(t, want, c.Reachable(t.Context()).Bootstrap)

				err = c.Diagnose(t.Context())
				require.Equal(t, row.want == "", err == nil, "%v", err)
				require.Contains(t, fmt.Sprint(err), row.want)
				require.Equal(t, row.silent, fetch.IsSilence(err), "%v", err)
			})
		})
	}
}
