package node_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kagami/client"
	"kagami/internal/network"
	"kagami/messages"
	"kagami/test/kafka/pki"
	"kagami/test/kafka/proxy"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// relay is a proxy that counts connections and can close them all.
type relay struct {
	*proxy.Server
	to    atomic.Pointer[string]
	count atomic.Int64
}

func newRelay(t *testing.T) *relay {
	t.Helper()
	server, err := proxy.Listen(proxy.AnyPort)
	require.NoError(t, err)
	t.Cleanup(server.Close)
	r := &relay{Server: server}
	r.to.Store(new(""))
	pump := func(to, from net.Conn) {
		_, _ = io.Copy(to, from)
		_ = to.Close()
	}
	server.Serve(func(client net.Conn) {
		r.count.Add(1)
		server.Forward(client, *r.to.Load(), pump, pump)
	})
	return r
}

func (r *relay) connections() int { return int(r.count.Load()) }

// relayedPair is a source and a destination node whose mirror connects through a proxy.
type relayedPair struct {
	*nodetest.Pair
	relay *relay
	logs  *observer.ObservedLogs
}

// newRelayedPair starts both nodes. The source's MIRROR listener advertises the address of the
// proxy, so that the mirror connects through the proxy.
func newRelayedPair(t *testing.T, source ...string) *relayedPair {
	t.Helper()
	w := &relayedPair{relay: newRelay(t)}
	src := nodetest.Start(t, t.TempDir(), append(source, "listeners=PLAINTEXT://127.0.0.1:0,MIRROR://127.0.0.1:0",
		"advertised.listeners=MIRROR://"+w.relay.Addr())...)
	w.relay.to.Store(new(src.Addr("MIRROR")))
	core, logs := observer.New(zap.DebugLevel)
	dst := nodetest.StartWithLogger(t, zap.New(core), t.TempDir())
	w.logs = logs
	admin := nodetest.Dial(t, src.Kafka(), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	adm, dstCl, _ := nodetest.Connect(t, dst.Kafka())
	w.Pair = &nodetest.Pair{T: t, Src: src, Dst: dst, SrcClient: admin, DstClient: dstCl, Mirrors: adm}
	nodetest.CreateTopic(t, admin, "t", 1, 10, nil)
	return w
}

func (p *relayedPair) startMirror(configs map[string]string) {
	p.T.Helper()
	set := map[string]*string{"bootstrap.servers": new(p.relay.Addr())}
	for k, v := range configs {
		set[k] = &v
	}
	require.NoError(p.T, p.Mirrors.CreateClusterMirror(p.T.Context(), "m", set))
	nodetest.StartTopics(p.T, p.Mirrors, p.Src, "m", "t")
	p.AwaitCaughtUp("t")
}

func (p *relayedPair) describePartition() client.DescribedPartition {
	p.T.Helper()
	output, err := p.Mirrors.DescribeClusterMirrors(p.T.Context(), []string{"m"}, client.DescribeOptions{})
	require.NoError(p.T, err)
	require.Len(p.T, output.Mirrors["m"].Partitions, 1)
	return output.Mirrors["m"].Partitions[0]
}

func scramConfigs(user, password string) map[string]string {
	return map[string]string{
		"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-256",
		"sasl.jaas.config": `org.apache.kafka.common.security.scram.ScramLoginModule required username="` + user +
			`" password="` + password + `";`,
	}
}

// SASL sessions expire every two seconds while a producer, a consumer group and a mirror run. No
// client sees an error, every record arrives once, and the mirror reopens each connection at most
// once per session.
func TestReauthenticationIsTransparent(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		const session = 2 * time.Second
		w := newRelayedPair(t, "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,MIRROR:SASL_PLAINTEXT",
			"sasl.enabled.mechanisms=SCRAM-SHA-256",
			fmt.Sprintf("connections.max.reauth.ms=%d", session.Milliseconds()))
		nodetest.SetSCRAM(t, w.SrcClient, "mirror", "mirror-4711")
		nodetest.SetSCRAM(t, w.SrcClient, "app", "app-4711")
		w.startMirror(scramConfigs("mirror", "mirror-4711"))
		before := w.relay.connections()
		began := time.Now()
		app := func(opts ...kgo.Opt) *kgo.Client {
			return nodetest.Dial(t, w.Src.Addr("MIRROR"),
				append(opts, kgo.SASL(scram.Auth{User: "app", Pass: "app-4711"}.AsSha256Mechanism()),
					kgo.RequestRetries(5),
					kgo.Dialer(func(ctx context.Context, protocol, _ string) (net.Conn, error) {
						// Connect directly, so that the proxy counts only the mirror's connections.
						return network.Dial(ctx, protocol, w.Src.Addr("MIRROR"))
					}))...)
		}
		var start kadm.Offsets
		start.AddOffset("t", 0, 0, -1)
		testkit.Await(t, "the source's coordinator", func() error {
			return kadm.NewClient(w.SrcClient).CommitAllOffsets(t.Context(), "g", start)
		})
		producer := app(kgo.DefaultProduceTopic("t"))
		consumer := app(kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t"),
			kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
		const first = 10 // records that newRelayedPair produced
		sent := 0
		seen := map[int64]int{}
		for until := began.Add(5 * session); time.Now().Before(until); sent++ {
			require.NoError(t,
				producer.ProduceSync(t.Context(), &kgo.Record{Value: []byte(strconv.Itoa(sent))}).FirstErr())
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
			polled := consumer.PollFetches(ctx)
			cancel()
			for _, e := range polled.Errors() {
				require.ErrorIs(t, e.Err, context.DeadlineExceeded)
			}
			polled.EachRecord(func(r *kgo.Record) { seen[r.Offset]++ })
			p := w.describePartition()
			require.Equal(t, messages.StateMirroring.String(), p.State)
			require.Zero(t, p.RetryAttempt)
			time.Sleep(30 * time.Millisecond)
		}
		for len(seen) < first+sent {
			ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
			polled := consumer.PollFetches(ctx)
			cancel()
			require.NoError(t, polled.Err())
			polled.EachRecord(func(r *kgo.Record) { seen[r.Offset]++ })
		}
		for offset, n := range seen {
			require.Equal(t, 1, n, "offset %d", offset)
		}
		w.AwaitCaughtUp("t")
		// A mirror keeps one fetch connection and a few admin connections per broker.
		const each = 4
		sessions := int(time.Since(began)/session) + 1
		require.LessOrEqual(t, w.relay.connections()-before, each*sessions, "new connections over %d sessions",
			sessions)
		t.Logf("%d records, %d new connections of the mirror over %d sessions",
			sent, w.relay.connections()-before, sessions)
	})
}

// The certificates of both sides expire and are then replaced on disk, along with their CA. The
// mirror recovers without a restart.
func TestMirrorReloadsRotatedCertificates(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		file := func(name string) string { return filepath.Join(dir, name) }
		put := func(a pki.Authority, until time.Time) {
			// Replace the trust store first, as an operator would.
			pki.Put(t, file("trust.pem"), a.CA())
			pki.Put(t, file("source.pem"), a.Issue(t, "source", until).PEM(t))
			pki.Put(t, file("mirror.pem"), a.Issue(t, "mirror", until).PEM(t))
		}
		old := pki.NewAuthority(t)
		put(old, time.Now().Add(time.Hour))
		w := newRelayedPair(t, "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,MIRROR:SSL",
			"listener.name.mirror.ssl.client.auth=required",
			"listener.name.mirror.ssl.keystore.type=PEM",
			"listener.name.mirror.ssl.keystore.location="+file("source.pem"),
			"listener.name.mirror.ssl.truststore.type=PEM",
			"listener.name.mirror.ssl.truststore.location="+file("trust.pem"))
		w.startMirror(map[string]string{
			"security.protocol": "SSL", "ssl.truststore.type": "PEM", "ssl.truststore.location": file("trust.pem"),
			"ssl.keystore.type": "PEM", "ssl.keystore.location": file("mirror.pem"),
		})
		ends := time.Now().Add(2 * time.Second)
		put(old, ends)
		w.relay.ResetAll()
		time.Sleep(time.Until(ends) + time.Second)
		w.relay.ResetAll() // force the mirror to reconnect, which fails now that the certificates have expired
		nodetest.Produce(t, w.SrcClient, "t", 5)
		before := w.relay.connections()
		testkit.Eventually(t, func() bool { return w.relay.connections() > before }, "the mirror reconnects")
		time.Sleep(10 * time.Second)
		require.EqualValues(t, 10, nodetest.EndOffset(t, kadm.NewClient(w.DstClient), "t"))
		for range 2 { // rotate twice: first while the mirror cannot connect, then while it is connected
			put(pki.NewAuthority(t), time.Now().Add(time.Hour))
			w.AwaitCaughtUp("t")
			w.relay.ResetAll()
			nodetest.Produce(t, w.SrcClient, "t", 5)
			w.AwaitCaughtUp("t")
		}
		require.Equal(t, messages.StateMirroring.String(), w.describePartition().State)
	})
}

// After its password changes on the source, the mirror logs the authentication failure. It resumes
// once its config is updated, and never reveals either password.
func TestMirrorResumesAfterPasswordRotation(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newRelayedPair(t, "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,MIRROR:SASL_PLAINTEXT",
			"sasl.enabled.mechanisms=SCRAM-SHA-256", "connections.max.reauth.ms=1000")
		nodetest.SetSCRAM(t, w.SrcClient, "mirror", "mirror-4711")
		w.startMirror(scramConfigs("mirror", "mirror-4711"))
		nodetest.SetSCRAM(t, w.SrcClient, "mirror", "other-0815")
		w.relay.ResetAll()
		nodetest.Produce(t, w.SrcClient, "t", 5)
		reason := ""
		testkit.Eventually(t, func() bool {
			for _, e := range w.logs.All() {
				for _, f := range e.Context {
					if f.Key == "error" && strings.Contains(strings.ToUpper(fmt.Sprint(f.Interface)), "SASL") {
						reason = e.Message + ": " + fmt.Sprint(f.Interface)
						return true
					}
				}
			}
			return false
		})
		t.Log(reason, w.describePartition().State, w.describePartition().ErrorText)
		require.EqualValues(t, 10, nodetest.EndOffset(t, kadm.NewClient(w.DstClient), "t"),
			"nothing is mirrored while authentication fails")
		altered := nodetest.AlterMirror(t, w.DstClient, "m",
			map[string]*string{"sasl.jaas.config": new(scramConfigs("mirror", "other-0815")["sasl.jaas.config"])})
		require.Zero(t, altered.ErrorCode, "%v", altered.ErrorMessage)
		w.AwaitCaughtUp("t")
		require.Equal(t, messages.StateMirroring.String(), w.describePartition().State)

		describe := kmsg.NewPtrDescribeConfigsRequest()
		describe.IncludeSynonyms = true
		describe.Resources = []kmsg.DescribeConfigsRequestResource{{
			ResourceType: kmsg.ConfigResourceType(messages.ResourceClusterMirror), ResourceName: "m",
		}}
		described, err := describe.RequestWith(t.Context(), w.DstClient)
		require.NoError(t, err)
		output := fmt.Sprintf("%+v %+v", described.Resources[0].Configs, w.describePartition())
		for _, c := range described.Resources[0].Configs {
			if c.Name == "sasl.jaas.config" {
				require.True(t, c.IsSensitive)
				require.Nil(t, c.Value)
			}
		}
		for _, e := range w.logs.All() {
			output += fmt.Sprint(e.Message, e.ContextMap())
		}
		for _, secret := range []string{"4711", "0815"} {
			require.NotContains(t, output, "mirror-"+secret)
			require.NotContains(t, output, "other-"+secret)
		}
	})
}
