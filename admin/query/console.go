package query

import (
	"context"
	"fmt"
	"time"

	"kagami/actors/partition"
	"kagami/admin/views"
	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/messages/jumps"
	"kagami/persistence"
)

func newConsole(c Config) *views.Console {
	return views.New(views.Config{
		Node: c.Members.Self(), Version: c.Version, Local: consoleLocal{c}, Metadata: c.Store, Ready: c.UpToDate,
		DiskWarnings: c.Disks.Warnings, Clock: c.Clock,
		NodeWarnings: c.Warnings, Bus: c.Bus, Reachable: c.reachable,
	})
}

// consoleLocal implements views.Local.
type consoleLocal struct{ cfg Config }

func (l consoleLocal) Partitions() func(messages.TopicPartition) (views.Partition, bool) {
	limits := l.cfg.Mirroring.ProtectionLimits()
	now := l.cfg.Clock.Now()
	image := l.cfg.Store.Image()
	return func(tp messages.TopicPartition) (views.Partition, bool) {
		h := l.cfg.Mirroring.Partitions.Get(tp)
		r, err := l.cfg.Replicas.Get(tp)
		if h == nil || err != nil {
			return views.Partition{}, false
		}
		status := h.Status()
		health := h.Health(now)
		log := r.State()
		p := views.Partition{
			Protection: l.cfg.Mirroring.RatePartition(image, tp, health, limits), Bytes: h.Lag().Snapshot().Bytes,
			State: status.State.String(), SinceMillis: max(0, status.Since.UnixMilli()), Error: health.Cause,
			NeedsForce: status.Hold.NeedsOperator(),
			Attempt:    status.RetryAttempt, NextRetryMillis: max(0, status.NextRetry.UnixMilli()),
			LeaderEpoch: log.LeaderEpoch,
			StartOffset: log.LogStart, EndOffset: log.End, SourceOffset: health.SourceOffset,
			LastKnownLag:     health.SeenLag,
			TruncatedRecords: status.TruncatedRecords, GapFrom: status.GapFrom, GapTo: status.GapTo,
			Size: r.Log().SizeBytes(),
		}
		p.Here = l.cfg.Mirroring.RateLocalCopy(image, tp, health, limits)
		if status.State == messages.StateStopped {
			p.Progress = h.Lag().Snapshot().Progress
		}
		if health.CompactionRisk {
			p.Warning = messages.CompactionRiskWarning
		}
		return p, true
	}
}

func (l consoleLocal) Report(mirror string) *protection.Report { return l.cfg.Mirroring.Report(mirror) }

func (l consoleLocal) TopicOffsetsAge(mirror, topic string) time.Duration {
	return l.cfg.Mirroring.Mirrors.TopicOffsetSyncAge(mirror, topic)
}

func (l consoleLocal) Groups(
	ctx context.Context, match func(string) bool, topics map[string]struct{},
) (out []views.Group, _ error) {
	listed, err := l.cfg.Groups.List(ctx)
	if err != nil {
		return nil, err
	}
	for _, g := range listed {
		if !match(g.Group) {
			continue
		}
		row := views.Group{
			Name:    g.Group,
			Type:    g.Type,
			State:   g.State,
			Members: g.Members,
			Offsets: g.Offsets,
			Node:    l.cfg.Members.Self(),
		}
		if g.Offsets > 0 && g.Type != groups.TypeShare {
			resp, ok := l.cfg.Groups.Handle(ctx, nil,
				groups.LookupOffsets{Group: g.Group, Topics: topics}).(*groups.LookupOffsetsResponse)
			if !ok || resp.Err != nil {
				return nil, fmt.Errorf("read a group's offsets: %w", messages.ErrCoordinatorNotAvailable)
			}
			row.Positions = resp.Positions
		}
		out = append(out, row)
	}
	return out, nil
}

func (l consoleLocal) EndOffset(tp messages.TopicPartition) (int64, bool) {
	r, err := l.cfg.Replicas.Leading(tp, messages.TopicID{})
	if err != nil {
		return 0, false
	}
	return r.State().HighWatermark, true
}

func (l consoleLocal) Jumps(tp messages.TopicPartition, from, to int64) jumps.Set {
	const readsMax = 128 // about a million offsets
	r, err := l.cfg.Replicas.Get(tp)
	if err != nil {
		return nil
	}
	return partition.FindJumps(r.Log(), from, to, readsMax)
}

func (l consoleLocal) Quarantine() []messages.QuarantineEntry { return l.cfg.Quarantine.List() }

func (l consoleLocal) ReadStateLog(partition int32, offset int64) ([]byte, error) {
	r, err := l.cfg.Replicas.Leading(messages.TopicPartition{Topic: messages.MirrorStateTopic, Partition: partition},
		messages.TopicID{})
	if err != nil {
		return nil, err
	}
	log := r.Log()
	end := r.State().HighWatermark
	if offset = max(offset, log.LogStart()); offset >= end {
		return nil, nil
	}
	return persistence.ReadBatches(log, offset, views.ChunkBytes, end)
}
