package target

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"go.uber.org/zap"

	"kagami/actors/guest"
	kafka "kagami/fetch/target"
	feed "kagami/fsm/target"
	"kagami/internal/invariant"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/messages/groups"
)

// parallelAdoptions limits the partitions whose logs are compared or quarantined at once.
const parallelAdoptions = 8

// adopt carries out a [feed.Adopt] action.
func (r *run) adopt(ctx context.Context, a *feed.Adopt) error {
	local, err := r.node.ReadGroups(ctx, a.Topics())
	if err != nil {
		return err
	}
	parallel.For(len(a.Partitions), parallelAdoptions, func(i int) { a.Partitions[i].Err = r.adoptPartition(ctx, a.Partitions[i], local) })
	if a.KeepsOffsets {
		return nil
	}
	invariant.Reached("target.saveTails.after")
	ctx, cancel := context.WithTimeoutCause(ctx, guest.PlanTimeout, messages.ErrTimedOut)
	defer cancel()
	theirs, err := readTargetGroups(ctx, r.conn.Cluster)
	if err != nil {
		return fmt.Errorf("read the target's groups: %w", err)
	}
	commit := &feed.Commit{Groups: a.Lowered(theirs)}
	r.commit(ctx, commit)
	// The guest's user need not have READ on the groups that only the target has.
	return cmp.Or(slices.DeleteFunc(commit.Errs, func(err error) bool { return errors.Is(err, kafka.ErrGroupDenied) })...)
}

func (r *run) adoptPartition(ctx context.Context, a *feed.Adoption, groups []kafka.Group) error {
	bounded, cancel := context.WithTimeoutCause(ctx, guest.PlanTimeout, messages.ErrTimedOut)
	defer cancel()
	host, err := openHostLog(bounded, r.conn.Cluster, a.Host)
	if err == nil {
		err = a.With(localReader(bounded, r.node, a.Comparison), host, groups)
	}
	if err != nil || a.SaveFrom == a.End {
		return err
	}
	r.log.Info("quarantining the records that only the target has", zap.String(messages.FieldTopic, a.Host.Topic), zap.Int32(messages.FieldPartition, a.Host.Partition),
		zap.Int64("from", a.SaveFrom), zap.Int64("to", a.End))
	return r.node.SaveTail(ctx, guest.Tail{
		Client: r.conn.Settings.Brokers, Host: a.Host, From: a.SaveFrom, To: a.End, LocalStart: a.Log.Start, LocalEnd: a.Log.End, CompactedEpochs: a.Stored.EarlierEpochs,
		HostStart: a.Start, DivergedAt: a.At, Mirror: r.first.Mirror, ID: r.first.ID, Principal: r.first.Principal,
		Detail: fmt.Sprintf("cluster %s had these records and this cluster did not, when it began to copy the topic from here", r.first.ClusterID),
	})
}

// readTargetGroups returns the target's groups that can be read, with all their offsets.
func readTargetGroups(ctx context.Context, cluster *kafka.Cluster) (found []kafka.Group, _ error) {
	listed, err := cluster.Groups(ctx)
	for _, g := range listed {
		found = append(found, kafka.Group{Name: g.Name, Share: g.Type == groups.TypeShare, Active: hasMembers(g)})
	}
	offsets := cluster.OffsetsOf(ctx, found)
	for i, g := range found {
		found[i].Offsets = offsets[g.Name]
	}
	return found, err
}
