package group

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"kagami/actors"
	"kagami/actors/lifecycle"
	"kagami/fsm/group"
	"kagami/messages"
	"kagami/messages/groups"
	pb "kagami/messages/proto"
)

// committedOffsets returns the state of the requested groups and their committed offsets on the
// requested topics.
func (co *Coordinator) committedOffsets(ctx context.Context, q *pb.GroupOffsetsQuery) (*pb.GroupOffsetsList, error) {
	topics := map[string]struct{}{}
	for _, t := range q.GetTopics() {
		topics[t] = struct{}{}
	}
	out := &pb.GroupOffsetsList{Groups: make([]*pb.GroupOffsets, len(q.GetGroups()))}
	lifecycle.FanOut(ctx, len(out.Groups), func(ctx context.Context, i int) {
		name := q.GetGroups()[i]
		g := &pb.GroupOffsets{Group: name}
		out.Groups[i] = g
		a, ok := co.Handle(ctx, nil, groups.LookupOffsets{Group: name, Topics: topics}).(*groups.LookupOffsetsResponse)
		if !ok {
			a = &groups.LookupOffsetsResponse{Err: messages.ErrInvalidRequest}
		}
		g.Type = a.Type
		g.State = a.State
		g.Live = a.Live
		g.Status = pb.NewStatus(a.Err)
		for _, p := range a.Positions {
			g.Offsets = append(g.Offsets, &pb.GroupOffset{
				Topic:       p.Topic,
				Partition:   p.Partition,
				Offset:      p.Offset,
				LeaderEpoch: p.LeaderEpoch,
				Metadata:    p.Metadata,
			})
		}
	})
	return out, nil
}

// allOffsets returns the offsets of all groups in the given partitions of __consumer_offsets. It fails unless this node
// serves exactly those.
func (co *Coordinator) allOffsets(ctx context.Context, shards []int32) ([]groups.Offsets, error) {
	byShard, err := lifecycle.List(ctx, co.shards, func(core *group.Core) [][]groups.Offsets {
		return [][]groups.Offsets{core.AllOffsets()}
	})
	running := co.shards.Running()
	isNotRunning := func(shard int32) bool { return running[shard] == nil }
	if err == nil && (len(byShard) != len(shards) || slices.ContainsFunc(shards, isNotRunning)) {
		return nil, messages.ErrCoordinatorLoading
	}
	return slices.Concat(byShard...), err
}

// commitMirroredOffsets commits offsets that a mirror has copied from its source.
func (co *Coordinator) commitMirroredOffsets(ctx context.Context, q *pb.FollowGroups) (*pb.FollowedGroups, error) {
	out := &pb.FollowedGroups{Groups: make([]*pb.FollowedGroup, len(q.GetGroups()))}
	check := func(topic string) error {
		image := co.topics.Load().image
		t := image.Topic(topic)
		isInMirror := t != nil && t.Mirror == q.GetMirror()
		if !isInMirror || (t.Desired != messages.DesiredActive && !q.GetFinal()) {
			return fmt.Errorf("%w: topic %s is no longer active in the mirror", messages.ErrSettingsChanged, topic)
		}
		return actors.CheckCoordinatorEpoch(image, q.GetMirror(), q.GetCoordinatorEpoch())
	}
	lifecycle.FanOut(ctx, len(out.Groups), func(ctx context.Context, i int) {
		g := q.GetGroups()[i]
		req := groups.Follow{Group: g.GetGroup(), Check: check}
		if q.GetFinal() {
			req.StoppedAt = co.stoppedAt
		}
		for _, o := range g.GetOffsets() {
			req.Positions = append(req.Positions, groups.FollowPosition{Expected: o.GetWas(), Position: groups.Position{
				Topic: o.GetTopic(), Partition: o.GetPartition(), Offset: o.GetOffset(),
				LeaderEpoch: o.GetLeaderEpoch(), Metadata: o.GetMetadata(),
			}})
		}
		conflict, err := commitOutcome(co.Handle(ctx, nil, req))
		out.Groups[i] = &pb.FollowedGroup{Group: g.GetGroup(), Moved: conflict, Status: pb.NewStatus(err)}
	})
	return out, nil
}

// stoppedAt returns the Unix time in milliseconds at which a topic was stopped, or 0.
func (co *Coordinator) stoppedAt(topic string) int64 {
	t := co.topics.Load().image.Topic(topic)
	if t == nil {
		return 0
	}
	return t.Stop.At
}

// commitOutcome interprets the response to a commit of mirrored offsets. If the commit was
// rejected because the group is in use or has changed locally, conflict is true and the rejection
// is not an error.
func commitOutcome(response groups.Response) (conflict bool, err error) {
	a, ok := response.(*groups.Committed)
	if !ok {
		return false, fmt.Errorf("%w: %T", messages.ErrInvalidRequest, response)
	}
	errs := append([]error{a.Err}, a.Positions...)
	for i, e := range errs {
		if errors.Is(e, messages.ErrNonEmptyGroup) || errors.Is(e, messages.ErrSettingsChanged) ||
			errors.Is(e, messages.ErrUnstableOffset) {
			conflict = true
			errs[i] = nil
		}
	}
	return conflict, errors.Join(errs...)
}

func (co *Coordinator) clampOffsets(ctx context.Context, q *pb.ClampOffsets) (*pb.Empty, error) {
	clamp := groups.Clamp{
		Topic:        q.GetTopic(),
		Partition:    q.GetPartition(),
		End:          q.GetEnd(),
		ForgetEpochs: q.GetForgetEpochs(),
	}
	return &pb.Empty{}, co.commitInShards(ctx, q.GetShards(), clamp)
}

func (co *Coordinator) skipMarkers(ctx context.Context, q actors.SkipMarkersRequest) (*pb.Empty, error) {
	return &pb.Empty{}, co.commitInShards(ctx, q.Shards, q.SkipMarkers)
}

func (co *Coordinator) commitInShards(ctx context.Context, shards []int32, req groups.Request) error {
	return co.shards.Each(ctx, shards, func(ctx context.Context, ref *lifecycle.Ref) error {
		_, err := commitOutcome(co.callShard(ctx, nil, ref, req))
		return err
	})
}
