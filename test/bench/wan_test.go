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
	"kagami/test/kafka"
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
	size := int64(envInt(t, "KAGAMI_BENCH_WAN_MB", 256)) << 20
	roundTrip := time.Duration(envInt(t, "KAGAMI_BENCH_WAN_RTT", 100)) * time.Millisecond
	rows := "| round trip | link MB/s | partitions | window MiB | MB/s | link utilization |\n| --- | --- | --- | --- | --- | --- |\n"
	defer func() { fmt.Println("\n" + rows) }()
	for _, rate := range envInts(t, "KAGAMI_BENCH_WAN_RATES", "10,25,50") {
		for _, partitions := range envInts(t, "KAGAMI_BENCH_WAN_PARTITIONS", "1,50") {
			for _, window := range envInts(t, "KAGAMI_BENCH_WAN_WINDOWS", "0,33554432") {
				t.Run(fmt.Sprintf("rate=%d/partitions=%d/window=%d", rate, partitions, window), func(t *testing.T) {
					bytes := min(size, int64(rate)*20<<20) // Limit a run to about 20 seconds.
					got := measureWANThroughput(ctx, t, roundTrip, int64(rate)*1_000_000, partitions, window, bytes)
					rows += fmt.Sprintf("| %s | %d | %d | %d | %.1f | %.2f |\n", roundTrip, rate, partitions, window>>20, got/1e6, got/1e6/float64(rate))
				})
			}
		}
	}
}

// measureWANThroughput returns the throughput in bytes per second, excluding the first tenth of the
// data.
func measureWANThroughput(ctx context.Context, t *testing.T, roundTrip time.Duration, rate int64, partitions, window int, size int64) float64 {
	t.Helper()
	const batchBytes = 64 << 10
	source, err := stub.Start(stub.Options{Brokers: 1})
	require.NoError(t, err)
	defer func() { require.NoError(t, source.Close()) }()
	one := stub.Build(stub.Spec{Records: []stub.Record{{Value: make([]byte, batchBytes-80)}}})
	each := size / int64(len(one)) / int64(partitions)
	id := messages.TopicID{15: 1}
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
	node := e2e.StartNode(t, e2e.NodeOptions{Properties: map[string]string{"kagami.fetch.window.max.bytes": fmt.Sprint(window)}})
	adm, err := node.Admin()
	require.NoError(t, err)
	defer adm.Close()
	side, err := node.Side()
	require.NoError(t, err)
	defer side.Close()
	bootstrap := link.Addr()
	require.NoError(t, adm.CreateClusterMirror(ctx, wanMirror, map[string]*string{"bootstrap.servers": &bootstrap}))
	res, err := adm.StartMirrorTopics(ctx, wanMirror, []string{"t"}, client.StartOptions{TopicMetadata: map[string]client.TopicMetadata{
		"t": {ID: id, Partitions: int32(partitions)},
	}})
	require.NoError(t, err)
	require.NoError(t, res.Err())
	all := each * int64(partitions)
	first, start := awaitRecords(ctx, t, side, all/10)
	last, ended := awaitRecords(ctx, t, side, all)
	return float64((last-first)*int64(len(one))) / ended.Sub(start).Seconds()
}

// awaitRecords waits until topic "t" has at least goal records, and returns the count and the
// time.
func awaitRecords(ctx context.Context, t *testing.T, side *e2e.Side, goal int64) (n int64, at time.Time) {
	t.Helper()
	require.NoError(t, kafka.Poll(ctx, func() error {
		ends, err := side.TopicEnds(ctx, "t")
		if err != nil {
			return err
		}
		n, at = 0, time.Now()
		for _, e := range ends {
			n += e.End
		}
		if n < goal {
			return fmt.Errorf("%d records of %d", n, goal)
		}
		return nil
	}))
	return n, at
}
