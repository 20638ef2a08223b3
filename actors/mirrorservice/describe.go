package mirrorservice

import (
	"cmp"
	"context"
	"slices"

	"kagami/actors/partition"
	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Describe lists the partitions of a mirror that this node leads.
func (n *Node) Describe(_ context.Context, mirror string) ([]protection.MirrorPartition, error) {
	var handles []*partition.Handle
	n.Partitions.Range(func(h *partition.Handle) bool {
		if h.Mirror == mirror {
			handles = append(handles, h)
		}
		return true
	})
	slices.SortFunc(handles, func(a, b *partition.Handle) int { return a.TopicPartition.Compare(b.TopicPartition) })
	out := make([]protection.MirrorPartition, 0, len(handles))
	limits := n.ProtectionLimits()
	image := n.config.Store.Image()
	jumps := image.Mirror(mirror).JumpRules()
	for _, h := range handles {
		health := h.Health(n.config.Clock.Now())
		rating := n.RatePartition(image, h.TopicPartition, health, limits)
		row := protection.MirrorPartition{
			Topic: h.TopicPartition.Topic, Partition: h.TopicPartition.Partition,
			SourceOffset: health.SourceOffset, DestinationOffset: health.End, Lag: health.Protection(limits).Lag,
			Stale: health.Stale, Stalled: health.Stalled,
			LeaderEpoch: messages.NoEpoch, OpenTransactions: -1, State: h.Status().PartitionState,
			LogEnd: messages.NoOffset, SeenSourceOffset: health.SeenOffset, SeenSourceAge: health.SeenAge,
			SeenLag:        health.SeenLag,
			CompactionRisk: health.CompactionRisk, Protection: rating,
		}
		row.State.Error = cmp.Or(health.Cause, row.State.Error)
		if r, err := n.config.Replicas.Get(h.TopicPartition); err == nil {
			st := r.State()
			row.LeaderEpoch = st.LeaderEpoch
			row.OpenTransactions = int32(len(r.Log().OpenTransactions()))
			row.LogEnd = st.End
			row.Jump = row.State.Progress.Jump
			t := image.Topic(row.Topic)
			isRunning := t != nil && t.Desired != messages.DesiredStopped
			if isRunning && (health.MustJump || jumps.Applies(t.Name, len(t.Partitions), t.Configs)) {
				row.Jump = h.PlanJump(n.config.Clock.Now())
			}
			if row.State.State == messages.StateStopped && st.ReadOnly &&
				h.Status().Desired == messages.DesiredStopped {
				// Report STOPPING until the replica is writable. Otherwise a client could see
				// STOPPED, produce immediately, and get a read-only error that is not retriable.
				row.State.State = messages.StateStopping
			}
		}
		out = append(out, row)
	}
	return out, nil
}

// IsStopping reports whether this node leads a partition of a stopped topic of the mirror that is not writable yet.
func (n *Node) IsStopping(mirror string) bool {
	for _, t := range n.config.Store.Image().TopicsOfMirror(mirror) {
		if t.Desired != messages.DesiredStopped {
			continue
		}
		for i, p := range t.Partitions {
			if p.Leader != n.config.Node {
				continue
			}
			tp := messages.TopicPartition{Topic: t.Name, Partition: int32(i)}
			if r, err := n.config.Replicas.Get(tp); err == nil && r.State().ReadOnly {
				return true
			}
		}
	}
	return false
}

// RatePartition returns the protection of a partition on the cluster where its applications would start.
func (n *Node) RatePartition(
	image *metadata.Image, tp messages.TopicPartition, health partition.Health, limits protection.Limits,
) protection.Partition {
	p := rateLog(image, tp, health, limits)
	t := image.Topic(tp.Topic)
	now := n.config.Clock.Now()
	if t == nil {
		return p
	}
	if c, onTarget := n.config.Targets.Copy(image, t, tp.Partition, now, limits.RPO); onTarget {
		p = p.Through(c, c.End+n.countUnsent(tp, c.End, health.End), now, limits)
	}
	return p.WithReplacement(health.Replacement)
}

// RateLocalCopy returns the protection of a partition on this cluster, whatever a target has of it.
func (n *Node) RateLocalCopy(
	image *metadata.Image, tp messages.TopicPartition, health partition.Health, limits protection.Limits,
) protection.Partition {
	return rateLog(image, tp, health, limits).WithReplacement(health.Replacement)
}

func rateLog(
	image *metadata.Image, tp messages.TopicPartition, health partition.Health, limits protection.Limits,
) protection.Partition {
	p := health.Protection(limits)
	t := image.Topic(tp.Topic)
	if t == nil { // it has just been deleted
		return p
	}
	if t.Desired == messages.DesiredActive && p.Level == protection.FailedOver {
		// The topic has been started again, and the partition's actor has not been notified yet.
		p.Level = protection.CatchingUp
		p.Reason = "mirroring is starting"
	}
	if t.Start.Deletion.IsSettled() {
		p.DeletedAt = t.Start.Deletion.At
	}
	if p.IsDeleted() && t.Desired == messages.DesiredActive && !p.Damaged {
		// The coordinator's finding says whether the deletion is a risk.
		p.Level = protection.Protected
		p.Reason = ""
	}
	return p
}

// countUnsent returns the number of offsets in [from, to) that a target lacks, without the jumps near either end.
func (n *Node) countUnsent(tp messages.TopicPartition, from, to int64) int64 {
	if h := n.Partitions.Get(tp); h != nil {
		return h.Distance(from, to)
	}
	return to - from
}

// State returns a partition's mirror state for use in error messages.
func (n *Node) State(tp messages.TopicPartition) messages.State {
	if h := n.Partitions.Get(tp); h != nil {
		return h.Status().State
	}
	return messages.StateUnknown
}
