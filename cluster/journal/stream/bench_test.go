package stream

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/cluster/bus"
	"kagami/cluster/bus/bustest"
)

// BenchmarkStreamRoundTrip measures the path from publish to local delivery on three servers. One
// message in flight shows latency, and 2 MiB in flight shows throughput.
func BenchmarkStreamRoundTrip(b *testing.B) {
	for _, tc := range []struct{ bytes, inFlight int }{{1 << 10, 1}, {64 << 10, 1}, {64 << 10, 32}, {256 << 10, 8}} {
		b.Run(fmt.Sprintf("payload=%dKiB/inflight=%d", tc.bytes>>10, tc.inFlight), func(b *testing.B) {
			c := bustest.StartCluster(b, 3, nil)
			s := openTestStreams(b, c.Servers[1], nil)
			st, err := s.Open(bustest.Context(b), "0", 3)
			require.NoError(b, err)
			publishWithRetry(b, st, "first") // wait until the stream accepts messages
			payload := make([]byte, tc.bytes)
			ctx, cancel := context.WithCancel(context.WithoutCancel(b.Context()))
			credits := make(chan struct{}, 2*tc.inFlight)
			for range tc.inFlight {
				credits <- struct{}{}
			}
			var following, acknowledged sync.WaitGroup
			following.Go(func() {
				_ = st.Follow(ctx, 2, func(uint64, []byte) error { credits <- struct{}{}; return nil })
			})
			publish := func(i int) {
				<-credits
				acknowledged.Add(1)
				st.Publish(fmt.Sprintf("id%d", i), payload, func(_ uint64, err error) {
					defer acknowledged.Done()
					if err != nil {
						b.Error(err)
						// Each publish takes a credit, which the reader returns when it receives
						// the message. A failed message may never be received, so return its credit
						// here.
						credits <- struct{}{}
					}
				})
			}
			for i := range 50 {
				publish(-1 - i)
			}
			var took []time.Duration
			var n int
			cpu := cpuTime()
			b.SetBytes(int64(tc.bytes))
			b.ReportAllocs()
			for b.Loop() {
				start := time.Now()
				publish(n)
				n++
				took = append(took, time.Since(start))
			}
			for range tc.inFlight {
				<-credits
			}
			acknowledged.Wait() // delivery can precede the acknowledgement, so wait for the remaining acknowledgements
			b.ReportMetric((cpuTime()-cpu).Seconds()/(float64(n*tc.bytes)/1e9), "cpu-s/GB")
			slices.Sort(took)
			if tc.inFlight == 1 { // a sample measures one round trip only if messages are sent one at a time
				b.ReportMetric(float64(took[len(took)/2].Microseconds()), "p50-us")
				b.ReportMetric(float64(took[len(took)*99/100].Microseconds()), "p99-us")
			}
			cancel()
			following.Wait()
		})
	}
}

// BenchmarkStreamsIdle measures the total CPU and memory use of three nodes that each follow 17
// idle streams.
func BenchmarkStreamsIdle(b *testing.B) {
	c := bustest.StartCluster(b, 3, nil)
	base := memoryInUse()
	ctx, cancel := context.WithCancel(context.WithoutCancel(b.Context()))
	var following sync.WaitGroup
	for _, srv := range c.Servers {
		s := openTestStreams(b, srv, func(o *ClientOptions) { o.CheckInterval = 2 * time.Second })
		for i := range 17 {
			st, err := s.Open(bustest.Context(b), fmt.Sprint(i), 3)
			require.NoError(b, err)
			following.Go(func() { _ = st.Follow(ctx, 1, func(uint64, []byte) error { return nil }) })
		}
	}
	time.Sleep(3 * time.Second)
	start := time.Now()
	cpu := cpuTime()
	for b.Loop() {
		time.Sleep(5 * time.Second)
	}
	b.ReportMetric(100*(cpuTime()-cpu).Seconds()/time.Since(start).Seconds(), "cpu-%")
	b.ReportMetric(float64(memoryInUse()-base)/(1<<20), "heap-MiB")
	b.ReportMetric(float64(runtime.NumGoroutine()), "goroutines")
	cancel()
	following.Wait()
}

func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func memoryInUse() uint64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapInuse + m.StackInuse
}

// BenchmarkStreamChunks compares the delivery latency of 1 MiB sent as 1, 4 and 16 messages. Every
// write is synced, as in the default configuration.
func BenchmarkStreamChunks(b *testing.B) {
	c := bustest.StartCluster(b, 3, func(o *bus.ServerOptions) { o.Cluster.SyncInterval = 0 })
	var of []*Stream
	ctx, cancel := context.WithCancel(context.WithoutCancel(b.Context()))
	delivered := make(chan struct{}, 64)
	var following sync.WaitGroup
	for id := range c.Peers {
		st, err := openTestStreams(b, c.Servers[id], nil).Open(bustest.Context(b), "0", 3)
		require.NoError(b, err)
		deliver := func(uint64, []byte) error { return nil }
		if of = append(of, st); len(of) == 1 {
			deliver = func(uint64, []byte) error { delivered <- struct{}{}; return nil }
		}
		following.Go(func() { _ = st.Follow(ctx, 1, deliver) })
	}
	number := 0
	send := func(chunks int) time.Duration {
		payload := make([]byte, 1<<20/chunks)
		begun := time.Now()
		for range chunks {
			number++
			of[0].Publish(fmt.Sprint(number), payload, func(_ uint64, err error) {
				if err != nil {
					b.Error(err)
				}
			})
		}
		for range chunks {
			<-delivered
		}
		return time.Since(begun)
	}
	for range 5 {
		send(1)
	}
	took := map[int][]time.Duration{}
	cpu := map[int]time.Duration{}
	for b.Loop() {
		for _, chunks := range []int{1, 4, 16} {
			before := cpuTime()
			took[chunks] = append(took[chunks], send(chunks))
			cpu[chunks] += cpuTime() - before
		}
	}
	for chunks, all := range took {
		slices.Sort(all)
		b.ReportMetric(float64(all[len(all)/2].Microseconds()), fmt.Sprintf("p50-us/%d", chunks))
		b.ReportMetric(cpu[chunks].Seconds()/(float64(len(all))*(1<<20)/1e9), fmt.Sprintf("cpu-s/GB/%d", chunks))
	}
	cancel()
	following.Wait()
}
