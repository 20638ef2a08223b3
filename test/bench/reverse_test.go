//go:build bench

package bench

import (
	"encoding/binary"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fsm/feed"
	"kagami/test/e2e"
	"kagami/test/kafka"
	"kagami/test/kafka/proc"
	"kagami/test/kafka/proxy"
)

const (
	reversedTopic = "reversed"
	// ownBytes is what each Kafka cluster has, and the other lacks.
	ownBytes = 10 << 20
	// The guest listens on the first loopback address and advertises this one, on which a meter forwards to it.
	guestHost = "127.0.0.2"
)

// measureReversal counts the bytes that a reversal moves, for batches of the Java producer's default size and for the
// largest that a broker accepts by default. The size matters because Kafka returns a whole batch where a comparison
// needs only its header.
func (b *targets) measureReversal(t *testing.T) {
	for _, batchBytes := range []int32{16 << 10, 1_000_000} {
		t.Run(fmt.Sprint(batchBytes), func(t *testing.T) { b.reverse(t, batchBytes) })
	}
}

// reverse fails over from one broker A to one broker C, lets both accept records, and reverses the mirror. It measures
// from the command until A has C's records and the mirror is protected.
func (b *targets) reverse(t *testing.T, batchBytes int32) {
	t.Helper()
	size := int64(e2e.EnvInt(t, "KAGAMI_BENCH_MB", fedBacklogBytes>>20)) << 20
	a := startMetered(t, "")
	c := startMetered(t, kafka.OtherClusterID)
	nodes := startWithGuestListener(t)
	kagami := func(args ...string) {
		res, err := e2e.Run(b.ctx, "kagami", append(args, "--bootstrap-server", nodes.bootstrap, "--mirror", "m")...)
		require.NoError(t, err)
		require.Zero(t, res.Code, "%v: %s%s", args, res.Stdout, res.Stderr)
	}
	produce := func(to *metered, bytes int64) {
		require.NoError(t,
			ProduceBulk(b.ctx, to.bootstrap, reversedTopic, bytes, kgo.ProducerBatchMaxBytes(batchBytes)))
	}
	from := a.createTopic(b.ctx, t, reversedTopic, nil)
	produce(a, size)
	nodes.startMirror(b.ctx, t, a.bootstrap, reversedTopic, from)
	kagami("target", "add", "--yes", "--target-config", c.settings)
	kagami("status", "--wait", "30m")
	c.awaitRecords(b.ctx, t, reversedTopic, size/recordBytes)
	kagami("failover", "--yes")
	produce(a, ownBytes)
	produce(c, ownBytes)
	end := c.awaitRecords(b.ctx, t, reversedTopic, 0)

	a.reset()
	c.reset()
	kagami("reverse", "--yes", "--target-config", a.settings)
	kagami("status", "--wait", "30m")
	require.Equal(t, end, a.awaitRecords(b.ctx, t, reversedTopic, end))
	name := fmt.Sprintf("Reversal of %d MiB with %d MiB of difference, batches of up to %d KiB: MiB ",
		size>>20, 2*ownBytes>>20, batchBytes>>10)
	for _, row := range []struct {
		name string
		*metered
	}{{"between Kagami and the former source", a}, {"between Kagami and the new source", c}} {
		moved := row.others.Load() + row.probes.Load()
		require.Greater(t, moved, int64(ownBytes), "the meter must see the difference")
		b.add(name+row.name, mib(moved), atMost(100),
			fmt.Sprintf("both directions; %.1f to compare the logs", mib(row.probes.Load())))
	}
	b.add(name+"read back from the former source", mib(a.readBack.Load()), noTarget, "until the mirror is protected")
}

func mib(bytes int64) float64 { return float64(bytes) / (1 << 20) }

// startWithGuestListener starts three nodes with the listener GUEST, which advertises guestHost.
func startWithGuestListener(t *testing.T) *system {
	t.Helper()
	ports, err := proc.Ports(3)
	require.NoError(t, err)
	c := e2e.StartCluster(t, e2e.ClusterOptions{
		Alone: true, Direct: true, DefaultTimers: true, Listeners: func(id int) []string {
			return []string{"GUEST://" + proc.Addr(ports[id-1])}
		},
		Properties: clusterProperties(map[string]string{
			"listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,GUEST:PLAINTEXT",
		}),
	})
	for _, id := range c.IDs() {
		advertised := fmt.Sprintf("PLAINTEXT://%s,GUEST://%s:%d", c.Node(id).Bootstrap(), guestHost, ports[id-1])
		require.NoError(t, c.Node(id).Configure(map[string]string{"advertised.listeners": advertised}))
		require.NoError(t, c.Join(id))
	}
	require.NoError(t, c.Start(t.Context(), c.IDs()...))
	return connect(t, c.Node(1).Bootstrap(), 3).measuring(allNodes(c))
}

// metered is a Kafka broker with proxies that count the bytes of all connections to it, to its controller and from it
// to the guest. That includes the little that it sends to its own controller.
type metered struct {
	*system
	settings string // the file for --target-config
	// readBack has the verification's fetches, and probes those for the first batch at an offset.
	readBack, probes, others atomic.Int64
}

func startMetered(t *testing.T, clusterID string) *metered {
	t.Helper()
	m := &metered{settings: filepath.Join(t.TempDir(), "target.properties")}
	var bootstrap string
	m.system = startBrokersWith(t, kafka.Options{Brokers: 1, ClusterID: clusterID,
		EditProperties: func(_ int, all map[string]string) {
			var advertised []string
			for listener := range strings.SplitSeq(all["listeners"], ",") {
				name, address, _ := strings.Cut(listener, "://")
				address = m.forward(t, proxy.AnyPort, address)
				advertised = append(advertised, name+"://"+address)
				if name == "CONTROLLER" {
					all["controller.quorum.voters"] = "1@" + address
				} else {
					bootstrap = address
				}
			}
			all["advertised.listeners"] = strings.Join(advertised, ",")
		}})
	m.bootstrap = bootstrap
	ports, err := proc.Ports(1)
	require.NoError(t, err)
	m.forward(t, fmt.Sprint(guestHost, ":", ports[0]), proc.Addr(ports[0]))
	require.NoError(t, os.WriteFile(m.settings,
		fmt.Appendf(nil, "bootstrap.servers=%s\nguest.listener=GUEST\nguest.port=%d\n", m.bootstrap, ports[0]), 0o600))
	return m
}

func (m *metered) reset() {
	m.readBack.Store(0)
	m.probes.Store(0)
	m.others.Store(0)
}

// forward starts a proxy, and returns its address.
func (m *metered) forward(t *testing.T, listen, target string) string {
	t.Helper()
	server, err := proxy.Listen(listen)
	require.NoError(t, err)
	t.Cleanup(server.Close)
	server.Serve(func(client net.Conn) {
		var counters sync.Map // by correlation ID
		server.Forward(client, target, proxy.CopyFrames(func(request []byte) []byte {
			counter := m.counterOf(request)
			counter.Add(frameSizeBytes + int64(len(request)))
			counters.Store(binary.BigEndian.Uint32(request[4:]), counter)
			return request
		}), proxy.CopyFrames(func(response []byte) []byte {
			counter, _ := counters.LoadAndDelete(binary.BigEndian.Uint32(response))
			counter.(*atomic.Int64).Add(frameSizeBytes + int64(len(response)))
			return response
		}))
	})
	return server.Addr()
}

const frameSizeBytes = 4

// counterOf tells the fetches of single partitions apart by their size limit.
func (m *metered) counterOf(request []byte) *atomic.Int64 {
	r := kbin.Reader{Src: request}
	key := kmsg.Key(r.Int16())
	fetch := kmsg.FetchRequest{Version: r.Int16()}
	if key != kmsg.Fetch {
		return &m.others
	}
	r.Int32()
	clientID := r.NullableString()
	if fetch.IsFlexible() {
		kmsg.SkipTags(&r)
	}
	if fetch.ReadFrom(r.Src) != nil || len(fetch.Topics) != 1 || len(fetch.Topics[0].Partitions) != 1 {
		return &m.others
	}
	switch limit := fetch.Topics[0].Partitions[0].PartitionMaxBytes; {
	case limit == 1:
		return &m.probes
	case limit == feed.VerifyBytes && clientID != nil && *clientID == "kagami-guest":
		// The guest's client, and not a follower or the mirror.
		return &m.readBack
	}
	return &m.others
}
