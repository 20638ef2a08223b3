package cli

import (
	"context"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/network"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/nodetest"
	"kagami/test/sample"
	"kagami/test/virtual"
)

// sourceWithAnyLogin returns a source with topic "t" that accepts every SASL login.
func sourceWithAnyLogin(t *testing.T) *stub.Cluster {
	t.Helper()
	src, err := stub.Start(stub.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, src.Close()) })
	src.Update(func(s *stub.State) {
		s.NewTopic("t", messages.TopicID{1}, 1).Partitions[0].Fill(3)
		s.Versions[17], s.Versions[36] = stub.Range{Min: 1, Max: 1}, stub.Range{Min: 1, Max: 1}
	})
	for _, key := range []kmsg.Key{kmsg.SASLHandshake, kmsg.SASLAuthenticate} {
		src.Intercept(int16(key), func(r *stub.Request) stub.Reply {
			return stub.Reply{Response: r.Body.ResponseKind()}
		})
	}
	return src
}

func TestFailingTokenEndpointIsNotAnOutage(t *testing.T) {
	for name, fail := range sample.Rows(map[string]http.HandlerFunc{
		"503":    func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) },
		"closes": func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
		"hangs": func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			<-r.Context().Done()
		},
	}) {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				var failing atomic.Bool
				l, err := network.Listen(t.Context(), "tcp", "127.0.0.1:0")
				require.NoError(t, err)
				server := &http.Server{ReadHeaderTimeout: time.Minute,
					Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
						if failing.Load() {
							fail(w, r)
							return
						}
						w.Header().Set("Content-Type", "application/json")
						_, _ = io.WriteString(w, `{"access_token":"x"}`)
					})}
				go func() { _ = server.Serve(l) }()
				t.Cleanup(func() { _ = server.Close() })
				src := sourceWithAnyLogin(t)
				b := newSite(t)
				endpoint := "http://" + l.Addr().String() + "/token"
				nodetest.CreateMirror(t, b.mirrors, "m", map[string]*string{
					config.BootstrapServers: new(src.Address()), config.MirrorTopicsInclude: new("t"),
					"security.protocol": new("SASL_PLAINTEXT"),
					"sasl.mechanism":    new("OAUTHBEARER"), "sasl.oauthbearer.token.endpoint.url": &endpoint,
					config.SASLJAAS: new(
						`org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required clientId="a" clientSecret="b";`,
					),
				})
				b.awaitStatusText("you would lose at most the last")

				failing.Store(true)
				src.Broker(0).Disconnect()
				for range 20 {
					time.Sleep(3 * time.Second)
					_, status := b.tryKagami("", "status")
					require.NotContains(t, status, "kagami failover")
				}
				b.kagami(exitFailed, "", "status", "cannot log in", endpoint, "Do not fail over")
				require.NotContains(t, b.kagami(exitFailed, "", switchover), "kagami failover")

				src.Broker(0).Down()
				b.awaitStatusText("the source is down", "kagami failover")
			})
		})
	}
}

func TestUnreadableSourceGetsNoAdviceToFailOver(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		nodetest.Stop(t, a.node)
		var response atomic.Pointer[string]
		response.Store(new(""))
		serveConnections(t, a.address, func(conn net.Conn) {
			_, _ = conn.Read(make([]byte, 4096))
			_, _ = io.WriteString(conn, *response.Load())
		})
		b.awaitStatusText("the source is down", "behind a proxy", "kagami failover")
		require.NotContains(t, b.kagami(exitFailed, "", "check --mirror m", "behind a proxy"), "is TLS")
		require.NotContains(t, b.kagami(exitFailed, "", switchover, "behind a proxy", "use kagami failover"), "is TLS")

		response.Store(new("HTTP/1.1 400 Bad Request\r\n\r\n"))
		b.awaitStatusText("the source cannot be read", "Do not fail over")
		require.NotContains(t, b.kagami(exitFailed, "", "status")+b.kagami(exitFailed, "", switchover),
			"kagami failover")
		require.Contains(t, adminPage(t, b.node, "/api/console/overview"), string(protection.SourceUnreadable))
		require.Contains(t, adminPage(t, b.node, "/metrics"), `kagami_mirror_source_up{mirror="m"} 1`)
		b.kagami(exitOK, "", "failover --yes", "both clusters will take writes")
		b.awaitWritable()
	})
}

// serveConnections runs handle for each connection to address and then closes it, until stop is called or the test
// ends.
func serveConnections(t *testing.T, address string, handle func(net.Conn)) (stop func()) {
	t.Helper()
	l, err := network.Listen(t.Context(), "tcp", address)
	require.NoError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	context.AfterFunc(ctx, func() { _ = l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			context.AfterFunc(ctx, func() { _ = conn.Close() })
			go func() {
				handle(conn)
				_ = conn.Close()
			}()
		}
	}()
	return stop
}

// forwardTo makes a new address lead to target, until stop is called.
func forwardTo(t *testing.T, target string) (address string, stop func()) {
	t.Helper()
	address = nodetest.FreeAddr(t)
	return address, serveConnections(t, address, func(near net.Conn) {
		far, err := network.Dial(t.Context(), "tcp", target)
		if err != nil {
			return
		}
		go func() {
			_, _ = io.Copy(far, near)
			_ = far.Close()
		}()
		_, _ = io.Copy(near, far)
	})
}

func TestCommandsUseLearnedBrokers(t *testing.T) {
	for name, secret := range map[string]*string{"directly": nil, "relayed": new("unused-4711")} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				a := newSite(t)
				b := newSite(t)
				nodetest.CreateTopic(t, a.cl, "t", 2, 20, nil)
				nodetest.CreateTopic(t, a.cl, "later", 1, 1, nil)
				bootstrap, decommission := forwardTo(t, a.address)
				configs := map[string]*string{config.BootstrapServers: &bootstrap, config.MirrorTopicsInclude: new("t")}
				if secret != nil {
					configs[config.SSLKeyPassword] = secret
				}
				nodetest.CreateMirror(t, b.mirrors, "m", configs)
				b.awaitAgreement(protection.Protected, "")

				decommission()
				nodetest.Stop(t, b.node)
				nodetest.Produce(t, a.cl, "t", 5)
				b.start()
				b.awaitCopyOf(a)
				b.mustRunTool("--start --topics later")
				require.Contains(t, b.awaitAgreement(protection.Protected, ""), "bootstrap server "+bootstrap)
				b.kagami(exitOK, "", "status", "Note: no address in bootstrap.servers responds")
				require.NotContains(t, b.kagami(exitOK, "", "mirror export"), a.address)
				b.kagami(exitOK, "", "verify --mirror m")
				b.kagami(exitOK, "", switchover)
				b.awaitWritable()
			})
		})
	}
}
