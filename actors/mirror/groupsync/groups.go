package groupsync

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/mirror/syncrun"
	"kagami/cluster/bus"
	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/parallel"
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

// listGroups updates the schedule with the source's groups.
func (s *syncer) listGroups(ctx context.Context, schedule *groupSchedule) error {
	include, exclude, err := s.Host.Image().Mirror(s.Mirror).GroupPatterns()
	if err != nil {
		return err
	}
	listed, err := s.Source.Groups(ctx) // after an error, continue with the groups of the brokers that responded
	total := len(listed)
	listed = slices.DeleteFunc(listed, func(g fetch.SourceGroup) bool {
		return !include.Match(g.Name) || exclude.Match(g.Name)
	})
	schedule.list(listed, total, err == nil, s.Clock.Now())
	return err
}

// forEachChunk calls f concurrently for chunks of names and merges the results and the errors.
func forEachChunk[V any](
	ctx context.Context, names []string, f func(part []string, errs *groupErrors) map[string]V,
) (map[string]V, error) {
	count := (len(names) + groupChunkSize - 1) / groupChunkSize
	results := make([]map[string]V, count)
	failures := make([]groupErrors, count)
	parallel.For(count, groupChunkParallelism, func(i int) {
		failures[i].add(context.Cause(ctx))
		if ctx.Err() == nil {
			results[i] = f(names[i*groupChunkSize:min(len(names), (i+1)*groupChunkSize)], &failures[i])
		}
	})
	all := map[string]V{}
	var errs groupErrors
	for i := range count {
		maps.Copy(all, results[i])
		errs.merge(failures[i])
	}
	return all, errs.join()
}

// readGroups returns the offsets of consumer groups on the source. It omits the groups that fail,
// which does not affect the others.
func (s *syncer) readGroups(ctx context.Context, names []string) (map[string]committedOffsets, error) {
	return forEachChunk(ctx, names, func(part []string, errs *groupErrors) map[string]committedOffsets {
		out := map[string]committedOffsets{}
		for name, g := range s.Source.GroupsOffsets(ctx, part) {
			if g.Err == nil || fetch.IsUnknownGroup(g.Err) { // it may have been deleted since it was listed
				out[name] = g.Offsets
			} else {
				errs.add(g.Err)
			}
		}
		return out
	})
}

// shortfall says why a group's local offsets differ from those that were read from the source. The zero value means
// that they are equal.
type shortfall struct {
	skipped []string // topics whose offsets could not be stored
	// behind lists the topics whose offsets were lowered to the end of a log that is still catching up, or were raised
	// to a log start that the source has not confirmed.
	behind []string
	live   []string // topics whose offsets were left alone, because the group has members here
	// belowStart means that the group has yet to consume records that only the source has, as after a failback of a
	// topic that was purged here.
	belowStart bool
}

// findShortfall compares a group's offsets with the local logs.
func findShortfall(offsets committedOffsets, ranges map[messages.TopicPartition]logRange) (out shortfall) {
	for tp, c := range offsets {
		r, ok := ranges[tp]
		aheadOfCopy := r.behind && c.Offset > r.end
		mayBeOnlyOnSource := r.onlyOnSource < 0 && c.Offset < r.start
		unsettled := aheadOfCopy || mayBeOnlyOnSource
		switch {
		case !ok && !slices.Contains(out.skipped, tp.Topic):
			out.skipped = append(out.skipped, tp.Topic)
		case ok && unsettled && !slices.Contains(out.behind, tp.Topic):
			out.behind = append(out.behind, tp.Topic)
		case ok && c.Offset < r.start && c.Offset >= r.start-r.onlyOnSource:
			out.belowStart = true
		}
	}
	return out
}

// storeGroups limits the groups' offsets to the offset ranges of the local logs, and stores them in
// this cluster. The groups must all be share groups, or none. The result may lack groups after an error.
func (s *syncer) storeGroups(
	ctx context.Context, source map[string]committedOffsets, share bool,
) (map[string]shortfall, error) {
	return forEachChunk(ctx, slices.Sorted(maps.Keys(source)),
		func(names []string, errs *groupErrors) map[string]shortfall {
			set := map[string]struct{}{}
			for _, name := range names {
				for tp := range source[name] {
					set[tp.Topic] = struct{}{}
				}
			}
			topics := slices.Sorted(maps.Keys(set))
			ranges := s.queryLogRanges(ctx, topics, errs)
			var local map[string]*localGroup
			if share {
				s.storeShareChunk(ctx, names, source, ranges, errs)
			} else {
				local = s.queryLocalGroups(ctx, names, topics, errs)
				var commits []*pb.GroupOffsets
				for _, name := range names {
					if g := planGroupOffsets(name, source[name], ranges, local[name]); g != nil {
						commits = append(commits, g)
					}
				}
				s.commitOffsets(ctx, commits, false, errs)
			}
			if errs.count > 0 {
				return nil
			}
			out := map[string]shortfall{}
			for _, name := range names {
				short := findShortfall(source[name], ranges)
				if local[name] != nil && local[name].live {
					for tp := range source[name] {
						short.live = append(short.live, tp.Topic)
					}
				}
				out[name] = short
			}
			return out
		})
}

// noteLiveGroups replaces the findings about the groups whose offsets are not copied because they have local members. A
// group that has moved to this cluster ahead of its topics gets only a note. A group that also still runs on the source
// is a risk, because after a failover its consumers would continue from the local members' offsets.
func (s *syncer) noteLiveGroups(st *offsetStore) {
	const (
		kind   = protection.KindLiveGroup
		advice = "; stop the members here, or add the group to " + config.MirrorGroupsExclude
	)
	risk := protection.Finding{Kind: kind, Risk: true,
		Text: "there are members on this cluster and on the source, so the source's offsets are not copied and " +
			"consumers may skip work after a failover" + advice}
	note := protection.Finding{
		Kind: kind,
		Text: "there are members on this cluster, so the source's offsets are not copied and a failover does " +
			"not reset them" + advice,
	}
	for _, name := range slices.Sorted(maps.Keys(st.live)) {
		if st.onBoth[name] {
			risk.Groups = append(risk.Groups, name)
		} else {
			note.Groups = append(note.Groups, name)
		}
	}
	s.Findings.Set(string(kind), slices.DeleteFunc([]protection.Finding{risk, note}, func(f protection.Finding) bool {
		return len(f.Groups) == 0
	})...)
}

// queryLogRanges asks this cluster's partition leaders for the start and end offsets of the topics'
// logs. It omits partitions whose leader does not respond.
func (s *syncer) queryLogRanges(
	ctx context.Context, topics []string, errs *groupErrors,
) map[messages.TopicPartition]logRange {
	nodes := map[messages.NodeID]struct{}{}
	image := s.Host.Image()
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
	for node := range nodes {
		res, err := callNode(ctx, s, actors.PartitionRanges, node, &pb.PartitionRangesQuery{
			Mirror: s.Mirror,
			Topics: topics,
		})
		errs.add(err)
		for _, r := range res.GetRanges() {
			tp := messages.TopicPartition{Topic: r.GetTopic(), Partition: r.GetPartition()}
			out[tp] = logRange{
				start: r.GetLogStart(), end: r.GetLogEnd(), startEpoch: r.GetStartEpoch(), endEpoch: r.GetEndEpoch(),
				onlyOnSource: r.GetOnlyOnSource(), behind: r.GetBehind(),
			}
		}
	}
	return out
}

// queryLocalGroups requests the groups' state from this cluster's coordinators. Groups whose
// coordinator does not respond are omitted, so this offset sync skips them.
func (s *syncer) queryLocalGroups(
	ctx context.Context, names, topics []string, errs *groupErrors,
) map[string]*localGroup {
	out := map[string]*localGroup{}
	for node, subset := range s.splitByCoordinator(ctx, names, errs) {
		var list []*pb.GroupOffsets
		err := actors.RetryUntilReady(ctx, s.Clock, func() error {
			res, err := callNode(ctx, s, actors.GroupOffsets, node, &pb.GroupOffsetsQuery{
				Groups: subset,
				Topics: topics,
			})
			list = res.GetGroups()
			for _, g := range list {
				if err == nil {
					err = g.GetStatus().Err()
				}
			}
			return err
		})
		for _, g := range list {
			if g.GetStatus().Err() != nil {
				continue
			}
			h := &localGroup{
				live:    g.GetLive() || g.GetType() == groups.TypeShare,
				offsets: map[messages.TopicPartition]int64{},
			}
			for _, o := range g.GetOffsets() {
				h.offsets[messages.TopicPartition{Topic: o.GetTopic(), Partition: o.GetPartition()}] = o.GetOffset()
			}
			out[g.GetGroup()] = h
		}
		errs.add(err)
	}
	return out
}

// coordinatorEpoch returns the epoch in which this node coordinates a mirror, or NoEpoch if it does not.
func coordinatorEpoch(s *syncrun.Shared) int32 {
	if p := actors.MirrorCoordinator(s.Host.Image(), s.Mirror); p.Leader == s.Node {
		return p.LeaderEpoch
	}
	return messages.NoEpoch
}

// commitOffsets sends the planned offsets to this cluster's group coordinators. It returns the groups whose offsets
// were not committed, because the group is in use on this cluster or the commit failed.
func (s *syncer) commitOffsets(
	ctx context.Context, commits []*pb.GroupOffsets, final bool, errs *groupErrors,
) (missed []string) {
	byName := map[string]*pb.GroupOffsets{}
	for _, g := range commits {
		byName[g.GetGroup()] = g
	}
	for node, subset := range s.splitByCoordinator(ctx, slices.Sorted(maps.Keys(byName)), errs) {
		q := &pb.FollowGroups{Mirror: s.Mirror, Final: final, CoordinatorEpoch: s.epoch}
		for _, name := range subset {
			q.Groups = append(q.Groups, byName[name])
		}
		res, err := callNode(ctx, s, actors.FollowGroups, node, q)
		errs.add(err)
		for _, g := range res.GetGroups() {
			switch err := g.GetStatus().Err(); {
			case err != nil:
				errs.add(fmt.Errorf("group %s: %w", g.GetGroup(), err))
			case g.GetMoved():
				s.Log.Debug("skipping offset sync for a group that is in use on this cluster",
					zap.String("group", g.GetGroup()))
			default:
				delete(byName, g.GetGroup())
			}
		}
	}
	return slices.Sorted(maps.Keys(byName))
}

// splitByCoordinator groups the consumer group names by the node that coordinates them. It creates
// __consumer_offsets if that topic is missing.
func (s *syncer) splitByCoordinator(
	ctx context.Context, names []string, errs *groupErrors,
) map[messages.NodeID][]string {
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
	return actors.InternalTopics{Image: s.Host.Image, Submit: s.Host.Submit, Clock: s.Clock}.Ensure(ctx, s.Who,
		messages.ConsumerOffsetsTopic)
}

func callNode[In, Out any](
	ctx context.Context, s *syncer, method bus.Method[In, Out], node messages.NodeID, in In,
) (Out, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, peerQueryTimeout, messages.ErrTimedOut)
	defer cancel()
	return method.Call(ctx, s.bus, node, in)
}
