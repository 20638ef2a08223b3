//go:build bench

package bench

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/bus"
	"kagami/cluster/journal/stream"
	"kagami/internal/ports"
	"kagami/messages"
)

// RawOptions configures [MeasureRawJournal].
type RawOptions struct {
	Dir      string
	Streams  int
	Bytes    int64 // number of bytes to publish, summed over all streams
	Message  int   // message size in bytes
	InFlight int   // maximum messages in flight per stream
}

// MeasureRawJournal measures JetStream replication alone, as an upper bound for a three-node cluster.
// Three servers in this process consume every stream, and the first one publishes. It returns the
// elapsed time and the process's CPU time.
func MeasureRawJournal(ctx context.Context, o RawOptions) (took, cpu time.Duration, err error) {
	servers, err := startJetStreamServers(ctx, o.Dir)
	defer func() {
		for _, s := range servers {
			s.Close()
		}
	}()
	if err != nil {
		return 0, 0, err
	}
	ctx, cancel := context.WithCancel(ctx)
	var following sync.WaitGroup
	defer following.Wait()
	defer cancel()
	perStream := int(o.Bytes) / o.Message / o.Streams
	delivered := make([]chan struct{}, o.Streams)
	var streams []*stream.Stream
	for at, srv := range servers {
		all, err := stream.Connect(ctx, srv, stream.ClientOptions{Logger: zap.NewNop()})
		if err != nil {
			return 0, 0, err
		}
		defer all.Close()
		for i := range o.Streams {
			st, err := all.Open(ctx, fmt.Sprint(i), 3)
			if err != nil {
				return 0, 0, err
			}
			visit := func() {}
			if at == 0 {
				streams = append(streams, st)
				delivered[i] = make(chan struct{}, o.InFlight)
				visit = func() { delivered[i] <- struct{}{} }
			}
			following.Go(func() {
				_ = st.Follow(ctx, 1, func(uint64, []byte) error { visit(); return nil })
			})
		}
	}
	for i, st := range streams { // A first message confirms that the subscription is active.
		st.Publish(fmt.Sprintf("first-%d", i), []byte{0}, func(uint64, error) {})
		<-delivered[i]
	}
	start, before := time.Now(), ownCPU()
	var publishing sync.WaitGroup
	payload := make([]byte, o.Message)
	for i, st := range streams {
		publishing.Go(func() {
			for n := range perStream + o.InFlight {
				if n >= o.InFlight {
					<-delivered[i]
				}
				if n < perStream {
					st.Publish(fmt.Sprintf("%d-%d", i, n), payload, func(uint64, error) {})
				}
			}
		})
	}
	publishing.Wait()
	return time.Since(start), ownCPU() - before, nil
}

func startJetStreamServers(ctx context.Context, dir string) (servers []*bus.Server, err error) {
	peers := map[messages.NodeID]string{}
	for id := messages.NodeID(1); id <= 3; id++ {
		if peers[id], err = ports.FreeAddr(); err != nil {
			return nil, err
		}
	}
	for id := messages.NodeID(1); id <= 3; id++ {
		store := filepath.Join(dir, fmt.Sprint(id))
		if err := os.MkdirAll(store, 0o755); err != nil {
			return servers, fmt.Errorf("create store directory: %w", err)
		}
		s, err := bus.OpenServer(ctx, bus.ServerOptions{Node: id, Logger: zap.NewNop(), Cluster: &bus.ClusterOptions{Listen: peers[id], Peers: peers, StoreDir: store}})
		if err != nil {
			return servers, err
		}
		servers = append(servers, s)
	}
	return servers, nil
}

func ownCPU() time.Duration {
	var u syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &u) != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
