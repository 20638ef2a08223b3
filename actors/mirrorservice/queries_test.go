package mirrorservice

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/actors"
	pb "kagami/messages/proto"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

func TestQueriesDescribePartitionsMirrorsAndActors(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 2)
		src.Update(func(s *stub.State) { s.Topics["t"].Partitions[1].Epoch = 6 })
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		testkit.Await(t, "lag is known", func() error {
			res, err := actors.ListPartitions.Call(t.Context(), n.config.Bus, 1, &pb.PartitionListQuery{})
			if err != nil || len(res.GetPartitions()) != 2 {
				return errors.Join(err, fmt.Errorf("partitions %v", res))
			}
			s := res.GetPartitions()[1]
			if s.GetState() != "MIRRORING" || s.GetLag() != 0 || s.GetSourceHighWatermark() != 20 ||
				s.GetLogEnd() != 20 ||
				s.GetSourceLeaderEpoch() != 6 || s.GetLeaderEpoch() <= 6 || s.GetMirror() != "m" ||
				s.GetDesired() != "active" || s.GetFetcher() == nil {
				return fmt.Errorf("partition %v", s)
			}
			return nil
		})
		testkit.Await(t, "mirror is reachable", func() error {
			res, err := actors.ListMirrors.Call(t.Context(), n.config.Bus, 1, &pb.MirrorListQuery{Mirror: "m"})
			if err != nil {
				return err
			}
			s := res.GetMirrors()[0]
			if !s.GetSourceReachable() || s.GetSourceClusterId() != "source" || s.GetTopics() != 1 ||
				s.GetPartitions() != 2 ||
				s.GetPartitionsByState()["MIRRORING"] != 2 || s.GetLag() != 0 ||
				s.GetBootstrapServers() != src.Address() {
				return fmt.Errorf("mirror %v", s)
			}
			return nil
		})
		res, err := actors.ListActors.Call(t.Context(), n.config.Bus, 1, &pb.ActorListQuery{})
		require.NoError(t, err)
		var names []string
		for _, a := range res.GetActors() {
			names = append(names, a.GetName())
		}
		require.Subset(t, names, []string{
			"controller", "coordinator-2", "mirror/m", "fetcher/m/0-0", "partition/m/t-0", "partition/m/t-1", "point/m",
		})
		res, err = actors.ListActors.Call(t.Context(), n.config.Bus, 1, &pb.ActorListQuery{NamePrefix: "p", Limit: 2})
		require.NoError(t, err)
		require.Equal(t, "point", res.GetActors()[1].GetKind(), "partitions are omitted first")
		res, err = actors.ListActors.Call(t.Context(), n.config.Bus, 1, &pb.ActorListQuery{
			NamePrefix: "partition/", Limit: 1,
		})
		require.NoError(t, err)
		require.Len(t, res.GetActors(), 1)
		require.True(t, res.GetTruncated())
	})
}
