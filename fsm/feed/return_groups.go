package feed

import (
	"maps"
	"slices"

	"kagami/messages"
	"kagami/messages/targets"
)

// ReturnGroups holds the groups of both clusters, with their offsets in the partitions of a return.
type ReturnGroups struct {
	Local  []targets.Group
	Theirs map[string]targets.Group // on the target, by name
	// RewoundGroups has, by topic, the groups that keep only their local offsets.
	RewoundGroups map[string]messages.RewoundGroups
	// Rewound has the topics that were mirrored from the target and then rewound. In those, the same applies to every
	// group for which IsMirrored is true, because it may have begun too late to be copied.
	Rewound    map[string]bool
	IsMirrored func(group string) bool
}

// isUndone reports whether a rewind has undone what a consumer group has read in a topic on the target.
func (b ReturnGroups) isUndone(g targets.Group, topic string) bool {
	return isRewound(g, b.RewoundGroups[topic]) || (!g.Share && b.Rewound[topic] && b.IsMirrored(g.Name))
}

// Merge returns the offsets to store on the target, sorted by group. This cluster's offsets win, even those
// that a mirror has copied: the target's may be newer, but the results of that work are truncated. For the same
// reason, a consumer group gets NoOffset in the other partitions of a topic in which it has an offset here, and
// in a topic in which a rewind has undone its work.
//
// Any other offset on the target is kept, up to the point where the two logs diverge, so that the group skips
// none of the copied records. kept names those groups.
//
// Active is set in the result if the group has members on the target, which prevents the commit.
func (b ReturnGroups) Merge(
	partitions map[messages.TopicPartition]messages.TargetPartition,
) (commits []targets.Group, kept []string) {
	local := map[string]targets.Group{}
	for _, g := range b.Local {
		local[g.Name] = g
	}

	all := maps.Collect(maps.All(b.Theirs))
	maps.Copy(all, local)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		g := targets.Group{Name: name, Share: all[name].Share, Active: b.Theirs[name].Active}
		replaced := map[messages.TopicPartition]bool{}
		consumed := map[string]bool{}
		for _, o := range local[name].Offsets {
			if p, ok := partitions[o.TopicPartition]; ok {
				replaced[o.TopicPartition] = true
				consumed[o.Topic] = true
				if p.HasEnd {
					o.Offset = min(o.Offset, p.End)
				}
				g.Offsets = append(g.Offsets, o)
			}
		}

		for _, o := range b.Theirs[name].Offsets {
			p := partitions[o.TopicPartition]
			switch {
			case replaced[o.TopicPartition]:
			case !g.Share && consumed[o.Topic], b.isUndone(g, o.Topic):
				g.Offsets = append(g.Offsets, targets.GroupOffset{
					TopicPartition: o.TopicPartition,
					Offset:         messages.NoOffset,
				})
			default:
				kept = append(kept, name)
				// Commit the offset again even if its value stays the same. That removes its leader epoch,
				// which may not exist in the copied log.
				mayHaveLostEpoch := o.Offset > p.CopyFrom || p.CopyFrom == 0
				// A share group may also have acknowledged records of the tail above its start offset.
				mayHaveReadTail := g.Share && p.DivergedAt < p.TargetEnd
				if mayHaveLostEpoch || mayHaveReadTail {
					o.Offset = min(o.Offset, p.DivergedAt)
					g.Offsets = append(g.Offsets, o)
				}
			}
		}

		slices.SortFunc(g.Offsets, func(x, y targets.GroupOffset) int { return x.Compare(y.TopicPartition) })
		if len(g.Offsets) > 0 {
			commits = append(commits, g)
		}
	}
	return commits, slices.Compact(kept)
}
