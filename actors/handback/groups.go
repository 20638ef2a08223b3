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

// groupsShown limits the groups that a note names for the operator to check.
const groupsShown = 100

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
		out = append(out, target.GroupOffset{TopicPartition: messages.TopicPartition{Topic: p.Topic, Partition: p.Partition}, Offset: p.Offset, Metadata: p.Metadata})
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

// bothGroups holds the groups of both clusters, with their offsets in the partitions of a handback.
type bothGroups struct {
	local  []groupOffsets
	theirs map[string]groupOffsets // on the target, by name
}

// readGroups reads the groups that use the partitions from both clusters.
func (s *Service) readGroups(ctx context.Context, cluster *target.Cluster, topics []messages.HandbackTopic, partitions map[messages.TopicPartition]messages.HandbackPartition) (b bothGroups, err error) {
	if b.theirs, err = targetGroups(ctx, cluster, partitions); err != nil {
		return b, err
	}
	b.local, err = s.allLocalGroups(ctx, topicNames(topics))
	return b, err
}

// findPurged returns the partitions in which the target has deleted records that a group has consumed only
// there. logs holds the offsets of the target's partitions.
func (b bothGroups) findPurged(logs map[messages.TopicPartition]target.Offsets) map[messages.TopicPartition]bool {
	purged := map[messages.TopicPartition]bool{}
	for _, g := range b.local {
		// A group that is below the log start on the target too is probably abandoned, and not worth a whole copy.
		passed := map[messages.TopicPartition]bool{}
		for _, o := range b.theirs[g.Name].Offsets {
			passed[o.TopicPartition] = o.Offset >= logs[o.TopicPartition].Start
		}
		for _, o := range g.Offsets {
			if passed[o.TopicPartition] && o.Offset < logs[o.TopicPartition].Start {
				purged[o.TopicPartition] = true
			}
		}
	}
	return purged
}

// merge returns the offsets to store on the target, sorted by group. This cluster's offsets win, even those
// that a mirror has copied: the target's may be newer, but the results of that work are truncated. For the same
// reason, a consumer group gets NoOffset in the other partitions of a topic in which it has an offset here.
//
// Any other offset on the target is kept, up to the point where the two logs diverge, so that the group skips
// none of the copied records. kept names those groups.
//
// Active is set in the result if the group has members on the target, which prevents the commit.
func (b bothGroups) merge(partitions map[messages.TopicPartition]messages.HandbackPartition) (commits []groupOffsets, kept []string) {
	local := map[string]groupOffsets{}
	for _, g := range b.local {
		local[g.Name] = g
	}
	all := maps.Collect(maps.All(b.theirs))
	maps.Copy(all, local)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		g := groupOffsets{Name: name, Share: all[name].Share, Active: b.theirs[name].Active}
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
			case consumed[o.Topic] && !g.Share:
				g.Offsets = append(g.Offsets, target.GroupOffset{TopicPartition: o.TopicPartition, Offset: messages.NoOffset})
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
		slices.SortFunc(g.Offsets, func(x, y target.GroupOffset) int { return x.Compare(y.TopicPartition) })
		if len(g.Offsets) > 0 {
			commits = append(commits, g)
		}
	}
	return commits, slices.Compact(kept)
}

// atMost lowers an offset to limit, unless that is NoOffset.
func atMost(o target.GroupOffset, limit int64) target.GroupOffset {
	if limit != messages.NoOffset {
		o.Offset = min(o.Offset, limit)
	}
	return o
}

// keptOffsetsNote names the groups that keep offsets which only the target has.
func keptOffsetsNote(names []string) string {
	return "these groups have offsets that only the target knows, and may skip work whose results are truncated there; check their offsets before you start them: " + listAtMost(names, groupsShown)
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

// planGroups returns the offsets to store on the target, and notes for the operator. It fails while one of
// the groups has members on the target.
func (r *run) planGroups(ctx context.Context, h *metadata.Handback) (commits []groupOffsets, notes []string, _ error) {
	both, err := r.readGroups(ctx, r.cluster, h.Topics, h.Partitions)
	if err != nil {
		return nil, nil, err
	}
	commits, kept := both.merge(h.Partitions)
	if active := activeNames(commits); len(active) > 0 {
		return nil, nil, fmt.Errorf("stop the consumers of these groups on the target, so that their offsets can be replaced: %s", shortList(active))
	}
	if active := activeNames(both.local); len(active) > 0 {
		notes = append(notes, "these groups still had members on Kagami, and will read again on the target what they have consumed since: "+shortList(active))
	}
	if len(kept) > 0 {
		notes = append(notes, keptOffsetsNote(kept))
	}
	return commits, notes, nil
}

// copyGroups stores the group offsets on the target, and returns notes for the operator. logs holds
// the offsets of the target's partitions.
func (r *run) copyGroups(ctx context.Context, h *metadata.Handback, logs map[messages.TopicPartition]target.Offsets) ([]string, error) {
	commits, notes, err := r.planGroups(ctx, h)
	if err != nil {
		return nil, err
	}
	errs := make([]error, len(commits))
	parallel.For(len(commits), parallelCommits, func(i int) {
		g := commits[i]
		for j, o := range g.Offsets {
			g.Offsets[j].TopicID = h.Topic(o.Topic).TargetID
			if o.Offset != messages.NoOffset {
				// Below the log start, auto.offset.reset would apply, which by default skips the whole log.
				g.Offsets[j].Offset = max(o.Offset, logs[o.TopicPartition].Start)
			}
		}
		if !g.Share {
			errs[i] = r.cluster.Commit(ctx, g.Name, g.Offsets)
		} else if h.ShareGroups {
			errs[i] = r.cluster.SetShareOffsets(ctx, g.Name, g.Offsets)
		}
	})
	return notes, cmp.Or(errs...)
}
