package mirror

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/cluster/bus"
	"kagami/fetch"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/groups"
	pb "kagami/messages/proto"
	"kagami/persistence/metadata"
)

const (
	// groupChunkSize is the number of groups that are read and committed together.
	groupChunkSize        = 200
	groupChunkParallelism = 4
	peerQueryTimeout      = 20 * time.Second
	// syncErrorsShown is the maximum number of group errors in a log line.
	syncErrorsShown = 5
)

// groupErrors counts errors and keeps the first few as examples. An exceeded limit comes first,
// because the status reports it.
type groupErrors struct {
	count int
	shown []error
}

func (e *groupErrors) add(err error) {
	if err != nil {
		e.merge(groupErrors{count: 1, shown: []error{err}})
	}
}

func (e *groupErrors) merge(more groupErrors) {
	e.count += more.count
	if len(more.shown) > 0 && errors.Is(more.shown[0], messages.ErrPolicyViolation) {
		e.shown = slices.Concat(more.shown, e.shown)
	} else {
		e.shown = append(e.shown, more.shown...)
	}
	e.shown = e.shown[:min(len(e.shown), syncErrorsShown)]
}

func (e *groupErrors) join() error {
	if e.count == 0 {
		return nil
	}
	return fmt.Errorf("%d failures, such as: %w", e.count, errors.Join(e.shown...))
}

// syncGroups copies consumer group offsets. A failure in one group does not affect the others.
func (s *syncer) syncGroups(ctx context.Context, topics []*metadata.Topic) error {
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
	errs.add(err) // continue with the groups of the brokers that responded
	if err == nil {
		s.noteStreamsGroups(consumerGroups(fetch.StreamsGroups(listed), include, exclude))
	}
	names := consumerGroups(listed, include, exclude)
	active := map[string]struct{}{}
	for _, t := range topics {
		active[t.Name] = struct{}{}
	}
	errs.merge(forEachChunk(names, func(part []string, errs *groupErrors) { s.syncGroupChunk(ctx, part, active, errs) }))
	return errs.join()
}

// listGroups lists the source's groups and caches the result until this offset sync ends.
func (s *syncer) listGroups(ctx context.Context) ([]fetch.SourceGroup, error) {
	if s.listed != nil {
		return s.listed, nil
	}
	listed, err := s.source.Groups(ctx)
	if err == nil {
		s.listed = listed
	}
	return listed, err
}

func groupPatterns(mi *metadata.Mirror) (include, exclude *messages.Patterns, err error) {
	v := config.MirrorValues(mi.Configs)
	if include, err = messages.CompilePatterns(v.List(config.MirrorGroupsInclude)); err != nil {
		return nil, nil, fmt.Errorf("%s: %w", config.MirrorGroupsInclude, err)
	}
	if exclude, err = messages.CompilePatterns(v.List(config.MirrorGroupsExclude)); err != nil {
		return nil, nil, fmt.Errorf("%s: %w", config.MirrorGroupsExclude, err)
	}
	return include, exclude, nil
}

// forEachChunk calls f concurrently for chunks of names and merges the errors.
func forEachChunk(names []string, f func(part []string, errs *groupErrors)) groupErrors {
	all := make([]groupErrors, (len(names)+groupChunkSize-1)/groupChunkSize)
	actors.Parallel(len(all), groupChunkParallelism, func(i int) {
		f(names[i*groupChunkSize:min(len(names), (i+1)*groupChunkSize)], &all[i])
	})
	var errs groupErrors
	for _, e := range all {
		errs.merge(e)
	}
	return errs
}

// syncGroupChunk reads the groups' offsets from the source, limits each to the offset range of the
// local log, and commits them in this cluster. Only the topics in active are synced.
func (s *syncer) syncGroupChunk(ctx context.Context, names []string, active map[string]struct{}, errs *groupErrors) {
	if ctx.Err() != nil {
		errs.add(context.Cause(ctx))
		return
	}
	source := s.source.GroupsOffsets(ctx, names)
	topics := map[string]struct{}{}
	for name, g := range source {
		errs.add(g.Err)
		s.round.offsets.Add(int64(len(g.Offsets)))
		for tp := range g.Offsets {
			if _, ok := active[tp.Topic]; ok {
				topics[tp.Topic] = struct{}{}
			} else {
				delete(g.Offsets, tp)
			}
		}
		if len(g.Offsets) == 0 {
			delete(source, name)
		}
	}
	if len(source) == 0 {
		return
	}
	sorted := slices.Sorted(maps.Keys(topics))
	ranges := s.queryLogRanges(ctx, sorted, errs)
	local := s.queryLocalGroups(ctx, slices.Sorted(maps.Keys(source)), sorted, errs)
	var commits []*pb.GroupOffsets
	for _, name := range slices.Sorted(maps.Keys(source)) {
		s.round.recordSkippedTopics(maps.Keys(source[name].Offsets), ranges)
		if g := planGroupOffsets(name, source[name].Offsets, ranges, local[name]); g != nil {
			commits = append(commits, g)
		}
	}
	s.commitOffsets(ctx, commits, errs)
}

// queryLogRanges asks this cluster's partition leaders for the start and end offsets of the topics'
// logs. It omits partitions whose leader does not respond, and topics that were recreated on the
// source.
func (s *syncer) queryLogRanges(ctx context.Context, topics []string, errs *groupErrors) map[messages.TopicPartition]logRange {
	replaced, err := s.findReplacedTopics(ctx, topics)
	if err != nil {
		errs.add(err)
		return nil
	}
	topics = slices.DeleteFunc(slices.Clone(topics), func(name string) bool { return replaced[name] })
	nodes := map[messages.NodeID]struct{}{}
	image := s.host.Image()
	for _, name := range topics {
		if t := image.Topic(name); t != nil {
			for _, p := range t.Partitions {
				if p.Leader != messages.NoNode {
					nodes[p.Leader] = struct{}{}
				}
			}
		}
	}
	out := map[messages.TopicPartition]logRange{}
	query := &pb.Query{Query: &pb.Query_PartitionRanges{PartitionRanges: &pb.PartitionRangesQuery{Mirror: s.mirror, Topics: topics}}}
	for node := range nodes {
		res, err := s.query(ctx, node, actors.NodeActor, query)
		errs.add(err)
		for _, r := range res.GetPartitionRanges().GetRanges() {
			tp := messages.TopicPartition{Topic: r.GetTopic(), Partition: r.GetPartition()}
			out[tp] = logRange{start: r.GetLogStart(), end: r.GetLogEnd(), startEpoch: r.GetStartEpoch(), endEpoch: r.GetEndEpoch(), behind: r.GetBehind()}
		}
	}
	return out
}

// queryLocalGroups requests the groups' state from this cluster's coordinators. Groups whose
// coordinator does not respond are omitted, so this offset sync skips them.
func (s *syncer) queryLocalGroups(ctx context.Context, names, topics []string, errs *groupErrors) map[string]*localGroup {
	out := map[string]*localGroup{}
	for node, subset := range s.splitByCoordinator(ctx, names, errs) {
		var list []*pb.GroupOffsets
		err := actors.RetryUntilReady(ctx, s.wall, func() error {
			res, err := s.query(ctx, node, actors.GroupsActor, &pb.Query{Query: &pb.Query_GroupOffsets{GroupOffsets: &pb.GroupOffsetsQuery{Groups: subset, Topics: topics}}})
			list = res.GetGroupOffsets().GetGroups()
			for _, g := range list {
				if err == nil {
					err = bus.StatusError(g.GetStatus())
				}
			}
			return err
		})
		for _, g := range list {
			if g.GetStatus().GetCode() != pb.Code_CODE_OK {
				continue
			}
			h := &localGroup{live: g.GetLive() || g.GetType() == groups.TypeShare, offsets: map[messages.TopicPartition]int64{}}
			for _, o := range g.GetOffsets() {
				h.offsets[messages.TopicPartition{Topic: o.GetTopic(), Partition: o.GetPartition()}] = o.GetOffset()
			}
			out[g.GetGroup()] = h
		}
		errs.add(err)
	}
	return out
}

// commitOffsets sends the planned offsets to this cluster's group coordinators.
func (s *syncer) commitOffsets(ctx context.Context, commits []*pb.GroupOffsets, errs *groupErrors) {
	byName := map[string]*pb.GroupOffsets{}
	for _, g := range commits {
		byName[g.GetGroup()] = g
	}
	for node, subset := range s.splitByCoordinator(ctx, slices.Sorted(maps.Keys(byName)), errs) {
		q := &pb.FollowGroups{Mirror: s.mirror}
		for _, name := range subset {
			q.Groups = append(q.Groups, byName[name])
		}
		res, err := s.query(ctx, node, actors.GroupsActor, &pb.Query{Query: &pb.Query_FollowGroups{FollowGroups: q}})
		errs.add(err)
		for _, g := range res.GetFollowedGroups().GetGroups() {
			if err := bus.StatusError(g.GetStatus()); err != nil {
				errs.add(fmt.Errorf("group %s: %w", g.GetGroup(), err))
			}
			if g.GetMoved() {
				s.log.Debug("skipping offset sync for a group that is in use on this cluster", zap.String("group", g.GetGroup()))
			}
		}
	}
}

// splitByCoordinator groups the consumer group names by the node that coordinates them. It creates
// __consumer_offsets if that topic is missing.
func (s *syncer) splitByCoordinator(ctx context.Context, names []string, errs *groupErrors) map[messages.NodeID][]string {
	out := map[messages.NodeID][]string{}
	if len(names) == 0 {
		return out
	}
	t, err := s.ensureOffsetsTopic(ctx)
	if err != nil {
		errs.add(err)
		return out
	}
	for _, name := range names {
		leader := t.Partitions[messages.CoordinatorShard(name, int32(len(t.Partitions)))].Leader
		if leader == messages.NoNode {
			errs.add(fmt.Errorf("group %s: %w", name, messages.ErrCoordinatorNotAvailable))
			continue
		}
		out[leader] = append(out[leader], name)
	}
	return out
}

func (s *syncer) ensureOffsetsTopic(ctx context.Context) (*metadata.Topic, error) {
	return actors.InternalTopics{Image: s.host.Image, Submit: s.host.Submit, Clock: s.wall}.Ensure(ctx, s.who, messages.ConsumerOffsetsTopic)
}

func (s *syncer) query(ctx context.Context, node messages.NodeID, actor string, q *pb.Query) (*pb.QueryResult, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, peerQueryTimeout, messages.ErrTimedOut)
	defer cancel()
	return s.peers.Query(ctx, node, actor, q)
}
