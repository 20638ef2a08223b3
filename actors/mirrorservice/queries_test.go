package mirrorservice

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"kagami/actors"
	"kagami/cluster/bus"
	"kagami/messages"
	pb "kagami/messages/proto"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

func sendQuery(t *testing.T, n *testNode, name string, q *pb.Query) (*pb.QueryResult, error) {
	t.Helper()
	b, err := proto.Marshal(q)
	require.NoError(t, err)
	out, err := n.HandleQuery(t.Context(), name, b)
	if err != nil {
		return nil, err
	}
	var res pb.QueryResult
	require.NoError(t, proto.Unmarshal(out, &res))
	return &res, nil
}

var (
	partitionQuery = &pb.Query{Query: &pb.Query_PartitionState{PartitionState: &pb.PartitionStateQuery{}}}
	mirrorQuery    = &pb.Query{Query: &pb.Query_MirrorSummary{MirrorSummary: &pb.MirrorSummaryQuery{}}}
	listQuery      = &pb.Query{Query: &pb.Query_ActorList{ActorList: &pb.ActorListQuery{}}}
)

func TestQueriesDescribePartitionsMirrorsAndActors(t *testing.T) {
	t.Parallel()
	src := stubSource(t, 1, 2)
	src.Update(func(s *stub.State) { s.Topics["t"].Partitions[1].Epoch = 6 })
	n := startNode(t, t.TempDir())
	n.createMirror(src)
	n.startTopics(src, "t")
	id := messages.TopicID{1, 2, 3}
	testkit.Await(t, "lag is known", func() error {
		res, err := sendQuery(t, n, PartitionActor(id, 1), partitionQuery)
		if err != nil {
			return err
		}
		s := res.GetPartitionState()
		if s.GetState() != "MIRRORING" || s.GetLag() != 0 || s.GetSourceHighWatermark() != 20 || s.GetLogEnd() != 20 ||
			s.GetSourceLeaderEpoch() != 6 || s.GetLeaderEpoch() <= 6 || s.GetMirror() != "m" || s.GetDesired() != "active" || s.GetFetcher() == nil {
			return fmt.Errorf("partition %v", s)
		}
		return nil
	})
	testkit.Await(t, "mirror is reachable", func() error {
		res, err := sendQuery(t, n, MirrorActor("m"), mirrorQuery)
		if err != nil {
			return err
		}
		s := res.GetMirrorSummary()
		if !s.GetSourceReachable() || s.GetSourceClusterId() != "source" || s.GetTopics() != 1 || s.GetPartitions() != 2 ||
			s.GetPartitionsByState()["MIRRORING"] != 2 || s.GetLag() != 0 || s.GetBootstrapServers() != src.Address() {
			return fmt.Errorf("mirror %v", s)
		}
		return nil
	})
	res, err := sendQuery(t, n, actors.NodeActor, listQuery)
	require.NoError(t, err)
	var names []string
	for _, a := range res.GetActorList().GetActors() {
		names = append(names, a.GetName())
	}
	list := strings.Join(names, " ")
	for _, want := range []string{"controller", "coordinator/2", "mirror/m", "fetcher/m/0-0", PartitionActor(id, 0), PartitionActor(id, 1)} {
		require.Contains(t, list, want)
	}
	res, err = sendQuery(t, n, actors.NodeActor, &pb.Query{Query: &pb.Query_ActorList{ActorList: &pb.ActorListQuery{NamePrefix: "partition/", Limit: 1}}})
	require.NoError(t, err)
	require.Len(t, res.GetActorList().GetActors(), 1)
	require.True(t, res.GetActorList().GetTruncated())

	for _, tc := range []struct {
		name, actor string
		query       *pb.Query
		want        error
	}{
		{"unknown mirror", MirrorActor("x"), mirrorQuery, bus.ErrUnknownActor},
		{"unknown topic id", PartitionActor(messages.TopicID{9}, 0), partitionQuery, bus.ErrUnknownActor},
		{"no such partition", PartitionActor(id, 2), partitionQuery, messages.ErrNotLeader},
		{"not a partition", "partition/x", partitionQuery, messages.ErrInvalidRequest},
		{"not a number", "partition/" + id.String() + "/x", partitionQuery, messages.ErrInvalidRequest},
		{"unsupported query", MirrorActor("m"), partitionQuery, bus.ErrUnknownActor},
		{"empty query", actors.NodeActor, &pb.Query{}, bus.ErrUnknownActor},
		{"no actor", "", listQuery, bus.ErrUnknownActor},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if _, err := sendQuery(t, n, tc.actor, tc.query); err == nil {
				t.Fatal("no error")
			} else {
				require.ErrorIs(t, err, tc.want)
			}
		})
	}
	_, err = n.HandleQuery(t.Context(), actors.NodeActor, []byte{0xff})
	require.ErrorIs(t, err, messages.ErrInvalidRequest)
}
