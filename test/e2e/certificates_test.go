//go:build integration

package e2e

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/kafka/pki"
	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

// tlsFixture is a node with a mutual TLS listener and an HTTPS admin port.
type tlsFixture struct {
	t       *testing.T
	ctx     context.Context
	dir     string
	servers pki.Authority
	clients map[string]pki.Authority // client CAs, keyed "old" and "new"
	node    *Node
	address string // address of the TLS listener
}

func (f *tlsFixture) path(name string) string { return filepath.Join(f.dir, name) }

func newTLSFixture(ctx context.Context, t *testing.T) *tlsFixture {
	t.Helper()
	w := &tlsFixture{
		t: t, ctx: ctx, dir: t.TempDir(), servers: pki.NewAuthority(t),
		clients: map[string]pki.Authority{"old": pki.NewAuthority(t), "new": pki.NewAuthority(t)},
	}
	pki.Put(t, w.path("server.pem"), w.servers.Issue(t, "first", time.Now().Add(time.Hour)).PEM(t))
	pki.Put(t, w.path("servers-ca.pem"), w.servers.CA())
	for name, ca := range w.clients {
		pki.Put(t, w.path(name+".pem"), ca.Issue(t, name, time.Now().Add(time.Hour)).PEM(t))
	}
	pki.Put(t, w.path("clients-ca.pem"), w.clients["old"].CA())
	ports, err := proc.Ports(1)
	require.NoError(t, err)
	w.address = net.JoinHostPort("127.0.0.1", fmt.Sprint(ports[0]))
	w.node = StartNode(t, NodeOptions{
		Listeners: []string{"CERTS://" + w.address}, AdminTLS: w.clientTLS(""),
		Properties: map[string]string{
			"listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CERTS:SSL", "ssl.client.auth": "required",
			"kagami.admin.security.protocol": "SSL",
			"ssl.keystore.type":              "PEM", "ssl.keystore.location": w.path("server.pem"),
			"ssl.truststore.type":     "PEM",
			"ssl.truststore.location": w.path("clients-ca.pem"),
		},
	})
	return w
}

// clientTLS returns a client TLS config with the named certificate, or with none if the name
// is empty.
func (f *tlsFixture) clientTLS(certificate string) *tls.Config {
	pool := x509.NewCertPool()
	pool.AddCert(f.servers.Cert)
	c := &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: pool}
	if certificate != "" {
		c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			pair, err := tls.LoadX509KeyPair(f.path(certificate+".pem"), f.path(certificate+".pem"))
			return &pair, err
		}
	}
	return c
}

// newClient returns a new client for the TLS listener.
func (f *tlsFixture) newClient(certificate string, opts ...kgo.Opt) *kgo.Client {
	f.t.Helper()
	return testkit.Client(f.t, f.address, append([]kgo.Opt{kgo.DialTLSConfig(f.clientTLS(certificate))}, opts...)...)
}

// tryConnect opens a new connection and returns the error, if any.
func (f *tlsFixture) tryConnect(certificate string) error {
	f.t.Helper()
	cl := f.newClient(certificate, kgo.RequestRetries(0), kgo.RetryTimeout(5*time.Second))
	defer cl.Close()
	ctx, cancel := context.WithTimeout(f.ctx, 10*time.Second)
	defer cancel()
	return cl.Ping(ctx)
}

func (f *tlsFixture) awaitLog(line string) {
	f.t.Helper()
	b := func() bool {
		text, err := os.ReadFile(filepath.Join(f.node.dir, "kagami.log"))
		return err == nil && bytes.Contains(text, []byte(line))
	}
	testkit.Eventually(f.t, b, line)
}

// tlsLoad is a franz-go producer and consumer that run in the background.
type tlsLoad struct {
	stop  chan struct{}
	ended sync.WaitGroup
	acked atomic.Int64

	mu     sync.Mutex
	failed error
	read   map[string]int
}

func (f *tlsFixture) startLoad(topic string) *tlsLoad {
	f.t.Helper()
	l := &tlsLoad{stop: make(chan struct{}), read: map[string]int{}}
	producer := f.newClient("old", kgo.DefaultProduceTopic(topic))
	consumer := f.newClient("old", kgo.ConsumeTopics(topic), kgo.FetchMaxWait(200*time.Millisecond))
	l.ended.Go(func() {
		for n := 0; ; n++ {
			select {
			case <-l.stop:
				err := producer.Flush(f.ctx)
				l.mu.Lock()
				defer l.mu.Unlock()
				if l.failed == nil {
					l.failed = err
				}
				return
			case <-time.After(5 * time.Millisecond):
			}
			producer.Produce(f.ctx, &kgo.Record{Value: fmt.Append(nil, "v-", n)}, func(_ *kgo.Record, err error) {
				if err == nil {
					l.acked.Add(1)
					return
				}
				l.mu.Lock()
				defer l.mu.Unlock()
				l.failed = err
			})
		}
	})
	ctx, cancel := context.WithCancel(f.ctx)
	f.t.Cleanup(cancel)
	go func() {
		for ctx.Err() == nil {
			consumer.PollFetches(ctx).EachRecord(func(r *kgo.Record) {
				l.mu.Lock()
				defer l.mu.Unlock()
				l.read[string(r.Value)]++
			})
		}
	}()
	return l
}

func (l *tlsLoad) consumedCount() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.read)
}

// awaitProgress waits until both the Go and the Java clients have produced and consumed more
// records.
func (f *tlsFixture) awaitProgress(l *tlsLoad, j *kafka.Java) {
	f.t.Helper()
	acked := l.acked.Load()
	read := l.consumedCount()
	javaAcked := len(j.Events("p", "acked"))
	javaRead := len(j.Events("c", "record"))
	testkit.Eventually(f.t, func() bool {
		return l.acked.Load() > acked+20 && l.consumedCount() > read+20 && len(j.Events("p", "acked")) > javaAcked+20 &&
			len(j.Events("c", "record")) > javaRead+20
	}, "%v", j.Tail(10))
	require.Empty(f.t, j.Events("p", "failed", "error"))
	require.Empty(f.t, j.Events("c", "error"))
}

// expireServerCertificate installs a short-lived server certificate and waits until new
// connections fail because it has expired.
func (f *tlsFixture) expireServerCertificate() {
	f.t.Helper()
	// On a slow machine the certificate can expire before its first use. In that case, retry with a
	// longer lifetime.
	for life := 2 * time.Second; ; life *= 2 {
		pki.Put(f.t, f.path("server.pem"), f.servers.Issue(f.t, "short", time.Now().Add(life)).PEM(f.t))
		if f.tryConnect("old") == nil {
			break
		}
		require.Less(f.t, life, time.Minute)
	}
	var err error
	testkit.Eventually(f.t, func() bool { err = f.tryConnect("old"); return err != nil })
	require.ErrorContains(f.t, err, "certificate has expired")
}

// The server certificate expires under load. New connections fail with a clear error until the
// certificate is replaced. The client CA is then rotated too. Neither change needs a restart, and
// clients on existing connections must not lose or duplicate records.
func TestCertificatesReplacedUnderLoad(t *testing.T) {
	t.Parallel()
	kafka.RequireJava(t)
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	t.Cleanup(cancel)
	w := newTLSFixture(ctx, t)
	plain := testkit.Client(t, w.node.Bootstrap())
	for _, topic := range []string{"go", "java"} {
		testkit.CreateTopic(t, plain, topic, 1, 1)
		require.NoError(t, testkit.Poll(ctx, func() error {
			_, err := kadm.NewClient(plain).ListEndOffsets(ctx, topic)
			return err
		}))
	}
	java := map[string]string{
		"security.protocol": "SSL", "ssl.truststore.type": "PEM", "ssl.truststore.location": w.path("servers-ca.pem"),
		"ssl.keystore.type": "PEM", "ssl.keystore.location": w.path("old.pem"),
	}
	j, err := kafka.StartJava(ctx, t.TempDir(),
		kafka.JavaJob{
			Kind: kafka.JavaProduce, Name: "p", Bootstrap: w.address, Topic: "java",
			Settings: settings("rate=100"), Client: java,
		},
		kafka.JavaJob{
			Kind: kafka.JavaConsume, Name: "c", Bootstrap: w.address, Topic: "java",
			Settings: settings("assign=0:0"), Client: java,
		})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, j.Kill()) })
	l := w.startLoad("go")
	w.awaitProgress(l, j)

	w.expireServerCertificate()
	w.awaitLog("certificate_expired_at")
	_, err = w.node.Get(ctx, "/healthz")
	require.ErrorContains(t, err, "certificate has expired", "the admin port must use the same certificate")
	late, err := kafka.StartJava(ctx, t.TempDir(), kafka.JavaJob{
		Kind: kafka.JavaProduce, Name: "late", Bootstrap: w.address, Topic: "java",
		Settings: settings("count=1"), Client: java,
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, late.Kill()) })
	failed, err := late.Await(ctx, "late", "failed", 1)
	require.NoError(t, err)
	require.Contains(t, strings.Join(failed[0].Fields, " "), "SslAuthenticationException")
	w.awaitProgress(l, j)

	// The node ignores a partially written file, and a key that does not match its certificate.
	next := w.servers.Issue(t, "next", time.Now().Add(time.Hour))
	half := next.PEM(t)
	require.NoError(t, os.WriteFile(w.path("server.pem"), half[:len(half)/2], 0o600))
	require.ErrorContains(t, w.tryConnect("old"), "certificate has expired")
	swapped := next
	swapped.Cert = w.servers.Issue(t, "another", time.Now().Add(time.Hour)).Cert
	require.NoError(t, os.WriteFile(w.path("server.pem"), swapped.PEM(t), 0o600))
	require.ErrorContains(t, w.tryConnect("old"), "certificate has expired")
	w.awaitLog("cannot reload TLS stores")
	pki.Put(t, w.path("server.pem"), half)
	require.NoError(t, w.tryConnect("old"))
	w.awaitProgress(l, j)
	metrics, err := w.node.Get(ctx, "/metrics")
	require.NoError(t, err)
	for _, listener := range []string{"CERTS", "admin"} {
		ends := strconv.FormatFloat(float64(next.Cert.NotAfter.Unix()), 'g', -1, 64)
		require.Contains(t, string(metrics),
			fmt.Sprintf("kagami_tls_certificate_not_after_seconds{listener=%q} %s\n", listener, ends))
	}
	require.NotContains(t, string(metrics),
		`kafka_server_socket_server_metrics_failed_authentication_total{listener="CERTS"} 0`)

	// A new client CA applies to new connections only.
	require.Error(t, w.tryConnect("new"))
	pki.Put(t, w.path("clients-ca.pem"), w.clients["new"].CA())
	require.NoError(t, w.tryConnect("new"))
	require.Error(t, w.tryConnect("old"))
	w.awaitProgress(l, j)

	close(l.stop)
	l.ended.Wait()
	require.NoError(t, l.failed)
	testkit.Eventually(t, func() bool { return int64(l.consumedCount()) == l.acked.Load() })
	for value, times := range l.read {
		require.Equal(t, 1, times, value)
	}
	read := j.Events("c", "record")
	require.NoError(t, j.Stop(testkit.Timeout))
	for i, e := range read {
		require.EqualValues(t, i, e.Int(2), "the Java consumer reads every offset once")
		require.Equal(t, fmt.Sprint("p-", i), e.Fields[0])
	}
	done := j.Events("p", "done")
	require.Len(t, done, 1)
	require.Zero(t, done[0].Int(1), "failed writes")
	ends, err := kadm.NewClient(plain).ListEndOffsets(ctx, "go", "java")
	require.NoError(t, err)
	goEnd, _ := ends.Lookup("go", 0)
	javaEnd, _ := ends.Lookup("java", 0)
	require.Equal(t, l.acked.Load(), goEnd.Offset, "the log must hold exactly the acknowledged records")
	require.Equal(t, done[0].Int(0), javaEnd.Offset)
}
