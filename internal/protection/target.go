package protection

import (
	"cmp"
	"slices"
	"time"

	"kagami/internal/plural"
	"kagami/internal/timefmt"
	"kagami/messages"
)

// Target describes the Apache Kafka cluster that a mirror feeds, or has fed.
type Target struct {
	Address   string               `json:"address"` // its bootstrap servers
	ClusterID string               `json:"clusterId"`
	Phase     messages.TargetPhase `json:"phase"`
	// Stuck lists the topics whose handover could not finish at present, in order. Problem may say why.
	Stuck   []string `json:"stuckTopics,omitempty"`
	Problem string   `json:"problem,omitempty"`
	// Doubt describes a login that has just failed, even if that is no finding yet. A switchover waits until it is empty.
	Doubt string `json:"doubt,omitempty"`
	// Adopting lists those of them that still have their earlier records there. A stop would keep them from ever getting this cluster's.
	Adopting []string `json:"adoptingTopics,omitempty"`
	// Unadopted lists the topics that it was about to adopt in a reversal when it was removed, until this cluster has caught
	// up with them. It has their usable copy, and this cluster cannot see whether it has been promoted since.
	Unadopted []string `json:"unadoptedTopics,omitempty"`
	// Remaining is what the adopted topics lack once this cluster's copy is the usable one, until they are complete.
	Remaining Remaining `json:"remaining,omitzero"`
	// Promoted lists the topics that were unlocked there without this cluster, in order. This cluster's copy says nothing about them.
	Promoted []string `json:"promotedTopics,omitempty"`
	// UnderReplicated counts the partitions of all fed topics that have a replica outside the ISR on one of the target's
	// own brokers. It is nil if that is unknown.
	UnderReplicated *int `json:"underReplicatedPartitions,omitempty"`
}

// Remaining says how much an adoption has yet to send.
type Remaining struct {
	Partitions int   `json:"partitions"`
	Offsets    int64 `json:"offsets"` // an upper bound, which includes offset jumps
}

// String says in a clause what a failover does about r.
func (r Remaining) String() string {
	return "the target is incomplete, so a failover first sends it up to " + plural.Count(r.Offsets, "offset") + " in " +
		plural.Count(r.Partitions, "partition") + " from this cluster, without a throttle; that count includes offset jumps"
}

// IsIncomplete reports whether a failover to t, which may be nil, would first have to finish an adoption.
func (t *Target) IsIncomplete() bool { return t.Fed() && t.Remaining.Partitions > 0 }

// MayBeInUse reports whether t, which may be nil, has been removed so that the applications can continue on it.
func (t *Target) MayBeInUse() bool { return t != nil && len(t.Unadopted) > 0 }

// DescribeUsableCopy returns the note that says which cluster has the usable copy during an adoption, or nothing.
func (t *Target) DescribeUsableCopy() []Finding {
	switch {
	case len(t.Adopting) > 0:
		text := "the usable copy is the earlier one on the target " + t.Address + ", which lacks the source's later writes; " +
			"it stays unchanged until this cluster has caught up with all adopted topics"
		return []Finding{{Kind: KindTargetAdopting, For: slices.Clone(t.Adopting), Text: text}}
	case t.IsIncomplete():
		text := "the usable copy is on this cluster until the target " + t.Address + " has caught up; " +
			"do not promote the target, but use kagami failover, which completes it without the source"
		return []Finding{{Kind: KindTargetAdopting, Text: text}}
	}
	return nil
}

// Fed reports whether a stop would move topics to t, which may be nil.
func (t *Target) Fed() bool { return t != nil && t.Phase == messages.TargetFeeding }

// IsStuck reports whether a failover to t, which may be nil, could not finish at present.
func (t *Target) IsStuck() bool { return t.Fed() && len(t.Stuck) > 0 }

// Obstacle says why a target is stuck, in a clause.
func (t *Target) Obstacle() string {
	if len(t.Adopting) > 0 {
		return "the target " + t.Address + " cannot take over " + messages.ShortList(t.Adopting) + " before this cluster has had a complete copy from the source. " +
			"It still has its earlier records and group offsets; to continue there with those, which gives up the source's later writes, " +
			"run kagami target remove, and then kagami target promote --accept-data-loss"
	}
	return "the target " + t.Address + " cannot take over " + messages.ShortList(t.Stuck) + ": " + cmp.Or(t.Problem, "it has too few in-sync replicas; if its brokers stay down, set a lower min.insync.replicas on Kagami's copy of the topic")
}

// selected returns t, which may be nil, with only the matching topics.
func (t *Target) selected(match func(topic string) bool) *Target {
	if t == nil {
		return nil
	}
	out := *t
	out.Stuck = slices.DeleteFunc(slices.Clone(t.Stuck), func(topic string) bool { return !match(topic) })
	out.Adopting = slices.DeleteFunc(slices.Clone(t.Adopting), func(topic string) bool { return !match(topic) })
	out.Unadopted = slices.DeleteFunc(slices.Clone(t.Unadopted), func(topic string) bool { return !match(topic) })
	out.Promoted = slices.DeleteFunc(slices.Clone(t.Promoted), func(topic string) bool { return !match(topic) })
	return &out
}

// Standby is what the checks need to know about a target, on which the applications would start. It must not be modified.
type Standby struct {
	Configs    map[string]string // of a broker, as far as this cluster has the same ones
	Authorizes bool
	// MayAllowEveryone means that it sets allow.everyone.if.no.acl.found, whose value Kafka hides, or has another authorizer.
	MayAllowEveryone bool
	// Guarded has the resource patterns of its ACLs, and Granted those on which an application may read or write.
	Guarded, Granted []messages.ACL
	// Denials has its DENY ACLs that do not follow the source, in order.
	Denials []messages.ACL `json:",omitempty"`
	// Privileged has the users of its brokers and of the guest, whose ACLs are not copied to it.
	Privileged []string
}

// Copy is what a target has of a partition.
type Copy struct {
	End int64 // it is known to have the records below this offset
	// CompleteAt is the Unix time in milliseconds before which it has everything that the source committed, or 0.
	CompleteAt int64
	Risk       string // why it does not advance, or empty
}

// Through returns the protection of a partition that reaches its standby through this cluster, whose log ends at end. Only
// the target's copy counts, because this cluster may be lost together with the source.
func (p Partition) Through(c Copy, end int64, now time.Time, limits Limits) Partition {
	if p.Level == FailedOver {
		return p
	}
	worsen := func(level Level, reason string) {
		if p.Level == Protected || p.Level == CatchingUp && level == AtRisk {
			p.Level, p.Reason = level, reason
		}
	}
	p.TargetLag = max(0, end-c.End)
	if p.TargetLag > 0 && c.End == 0 && c.CompleteAt == 0 { // a new controller has not heard from the target yet
		p.TargetLag = -1
	}
	p.Lag = AddLags(p.Lag, p.TargetLag)
	if c.Risk != "" {
		worsen(AtRisk, c.Risk)
	}
	if c.CompleteAt == 0 || p.RPO < 0 {
		worsen(CatchingUp, "the target is catching up")
		p.RPO, p.CompleteAt = -1, 0
		return p
	}
	p.TargetDelay = max(0, now.Sub(time.UnixMilli(c.CompleteAt))-p.RPO)
	p.RPO, p.CompleteAt = p.RPO+p.TargetDelay, Earliest(p.CompleteAt, c.CompleteAt)
	if p.RPO > limits.RPO {
		worsen(CatchingUp, "the target is "+timefmt.Duration(p.RPO)+" behind")
	}
	return p
}

// AddLags returns the sum of two counts of records, or -1 if one is unknown.
func AddLags(a, b int64) int64 {
	if a < 0 || b < 0 {
		return -1
	}
	return a + b
}

// onTarget returns the situation of a mirror whose stopped topics move to its target, or have moved there.
func (a adviser) onTarget() (Situation, bool) {
	t := a.Report.Target
	if t == nil {
		return Situation{}, false
	}
	if f, split := Find(a.Report.Findings, KindTargetSplit); split {
		topics, named := topicPatterns(f.Topics)
		if !named {
			topics = cmp.Or(a.Selection, ".*")
		}
		return Situation{
			Name: BothWritable, Sentence: "This cluster and the target " + t.Address + " both accept writes to " + f.subject() + ", and neither gets those of the other. Move all applications to one of them now.",
			Next: a.step("Once they run on one cluster, and you have copied what only the other has, acknowledge this", "retire", "--topics", topics),
		}, true
	}
	if f, promoted := Find(a.Report.Findings, KindTargetPromoted); promoted {
		s := Situation{Name: SituationName(AtRisk), Sentence: sentence(f.String()), Next: a.step("If the applications run on the target, stop feeding it", "target remove")}
		if t.Phase.Ended() {
			s.Next = a.step("If the applications run on the target, stop mirroring", "failover", a.selected()...)
		}
		return s, true
	}
	if f, pending := Find(a.Report.Findings, KindTargetPending); pending {
		s := Situation{Name: FailingOver, Sentence: sentence(f.String())}
		if t.Fed() {
			s.Next, s.Otherwise = a.step("Wait until the target accepts writes", "failover", a.selected()...), a.toKagami()
			s = a.duringAdoption(s)
		}
		return s, true
	}
	if a.Summary.Partitions == 0 || a.Summary.FailedOver < a.Summary.Partitions {
		return Situation{}, false
	}
	moved, found := Find(a.Report.Findings, KindTargetMoved)
	here, someHere := Find(a.Report.Findings, KindTargetLeftOut)
	s := Situation{Name: MovedToTarget, Sentence: "Run the applications of " + moved.subject() + " on " + t.Address + ", and keep them away from the source."}
	if someHere {
		s.Sentence += " Those of " + here.subject() + " run on this cluster."
	}
	switch _, unretired := Find(a.Report.Findings, KindStopped); {
	case unretired:
		s.Sentence += " You have no standby: nothing copies what they write there. See docs/how-to/kafka-standby.md#after-a-failover."
		s.Next = a.reverse()
		s.Otherwise = a.step("If the topics need no standby, or have another one, retire them", "retire", "--topics", cmp.Or(a.Selection, ".*"))
	case t.Phase == messages.TargetFinished && !someHere:
		s.Sentence += " They no longer need Kagami."
		s.Otherwise = a.step("To keep the former source as their standby, with --target or --target-config the first time", "reverse")
	}
	return s, found
}

// reverse returns the step that makes the former source the standby. Like onSource, it assumes that the source needs a
// login if this cluster does.
func (a adviser) reverse() *Step {
	const purpose = "To mirror from there, with the former source as the standby, or with --no-target while that is down"
	if a.conn.isSecured() {
		return a.step(purpose, "reverse", "--target-config", "FILE")
	}
	return a.step(purpose+"; add --target-config if it needs a login", "reverse", "--target", a.Source)
}

// hasMoved reports whether a topic accepts writes on the target, so that no way back leads from this cluster's copy.
func (a adviser) hasMoved(topic string) bool {
	moved, _ := Find(a.Report.Findings, KindTargetMoved)
	return moved.Names(topic)
}

// duringAdoption adapts the advice for a failover to a target that is adopting topics.
func (a adviser) duringAdoption(s Situation) Situation {
	switch t := a.Report.Target; {
	case t.Fed() && len(t.Adopting) > 0 && s.Name == FailingOver:
		s.Sentence += " It cannot take over, because mirroring stopped before this cluster had a complete copy."
		s.Next = a.step("To continue with this cluster's copy, remove the target", "failover --to kagami", a.selected()...)
		s.Otherwise = nil
		return s
	case t.Fed() && len(t.Adopting) > 0:
		s.Next = a.step("If the source is lost, and the applications are to continue on the target with its earlier records", "target remove")
	case t.MayBeInUse():
		s.Sentence += " The removed target " + t.Address + " has the usable copy, without the source's later writes. " +
			"Once it has been promoted, do not fail over, but protect it with a new mirror."
		s.Next = &Step{
			Purpose: "Promote it, unless you have done so; use --target-config if it needs a login",
			Command: CommandLine("target promote", "--target", t.Address, "--accept-data-loss"),
		}
		s.Otherwise = a.step("Only if it has not been promoted, continue here instead", "failover --to kagami", a.selected()...)
		return s
	case t.IsIncomplete():
		s.Sentence += " " + sentence(t.Remaining.String())
	default:
		return s
	}
	s.Otherwise = a.toKagami()
	s.Otherwise.Purpose = "To continue here instead, remove the target and make the topics writable"
	return s
}

func (a adviser) toKagami() *Step {
	return a.step("If the target is lost, remove it and make the topics writable here", "failover --to kagami", a.selected()...)
}
