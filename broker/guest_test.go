package broker

import (
	"context"
	"net"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	kgosasl "github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
	"go.uber.org/zap"

	"kagami/broker/sasl"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/test/testkit"
)

type fakeGuestLogs struct {
	host    string       // the address of a host, if one is reachable
	refuses *atomic.Bool // if it is not nil, it stops the forwarding
}

func (f fakeGuestLogs) MayForward() bool { return f.refuses == nil || !f.refuses.Load() }

func (fakeGuestLogs) Read(_ context.Context, f messages.FollowerFetch) (messages.FollowerRead, error) {
	if f.Offset > 10 {
		return messages.FollowerRead{Truncate: true, DivergingEpoch: 3, TruncateTo: 10}, nil
	}
	return messages.FollowerRead{HighWatermark: 20, Batches: []byte("batches")}, nil
}

func (fakeGuestLogs) Offsets(messages.TopicPartition) (messages.GuestOffsets, error) {
	return messages.GuestOffsets{End: 20, HighWatermark: 15, LeaderEpoch: 7}, nil
}

func (fakeGuestLogs) BrokerID() int32 { return 100 }

func (fakeGuestLogs) Rejected(error) {}

func (f fakeGuestLogs) DialHost(ctx context.Context, _ string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", f.host)
}

func (fakeGuestLogs) Changed() <-chan struct{} { return nil }

func startGuest(t *testing.T, brokerPrincipal string) (address string) {
	t.Helper()
	return startGuestOn(t, Listener{Name: "GUEST", Protocol: ProtocolPlaintext, Address: "127.0.0.1:0"},
		fakeGuestLogs{}, brokerPrincipal)
}

func startGuestOn(t *testing.T, l Listener, logs fakeGuestLogs, brokerPrincipal string) (address string) {
	t.Helper()
	s, err := NewGuest([]Listener{l}, logs, []string{brokerPrincipal}, clock.Wall{}, zap.NewNop())
	require.NoError(t, err)
	require.NoError(t, s.Listen(t.Context()))
	served := make(chan error, 1)
	go func() { served <- s.Serve(t.Context()) }()
	t.Cleanup(func() { _ = s.Close(t.Context()); <-served })
	return s.Addr("GUEST").String()
}

func fetchFromGuest(t *testing.T, address string, replicaID int32, offset int64) kmsg.FetchResponseTopicPartition {
	t.Helper()
	req := kmsg.NewPtrFetchRequest()
	p := kmsg.NewFetchRequestTopicPartition()
	req.Version = 18
	req.ReplicaState.ID = replicaID
	p.FetchOffset = offset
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
		req := a.newRequest(a.max)
		c := dialRaw(t, address)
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
		"CreateTopics", "DeleteTopics", "CreatePartitions", "AlterPartitionReassignments", "ListPartitionReassignments",
		"AlterUserScramCredentials",
	}, responded)
}

func TestGuestAcceptsOnlyChangesOfItsOwnConfigs(t *testing.T) {
	address := startGuest(t, anonymous)
	for broker, accepted := range map[string]bool{"100": true, "1": false, "": false} {
		c := dialRaw(t, address)
		c.send(&kmsg.IncrementalAlterConfigsRequest{
			Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
				ResourceType: kmsg.ConfigResourceTypeBroker, ResourceName: broker,
			}},
		})
		_, err := c.readFrame()
		require.Equal(t, accepted, err == nil, broker)
	}
}

func TestGuestResetsTheConnectionForAnAPIThatOnlyKafkaHas(t *testing.T) {
	c := dialRaw(t, startGuest(t, anonymous))
	c.send(kmsg.NewPtrDescribeQuorumRequest())
	_, err := c.readFrame()
	require.ErrorIs(t, err, syscall.ECONNRESET)
}

func TestGuestLeavesClientsToTheHost(t *testing.T) {
	host, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.EnableSASL(),
		kfake.Superuser(sasl.Plain, "broker", "b"), kfake.Superuser(sasl.Plain, "alice", "a"),
		kfake.Superuser(sasl.ScramSHA256, "bob", "b"), kfake.Superuser(sasl.ScramSHA512, "broker", "b"))
	require.NoError(t, err)
	t.Cleanup(host.Close)
	own := &SASL{Mechanisms: []Mechanism{{Mechanism: sasl.NewPlain(map[string]string{"broker": "b", "local": "l"})}}}
	address := startGuestOn(t, Listener{
		Name: "GUEST", Protocol: ProtocolSASLPlaintext, Address: "127.0.0.1:0", SASL: own,
	}, fakeGuestLogs{host: host.ListenAddrs()[0]}, "User:broker")
	for name, tc := range map[string]struct {
		auth              kgosasl.Mechanism
		forwarded, broker bool
	}{
		"broker":                    {plain.Auth{User: "broker", Pass: "b"}.AsMechanism(), true, true},
		"unknown-to-the-guest":      {plain.Auth{User: "alice", Pass: "a"}.AsMechanism(), true, false},
		"other-mechanism":           {scram.Auth{User: "bob", Pass: "b"}.AsSha256Mechanism(), true, false},
		"broker-by-other-mechanism": {scram.Auth{User: "broker", Pass: "b"}.AsSha512Mechanism(), true, false},
		"unknown-to-the-host":       {plain.Auth{User: "local", Pass: "l"}.AsMechanism(), false, false},
		"wrong-password":            {plain.Auth{User: "alice", Pass: "x"}.AsMechanism(), false, false},
	} {
		guest := testkit.Client(t, address, kgo.SASL(tc.auth)).SeedBrokers()[0]
		list := kmsg.NewPtrListOffsetsRequest()
		list.ReplicaID = 1
		list.Topics = []kmsg.ListOffsetsRequestTopic{{
			Topic: "t", Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Timestamp: -1}},
		}}
		listed, err := list.RequestWith(t.Context(), guest)
		require.Equal(t, tc.broker, err == nil && listed.Topics[0].Partitions[0].ErrorCode == 0, name)

		create := kmsg.NewPtrCreateTopicsRequest()
		create.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: name, NumPartitions: 1, ReplicationFactor: 1}}
		created, err := create.RequestWith(t.Context(), guest)
		require.Equal(t, tc.forwarded, err == nil && created.Topics[0].ErrorCode == 0, "%s: %v", name, err)

		describe := kmsg.NewPtrDescribeConfigsRequest()
		describe.Resources = []kmsg.DescribeConfigsRequestResource{{
			ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: name,
		}}
		described, err := describe.RequestWith(t.Context(), guest)
		require.Equal(t, tc.forwarded, err == nil && len(described.Resources[0].Configs) > 0, "%s: %v", name, err)
	}
}

func TestGuestStopsForwardingOnAnOpenConnection(t *testing.T) {
	host, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "first", "second"))
	require.NoError(t, err)
	t.Cleanup(host.Close)
	logs := fakeGuestLogs{host: host.ListenAddrs()[0], refuses: new(atomic.Bool)}
	listener := Listener{Name: "GUEST", Protocol: ProtocolPlaintext, Address: "127.0.0.1:0"}
	c := dialRaw(t, startGuestOn(t, listener, logs, anonymous))
	deleteTopic := func(name string) error {
		resp := c.call(&kmsg.DeleteTopicsRequest{Version: 3, TopicNames: []string{name}})
		return kerr.ErrorForCode(resp.(*kmsg.DeleteTopicsResponse).Topics[0].ErrorCode)
	}
	endOffset := func() error {
		resp := c.call(&kmsg.ListOffsetsRequest{Version: 4, ReplicaID: -1, Topics: []kmsg.ListOffsetsRequestTopic{{
			Topic: "second", Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Timestamp: offsetLatest}},
		}}})
		return kerr.ErrorForCode(resp.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0].ErrorCode)
	}
	require.NoError(t, deleteTopic("first"))
	require.NoError(t, endOffset())

	logs.refuses.Store(true)
	require.ErrorIs(t, endOffset(), kerr.NotLeaderForPartition, "the host cannot authorize it")
	require.ErrorIs(t, deleteTopic("second"), kerr.NotController)
}
