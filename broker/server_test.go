package broker

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"fmt"
	"io"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
	"go.uber.org/goleak"
	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence"
	"kagami/test/testkit"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// mirrorVersions allows kgo to send the mirror APIs.
func mirrorVersions() *kversion.Versions {
	v := kversion.Stable()
	wire.RaiseMaxVersions(v)
	return v
}

func TestProduceAndConsumeWithClient(t *testing.T) {
	for _, c := range []struct {
		name  string
		codec kgo.CompressionCodec
		opts  []nodeOption
	}{
		{"none", kgo.NoCompression(), nil},
		{"none from files", kgo.NoCompression(), []nodeOption{onDisk}},
		{
			"files without sendfile", kgo.NoCompression(),
			[]nodeOption{onDisk, func(_ *fakeNode, c *Config) { c.NoSendfile = true }},
		},
		{"gzip", kgo.GzipCompression(), []nodeOption{onDisk}},
		{"snappy", kgo.SnappyCompression(), []nodeOption{onDisk}},
		{"lz4", kgo.Lz4Compression(), []nodeOption{onDisk}},
		{"zstd", kgo.ZstdCompression(), []nodeOption{onDisk}},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newFakeNode(t, c.opts...)
			cl := w.client(kgo.ProducerBatchCompression(c.codec), kgo.RecordPartitioner(kgo.ManualPartitioner()))
			_, err := kadm.NewClient(cl).CreateTopic(t.Context(), 3, 1, nil, "orders")
			require.NoError(t, err)
			const n = 300
			var records []*kgo.Record
			for i := range n {
				records = append(records, &kgo.Record{
					Topic: "orders", Partition: int32(i % 3), Key: []byte{byte(i)}, Value: make([]byte, 500),
				})
			}
			require.NoError(t, cl.ProduceSync(t.Context(), records...).FirstErr())

			reader := w.client(kgo.ConsumeTopics("orders"), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
			ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
			defer cancel()
			got := 0
			for got < n {
				fs := reader.PollFetches(ctx)
				require.NoError(t, fs.Err0())
				fs.EachError(func(_ string, _ int32, err error) { require.NoError(t, err) })
				got += fs.NumRecords()
			}
			require.Equal(t, n, got)
			require.Equal(t, int64(100), w.partition("orders", 2).log.End())
		})
	}
}

func TestPipelinedResponsesKeepOrder(t *testing.T) {
	w := newFakeNode(t)
	w.createTopic("t", 1, nil)
	c := w.dial()
	var all []byte
	var reqs []kmsg.Request
	for i := range 200 {
		req := sampleRequest(w, keyAPIVersions, 3, 0)
		if i%2 == 0 {
			req = produceRequest(9, 1, "t", messages.TopicID{}, 0, oneBatch("v"))
		}
		all = append(all, encodeRequest(req, int32(i), "pipe")...)
		reqs = append(reqs, req)
	}
	go func() { _, _ = c.Write(all) }()
	for i, req := range reqs {
		resp := c.receive(req, int32(i))
		if p, ok := resp.(*kmsg.ProduceResponse); ok {
			require.Equal(t, int64(i/2), p.Topics[0].Partitions[0].BaseOffset)
		}
	}
}

func TestConnectionOverPerIPLimitIsClosed(t *testing.T) {
	w := newFakeNode(t, func(_ *fakeNode, c *Config) {
		c.ConnectionsMax = 3
		c.ConnectionsPerIPMax = 2
	})
	a := w.dial()
	b := w.dial()
	a.call(sampleRequest(w, keyAPIVersions, 3, 0))
	b.call(sampleRequest(w, keyAPIVersions, 3, 0))
	w.dial().requireClosed()
	require.NoError(t, a.Close())
	testkit.Eventually(t, func() bool { return w.srv.Connections() == 1 })
	w.dial().call(sampleRequest(w, keyAPIVersions, 3, 0))
}

// A connection must be closed after the idle timeout, or after the shorter frame timeout if it
// stops in the middle of a request. It is not idle while a long poll is pending.
func TestIdleConnectionIsClosed(t *testing.T) {
	const idle, poll, frame = 10 * time.Minute, 12 * time.Minute, time.Minute
	for _, row := range []struct {
		name string
		send []byte
		want time.Duration
	}{
		{"silent from the start", nil, idle},
		{"half a frame", []byte{0, 0, 0, 20, 0, 3}, frame},
		{"half a body", []byte{0, 0, 0, 20, 0, 3, 0, 0, 0, 0, 0, 1, 0}, frame},
		{"after a long poll", encodeLongPollFetch(poll), poll + idle},
	} {
		t.Run(row.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newUnstartedServer(t, zap.NewNop())
				s.cfg.IdleTimeout = idle
				s.cfg.FetchWaitMax = time.Hour
				s.deps.Images.(*fakeNode).createTopic("t", 1, nil)
				client, server := net.Pipe()
				done := make(chan struct{})
				start := time.Now()
				go func() {
					defer close(done)
					newConn(s, &listener{}, server, "test", 1).run(t.Context())
				}()
				_, err := client.Write(row.send)
				require.NoError(t, err)
				_, err = io.Copy(io.Discard, client)
				require.NoError(t, err)
				<-done
				// The lower bound has a margin of half a timeout. Only the long poll needs one, because the
				// server does not restart the idle timer when the poll returns.
				require.GreaterOrEqual(t, time.Since(start), row.want-min(idle, row.want)/2)
				require.LessOrEqual(t, time.Since(start), row.want+stallInterval)
				require.NoError(t, client.Close())
			})
		})
	}
}

func encodeLongPollFetch(wait time.Duration) []byte {
	req := fetchRequest(11, fetchPart{"t", messages.TopicID{}, 0, 0})
	req.MaxWaitMillis = int32(wait.Milliseconds())
	req.MinBytes = 1
	return encodeRequest(req, 1, "poll")
}

// Close must complete pending long polls and reject new requests and connections.
func TestCloseIsGraceful(t *testing.T) {
	w := newFakeNode(t)
	w.createTopic("t", 1, nil)
	idle := w.dial()
	polling := w.dial()
	idle.call(sampleRequest(w, keyAPIVersions, 3, 0))
	req := fetchRequest(11, fetchPart{"t", messages.TopicID{}, 0, 0})
	req.MaxWaitMillis = 200_000
	req.MinBytes = 1
	correlation := polling.send(req)
	testkit.Eventually(t, func() bool { return w.partition("t", 0).watcherCount() == 1 })
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	require.NoError(t, w.srv.Close(ctx))
	require.Empty(t, onlyPartition(t, polling.receive(req, correlation)).RecordBatches)
	polling.requireClosed()
	idle.requireClosed()
	require.Zero(t, w.srv.Connections())
	_, err := net.Dial("tcp", w.addr)
	require.Error(t, err)
	require.NoError(t, w.srv.Close(ctx), "twice")
	require.ErrorIs(t, w.srv.Listen(ctx), ErrServerClosed)
}

func TestCloseAbortsStuckConnections(t *testing.T) {
	w := newFakeNode(t, onDisk)
	w.createTopic("t", 1, nil)
	for i := range int64(40) {
		w.partition("t", 0).appendMirrored(t, storedBatch(i, 0, string(make([]byte, 1_000_000))))
	}
	c := w.dial()
	req := fetchRequest(11, fetchPart{"t", messages.TopicID{}, 0, 0})
	req.MaxBytes = 50 << 20
	req.Topics[0].Partitions[0].PartitionMaxBytes = 50 << 20
	c.send(req) // the response is too large for the socket buffers
	testkit.Eventually(t, func() bool { return w.srv.Connections() == 1 })
	_, err := c.Read(make([]byte, 1)) // wait until the server starts writing
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	require.ErrorIs(t, w.srv.Close(ctx), context.DeadlineExceeded)
	require.Zero(t, w.srv.Connections())
}

func TestInvalidConfigIsRejected(t *testing.T) {
	ok := Config{Listeners: []Listener{{Name: "A", Protocol: ProtocolPlaintext}}}
	require.NoError(t, ok.Validate())
	for _, row := range []struct {
		name string
		cfg  Config
		want error
	}{
		{"no listener", Config{}, ErrNoListener},
		{"name twice", Config{Listeners: []Listener{ok.Listeners[0], ok.Listeners[0]}}, ErrBadListener},
		{"TLS without keys", Config{Listeners: []Listener{{Name: "A", Protocol: ProtocolSSL}}}, ErrBadListener},
		{
			"keys without TLS", Config{
				Listeners: []Listener{{Name: "A", Protocol: ProtocolPlaintext, TLS: &tls.Config{}}},
			}, ErrBadListener,
		},
		{
			"SASL without mechanisms",
			Config{Listeners: []Listener{{Name: "A", Protocol: "SASL_PLAINTEXT"}}}, ErrBadListener,
		},
		{
			"SASL settings on a PLAINTEXT listener",
			Config{Listeners: []Listener{{Name: "A", Protocol: ProtocolPlaintext, SASL: &SASL{}}}}, ErrBadListener,
		},
		{"another protocol", Config{Listeners: []Listener{{Name: "A", Protocol: "QUIC"}}}, ErrNotSupported},
		{"negative node", Config{NodeID: -1, Listeners: ok.Listeners}, ErrBadNode},
		{"negative limit", Config{ConnectionsMax: -1, Listeners: ok.Listeners}, ErrBadLimit},
		{"negative time", Config{IdleTimeout: -1, Listeners: ok.Listeners}, ErrBadLimit},
	} {
		t.Run(row.name, func(t *testing.T) {
			require.ErrorIs(t, row.cfg.Validate(), row.want)
			_, err := New(row.cfg, Deps{}, clock.Wall{}, zap.NewNop())
			require.ErrorIs(t, err, row.want)
		})
	}
	_, err := New(ok, Deps{}, clock.Wall{}, zap.NewNop())
	require.ErrorIs(t, err, errMissingDependency)
}

// TLS cannot use sendfile, so this test covers the path that copies records through memory.
func TestFetchOverTLSReturnsLargeBatchIntact(t *testing.T) {
	cert := selfSigned(t)
	w := newFakeNode(t, onDisk, func(_ *fakeNode, c *Config) {
		c.Listeners[0].Protocol, c.Listeners[0].TLS = ProtocolSSL, &tls.Config{
			Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12,
		}
	})
	w.createTopic("t", 1, nil)
	big := storedBatch(0, 0, string(make([]byte, 3<<20)))
	w.partition("t", 0).appendMirrored(t, big)
	plain := w.dial()
	pool := x509.NewCertPool()
	pool.AddCert(cert.Leaf)
	secure := &rawConn{Conn: tls.Client(plain.Conn, &tls.Config{RootCAs: pool, ServerName: "127.0.0.1"}), t: t}
	require.Equal(t, big,
		onlyPartition(t, secure.call(fetchRequest(11, fetchPart{"t", messages.TopicID{}, 0, 0}))).RecordBatches)
}

func selfSigned(t *testing.T) tls.Certificate {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	tmpl := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, IsCA: true, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, tmpl, tmpl, &key.PublicKey, key)
	require.NoError(t, err)
	leaf, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}
}

// truncatingLog truncates its segment file after each read.
type truncatingLog struct {
	persistence.Log
	file string
}

func (l truncatingLog) Read(offset int64, maxBytes int, upTo int64, minOne bool) (persistence.Chunk, error) {
	c, err := l.Log.Read(offset, maxBytes, upTo, minOne)
	if err == nil {
		err = os.Truncate(l.file, 10)
	}
	return c, err
}

// If a segment shrinks while it is being sent, the frame cannot be completed. Only that connection
// must close.
func TestTruncationDuringFetchClosesConnection(t *testing.T) {
	for _, row := range []struct {
		noSendfile bool
		bytes      int
		want       error
	}{
		{false, smallChunkBytes, io.ErrUnexpectedEOF},
		{true, smallChunkBytes, io.ErrUnexpectedEOF},
		{false, 5, io.EOF}, // small reads are copied before the frame begins
	} {
		w := newFakeNode(t, onDisk, func(_ *fakeNode, c *Config) { c.NoSendfile = row.noSendfile })
		w.createTopic("t", 1, nil)
		p := w.partition("t", 0)
		p.appendMirrored(t, storedBatch(0, 0, string(make([]byte, row.bytes))))
		p.log = truncatingLog{p.log, filepath.Join(w.disk.Dir(), "t-0", "00000000000000000000.log")}
		c := w.dial()
		c.send(fetchRequest(11, fetchPart{"t", messages.TopicID{}, 0, 0}))
		_, err := c.readFrame()
		require.ErrorIs(t, err, row.want)
		require.Zero(t, w.dial().call(sampleRequest(w, keyAPIVersions, 3, 0)).(*kmsg.ApiVersionsResponse).ErrorCode)
	}
}

// BenchmarkFetch compares sendfile with copying, for one client over loopback.
func BenchmarkFetch(b *testing.B) {
	for _, row := range []struct {
		name string
		opt  nodeOption
	}{
		{"path=sendfile", onDisk},
		{"path=copy", func(w *fakeNode, c *Config) { onDisk(w, c); c.NoSendfile = true }},
		{"path=memory", func(*fakeNode, *Config) {}},
	} {
		for _, size := range []int{16 << 10, 1 << 20} {
			b.Run(fmt.Sprintf("%s/batch=%dKiB", row.name, size>>10), func(b *testing.B) {
				w := newFakeNode(b, row.opt)
				w.createTopic("t", 1, nil)
				for i := range int64(64) {
					w.partition("t", 0).appendMirrored(b, storedBatch(i, 0, string(make([]byte, size))))
				}
				c := w.dial()
				require.NoError(b, c.SetDeadline(time.Time{}))
				req := fetchRequest(11, fetchPart{"t", messages.TopicID{}, 0, 0})
				req.MaxBytes = 16 << 20
				req.Topics[0].Partitions[0].PartitionMaxBytes = 16 << 20
				frame := encodeRequest(req, 1, "bench")
				buf := make([]byte, 1<<20)
				var before, after unix.Rusage
				require.NoError(b, unix.Getrusage(unix.RUSAGE_SELF, &before))
				total := 0
				b.ReportAllocs()
				for b.Loop() {
					_, err := c.Write(frame)
					require.NoError(b, err)
					_, err = io.ReadFull(c, buf[:4])
					require.NoError(b, err)
					left := int(binary.BigEndian.Uint32(buf))
					b.SetBytes(int64(left))
					total += left
					for left > 0 {
						n, err := c.Read(buf[:min(left, len(buf))])
						require.NoError(b, err)
						left -= n
					}
				}
				require.NoError(b, unix.Getrusage(unix.RUSAGE_SELF, &after))
				cpu := time.Duration(after.Utime.Nano() +
					after.Stime.Nano() - before.Utime.Nano() - before.Stime.Nano())
				b.ReportMetric(cpu.Seconds()/(float64(total)/1e9), "cpu-s/GB")
			})
		}
	}
}

// BenchmarkProduce measures synchronous produce requests on one connection.
func BenchmarkProduce(b *testing.B) {
	for _, size := range []int{1 << 10, 64 << 10} {
		b.Run(fmt.Sprintf("batch=%dKiB", size>>10), func(b *testing.B) {
			w := newFakeNode(b)
			w.createTopic("t", 1, nil)
			c := w.dial()
			require.NoError(b, c.SetDeadline(time.Time{}))
			frame := encodeRequest(produceRequest(9, 1, "t", messages.TopicID{}, 0,
				oneBatch(string(make([]byte, size)))), 1, "bench")
			b.SetBytes(int64(size))
			b.ReportAllocs()
			for b.Loop() {
				_, err := c.Write(frame)
				require.NoError(b, err)
				_, err = c.readFrame()
				require.NoError(b, err)
			}
		})
	}
}

// BenchmarkFetchIdle measures a long poll on many idle partitions, with and without a fetch
// session.
func BenchmarkFetchIdle(b *testing.B) {
	const partitions = 1000
	for _, session := range []bool{false, true} {
		b.Run(fmt.Sprintf("partitions=%d/session=%v", partitions, session), func(b *testing.B) {
			w := newFakeNode(b)
			topic := w.createTopic("t", partitions, nil)
			c := w.dial()
			require.NoError(b, c.SetDeadline(time.Time{}))
			req := fetchRequest(13)
			t := kmsg.FetchRequestTopic{TopicID: topic.ID}
			for n := range int32(partitions) {
				p := kmsg.NewFetchRequestTopicPartition()
				p.Partition = n
				p.PartitionMaxBytes = 1 << 20
				t.Partitions = append(t.Partitions, p)
			}
			req.Topics = []kmsg.FetchRequestTopic{t}
			req.MaxWaitMillis = 1
			req.MinBytes = 1
			if session {
				req.SessionEpoch = 0
				req.SessionID = c.call(req).(*kmsg.FetchResponse).SessionID
				req.Topics = nil
			}
			b.ReportAllocs()
			for b.Loop() {
				if session {
					req.SessionEpoch++
				}
				require.Zero(b, c.call(req).(*kmsg.FetchResponse).ErrorCode)
			}
		})
	}
}
