package target

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"kagami/actors/guest"
	"kagami/fetch"
	"kagami/fetch/kraft"
	"kagami/fsm/feed"
	"kagami/fsm/plan"
	"kagami/messages"
	"kagami/persistence/metadata"
)

type partitionMap = map[messages.TopicPartition]messages.TargetPartition

// readReturnGroups reads the groups that use the partitions of the return t from both clusters.
func readReturnGroups(
	ctx context.Context, node *guest.Service, cluster *kraft.Cluster, t *metadata.Target,
) (b feed.ReturnGroups, err error) {
	image := node.Store.Image()
	topics := image.TopicsOf(t)
	mirror := cmp.Or(image.Mirror(t.Mirror), &metadata.Mirror{})
	b.IsMirrored = mirror.SelectedGroups()
	b.Rewound = map[string]bool{}
	b.RewoundGroups = map[string]messages.RewoundGroups{}
	// Another cluster, such as a former target, has groups of its own that the mirror's patterns may match.
	isSource := t.IsSource(mirror)
	for _, local := range topics {
		b.Rewound[local.Name] = isSource && local.IsRewound()
		b.RewoundGroups[local.Name] = local.Start.RewoundGroups
	}

	theirs, err := readTargetGroups(ctx, cluster, true) // a return copies the offsets only once
	if fetch.IsDenied(err) {
		err = fmt.Errorf("%w: grant DESCRIBE on all groups", err)
	}
	if err != nil {
		return b, fmt.Errorf("read the target's group offsets: %w", err)
	}

	b.Theirs = map[string]kraft.Group{}
	for _, g := range theirs {
		g.Offsets = slices.DeleteFunc(g.Offsets, func(o kraft.GroupOffset) bool {
			_, isSelected := t.Partitions[o.TopicPartition]
			return !isSelected
		})
		b.Theirs[g.Name] = g
	}
	b.Local, err = node.ReadGroups(ctx, guest.Names(topics))
	return b, err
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
// ends has the final offsets of the logs, or is nil.
func (r *run) planGroups(
	ctx context.Context, ends map[messages.TopicPartition]int64,
) (commits []kraft.Group, notes []string, _ error) {
	t := r.stored()
	both, err := readReturnGroups(ctx, r.node, r.conn.Cluster, t)
	if err != nil {
		return nil, nil, err
	}

	partitions := maps.Clone(t.Partitions)
	for tp, end := range ends {
		p := partitions[tp]
		p.End = end
		p.HasEnd = true
		partitions[tp] = p
	}

	commits, kept := both.Merge(partitions)
	if active := activeNames(commits); len(active) > 0 {
		return nil, nil, fmt.Errorf("stop the consumers of these groups on the target, so that their offsets can be "+
			"replaced: %s", messages.ShortList(active))
	}

	pending, err := r.conn.Cluster.PendingGroups(ctx, commits)
	if err != nil {
		return nil, nil, err
	}
	if len(pending) > 0 {
		return nil, nil, errors.New(plan.DescribePending(pending))
	}
	if active := activeNames(both.Local); len(active) > 0 {
		notes = append(notes, "these groups still had members on Kagami, and will read again on the target what they "+
			"have consumed since their last accepted commit: "+messages.ShortList(active))
	}

	if len(kept) > 0 {
		notes = append(notes, plan.DescribeOwnOffsets(kept))
	}
	return commits, notes, nil
}

// copyGroups carries out a [feed.CopyGroups] action.
func (r *run) copyGroups(ctx context.Context, a *feed.CopyGroups) error {
	commits, notes, err := r.planGroups(ctx, a.Ends)
	if err != nil {
		return err
	}

	view, _ := r.view.Snapshot()
	var hosts []kraft.Replica
	for tp := range a.Ends {
		now := view.Partitions[tp]
		if at := slices.IndexFunc(now.ISR, func(id int32) bool { return id != r.first.Guest.BrokerID }); at >= 0 {
			hosts = append(hosts, now.ReplicaOn(now.ISR[at]))
		}
	}

	starts, err := r.conn.Cluster.LogStarts(ctx, hosts)
	if err != nil {
		return err
	}

	t := r.stored()
	if !t.Feeds() {
		return errors.New("the return has been removed")
	}

	for _, g := range commits {
		for i, o := range g.Offsets {
			g.Offsets[i].TopicID = t.Named(o.Topic).TargetID
			if o.Offset != messages.NoOffset {
				// Below the log start, auto.offset.reset would apply, which by default skips the whole log.
				g.Offsets[i].Offset = max(o.Offset, starts[o.TopicPartition])
			}
		}
	}

	isUnsupported := func(g kraft.Group) bool { return g.Share && !view.ShareGroups }
	commit := &feed.Commit{Groups: slices.DeleteFunc(commits, isUnsupported)}
	r.commit(ctx, commit)
	a.Notes = notes
	return cmp.Or(commit.Errs...)
}
