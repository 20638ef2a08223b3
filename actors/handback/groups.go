package handback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"kagami/fetch"
	"kagami/fetch/kraft"
	"kagami/fsm/plan"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/persistence/metadata"
)

// parallelCommits limits the groups whose offsets are committed on the target at once.
const parallelCommits = 32

// targetGroups returns all groups of the target by name, with their offsets in the given partitions.
func targetGroups(ctx context.Context, cluster *kraft.Cluster, partitions map[messages.TopicPartition]messages.HandbackPartition) (map[string]kraft.Group, error) {
	listed, err := cluster.Groups(ctx)
	if err != nil {
		return nil, fmt.Errorf("list the target's groups: %w", err)
	}
	out := map[string]kraft.Group{}
	names := map[bool][]string{}
	for _, g := range listed {
		share := g.Type == groups.TypeShare
		out[g.Name], names[share] = kraft.Group{Name: g.Name, Share: share, Active: g.State != "Empty" && g.State != "Dead"}, append(names[share], g.Name)
	}
	add := func(group string, tp messages.TopicPartition, o fetch.CommittedOffset) {
		if _, selected := partitions[tp]; selected && o.Offset >= 0 {
			g := out[group]
			g.Offsets = append(g.Offsets, kraft.GroupOffset{TopicPartition: tp, Offset: o.Offset, Metadata: o.Metadata})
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

// bothGroups holds the groups of both clusters, with their offsets in the partitions of a handback.
type bothGroups struct {
	local  []kraft.Group
	theirs map[string]kraft.Group // on the target, by name
	// rewound has the topics that have been rewound, in which the groups that isMirrored reports have no offsets but the local ones.
	rewound    map[string]bool
	isMirrored func(group string) bool
}

// readGroups reads the groups that use the partitions from both clusters.
func (s *Service) readGroups(ctx context.Context, cluster *kraft.Cluster, mirror string, topics []messages.HandbackTopic, partitions map[messages.TopicPartition]messages.HandbackPartition) (b bothGroups, err error) {
	b.rewound, b.isMirrored = map[string]bool{}, s.Store.Image().Mirror(mirror).SelectedGroups()
	for _, t := range topics {
		b.rewound[t.Name] = t.Rewound
	}
	if b.theirs, err = targetGroups(ctx, cluster, partitions); err != nil {
		return b, err
	}
	b.local, err = s.ReadGroups(ctx, topicNames(topics))
	return b, err
}

// merge returns the offsets to store on the target, sorted by group. This cluster's offsets win, even those
// that a mirror has copied: the target's may be newer, but the results of that work are truncated. For the same
// reason, a consumer group gets NoOffset in the other partitions of a topic in which it has an offset here, and a mirrored one in a rewound topic.
//
// Any other offset on the target is kept, up to the point where the two logs diverge, so that the group skips
// none of the copied records. kept names those groups.
//
// Active is set in the result if the group has members on the target, which prevents the commit.
func (b bothGroups) merge(partitions map[messages.TopicPartition]messages.HandbackPartition) (commits []kraft.Group, kept []string) {
	local := map[string]kraft.Group{}
	for _, g := range b.local {
		local[g.Name] = g
	}
	all := maps.Collect(maps.All(b.theirs))
	maps.Copy(all, local)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		g := kraft.Group{Name: name, Share: all[name].Share, Active: b.theirs[name].Active}
		replaced, consumed := map[messages.TopicPartition]bool{}, map[string]bool{}
		for _, o := range local[name].Offsets {
			if p, ok := partitions[o.TopicPartition]; ok {
				replaced[o.TopicPartition], consumed[o.Topic] = true, true
				g.Offsets = append(g.Offsets, atMost(o, p.End))
			}
		}
		for _, o := range b.theirs[name].Offsets {
			p := partitions[o.TopicPartition]
			switch {
			case replaced[o.TopicPartition]:
			case !g.Share && (consumed[o.Topic] || b.rewound[o.Topic] && b.isMirrored(name)):
				g.Offsets = append(g.Offsets, kraft.GroupOffset{TopicPartition: o.TopicPartition, Offset: messages.NoOffset})
			default:
				kept = append(kept, name)
				// Commit the offset again even if its value stays the same. That removes its leader epoch,
				// which may not exist in the copied log.
				// A share group may also have acknowledged records of the tail above its start offset.
				if o.Offset > p.CopyFrom || p.CopyFrom == 0 || g.Share && p.DivergedAt < p.TargetEnd {
					g.Offsets = append(g.Offsets, atMost(o, p.DivergedAt))
				}
			}
		}
		slices.SortFunc(g.Offsets, func(x, y kraft.GroupOffset) int { return x.Compare(y.TopicPartition) })
		if len(g.Offsets) > 0 {
			commits = append(commits, g)
		}
	}
	return commits, slices.Compact(kept)
}

// atMost lowers an offset to limit, unless that is NoOffset.
func atMost(o kraft.GroupOffset, limit int64) kraft.GroupOffset {
	if limit != messages.NoOffset {
		o.Offset = min(o.Offset, limit)
	}
	return o
}

func activeNames(list []kraft.Group) (names []string) {
	for _, g := range list {
		if g.Active {
			names = append(names, g.Name)
		}
	}
	slices.Sort(names)
	return names
}

// planGroups returns the offsets to store on the target, and notes for the operator. It fails while one of
// the groups has members on the target, or offsets in an open transaction there.
func (r *run) planGroups(ctx context.Context, h *metadata.Handback, partitions map[messages.TopicPartition]messages.HandbackPartition) (commits []kraft.Group, notes []string, _ error) {
	both, err := r.readGroups(ctx, r.feed.Cluster, h.Mirror, h.Topics, partitions)
	if err != nil {
		return nil, nil, err
	}
	commits, kept := both.merge(partitions)
	if active := activeNames(commits); len(active) > 0 {
		return nil, nil, fmt.Errorf("stop the consumers of these groups on the target, so that their offsets can be replaced: %s", messages.ShortList(active))
	}
	pending, err := r.feed.Cluster.PendingGroups(ctx, commits)
	if err != nil {
		return nil, nil, err
	}
	if len(pending) > 0 {
		return nil, nil, errors.New(plan.DescribePending(pending))
	}
	if active := activeNames(both.local); len(active) > 0 {
		notes = append(notes, "these groups still had members on Kagami, and will read again on the target what they have consumed since: "+messages.ShortList(active))
	}
	if len(kept) > 0 {
		notes = append(notes, plan.DescribeOwnOffsets(kept))
	}
	return commits, notes, nil
}

// copyGroups stores the group offsets on the target, and returns notes for the operator. partitions has their final offsets.
func (r *run) copyGroups(ctx context.Context, h *metadata.Handback, partitions map[messages.TopicPartition]messages.HandbackPartition) ([]string, error) {
	commits, notes, err := r.planGroups(ctx, h, partitions)
	if err != nil {
		return nil, err
	}
	var hosts []kraft.Replica
	for tp := range partitions {
		now, _ := r.feed.View.Partition(tp)
		if at := slices.IndexFunc(now.ISR, func(id int32) bool { return id != h.Guest.BrokerID }); at >= 0 {
			hosts = append(hosts, now.ReplicaOn(now.ISR[at]))
		}
	}
	starts, err := r.feed.Cluster.LogStarts(ctx, hosts)
	if err != nil {
		return nil, err
	}
	view, _ := r.feed.View.Snapshot()
	errs := make([]error, len(commits))
	parallel.For(len(commits), parallelCommits, func(i int) {
		g := commits[i]
		for j, o := range g.Offsets {
			g.Offsets[j].TopicID = h.Topic(o.Topic).TargetID
			if o.Offset != messages.NoOffset {
				// Below the log start, auto.offset.reset would apply, which by default skips the whole log.
				g.Offsets[j].Offset = max(o.Offset, starts[o.TopicPartition])
			}
		}
		if !g.Share {
			errs[i] = r.feed.Cluster.Commit(ctx, g.Name, g.Offsets)
		} else if view.ShareGroups {
			errs[i] = r.feed.Cluster.SetShareOffsets(ctx, g.Name, g.Offsets)
		}
	})
	return notes, cmp.Or(errs...)
}
