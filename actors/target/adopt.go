package target

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"go.uber.org/zap"

	"kagami/actors/guest"
	"kagami/fetch/kraft"
	"kagami/fsm/feed"
	"kagami/fsm/protection"
	"kagami/internal/invariant"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/messages/targets"
)

// parallelAdoptions limits the partitions whose logs are compared or quarantined at once.
const parallelAdoptions = 8

// adopt carries out a [feed.Adopt] action.
func (r *run) adopt(ctx context.Context, a *feed.Adopt) error {
	local, err := r.node.ReadGroups(ctx, a.Topics())
	if err != nil {
		return err
	}

	var hosts []kraft.Replica
	for _, p := range a.Partitions {
		hosts = append(hosts, p.Host)
	}
	ranges := r.conn.Cluster.Readable(ctx, hosts)
	parallel.For(len(hosts), parallelAdoptions, func(i int) {
		a.Partitions[i].Err = r.adoptPartition(ctx, a.Partitions[i], ranges[hosts[i]], local)
	})
	if a.KeepsOffsets {
		return nil
	}

	invariant.Reached("target.saveTails.after")
	ctx, cancel := context.WithTimeoutCause(ctx, guest.PlanTimeout, messages.ErrTimedOut)
	defer cancel()
	theirs, err := readTargetGroups(ctx, r.conn.Cluster, false)
	if err != nil {
		return fmt.Errorf("read the target's groups: %w", err)
	}

	commit := &feed.Commit{Groups: a.Lowered(local, theirs)}
	r.commit(ctx, commit)
	// The guest's user need not have READ on the groups that only the target has.
	isDenied := func(err error) bool { return errors.Is(err, targets.ErrGroupDenied) }
	return cmp.Or(slices.DeleteFunc(commit.Errs, isDenied)...)
}

func (r *run) adoptPartition(ctx context.Context, a *feed.Adoption, offsets kraft.Range, groups []kraft.Group) error {
	bounded, cancel := context.WithTimeoutCause(ctx, guest.PlanTimeout, messages.ErrTimedOut)
	defer cancel()
	host, err := hostLog(bounded, r.conn.Cluster, offsets)
	if err == nil {
		err = a.With(localReader(bounded, r.node, a.Comparison), host, groups)
	}
	if err != nil || a.SaveFrom == a.End || host.HasOnlyStop(a.SaveFrom) {
		return err
	}

	r.log.Info("quarantining the records that only the target has", zap.String(messages.FieldTopic, a.Host.Topic),
		zap.Int32(messages.FieldPartition, a.Host.Partition),
		zap.Int64("from", a.SaveFrom), zap.Int64("to", a.End))
	return r.node.SaveTail(ctx, guest.Tail{
		Client:          r.conn.Settings.Brokers,
		Host:            a.Host,
		From:            a.SaveFrom,
		To:              a.End,
		LocalStart:      a.Log.Start,
		LocalEnd:        a.Log.End,
		CompactedEpochs: a.Stored.EarlierEpochs,
		HostStart:       a.Start,
		CopiedFrom:      a.CopiedFrom(),
		DivergedAt:      a.CopiedEnd(),
		Mirror:          r.first.Mirror,
		ID:              r.first.ID,
		Principal:       r.first.Principal,
		Cluster:         r.first.ClusterID,
		Detail: fmt.Sprintf("cluster %s had these records and this cluster did not, when it began to copy the "+
			"topic from here", r.first.ClusterID),
	})
}

func (r *run) readSyncs(ctx context.Context, a *feed.ReadSyncs) (err error) {
	a.Syncs, err = guest.CallNode(ctx, r.node, syncsCall, r.coordinator(), r.first.Mirror)
	if err == nil && len(a.GroupsOf) > 0 {
		a.Groups, err = r.node.ReadGroups(ctx, a.GroupsOf)
	}
	return err
}

// describeSyncs fails unless this node coordinates the mirror, and has read its consistent point.
func (s *Service) describeSyncs(_ context.Context, mirror string) (feed.Syncs, error) {
	syncs := feed.Syncs{OffsetsAt: s.config.Mirrors.OffsetsAt(mirror)}
	report := s.config.Mirrors.Report(mirror)
	if report == nil || report.PointsUnknown {
		return syncs, messages.ErrNotCoordinator
	}

	for _, point := range report.Points {
		syncs.Sets = append(syncs.Sets, point.Topics)
	}
	for _, f := range report.Findings {
		if f.Kind == protection.KindNoPoint {
			syncs.WithoutPoint = append(syncs.WithoutPoint, f.Topics...)
		}
	}
	slices.Sort(syncs.WithoutPoint)
	return syncs, nil
}

func (r *run) compareGroups(ctx context.Context, a *feed.CompareGroups) (err error) {
	// In this order, an offset that the feed has copied is never mistaken for one of the target's own.
	if a.Theirs, err = readTargetGroups(ctx, r.conn.Cluster, false); err != nil {
		return err
	}
	a.Local, err = r.node.ReadGroups(ctx, a.Topics)
	return err
}

// readTargetGroups returns the target's groups with all their offsets. It fails while a coordinator does not respond,
// because its groups would keep offsets whose results an adoption truncates. For needsAll, see
// [kraft.Cluster.ReadOffsets].
func readTargetGroups(ctx context.Context, cluster *kraft.Cluster, needsAll bool) (found []kraft.Group, _ error) {
	listed, err := cluster.Groups(ctx)
	for _, g := range listed {
		found = append(found, kraft.Group{Name: g.Name, Share: g.Type == groups.TypeShare, Active: hasMembers(g)})
	}
	offsets, readErr := cluster.ReadOffsets(ctx, found, needsAll)
	for i, g := range found {
		found[i].Offsets = offsets[g.Name]
	}
	return found, cmp.Or(err, readErr)
}
