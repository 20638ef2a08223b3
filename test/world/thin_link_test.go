package world

import (
	"crypto/rand"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/fsm/protection"
	"kagami/test/memnet"
	"kagami/test/sample"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

const (
	bulkTopic      = "bulk"
	bulkPartitions = 12
)

// newBulkWorld returns a world in which B mirrors the orders and an empty bulk topic.
func newBulkWorld(t *testing.T) *world {
	t.Helper()
	w := newOrdersWorld(t)
	testkit.CreateTopic(t, w.a.cl, bulkTopic, bulkPartitions, 1)
	w.b.apply([]string{ordersTopic, bulkTopic})
	time.Sleep(5 * time.Second)
	return w
}

func (s *site) setBandwidth(bytesPerSecond int) {
	s.impairLink(untilRepaired, memnet.Link{BytesPerSecond: bytesPerSecond})
}

// writeBulk appends batches of one record each to the first partitions of the bulk topic, in turn.
func (s *site) writeBulk(partitions, batches, batchBytes int) {
	cl := testkit.Client(s.t, s.address, kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.ProducerLinger(0))
	defer cl.Close()
	for i := range batches {
		record := &kgo.Record{Topic: bulkTopic, Partition: int32(i % partitions), Value: make([]byte, batchBytes)}
		require.NoError(s.t, cl.ProduceSync(s.t.Context(), record).FirstErr())
	}
}

func (s *site) countRecords(topic string) (records int) {
	ends, err := s.adm.ListEndOffsets(s.t.Context(), topic)
	require.NoError(s.t, err)
	ends.Each(func(end kadm.ListedOffset) { records += int(end.Offset) })
	return records
}

func TestBacklogOnAThinLinkIsCopiedAndStarvesNoOtherTopic(t *testing.T) {
	t.Parallel()
	const burstBytes, bandwidth = 14_000_000, 250_000
	for _, batchBytes := range sample.Values([]int{20_000, 930_000}) {
		t.Run(fmt.Sprint("batches of ", batchBytes), func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				w := newBulkWorld(t)
				batches := burstBytes / batchBytes
				w.b.setBandwidth(bandwidth)
				w.a.writeBulk(bulkPartitions, batches, batchBytes)
				var written []int // by second
				for w.b.countRecords(bulkTopic) < batches {
					require.Less(t, len(written), burstBytes/bandwidth*5/4, "the link is not kept busy")
					w.a.writeOrders(1)
					written = append(written, w.a.countRecords(ordersTopic))
					time.Sleep(time.Second)
					const delayMaxSeconds = 10
					if due := len(written) - delayMaxSeconds; due >= 0 {
						require.GreaterOrEqual(t, w.b.countRecords(ordersTopic), written[due], "after %d s",
							len(written))
					}
				}
			})
		})
	}
}

func TestBatchThatTakesLongerThanTheTimeoutIsCopied(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newBulkWorld(t)
		w.b.setBandwidth(10_000)
		w.a.writeBulk(1, 1, 900_000)
		time.Sleep(time.Minute)
		require.NotEqual(t, protection.Protected, w.b.status(bulkTopic).Status)
		time.Sleep(35 * time.Second)
		require.Equal(t, 1, w.b.countRecords(bulkTopic))
	})
}

func TestFailoverDoesNotWaitForASlowResponse(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newBulkWorld(t)
		w.b.setBandwidth(2_000)
		w.a.writeBulk(1, 1, 900_000)
		time.Sleep(time.Minute)
		began := time.Now()
		w.b.mustRun("failover --yes")
		require.Less(t, time.Since(began), 10*time.Second)
		w.b.writeBulk(1, 1, 1)
	})
}

func TestConsistentPointAdvancesPastABacklogOfAnInternalTopic(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", copiesExactlyOnce)
		w.protectAndSettle()
		w.b.setBandwidth(100_000)
		for i := range int64(500) {
			var offsets kadm.Offsets
			offsets.Add(kadm.Offset{
				Topic: red.changelog(), At: i % 2, LeaderEpoch: -1, Metadata: strings.Repeat(rand.Text(), 150),
			})
			require.NoError(w.t, w.a.adm.CommitAllOffsets(w.t.Context(), "verbose", offsets))
		}
		w.keepBusy(40 * time.Second)
		points := w.b.status(".*").Points
		require.NotEmpty(w.t, points)
		for _, p := range points {
			require.Less(w.t, p.Age, 10*time.Second)
		}
	})
}

func TestSourceWhoseMetadataArrivesSlowlyIsNotUnreachable(t *testing.T) {
	sample.Skip(t, "TestBatchThatTakesLongerThanTheTimeoutIsCopied")
	virtual.Run(t, func(t *testing.T) {
		w := newBulkWorld(t)
		for i := range 200 {
			testkit.CreateTopic(t, w.a.cl, fmt.Sprint(strings.Repeat("x", 200), i), 1, 1)
		}
		w.b.setBandwidth(2_500) // the list of topics takes 20 s
		for range 12 {
			time.Sleep(10 * time.Second)
			require.NotContains(t, w.b.run("status").String(), "did not respond")
		}
	})
}

func TestVerifyReadsTheSourceOverAThinLink(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newBulkWorld(t)
		w.a.writeBulk(1, 50, 100_000)
		time.Sleep(5 * time.Second)
		w.b.setBandwidth(100_000)
		w.b.mustRun("verify --mirror %s", mirrorName) // through the cluster
		virtual.Network().SetLink(virtual.TestHost, w.a.name, memnet.Link{BytesPerSecond: 100_000})
		w.b.mustRun("verify --mirror %s --source-config %s", mirrorName, w.writeFile(w.b.mirrorConfigs()...))
	})
}
