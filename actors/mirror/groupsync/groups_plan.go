package groupsync

import (
	"cmp"
	"slices"

	"kagami/fetch"
	"kagami/messages"
	pb "kagami/messages/proto"
)

// logRange is the offset range of a local log with the leader epochs at both ends, which are
// NoEpoch if unknown.
type logRange struct {
	start, end           int64
	startEpoch, endEpoch int32
	// The number of offsets just below start that the source still has; -1 until the source has responded.
	onlyOnSource int64
	behind       bool // the log is still catching up with the source
}

// clamp limits a source offset to the range of the local log. An offset outside the range is
// replaced by the nearest end of the range, with the local log's leader epoch there and without the
// commit's metadata string. No epoch is higher than the log's latest, because consumers ignore metadata
// with a lower leader epoch than the committed one.
func (r logRange) clamp(c fetch.CommittedOffset) fetch.CommittedOffset {
	switch {
	case c.Offset > r.end:
		return fetch.CommittedOffset{Offset: r.end, LeaderEpoch: r.endEpoch}
	case c.Offset < r.start:
		return fetch.CommittedOffset{Offset: r.start, LeaderEpoch: r.startEpoch}
	default:
		c.LeaderEpoch = min(c.LeaderEpoch, r.endEpoch)
		return c
	}
}

// localGroup is the state of a group in this cluster.
type localGroup struct {
	live    bool // the group has members or is a share group, so it must not be overwritten
	offsets map[messages.TopicPartition]int64
}

// planGroupOffsets returns a group's source offsets, limited to the ranges of the local logs, for
// committing in this cluster. It returns nil if there are none, if the group is in use here, or if
// its state here could not be read (local is nil).
//
// A partition that has only a local offset gets NoOffset, which removes the commit of a local client, such as a drill.
// This applies only to topics in which the group has an offset on the source. Other topics are left alone, because the
// source omits the topics that the mirror may not describe, and because the group may consume some topics only on this
// cluster.
func planGroupOffsets(
	group string, source committedOffsets, ranges map[messages.TopicPartition]logRange, local *localGroup,
) *pb.GroupOffsets {
	if local == nil || local.live {
		return nil
	}
	out := &pb.GroupOffsets{Group: group}
	consumed := map[string]bool{}
	for tp, c := range source {
		r, ok := ranges[tp]
		if !ok || c.Offset < 0 {
			continue // the local log's offset range is unknown, or the group has no committed offset
		}
		before, committed := local.offsets[tp]
		if !committed {
			before = messages.NoOffset
		}
		c = r.clamp(c)
		consumed[tp.Topic] = true
		out.Offsets = append(out.Offsets, &pb.GroupOffset{
			Topic:       tp.Topic,
			Partition:   tp.Partition,
			Offset:      c.Offset,
			LeaderEpoch: c.LeaderEpoch,
			Metadata:    c.Metadata,
			Was:         before,
		})
	}
	for tp, before := range local.offsets {
		_, mirrored := ranges[tp]
		if c, ok := source[tp]; mirrored && consumed[tp.Topic] && (!ok || c.Offset < 0) {
			out.Offsets = append(out.Offsets, &pb.GroupOffset{
				Topic:     tp.Topic,
				Partition: tp.Partition,
				Offset:    messages.NoOffset,
				Was:       before,
			})
		}
	}
	if len(out.Offsets) == 0 {
		return nil
	}
	slices.SortFunc(out.Offsets, func(a, b *pb.GroupOffset) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
	return out
}
