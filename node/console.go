package node

import (
	"context"
	"fmt"
	"time"

	"kagami/actors"
	"kagami/admin/views"
	"kagami/cluster/bus"
	"kagami/internal/protection"
	"kagami/messages"
)

func (n *Node) newConsole() *views.Console {
	return views.New(views.Config{
		Node: n.cfg.NodeID, Version: Version(), Local: consoleLocal{n}, Metadata: n.store, Ready: n.checkUpToDate, DiskWarnings: n.disks.Warnings, Clock: n.clock,
		Send: func(ctx context.Context, node messages.NodeID, request []byte) ([]byte, error) {
			if node != n.cfg.NodeID && !n.members.IsLive(node) {
				return nil, errNodeDead
			}
			return n.rpc.Request(ctx, node, actors.ConsoleActor, request)
		},
	})
}

// consoleLocal implements views.Local.
type consoleLocal struct{ n *Node }

func (l consoleLocal) Partitions() func(messages.TopicPartition) (views.Partition, bool) {
	limits, now, image := l.n.mirroring.ProtectionLimits(), l.n.clock.Now(), l.n.store.Image()
	return func(tp messages.TopicPartition) (views.Partition, bool) {
		h := l.n.mirroring.Partitions.Get(tp)
		r, err := l.n.replicas.Get(tp)
		if h == nil || err != nil {
			return views.Partition{}, false
		}
		status, health, log := h.Status(), h.Health(now), r.State()
		p := views.Partition{
			Protection: ratePartition(image.Topic(tp.Topic), health, limits), Bytes: h.Lag().Snapshot().Bytes,
			State: status.State.String(), SinceMillis: max(0, status.Since.UnixMilli()), Error: health.Cause, NeedsForce: status.Hold.NeedsOperator(),
			Attempt: status.RetryAttempt, NextRetryMillis: max(0, status.NextRetry.UnixMilli()), LeaderEpoch: log.LeaderEpoch,
			StartOffset: log.LogStart, EndOffset: log.End, SourceOffset: health.SourceOffset, LastKnownLag: health.SeenLag,
			TruncatedRecords: status.TruncatedRecords, GapFrom: status.GapFrom, GapTo: status.GapTo,
		}
		if health.CompactionRisk {
			p.Warning = messages.CompactionRiskWarning
		}
		return p, true
	}
}

func (l consoleLocal) Report(mirror string) *protection.Report { return l.n.mirroring.Report(mirror) }

func (l consoleLocal) TopicOffsetsAge(mirror, topic string) time.Duration {
	return l.n.mirroring.Mirrors.TopicOffsetSyncAge(mirror, topic)
}

func (l consoleLocal) Groups(ctx context.Context) ([]views.Group, error) {
	groups := l.n.startedGroups.Load()
	if groups == nil {
		return nil, fmt.Errorf("%w: the group coordinator has not started yet", bus.ErrNotReady)
	}
	listed, err := groups.List(ctx)
	out := make([]views.Group, len(listed))
	for i, g := range listed {
		out[i] = views.Group{Name: g.Group, Type: g.Type, State: g.State, Members: g.Members, Offsets: g.Offsets, Node: l.n.cfg.NodeID}
	}
	return out, err
}

func (l consoleLocal) Quarantine() []messages.QuarantineEntry { return l.n.quarantine.List() }

func (l consoleLocal) Handback(ctx context.Context, mirror string) (messages.HandbackReport, error) {
	return l.n.handbacks.Handle(ctx, messages.Requester{}, messages.HandbackRequest{Action: messages.HandbackStatus, Mirror: mirror})
}

func (l consoleLocal) ReadStateLog(partition int32, offset int64) ([]byte, error) {
	r, err := l.n.replicas.Leading(messages.TopicPartition{Topic: messages.MirrorStateTopic, Partition: partition}, messages.TopicID{})
	if err != nil {
		return nil, err
	}
	log, end := r.Log(), r.State().HighWatermark
	if offset = max(offset, log.LogStart()); offset >= end {
		return nil, nil
	}
	chunk, err := log.Read(offset, views.ChunkBytes, end, true)
	if err != nil {
		return nil, err
	}
	defer chunk.Release()
	batches, err := chunk.ReadAll()
	// Return a copy, because releasing the chunk allows its buffer to be reused.
	return append([]byte(nil), batches...), err
}
