package feed

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/targets"
	"kagami/persistence/metadata"
)

const (
	// accessInterval is how often ACLs, quotas and group configs are compared.
	accessInterval = 5 * time.Second
	// copiesAtOnce limits the copies that one command stores.
	copiesAtOnce = 2000
)

// accessSync is the state of the sync of ACLs, quotas and group configs. A sync reads both clusters, stores which
// copies are about to change, and then changes them. Because of that order, a copy is never mistaken for an item that
// the target's operator created.
type accessSync struct {
	views        *AccessViews // nil between two syncs
	beganAt      time.Time    // when the current or last sync began
	syncedAt     time.Time    // when the last finished sync began
	nextAt       time.Time
	scope        string // summarizes the inputs of the last sync; a change makes the next sync due
	err          error
	failingSince time.Time // when the first of the syncs began that have failed in a row, or zero
	findings     []protection.Finding
	deleted      map[messages.ACL]bool // see [Access]
}

// syncedSince reports whether a sync that began at or after t has ended, even with an error. If no sync has begun since
// t, it makes one due at once.
func (s *accessSync) syncedSince(t time.Time) bool {
	if s.beganAt.Before(t) {
		s.nextAt = time.Time{}
	}
	return !s.syncedAt.Before(t)
}

// Leftovers returns the copies that the removal of a target has yet to delete, in order.
func Leftovers(t *metadata.Target) []messages.TargetCopy {
	copies := slices.DeleteFunc(slices.Collect(maps.Keys(t.Copies)), func(c messages.TargetCopy) bool {
		return t.Copies[c] == messages.CopyKept || t.Copies[c] == messages.CopyAdopted
	})
	slices.SortFunc(copies, messages.TargetCopy.Compare)
	return copies
}

// syncAccess continues the current sync, or begins one if that is due.
func (p *pass) syncAccess() {
	if !p.isIdle(laneAccess) {
		return
	}

	// Just after a reversal, this cluster may still have the ACLs and quotas of the former source.
	mayBeOutdated := len(p.adoption.topics) > 0 && !p.adoption.truncates
	isFeeding := p.live && !p.promoted && p.Stored.Feeds()
	isGuarded := func(t topic) bool { return t.isFollowed() || t.state == TopicTaken } // its records remain readable
	hasMoved := func(t topic) bool { return t.stored.Stage != messages.TargetFed }

	a := Access{
		Target: p.Stored.Target,
		Copies: p.Stored.Copies,
		Adds:   isFeeding && !mayBeOutdated,
		Fed:    namesOf(p.topicsThat(isGuarded)),
		Moved:  namesOf(p.topicsThat(hasMoved)),
	}

	s := &p.access
	if s.views != nil {
		maps.DeleteFunc(s.deleted, func(acl messages.ACL, _ bool) bool {
			return a.Copies[messages.TargetCopy{ACL: acl}] == ""
		})
		a.Deleted = s.deleted
		a.AccessViews = *s.views
		s.carryOut(&p.agenda, a.Plan())
		return
	}

	scope := fmt.Sprint(len(a.Fed), len(a.Moved), a.Adds, a.Phase, a.Dedicated)
	if p.Now.Before(s.nextAt) && scope == s.scope {
		return
	}
	s.beganAt = p.Now
	s.nextAt = p.Now.Add(accessInterval)
	s.scope = scope

	read := &ReadAccess{Topics: namesOf(slices.Values(p.topics))}
	p.start(laneAccess, read, func(time.Time) {
		s.views = &read.AccessViews
		if read.Err != nil {
			s.end(read.Err, nil)
		}
	})
}

func (s *accessSync) carryOut(work *agenda, plan AccessPlan) {
	switch {
	case len(plan.States) > 0:
		a := &Store{Change: messages.ChangeTarget{Copies: plan.States[:min(len(plan.States), copiesAtOnce)]}}
		work.start(laneAccess, a, func(time.Time) {
			if a.Err != nil {
				s.end(a.Err, plan.Status())
			}
		})
	case len(plan.Create)+len(plan.Delete)+len(plan.Settings) > 0:
		a := &ChangeAccess{Create: plan.Create, Delete: plan.Delete, Settings: plan.Settings}
		work.start(laneAccess, a, func(now time.Time) {
			s.noteChange(a)
			s.end(a.Err, plan.Status())
			// Sync again soon to confirm the copies. A later deletion on the target can then be told from a failed
			// creation.
			if a.Err == nil {
				s.nextAt = now.Add(accessInterval / 10)
			}
		})
	default:
		s.end(nil, plan.Status())
	}
}

// noteChange updates s.deleted. A change that has failed may still have taken effect.
func (s *accessSync) noteChange(a *ChangeAccess) {
	if s.deleted == nil {
		s.deleted = map[messages.ACL]bool{}
	}
	for _, acl := range a.Delete {
		s.deleted[acl] = true
	}
	if a.Err == nil {
		for _, acl := range a.Create {
			delete(s.deleted, acl)
		}
	}
}

func (s *accessSync) end(err error, findings []protection.Finding) {
	s.views = nil
	s.failingSince = cmp.Or(s.failingSince, s.beganAt)

	// A request fails whenever a broker or controller goes away, so the sync is repeated for a while before that
	// counts.
	if err != nil && !targets.IsRefusal(err) && s.beganAt.Sub(s.failingSince) < StalledAfter {
		s.nextAt = s.beganAt.Add(accessInterval / 10)
		return
	}

	s.syncedAt = s.beganAt
	s.err = err
	s.findings = findings
	if err == nil {
		s.failingSince = time.Time{}
		return
	}

	const text = "ACLs, quotas or group configs cannot be copied to the target"
	cause := strings.TrimSuffix(oneLine(err), ".")
	if errors.Is(err, targets.ErrGroupDenied) {
		cause += "; grant the guest's user ALTER_CONFIGS on that group"
	}
	s.findings = append(s.findings, protection.Finding{
		Kind:        protection.KindTargetAccess,
		Risk:        true,
		Text:        text + ": " + cause,
		GenericText: text,
	})
}
