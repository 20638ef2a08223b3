package actors

import (
	"kagami/cluster/bus"
	"kagami/messages/groups"
	pb "kagami/messages/proto"
)

// The methods of actor RPC that one package serves and another calls. kagami_actor.proto describes
// their requests. All other methods are declared next to their handlers.
const (
	ListActors      bus.Method[*pb.ActorListQuery, *pb.ActorList]             = "actors.list"
	ListPartitions  bus.Method[*pb.PartitionListQuery, *pb.PartitionList]     = "partitions.list"
	PartitionRanges bus.Method[*pb.PartitionRangesQuery, *pb.PartitionRanges] = "partitions.ranges"
	ListMirrors     bus.Method[*pb.MirrorListQuery, *pb.MirrorList]           = "mirrors.list"
	Horizon         bus.Method[*pb.HorizonQuery, *pb.Horizon]                 = "mirrors.horizon"
	ListGroups      bus.Method[*pb.GroupListQuery, *pb.GroupList]             = "groups.list"
	GroupOffsets    bus.Method[*pb.GroupOffsetsQuery, *pb.GroupOffsetsList]   = "groups.offsets"
	AllOffsets      bus.Method[[]int32, []groups.Offsets]                     = "groups.all-offsets"
	FollowGroups    bus.Method[*pb.FollowGroups, *pb.FollowedGroups]          = "groups.follow"
	ClampGroups     bus.Method[*pb.ClampOffsets, *pb.Empty]                   = "groups.clamp"
	SkipMarkers     bus.Method[SkipMarkersRequest, *pb.Empty]                 = "groups.skip-markers"
	FollowShares    bus.Method[*pb.FollowGroups, *pb.FollowedGroups]          = "shares.follow"
	ClampShares     bus.Method[*pb.ClampOffsets, *pb.Empty]                   = "shares.clamp"
)

// ListLimit is the maximum number of actors or groups in a query response.
const ListLimit = 10_000

// SkipMarkersRequest addresses the partitions of __consumer_offsets in Shards, which the node must lead.
type SkipMarkersRequest struct {
	groups.SkipMarkers
	Shards []int32
}
