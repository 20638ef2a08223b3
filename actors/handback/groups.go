package handback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"kagami/fetch"
	"kagami/fetch/target"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/persistence/metadata"
)

// parallelCommits limits the groups whose offsets are committed on the target at once.
const parallelCommits = 32

// groupOffsets holds a group's offsets in the topics of a handback.
type groupOffsets struct {
	Name    string
	Share   bool
	Active  bool // the group has members
	Offsets []target.GroupOffset
}

// localGroups returns the groups that this node coordinates and that have offsets in the topics.
func (s *Service) localGroups(ctx context.Context, topics []string) ([]groupOffsets, error) {
	listed, err := s.Groups.List(ctx)
	if err != nil {
		return nil, err
	}
	var out []groupOffsets
	for _, g := range listed {
		found := groupOffsets{Name: g.Group, Share: g.Type == groups.TypeShare, Active: g.Members > 0}
		if found.Offsets, err = s.localOffsetsOf(ctx, found); err != nil {
			return nil, fmt.Errorf("read the offsets of group %s: %w", g.Group, err)
		}
		found.Offsets = slices.DeleteFunc(found.Offsets, func(o target.GroupOffset) bool {
			_, selected := slices.BinarySearch(topics, o.Topic)
			return !selected || o.Offset < 0
		})
		if len(found.Offsets) > 0 {
			out = append(out, found)
		}
	}
	return out, nil
}

func (s *Service) localOffsetsOf(ctx context.Context, g groupOffsets) (out []target.GroupOffset, _ error) {
	if g.Share {
		_, states, err := s.Shares.DescribeOffsets(ctx, g.Name)
		for key, state := range states {
			if t := s.Store.Image().TopicByID(key.Topic); t != nil {
				out = append(out, target.GroupOffset{TopicPartition: messages.TopicPartition{Topic: t.Name, Partition: key.Partition}, Offset: state.Start})
			}
		}
		return out, err
	}
	fetched, ok := s.Groups.Handle(ctx, nil, groups.Fetch{Group: g.Name, Epoch: -1, All: true}).(*groups.Fetched)
	if !ok {
		return nil, errors.New("unexpected response")
	}
	for _, p := range fetched.Positions {
		out = append(out, target.GroupOffset{TopicPartition: messages.TopicPartition{Topic: p.Topic, Partition: p.Partition}, Offset: p.Offset, Metadata: p.Metadata, Mirrored: p.Mirrored})
	}
	return out, fetched.Err
}

// allLocalGroups returns the groups of this cluster that have offsets in the topics, which must be
// sorted.
func (s *Service) allLocalGroups(ctx context.Context, topics []string) ([]groupOffsets, error) {
	byNode, err := onCoordinators(ctx, s, groupsCall, messages.ConsumerOffsetsTopic, topics)
	if err != nil {
		return nil, fmt.Errorf("read this cluster's group offsets: %w", err)
	}
	return slices.Concat(byNode...), nil
}

// targetGroups returns all groups of the target by name, with their offsets in the given partitions.
func targetGroups(ctx context.Context, cluster *target.Cluster, partitions map[messages.TopicPartition]messages.HandbackPartition) (map[string]groupOffsets, error) {
	listed, err := cluster.Groups(ctx)
	if err != nil {
		return nil, fmt.Errorf("list the target's groups: %w", err)
	}
	out := map[string]groupOffsets{}
	names := map[bool][]string{}
	for _, g := range listed {
		share := g.Type == groups.TypeShare
		out[g.Name], names[share] = groupOffsets{Name: g.Name, Share: share, Active: g.State != "Empty" && g.State != "Dead"}, append(names[share], g.Name)
	}
	add := func(group string, tp messages.TopicPartition, o fetch.CommittedOffset) {
		if _, selected := partitions[tp]; selected && o.Offset >= 0 {
			g := out[group]
			g.Offsets = append(g.Offsets, target.GroupOffset{TopicPartition: tp, Offset: o.Offset, Metadata: o.Metadata})
			out[group] = g
		}
	}
	for group, found := range cluster.GroupsOffsets(ctx, names[false]) {
		err = cmp.Or(err, found.Err)
		for tp, o := range found.Offsets {
			add(group, tp, o)
		}
	}
	for group, found := range cluster.ShareGroupsOffsets(ctx, names[true]) {
		err = cmp.Or(err, found.Err)
		for tp, start := range found.Starts {
			add(group, tp, fetch.CommittedOffset{Offset: start})
		}
	}
	if fetch.IsDenied(err) {
		err = fmt.Errorf("%w: grant DESCRIBE on all groups", err)
	}
	if err != nil {
		return nil, fmt.Errorf("read the target's group offsets: %w", err)
	}
	return out, nil
}

// mergeGroups returns the offsets to store on the target, sorted by group. A group gets the offsets
// that it has committed on this cluster. In any other partition it keeps its offset on the target, up
// to the point where the two logs diverge, so that it skips none of the copied records. An offset that
// a mirror has copied may be out of date, and is used only if the target has none.
//
// Active is set in the result if the group has members on the target, which prevents the commit.
func mergeGroups(local []groupOffsets, theirs map[string]groupOffsets, partitions map[messages.TopicPartition]messages.HandbackPartition) []groupOffsets {
	offsets := map[string]map[messages.TopicPartition]target.GroupOffset{}
	merged := maps.Clone(theirs)
	set := func(group string, o target.GroupOffset, limit int64) {
		if offsets[group] == nil {
			offsets[group] = map[messages.TopicPartition]target.GroupOffset{}
		}
		if limit != messages.NoOffset {
			o.Offset = min(o.Offset, limit)
		}
		offsets[group][o.TopicPartition] = o
	}
	own := map[string]map[messages.TopicPartition]bool{}
	for _, g := range theirs {
		own[g.Name] = map[messages.TopicPartition]bool{}
		for _, o := range g.Offsets {
			own[g.Name][o.TopicPartition] = true
			// Commit the offset again even if its value stays the same. That removes its leader epoch,
			// which may not exist in the copied log.
			// A share group may also have acknowledged records of the tail above its start offset.
			if p := partitions[o.TopicPartition]; o.Offset > p.CopyFrom || p.CopyFrom == 0 || g.Share && p.DivergedAt < p.TargetEnd {
				set(g.Name, o, p.DivergedAt)
			}
		}
	}
	for _, g := range local {
		merged[g.Name] = groupOffsets{Name: g.Name, Share: g.Share, Active: theirs[g.Name].Active}
		for _, o := range g.Offsets {
			// A copied offset beyond the divergence point has come from a third cluster.
			if p, ok := partitions[o.TopicPartition]; ok && (!o.Mirrored || !own[g.Name][o.TopicPartition] || o.Offset > p.DivergedAt) {
				set(g.Name, o, p.End)
			}
		}
	}
	var out []groupOffsets
	for _, name := range slices.Sorted(maps.Keys(offsets)) {
		g := merged[name]
		g.Offsets = slices.SortedFunc(maps.Values(offsets[name]), func(a, b target.GroupOffset) int {
			return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
		})
		out = append(out, g)
	}
	return out
}

func activeNames(list []groupOffsets) (names []string) {
	for _, g := range list {
		if g.Active {
			names = append(names, g.Name)
		}
	}
	slices.Sort(names)
	return names
}

// planGroups returns the offsets to store on the target, and the groups that have members on this
// cluster. It fails while one of the groups has members on the target.
func (r *run) planGroups(ctx context.Context, h *metadata.Handback) (commits []groupOffsets, activeHere []string, _ error) {
	theirs, err := targetGroups(ctx, r.cluster, h.Partitions)
	if err != nil {
		return nil, nil, err
	}
	local, err := r.allLocalGroups(ctx, topicNames(h.Topics))
	if err != nil {
		return nil, nil, err
	}
	commits = mergeGroups(local, theirs, h.Partitions)
	if active := activeNames(commits); len(active) > 0 {
		return nil, nil, fmt.Errorf("stop the consumers of these groups on the target, so that their offsets can be replaced: %s", shortList(active))
	}
	return commits, activeNames(local), nil
}

// copyGroups stores the group offsets on the target, and returns notes for the operator. logs holds
// the offsets of the target's partitions.
func (r *run) copyGroups(ctx context.Context, h *metadata.Handback, logs map[messages.TopicPartition]target.Offsets) (notes []string, _ error) {
	commits, activeHere, err := r.planGroups(ctx, h)
	if err != nil {
		return nil, err
	}
	if len(activeHere) > 0 {
		notes = append(notes, "these groups still had members on Kagami, and will read again on the target what they have consumed since: "+shortList(activeHere))
	}
	errs := make([]error, len(commits))
	parallel.For(len(commits), parallelCommits, func(i int) {
		g := commits[i]
		for j, o := range g.Offsets {
			// Below the log start, auto.offset.reset would apply, which by default skips the whole log.
			g.Offsets[j].TopicID, g.Offsets[j].Offset = h.Topic(o.Topic).TargetID, max(o.Offset, logs[o.TopicPartition].Start)
		}
		if !g.Share {
			errs[i] = r.cluster.Commit(ctx, g.Name, g.Offsets)
		} else if h.ShareGroups {
			errs[i] = r.cluster.SetShareOffsets(ctx, g.Name, g.Offsets)
		}
	})
	return notes, cmp.Or(errs...)
}
