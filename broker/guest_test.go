package broker

import (
	"context"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"

	"kagami/internal/clock"
	"kagami/messages"
)

type fakeGuestLogs struct{}

func (fakeGuestLogs) Read(_ context.Context, f messages.FollowerFetch) (messages.FollowerRead, error) {
	if f.Offset > 10 {
		return messages.FollowerRead{Truncate: true, DivergingEpoch: 3, TruncateTo: 10}, nil
	}
	return messages.FollowerRead{HighWatermark: 20, Batches: []byte("batches")}, nil
}

func (fakeGuestLogs) Offsets(messages.TopicPartition) (int64, int64, int32, error) {
	return 0, 20, 7, nil
}

func (fakeGuestLogs) Rejected(error) {}

func (fakeGuestLogs) Changed() <-chan struct{} { return nil }

func startGuest(t *testing.T, brokerPrincipal string) (address string) {
	t.Helper()
	s, err := NewGuest(Listener{Name: "GUEST", Protocol: ProtocolPlaintext, Address: "127.0.0.1:0"}, fakeGuestLogs{}, []string{brokerPrincipal}, clock.Wall{}, zap.NewNop())
	require.NoError(t, err)
	require.NoError(t, s.Listen(t.Context()))
	served := make(chan error, 1)
	go func() { served <- s.Serve(t.Context()) }()
	t.Cleanup(func() { _ = s.Close(t.Context()); <-served })
	return s.Addr("GUEST").String()
}

func fetchFromGuest(t *testing.T, address string, replicaID int32, offset int64) kmsg.FetchResponseTopicPartition {
	t.Helper()
	req, p := kmsg.NewPtrFetchRequest(), kmsg.NewFetchRequestTopicPartition()
	req.Version, req.ReplicaState.ID, p.FetchOffset = 18, replicaID, offset
	req.Topics = []kmsg.FetchRequestTopic{{Partitions: []kmsg.FetchRequestTopicPartition{p}}}
	return dialRaw(t, address).call(req).(*kmsg.FetchResponse).Topics[0].Partitions[0]
}

func TestGuestServesOnlyTheTargetsBrokers(t *testing.T) {
	address := startGuest(t, anonymous)
	require.Equal(t, "batches", string(fetchFromGuest(t, address, 1, 10).RecordBatches))
	require.EqualValues(t, 10, fetchFromGuest(t, address, 1, 15).DivergingEpoch.EndOffset)
	for want, got := range map[*kerr.Error]kmsg.FetchResponseTopicPartition{
		kerr.NotLeaderForPartition:    fetchFromGuest(t, address, -1, 10),
		kerr.TopicAuthorizationFailed: fetchFromGuest(t, startGuest(t, "User:kafka"), 1, 10),
	} {
		require.Equal(t, want.Code, got.ErrorCode)
		require.Empty(t, got.RecordBatches)
	}
}

// No request may reach a regular handler, because a guest's server has none of their dependencies.
func TestGuestRespondsToOrDisconnectsEveryRequest(t *testing.T) {
	address := startGuest(t, anonymous)
	var responded []string
	for _, a := range apis() {
		req, c := a.newRequest(a.max), dialRaw(t, address)
		req.SetVersion(a.max)
		c.send(req)
		if _, err := c.readFrame(); err == nil {
			responded = append(responded, a.name)
		} else {
			require.ErrorIs(t, err, syscall.ECONNRESET, a.name)
		}
	}
	require.ElementsMatch(t, []string{
		"Fetch", "ListOffsets", "WriteTxnMarkers", "ApiVersions", "SaslHandshake", "SaslAuthenticate",
		"ListGroups", "ListTransactions", "DescribeLogDirs", "DescribeConfigs",
		"CreateTopics", "DeleteTopics", "CreatePartitions", "AlterPartitionReassignments", "ListPartitionReassignments", "AlterUserScramCredentials",
	}, responded)
}

func TestGuestResetsTheConnectionForAnAPIThatOnlyKafkaHas(t *testing.T) {
	c := dialRaw(t, startGuest(t, anonymous))
	c.send(kmsg.NewPtrDescribeQuorumRequest())
	_, err := c.readFrame()
	require.ErrorIs(t, err, syscall.ECONNRESET)
}
