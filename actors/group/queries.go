package group

import (
	"cmp"
	"context"
	"slices"

	"kagami/actors"
	"kagami/cluster/bus"
	"kagami/messages"
	pb "kagami/messages/proto"
)

// Routes serves the requests of all nodes about the groups that this node coordinates.
func (co *Coordinator) Routes() []bus.Route {
	return []bus.Route{
		actors.ListGroups.Route(co.groupList), actors.GroupOffsets.Route(co.committedOffsets),
		actors.AllOffsets.Route(co.allOffsets),
		actors.FollowGroups.Route(co.commitMirroredOffsets), actors.ClampGroups.Route(co.clampOffsets),
		actors.SkipMarkers.Route(co.skipMarkers),
	}
}

func (co *Coordinator) groupList(ctx context.Context, q *pb.GroupListQuery) (*pb.GroupList, error) {
	listed, err := co.List(ctx)
	if err != nil {
		return nil, err
	}
	out := &pb.GroupList{}
	shards := int32(1)
	if t := co.topics.Load().image.Topic(messages.ConsumerOffsetsTopic); t != nil {
		shards = max(1, int32(len(t.Partitions)))
	}
	for _, l := range listed {
		if want := q.GetGroup(); want != "" && want != l.Group {
			continue
		}
		out.Groups = append(out.Groups, &pb.GroupState{
			Group: l.Group, Type: l.Type, State: l.State, ProtocolType: l.ProtocolType, Members: int32(l.Members),
			Offsets: int32(l.Offsets), Epoch: l.Epoch,
			Shard: messages.CoordinatorShard(l.Group, shards),
		})
	}
	slices.SortFunc(out.Groups, func(a, b *pb.GroupState) int { return cmp.Compare(a.GetGroup(), b.GetGroup()) })
	out.Groups = out.Groups[:min(len(out.Groups), actors.ListLimit)]
	return out, nil
}
