package groupsync

import (
	"context"
	"fmt"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/fetch"
	"kagami/messages"
	pb "kagami/messages/proto"
)

// readShareGroups returns the start offsets of share groups on the source, without the groups that
// fail. It warns once if the source does not support share groups.
func (s *syncer) readShareGroups(ctx context.Context, names []string) (map[string]committedOffsets, error) {
	if len(names) == 0 && !s.IsFirstOccurrence("share group support") {
		return nil, nil
	}
	knows, err := s.Source.SupportsShareGroups(ctx, s.Brokers)
	if err != nil {
		return nil, err
	}
	if !knows && s.IsFirstOccurrence("share groups") {
		s.Log.Warn("share group offsets are not synced because the source does not support them")
	}
	return forEachChunk(ctx, names, func(part []string, errs *groupErrors) map[string]committedOffsets {
		out := map[string]committedOffsets{}
		var described map[string]fetch.ShareOffsets
		if knows {
			described = s.Source.ShareGroupsOffsets(ctx, part)
		}
		for _, name := range part {
			g := described[name]
			if g.Err != nil && !fetch.IsUnknownGroup(g.Err) {
				errs.add(g.Err)
				continue
			}
			out[name] = committedOffsets{}
			for tp, start := range g.Starts {
				out[name][tp] = fetch.CommittedOffset{Offset: start, LeaderEpoch: messages.NoEpoch}
			}
		}
		return out
	})
}

func (s *syncer) storeShareChunk(
	ctx context.Context, names []string, source map[string]committedOffsets,
	ranges map[messages.TopicPartition]logRange, errs *groupErrors,
) {
	for node, subset := range s.splitByCoordinator(ctx, names, errs) {
		q := &pb.FollowGroups{Mirror: s.Mirror, CoordinatorEpoch: s.epoch}
		for _, name := range subset {
			if g := planGroupOffsets(name, source[name], ranges, &localGroup{}); g != nil {
				q.Groups = append(q.Groups, g)
			}
		}
		errs.add(actors.RetryUntilReady(ctx, s.Clock, func() error { return s.commitShareOffsets(ctx, node, q) }))
	}
}

func (s *syncer) commitShareOffsets(ctx context.Context, node messages.NodeID, q *pb.FollowGroups) error {
	if len(q.GetGroups()) == 0 {
		return nil
	}
	res, err := callNode(ctx, s, actors.FollowShares, node, q)
	if err != nil {
		return err
	}
	var errs groupErrors
	for _, g := range res.GetGroups() {
		if err := g.GetStatus().Err(); err != nil {
			errs.add(fmt.Errorf("share group %s: %w", g.GetGroup(), err))
		}
		if g.GetMoved() && s.IsFirstOccurrence("share group "+g.GetGroup()) {
			s.Log.Warn("skipping a share group because a local group of another type has the same name",
				zap.String("group", g.GetGroup()))
		}
	}
	return errs.join()
}
