package protection

import (
	"cmp"
	"maps"
	"strings"
	"time"

	"kagami/messages"
)

// The kinds of findings about a mirror's standing target.
const (
	KindTarget           Kind = "target"             // says where a failover moves the topics
	KindTargetStalled    Kind = "target-stalled"     // topics are not being fed, or the target is behind
	KindTargetISR        Kind = "target-isr"         // topics would reject acks=all there, or lack replicas
	KindTargetDiffers    Kind = "target-differs"     // batches that were read back are not the same
	KindTargetPromoted   Kind = "target-promoted"    // topics were unlocked there without this cluster
	KindTargetGroups     Kind = "target-groups"      // the offsets of groups are not copied
	KindTargetAccess     Kind = "target-access"      // ACLs, quotas or group configs are not copied
	KindTargetUsers      Kind = "target-users"       // SCRAM users are missing there
	KindTargetAutoCreate Kind = "target-auto-create" // the source creates missing topics, and the target does not
	KindTargetGuest      Kind = "target-guest"       // the guest and the target disturb each other
	KindTargetPending    Kind = "target-pending"     // stopped topics do not accept writes there yet
	KindTargetMoved      Kind = "target-moved"       // stopped topics accept writes there
	KindTargetLeftOut    Kind = "target-left-out"    // topics had been stopped before it was added
	KindTargetSkipped    Kind = "target-skipped"     // groups did not get their final offsets there
)

// OfTarget reports whether findings of this kind are about a standing target.
func (k Kind) OfTarget() bool { return strings.HasPrefix(string(k), string(KindTarget)) }

// Target describes the Apache Kafka cluster that a mirror feeds, or has fed.
type Target struct {
	Address string                 `json:"address"` // its bootstrap servers
	Phase   messages.HandbackPhase `json:"phase"`
	Fence   string                 `json:"writeFence"` // the mirror.write.fence of the topics that move there
	// CompleteAt has, for each topic that is fed, the Unix time in milliseconds before which the target has everything that the
	// source committed. That is 0 until it has caught up. Now is the time of the report.
	CompleteAt map[string]int64 `json:"completeAtMs,omitempty"`
	Now        int64            `json:"nowMs"`
}

// Fed reports whether a stop would move topics to t, which may be nil.
func (t *Target) Fed() bool { return t != nil && t.Phase == messages.HandbackCopying }

// selected returns t, which may be nil, with only the matching topics.
func (t *Target) selected(match func(topic string) bool) *Target {
	if t == nil {
		return nil
	}
	out := *t
	out.CompleteAt = maps.Clone(t.CompleteAt)
	maps.DeleteFunc(out.CompleteAt, func(topic string, _ int64) bool { return !match(topic) })
	return &out
}

// addTarget widens the window to what a target has of a topic, because this cluster may be lost together with the source.
func (s *Summary) addTarget(t *Target, topic string) {
	switch at, fed := t.CompleteAt[topic]; {
	case !fed:
	case at == 0:
		s.UnknownRPOs++
		s.Delay = cmp.Or(s.Delay, "the target is catching up")
	default:
		s.KnownRPO, s.CompleteAt = max(s.KnownRPO, time.Duration(t.Now-at)*time.Millisecond), Earliest(s.CompleteAt, at)
	}
}

// onTarget returns the situation of a mirror whose stopped topics move to its target, or have moved there.
func (a adviser) onTarget() (Situation, bool) {
	t := a.Report.Target
	if t == nil {
		return Situation{}, false
	}
	if f, promoted := Find(a.Report.Findings, KindTargetPromoted); promoted {
		return Situation{Name: SituationName(AtRisk), Sentence: sentence(f.String()), Next: a.step("If the applications run on the target, stop feeding it", "target remove")}, true
	}
	if f, pending := Find(a.Report.Findings, KindTargetPending); pending {
		s := Situation{Name: FailingOver, Sentence: sentence(f.String())}
		if t.Fed() {
			s.Next = a.step("Wait until the target accepts writes", "failover", a.selected()...)
			s.Otherwise = a.step("If the target is lost, remove it and make the topics writable here", "failover --to kagami", a.selected()...)
		}
		return s, true
	}
	if a.Summary.Partitions == 0 || a.Summary.FailedOver < a.Summary.Partitions {
		return Situation{}, false
	}
	moved, found := Find(a.Report.Findings, KindTargetMoved)
	_, someHere := Find(a.Report.Findings, KindTargetLeftOut)
	s := Situation{Name: MovedToTarget, Sentence: "Run the applications of " + moved.subject() + " on " + t.Address + ", and keep them away from the source."}
	if t.Phase == messages.HandbackFinished && !someHere {
		s.Sentence += " They no longer need Kagami."
	}
	return s, found
}
