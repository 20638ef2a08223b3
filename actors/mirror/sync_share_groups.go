package mirror

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/cluster/bus"
	"kagami/fetch"
	"kagami/messages"
	"kagami/messages/groups"
	pb "kagami/messages/proto"
	"kagami/persistence/metadata"
)

// syncShareGroups copies the start offsets of share groups. It warns once if the source does not
// support share groups.
func (s *syncer) syncShareGroups(ctx context.Context, topics []*metadata.Topic) error {
	mi := s.host.Image().Mirror(s.mirror)
	if mi == nil {
		return nil
	}
	include, exclude, err := groupPatterns(mi)
	if err != nil {
		return err
	}
	var errs groupErrors
	listed, err := s.listGroups(ctx)
	errs.add(err)
	var names []string
	for _, g := range listed {
		if g.Type == groups.TypeShare && include.Match(g.Name) && !exclude.Match(g.Name) {
			names = append(names, g.Name)
		}
	}
	if len(names) == 0 && !s.logged.isFirstOccurrence("share group support") {
		return errs.join()
	}
	switch knows, err := s.source.SupportsShareGroups(ctx, s.view.Brokers); {
	case err != nil:
		return err
	case !knows:
		if s.logged.isFirstOccurrence("share groups") {
			s.log.Warn("share group offsets are not synced because the source does not support them")
		}
		return nil
	}
	slices.Sort(names)
	active := map[string]struct{}{}
	for _, t := range topics {
		active[t.Name] = struct{}{}
	}
	errs.merge(forEachChunk(slices.Compact(names), func(part []string, errs *groupErrors) { s.syncShareChunk(ctx, part, active, errs) }))
	return errs.join()
}

func (s *syncer) syncShareChunk(ctx context.Context, names []string, active map[string]struct{}, errs *groupErrors) {
	source := map[string]map[messages.TopicPartition]int64{}
	topics := map[string]struct{}{}
	for name, g := range s.source.ShareGroupsOffsets(ctx, names) {
		errs.add(g.Err)
		s.round.offsets.Add(int64(len(g.Starts)))
		maps.DeleteFunc(g.Starts, func(tp messages.TopicPartition, _ int64) bool {
			_, ok := active[tp.Topic]
			return !ok
		})
		for tp := range g.Starts {
			topics[tp.Topic] = struct{}{}
			source[name] = g.Starts
		}
	}
	if len(source) == 0 {
		return
	}
	sorted := slices.Sorted(maps.Keys(topics))
	ranges := s.queryLogRanges(ctx, sorted, errs)
	for node, subset := range s.splitByCoordinator(ctx, slices.Sorted(maps.Keys(source)), errs) {
		q := &pb.FollowGroups{Mirror: s.mirror}
		for _, name := range subset {
			s.round.recordSkippedTopics(maps.Keys(source[name]), ranges)
			if g := planShareOffsets(name, source[name], ranges); g != nil {
				q.Groups = append(q.Groups, g)
			}
		}
		errs.add(actors.RetryUntilReady(ctx, s.wall, func() error { return s.commitShareOffsets(ctx, node, q) }))
	}
}

func (s *syncer) commitShareOffsets(ctx context.Context, node messages.NodeID, q *pb.FollowGroups) error {
	if len(q.GetGroups()) == 0 {
		return nil
	}
	res, err := s.query(ctx, node, actors.SharesActor, &pb.Query{Query: &pb.Query_FollowShareGroups{FollowShareGroups: q}})
	if err != nil {
		return err
	}
	var errs groupErrors
	for _, g := range res.GetFollowedGroups().GetGroups() {
		if err := bus.StatusError(g.GetStatus()); err != nil {
			errs.add(fmt.Errorf("share group %s: %w", g.GetGroup(), err))
		}
		if g.GetMoved() && s.logged.isFirstOccurrence("share group "+g.GetGroup()) {
			s.log.Warn("skipping a share group because a local group of another type has the same name", zap.String("group", g.GetGroup()))
		}
	}
	return errs.join()
}

// planShareOffsets returns a share group's start offsets, limited to the offset ranges of the local
// logs, or nil if there are none.
func planShareOffsets(group string, source map[messages.TopicPartition]int64, ranges map[messages.TopicPartition]logRange) *pb.GroupOffsets {
	committed := map[messages.TopicPartition]fetch.CommittedOffset{}
	for tp, start := range source {
		committed[tp] = fetch.CommittedOffset{Offset: start, LeaderEpoch: messages.NoEpoch}
	}
	return planGroupOffsets(group, committed, ranges, &localGroup{})
}
