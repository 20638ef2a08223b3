package failover

// This file has the checks that every group continues on the destination where it stopped on the source.

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/client"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
)

// groupFilter returns a function that reports whether a mirror with these settings copies a group's offsets.
func groupFilter(configs map[string]string) (func(group string) bool, error) {
	include, includeErr := messages.CompilePatterns(messages.ParseList(configs[config.MirrorGroupsInclude]))
	exclude, excludeErr := messages.CompilePatterns(messages.ParseList(configs[config.MirrorGroupsExclude]))
	return func(group string) bool {
		return include.Match(group) && !exclude.Match(group)
	}, cmp.Or(includeErr, excludeErr)
}

// groupComparison holds the offsets of the mirrored groups on both clusters.
type groupComparison struct {
	source sourceState
	copied map[string]offsets // on the destination, by group
	starts offsets            // the destination's log start offsets
	// sourceStarts is read only if a group's offset is below the destination's log start.
	sourceStarts offsets
}

// compareGroups reads what the destination has for the groups of source.
func (s *switchover) compareGroups(ctx context.Context, source sourceState) (c groupComparison, err error) {
	c.source = source
	if len(source.committed) == 0 {
		return c, nil
	}
	dst := kadm.NewClient(s.dst.Kgo())
	if c.starts, err = listOffsets(ctx, dst.ListStartOffsets, source.topics); err != nil {
		return c, fmt.Errorf("read the destination's start offsets: %w", err)
	}
	committing := slices.DeleteFunc(slices.Clone(source.groups), func(g kadm.ListedGroup) bool {
		return source.committed[g.Group] == nil
	})
	if c.copied, _, err = fetchCommitted(ctx, dst, committing, source.topics); err != nil {
		return c, fmt.Errorf("destination: %w", err)
	}
	if len(c.groupsWhere(c.wouldSkip)) == 0 {
		return c, nil
	}
	if c.sourceStarts, err = listOffsets(ctx, kadm.NewClient(s.src).ListStartOffsets, source.topics); err != nil {
		return c, fmt.Errorf("read the source's start offsets: %w", err)
	}
	return c, nil
}

// readGroups reads the offsets of the mirrored groups in the sorted topics from both clusters.
func (s *switchover) readGroups(ctx context.Context, topics []string) (groupComparison, error) {
	source, err := s.readSource(ctx, topics)
	if err != nil {
		return groupComparison{}, err
	}
	return s.compareGroups(ctx, source)
}

// groupsWhere returns the sorted groups that have an offset on the source for which match returns true.
func (c groupComparison) groupsWhere(match func(group string, tp messages.TopicPartition) bool) (found []string) {
	for _, group := range slices.Sorted(maps.Keys(c.source.committed)) {
		for tp := range c.source.committed[group] {
			if match(group, tp) {
				found = append(found, group)
				break
			}
		}
	}
	return found
}

// clamp limits an offset to the complete copy of a partition, as the mirror does.
func (c groupComparison) clamp(tp messages.TopicPartition, offset int64) int64 {
	return min(max(offset, c.starts[tp]), c.source.ends[tp])
}

// wouldSkip reports whether a group has yet to consume records that only the source has.
func (c groupComparison) wouldSkip(group string, tp messages.TopicPartition) bool {
	return max(c.source.committed[group][tp], c.sourceStarts[tp]) < c.starts[tp]
}

// differs reports whether a group's offset here is not a copy of the source's. The offset here is not clamped,
// because a stale one outside the log makes the consumer apply auto.offset.reset.
func (c groupComparison) differs(group string, tp messages.TopicPartition) bool {
	want := c.source.committed[group][tp]
	got, ok := c.copied[group][tp]
	return !ok || (got != want && got != c.clamp(tp, want))
}

// isLower reports whether a group would process records here that it has processed on the source.
func (c groupComparison) isLower(group string, tp messages.TopicPartition) bool {
	got, ok := c.copied[group][tp]
	return !ok || c.clamp(tp, got) < c.clamp(tp, c.source.committed[group][tp])
}

// hasOwnOffset reports whether a group has an offset only here, in a topic that it consumes on the source.
func (c groupComparison) hasOwnOffset(group string) bool {
	consumed := map[string]bool{}
	for tp := range c.source.committed[group] {
		consumed[tp.Topic] = true
	}
	for tp := range c.copied[group] {
		if _, ok := c.source.committed[group][tp]; !ok && consumed[tp.Topic] {
			return true
		}
	}
	return false
}

// describeSkips describes the groups that would skip records. A group that the status names also counts if this
// run cannot read its offsets, because it may use the topics.
func (s *switchover) describeSkips(m client.MirrorStatus, c groupComparison) (problems []string) {
	below, _ := protection.Find(m.Findings, protection.KindBelowStart)
	// A group that is below the source's log start too has no position to lose, unless the status calls it a risk.
	skipping := c.groupsWhere(func(group string, tp messages.TopicPartition) bool {
		return c.wouldSkip(group, tp) &&
			(c.source.committed[group][tp] >= c.sourceStarts[tp] || slices.Contains(below.Groups, group))
	})
	below.Groups = slices.DeleteFunc(slices.Clone(below.Groups), func(group string) bool {
		return !s.copiesGroup(group) || slices.ContainsFunc(c.source.groups, func(g kadm.ListedGroup) bool {
			return g.Group == group
		})
	})
	if len(c.source.topics) > 0 && len(below.Groups)+below.Hidden > 0 {
		problems = append(problems, below.String())
	}
	for _, group := range skipping {
		problems = append(problems,
			fmt.Sprintf("group %s would skip records that only the source has; let it consume them there, "+
				"or add it to %s", group, config.MirrorGroupsExclude))
	}
	return problems
}

// findGroupsBelowStart describes the groups that the start position would make skip records of m's topics. The
// status does not say in which topics a group is below the start, so their offsets are read.
func (s *switchover) findGroupsBelowStart(ctx context.Context, m client.MirrorStatus) ([]string, error) {
	if _, found := protection.Find(m.Findings, protection.KindBelowStart); !found {
		return nil, nil
	}
	c, err := s.readGroups(ctx, mirroredTopics(m))
	if err != nil {
		return nil, err
	}
	return s.describeSkips(m, c), nil
}

// findGroupBlockers describes the groups that would not continue here where they have stopped on the idle source.
func (s *switchover) findGroupBlockers(
	ctx context.Context, m client.MirrorStatus, source sourceState,
) ([]string, error) {
	c, err := s.compareGroups(ctx, source)
	if err != nil {
		return nil, err
	}
	blockers := s.describeSkips(m, c)
	differing := c.groupsWhere(c.differs)
	if i := slices.IndexFunc(m.Findings, func(f protection.Finding) bool { return f.Kind.HoldsMirror() }); i >= 0 &&
		len(differing) > 0 {
		return append(blockers, "group offsets have not been copied because of "+m.Findings[i].String()), nil
	}
	// The mirror removes the offsets that only a client of this cluster has committed, unless the group has members.
	for _, f := range m.Findings {
		for _, group := range f.Groups {
			if f.Kind == protection.KindLiveGroup && c.hasOwnOffset(group) && !slices.Contains(differing, group) {
				differing = append(differing, group)
			}
		}
	}
	for _, group := range differing {
		blockers = append(blockers,
			fmt.Sprintf("the offsets of group %s have not been copied (if the group already runs here, add it to %s)",
				group, config.MirrorGroupsExclude))
	}
	return blockers, nil
}
