package group

import "kagami/messages/groups"

// goal is the target assignment of one member.
type goal struct {
	epoch  int32
	target []partition
	free   func(partition) bool // Reports that no other member owns the partition.
}

// reconcile returns a member's next step towards its target assignment (KIP-848). The member first
// revokes the partitions that it loses (unrevoked). Its epoch then advances, and it waits for
// other members to release the partitions that it gains (unreleased). Either stage is skipped if
// it is not needed.
//
//	stable -> unrevoked -> unreleased -> stable
//
// owned holds the partitions that the member reported. known is false if its heartbeat omitted
// them.
func (s assignmentState) reconcile(g goal, owned partitionEpochs, known bool) assignmentState {
	switch s.stage {
	case groups.StageStable:
		if s.epoch == g.epoch {
			return s
		}
	case groups.StageUnrevoked:
		if !known || s.revoking.overlaps(owned) {
			return s
		}
	case groups.StageUnreleased:
	}
	keep := partitionEpochs{}
	revoke := partitionEpochs{}
	waits := false
	var more []partition
	wanted := make(map[partition]struct{}, len(g.target))
	for _, p := range g.target {
		wanted[p] = struct{}{}
		epoch, has := s.assigned[p]
		switch {
		case has:
			keep[p] = epoch
		case g.free(p):
			more = append(more, p)
		default:
			waits = true
		}
	}
	for p, epoch := range s.assigned {
		if _, ok := wanted[p]; !ok {
			revoke[p] = epoch
		}
	}
	if len(revoke) > 0 && (!known || revoke.overlaps(owned)) {
		return assignmentState{
			epoch:    s.epoch,
			previous: s.previous,
			stage:    groups.StageUnrevoked,
			assigned: keep,
			revoking: revoke,
		}
	}
	next := assignmentState{epoch: g.epoch, previous: s.previous, stage: groups.StageStable, assigned: keep}
	if s.epoch != g.epoch {
		next.previous = s.epoch
	}
	for _, p := range more {
		next.assigned[p] = g.epoch
	}
	if waits {
		next.stage = groups.StageUnreleased
	}
	return next
}

func (e partitionEpochs) overlaps(other partitionEpochs) bool {
	for p := range e {
		if _, ok := other[p]; ok {
			return true
		}
	}
	return false
}

// isSubsetOf reports whether all of e is in other.
func (e partitionEpochs) isSubsetOf(other partitionEpochs) bool {
	for p := range e {
		if _, ok := other[p]; !ok {
			return false
		}
	}
	return true
}
