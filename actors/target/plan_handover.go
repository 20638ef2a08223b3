package target

import (
	"context"
	"slices"

	"kagami/actors/guest"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// handoverBytesMax limits the size of the group offsets that a reversal stores in the metadata.
	handoverBytesMax = 512 << 10
	// handoverOffsetBytes is the usual size of one of them, without the group's name.
	handoverOffsetBytes = 16
)

// readHandovers notes what the reversal is about to replace on this cluster: where mirroring stopped, and the groups'
// offsets at that time. A promoted topic has moved with earlier offsets than this cluster's, which are unknown.
func (r *reversal) readHandovers(ctx context.Context, topics []*metadata.Topic) error {
	moved := slices.DeleteFunc(slices.Clone(topics), func(t *metadata.Topic) bool { return !r.former.HasHandedOver(t) })
	if len(moved) == 0 {
		return nil
	}

	ends, err := r.mirrors.CopiedEnds(ctx, r.mirror.Name, moved)
	if err != nil {
		return err
	}

	r.cmd.Handovers = map[string]messages.Handover{}
	for _, t := range moved {
		r.cmd.Handovers[t.Name] = messages.Handover{CopiedEnds: ends[t.Name], GroupOffsets: messages.TopicOffsets{}}
	}
	groups, err := r.node.ReadGroups(ctx, guest.Names(slices.DeleteFunc(moved, r.isPromoted)))
	size := 0
	for _, g := range groups {
		for _, o := range g.Offsets {
			if size > handoverBytesMax {
				return nil
			}
			offsets := r.cmd.Handovers[o.Topic].GroupOffsets
			if offsets[g.Name] == nil {
				offsets[g.Name] = map[int32]int64{}
				size += len(g.Name)
			}
			offsets[g.Name][o.Partition] = o.Offset
			size += handoverOffsetBytes
		}
	}
	return err
}

func (r *reversal) isPromoted(t *metadata.Topic) bool {
	return r.former.Topic(t).Stage == messages.TargetPromoted
}

// limitToPromotion lowers the copied ends of a promoted topic to what the new source had got, which can be less than
// this cluster has. If that is unknown, no record counts as copied.
func (r *reversal) limitToPromotion(ctx context.Context, t *metadata.Topic) {
	ends := r.cmd.Handovers[t.Name].CopiedEnds
	if !r.isPromoted(t) || len(ends) == 0 {
		return
	}
	var epochs messages.Epochs
	for n := range int32(len(ends)) {
		epochs = append(epochs, r.former.Partitions[messages.TopicPartition{Topic: t.Name, Partition: n}].Epoch())
	}
	fed := r.source.EpochEnds(ctx, t.Name, epochs)
	for n := range ends {
		ends[n].Offset = min(ends[n].Offset, fed[int32(n)])
	}
}
