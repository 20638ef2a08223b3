//go:build bench

package bench

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/test/e2e"
	"kagami/test/kafka/stub"
	"kagami/test/kafka/wan"
)

const wanMirror = "far"

// TestWANLinkUtilization measures how much of a simulated high-latency link's bandwidth one node uses.
//
//	KAGAMI_BENCH_WAN_MB          MiB per topic (256)
//	KAGAMI_BENCH_WAN_RATES       link bandwidths in MB/s (10,25,50)
//	KAGAMI_BENCH_WAN_RTT         round-trip time in ms (100)
//	KAGAMI_BENCH_WAN_PARTITIONS  partition counts (1,50)
//	KAGAMI_BENCH_WAN_WINDOWS     values of kagami.fetch.window.max.bytes (0,33554432)
func TestWANLinkUtilization(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), 50*time.Minute)
	defer cancel()
	size := int64(e2e.EnvInt(t, "KAGAMI_BENCH_WAN_MB", 256)) << 20
	roundTrip := time.Duration(e2e.EnvInt(t, "KAGAMI_BENCH_WAN_RTT", 100)) * time.Millisecond
	rows := "| round trip | link MB/s | partitions | window MiB | MB/s | link utilization |\n| --- | --- | --- | --- " +
		"| --- | --- |\n"
	defer func() { fmt.Println("\n" + rows) }()
	for _, rate := range envInts(t, "KAGAMI_BENCH_WAN_RATES", "10,25,50") {
		for _, partitions := range envInts(t, "KAGAMI_BENCH_WAN_PARTITIONS", "1,50") {
			for _, window := range envInts(t, "KAGAMI_BENCH_WAN_WINDOWS", "0,33554432") {
				t.Run(fmt.Sprintf("rate=%d/partitions=%d/window=%d", rate, partitions, window), func(t *testing.T) {
					bytes := min(size, int64(rate)*20<<20) // Limit a run to about 20 seconds.
					node := startKagami(t, 1, map[string]string{"kagami.fetch.window.max.bytes": fmt.Sprint(window)})
					got := measureWANThroughput(ctx, t, node, roundTrip, int64(rate)*1_000_000, partitions, bytes)
					rows += fmt.Sprintf("| %s | %d | %d | %d | %.1f | %.2f |\n",
						roundTrip, rate, partitions, window>>20, got/1e6, got/1e6/float64(rate))
				})
			}
		}
	}
}

// measureWANThroughput mirrors size bytes from a stub source over a simulated link with the given
// round-trip time and bandwidth. It returns the throughput in bytes per second, excluding the first
// tenth of the data.
func measureWANThroughput(
	ctx context.Context, t *testing.T, dest *system, roundTrip time.Duration, rate int64, partitions int, size int64,
) float64 {
	t.Helper()
	const batchBytes = 64 << 10
	source, err := stub.Start(stub.Options{Brokers: 1})
	require.NoError(t, err)
	defer func() { require.NoError(t, source.Close()) }()
	one := stub.Build(stub.Spec{Records: []stub.Record{{Value: make([]byte, batchBytes-80)}}})
	each := size / int64(len(one)) / int64(partitions)
	id := messages.TopicID{1}
	source.Update(func(s *stub.State) {
		topic := s.NewTopic("t", id, partitions)
		for _, p := range topic.Partitions {
			for i := range each {
				b := append([]byte{}, one...)
				batch.SetOffsetAndEpoch(b, i, 0)
				p.Put(b)
			}
		}
	})
	link, err := wan.NewLink(source.Address(), roundTrip, rate)
	require.NoError(t, err)
	defer link.Close()
	source.Broker(0).Advertise(link.Addr())
	defer profileNodes(t, fmt.Sprintf("wan-%d", len(dest.nodes)), dest.nodes)()
	dest.startMirror(ctx, t, link.Addr(), "t", client.TopicMetadata{ID: id, Partitions: int32(partitions)})
	all := each * int64(partitions)
	first := dest.awaitRecords(ctx, t, "t", all/10)
	start := time.Now()
	last := dest.awaitRecords(ctx, t, "t", all)
	return float64((last-first)*int64(len(one))) / time.Since(start).Seconds()
}
