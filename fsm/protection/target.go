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
	// Doubt describes a login that has just failed, even if that is no finding yet. A switchover waits until it is
	// empty.
	Doubt string `json:"doubt,omitempty"`
	// Adopting lists those of them that still have their earlier records there. A stop would keep them from ever
	// getting this cluster's.
	Adopting []string `json:"adoptingTopics,omitempty"`
	// Remaining is what the adopted topics lack once this cluster's copy is the usable one, until they are complete.
	Remaining Remaining `json:"remaining,omitzero"`
	// Promoted lists the topics that were unlocked there without this cluster, in order. This cluster's copy says
	// nothing about them.
	Promoted []string `json:"promotedTopics,omitempty"`
	// UnderReplicated counts the partitions of all fed topics that have a replica outside the ISR on one of the
	// target's own brokers. It is nil if that is unknown.
	UnderReplicated *int `json:"underReplicatedPartitions,omitempty"`
}

// Remaining says how much an adoption has yet to send.
type Remaining struct {
	Partitions int   `json:"partitions"`
	Offsets    int64 `json:"offsets"` // an upper bound, which includes offset jumps
}

// String says in a clause what a failover does about r.
func (r Remaining) String() string {
	return "the target is incomplete, so a failover first sends it up to " +
		plural.Count(r.Offsets, "offset") + " in " +
		plural.Count(r.Partitions, "partition") +
		" from this cluster, without a throttle; that count includes offset jumps"
}

// IsIncomplete reports whether a failover to t, which may be nil, would first have to finish an adoption.
func (t *Target) IsIncomplete() bool { return t.Fed() && t.Remaining.Partitions > 0 }

// DescribeUsableCopy returns the note that says which cluster has the usable copy during an adoption, or nothing.
func (t *Target) DescribeUsableCopy() []Finding {
	switch {
	case len(t.Adopting) > 0:
		text := "the usable copy is the earlier one on the target " + t.Address +
			", which lacks the source's later writes; " +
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
		return "the target " + t.Address + " cannot take over " + messages.ShortList(t.Adopting) +
			" before this cluster has had a complete copy from the source. It still has its earlier records and " +
			"group offsets; to continue there with those, which gives up the source's later writes, run kagami " +
			"target remove, and then kagami target promote --accept-data-loss"
	}
	return "the target " + t.Address + " cannot take over " + messages.ShortList(t.Stuck) + ": " +
		cmp.Or(t.Problem, "it has too few in-sync replicas; if its brokers stay down, "+
			"set a lower min.insync.replicas on Kagami's copy of the topic")
}

// selected returns t, which may be nil, with only the matching topics.
func (t *Target) selected(match func(topic string) bool) *Target {
	if t == nil {
		return nil
	}
	out := *t
	out.Stuck = slices.DeleteFunc(slices.Clone(t.Stuck), func(topic string) bool { return !match(topic) })
	out.Adopting = slices.DeleteFunc(slices.Clone(t.Adopting), func(topic string) bool { return !match(topic) })
	out.Promoted = slices.DeleteFunc(slices.Clone(t.Promoted), func(topic string) bool { return !match(topic) })
	return &out
}

// Standby is what the checks need to know about a target, on which the applications would start. It must not be
// modified.
type Standby struct {
	Configs    map[string]string // of a broker, as far as this cluster has the same ones
	Authorizes bool
	// MayAllowEveryone means that it sets allow.everyone.if.no.acl.found, whose value Kafka hides, or has another
	// authorizer.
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

// Through returns the protection of a partition that reaches its standby through this cluster, whose log ends at end.
// Only the target's copy counts, because this cluster may be lost together with the source.
func (p Partition) Through(c Copy, end int64, now time.Time, limits Limits) Partition {
	if p.Level == FailedOver {
		return p
	}
	worsen := func(level Level, reason string) {
		if p.Level == Protected || (p.Level == CatchingUp && level == AtRisk) {
			p.Level = level
			p.Reason = reason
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
	if p.IsDeleted() && p.RPO < 0 { // the copy will never be complete, so the target has nothing to catch up with
		return p
	}
	if c.CompleteAt == 0 || p.RPO < 0 {
		worsen(CatchingUp, "the target is catching up")
		p.RPO = -1
		p.CompleteAt = 0
		return p
	}
	p.TargetDelay = max(0, now.Sub(time.UnixMilli(c.CompleteAt))-p.RPO)
	p.RPO += p.TargetDelay
	p.CompleteAt = Earliest(p.CompleteAt, c.CompleteAt)
	behind := p.RPO
	if p.IsDeleted() {
		behind = p.TargetDelay
	}
	if behind > limits.RPO {
		worsen(CatchingUp, "the target is "+timefmt.Duration(behind)+" behind")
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
