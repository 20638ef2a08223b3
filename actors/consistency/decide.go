package consistency

import (
	"context"
	"maps"
	"slices"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/fsm/cut"
	"kagami/fsm/protection"
	"kagami/messages"
	pb "kagami/messages/proto"
)

// removalsMax limits the pairs of a group and a partition that a stop examines for offsets to remove.
const removalsMax = 1_000_000

// decide commits the group offsets of the stopped topics' point, and then lets their partitions continue.
// The stored point never changes for those topics, so all of this can be repeated.
func (s *session) decide(ctx context.Context, stops map[int64]bool) {
	if len(stops) == 0 {
		return
	}
	decided := map[string]outcome{}
	stopped := cut.Point{}
	groups := map[string]*pb.GroupOffsets{}
	removals := removalsMax
	for _, t := range s.image.TopicsOfMirror(s.mirror) {
		at := consistentStop(t)
		if at != 0 && s.decided[t.Name].At == at {
			decided[t.Name] = s.decided[t.Name]
		} else if stops[at] {
			decided[t.Name] = outcome{At: at}
			// In a rewind, the groups of a kept topic return to the restore point instead.
			if entry, ok := s.stored[t.Name]; ok && t.Stop.RewindTo == 0 {
				stopped[t.Name] = entry
				addOffsets(groups, t.Name, entry, &removals)
			}
		}
	}
	missed := protection.Finding{
		Kind: protection.KindInexact, Groups: s.commitOffsets(ctx, groups),
		Text: "may repeat or skip work, because the failover could not set the offsets to the consistent point while " +
			"members ran here or the coordinator was unavailable; stop the members, and check the offsets with " +
			"kagami group describe",
	}
	inexact := s.findInexactSets(stopped) // by set, because a group that repeats work writes its results again
	for _, name := range missed.Groups {
		for _, o := range groups[name].GetOffsets() {
			inexact[stopped[o.GetTopic()].Set] = true
			missed.For = append(missed.For, o.GetTopic())
		}
	}
	for name, entry := range stopped {
		decided[name] = outcome{At: decided[name].At, Partial: inexact[entry.Set]}
	}
	if ctx.Err() != nil {
		return
	}
	s.decided = decided
	if len(missed.For) > 0 {
		missed.For = slices.Compact(slices.Sorted(slices.Values(missed.For)))
		s.warnings = append(s.warnings, missed)
	}
	for _, topics := range topicsBySet(stopped) {
		for _, f := range s.describeAhead(set{topics: topics, rollsBack: s.countUndone(topics)}) {
			f.Risk = false // it is too late to act
			s.warnings = append(s.warnings, f)
		}
	}
}

// findInexactSets returns the sets whose applications will not be exact although the stopped topics roll back.
func (s *session) findInexactSets(stopped cut.Point) map[string]bool {
	inexact := map[string]bool{}
	for _, t := range s.stored {
		if t.StoppedAt == 0 { // this topic of the set is not part of the stop
			inexact[t.Set] = true
		}
	}
	for _, f := range s.describeInexact(stopped) {
		inexact[stopped[f.For[0]].Set] = true
	}
	return inexact
}

// addOffsets adds the group offsets of a topic's entry to groups. If later offsets have already taken effect, it also
// adds removals of the offsets that a group did not have at the point, until budget is used up.
func addOffsets(groups map[string]*pb.GroupOffsets, name string, t cut.Topic, budget *int) {
	add := func(group string, partition int32, o cut.Offset) {
		if groups[group] == nil {
			groups[group] = &pb.GroupOffsets{Group: group}
		}
		offset := &pb.GroupOffset{
			Topic:       name,
			Partition:   partition,
			Offset:      o.Value,
			LeaderEpoch: messages.NoEpoch,
			Metadata:    o.Metadata,
		}
		groups[group].Offsets = append(groups[group].Offsets, offset)
	}
	for index, p := range t.Partitions {
		for group, o := range p.Offsets {
			add(group, index, o)
		}
		for i := 0; t.Overtaken && i < len(t.Groups) && *budget > 0; i++ {
			*budget--
			if _, committed := p.Offsets[t.Groups[i]]; !committed {
				add(t.Groups[i], index, cut.Offset{Value: messages.NoOffset})
			}
		}
	}
}

// commitOffsets returns the groups whose offsets could not be committed, in order.
func (s *session) commitOffsets(ctx context.Context, groups map[string]*pb.GroupOffsets) []string {
	ctx, cancel := context.WithTimeoutCause(ctx, offsetsTimeout, messages.ErrTimedOut)
	defer cancel()
	missed := slices.Sorted(maps.Keys(groups))
	for len(missed) > 0 {
		var commits []*pb.GroupOffsets
		for _, name := range missed {
			commits = append(commits, groups[name])
		}
		var err error
		missed, err = s.Mirrors.CommitFinalOffsets(ctx, s.mirror, commits)
		if len(missed) > 0 && (err == nil || s.Clock.Sleep(ctx, actors.NotReadyDelay) != nil) {
			s.log.Error("cannot commit the offsets of the consistent point for groups that are in use here or "+
				"unavailable; they may repeat work",
				zap.Strings("groups", missed[:min(len(missed), 20)]), zap.Error(err))
			break
		}
	}
	return missed
}
