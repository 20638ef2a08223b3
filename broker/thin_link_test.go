package broker

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"

	"kagami/internal/clock"
	"kagami/internal/network"
	"kagami/messages"
	"kagami/test/memnet"
	"kagami/test/virtual"
)

// endlessLogs fills every response, with at least one batch of batchBytes.
type endlessLogs struct {
	fakeGuestLogs
	batchBytes int
}

func (l endlessLogs) Read(_ context.Context, f messages.FollowerFetch) (messages.FollowerRead, error) {
	return messages.FollowerRead{Batches: make([]byte, max(f.MaxBytes, l.batchBytes))}, nil
}

const followerFetchBytes = 10 << 20

// followGuest starts a guest. The returned function fetches from it, and returns the size of the records.
func followGuest(t *testing.T, batchBytes, bytesPerSecond int) (fetch func(timeout time.Duration) int) {
	t.Helper()
	l := Listener{Name: "GUEST", Protocol: ProtocolPlaintext, Address: "127.0.0.1:0"}
	s, err := NewGuest([]Listener{l}, endlessLogs{batchBytes: batchBytes}, []string{anonymous},
		clock.Wall{}, zap.NewNop())
	require.NoError(t, err)
	require.NoError(t, s.Listen(t.Context()))
	served := make(chan error, 1)
	go func() { served <- s.Serve(t.Context()) }()
	t.Cleanup(func() { _ = s.Close(t.Context()); <-served })
	virtual.Network().SetLink(virtual.TestHost, virtual.TestHost, memnet.Link{BytesPerSecond: bytesPerSecond})
	socket, err := network.Dial(t.Context(), "tcp", s.Addr(l.Name).String())
	require.NoError(t, err)
	t.Cleanup(func() { _ = socket.Close() })
	c := &rawConn{Conn: socket, t: t}
	return func(timeout time.Duration) int {
		req := kmsg.NewPtrFetchRequest()
		p := kmsg.NewFetchRequestTopicPartition()
		req.Version = 18
		req.ReplicaState.ID = 1
		req.MaxBytes = followerFetchBytes
		p.PartitionMaxBytes = followerFetchBytes
		req.Topics = []kmsg.FetchRequestTopic{{Partitions: []kmsg.FetchRequestTopicPartition{p}}}
		correlation := c.send(req)
		require.NoError(t, c.SetDeadline(time.Now().Add(timeout)))
		return len(c.receive(req, correlation).(*kmsg.FetchResponse).Topics[0].Partitions[0].RecordBatches)
	}
}

func TestGuestFitsItsResponsesToTheLink(t *testing.T) {
	t.Parallel()
	const followerTimeout = 30 * time.Second // Kafka's replica.socket.timeout.ms
	for name, row := range map[string]struct{ bytesPerSecond, want int }{
		"thin": {250_000, 500_000},
		"fast": {100_000_000, followerFetchBytes},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				fetch := followGuest(t, 1, row.bytesPerSecond)
				for range 4 {
					fetch(followerTimeout)
				}
				require.InEpsilon(t, row.want, fetch(followerTimeout), 0.01)
			})
		})
	}
}

func TestResponseThatIsBeingReadOutlastsTheWriteTimeout(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		require.Equal(t, followerFetchBytes, followGuest(t, followerFetchBytes, 50_000)(time.Hour))
	})
}
