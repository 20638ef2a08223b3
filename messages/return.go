package messages

// A return is a [Target] whose topics are writable on this cluster, until a switchover moves them to it. A mirror can
// have one beside its standing target. See docs/design/return.md.

import (
	"fmt"
	"slices"
)

// Return is the part of a [Target] that only a return has.
type Return struct {
	// CopyACLs is set only in a return whose plan has promised that the target keeps its configs and ACLs, as it did in
	// earlier builds. Such a return cannot begin its switchover.
	CopyACLs *bool `json:"copyAcls,omitempty"`
	// PlannedAt is the metadata offset of the plan, which has not seen the topics that were created later.
	PlannedAt int64 `json:"plannedAt,omitempty"`
	// Selection has the patterns of --topics, which also limit the topics that join later. It may be empty.
	Selection []string `json:"selection,omitempty"`
	// ReadsBack means that a switchover has asked for the comparison of the copy, and SwitchesOver that it has also
	// asked for the move.
	ReadsBack    bool `json:"readsBack,omitempty"`
	SwitchesOver bool `json:"switchesOver,omitempty"`
	// Commits says which progress of groups this cluster rejects in the topics. See [Target.Rejects].
	Commits CommitFence `json:"commitFence,omitempty"`
	// Fenced means that the switchover has given the topics their [TopicMove]. A removal may have taken it away again.
	Fenced bool `json:"fenced,omitempty"`
	// Left means that the guest has left the target, and that the [Holding] of each partition is final.
	Left bool `json:"left,omitempty"`
	// LeftLocked lists the topics that still reject writes on the target after a removal, in order.
	LeftLocked []string `json:"leftLocked,omitempty"`
	// Delivered has the sorted [TargetCopy.Hash] of the items that operators have created on this cluster, and that the
	// target of a finished return has too. They become the mirror's copies once it follows that cluster.
	Delivered []int64 `json:"delivered,omitempty"`
}

// CommitFence names a kind of progress that groups store. Each fence includes the earlier ones.
type CommitFence int8

const (
	// PlainCommits are those outside transactions, and the acknowledgements of share groups. They are rejected before
	// writes are, because an application may commit a job although its result has been rejected.
	PlainCommits CommitFence = iota + 1
	// TransactionalCommits are rejected once the open transactions have had their time to end.
	TransactionalCommits
)

// Rejects reports whether the return t keeps groups from storing a kind of progress in its topics. Like the write
// fence, that ends with a removal before the release.
func (t Target) Rejects(kind CommitFence) bool {
	return t.Return.Commits >= kind && (t.Feeds() || t.IsFenced())
}

// ReturnStep says how far a return has come, or had come when it ended.
type ReturnStep string

// The steps of a return, in order.
const (
	// ReturnCopying keeps the target up to date while applications write to this cluster.
	ReturnCopying ReturnStep = "COPYING"
	// ReturnVerifying finishes the read-back, after the request for the move. This cluster still accepts writes.
	ReturnVerifying ReturnStep = "VERIFYING"
	// ReturnDraining rejects writes on both clusters while the last records and the group offsets are copied.
	ReturnDraining ReturnStep = "DRAINING"
	// ReturnReleasing unlocks the target. The topics stay read-only on this cluster, even after a removal.
	ReturnReleasing ReturnStep = "RELEASING"
)

// Step returns "" unless t is a return.
func (t Target) Step() ReturnStep {
	isReleased := func(t TargetTopic) bool { return t.Stage == TargetReleasing || t.Stage == TargetReleased }
	switch r := t.Return; {
	case r == nil:
		return ""
	case slices.ContainsFunc(t.Topics, isReleased):
		return ReturnReleasing
	case r.Fenced:
		return ReturnDraining
	case r.SwitchesOver:
		return ReturnVerifying
	}
	return ReturnCopying
}

// IsFenced reports whether the return t keeps its topics read-only on this cluster.
func (t Target) IsFenced() bool {
	step := t.Step()
	return step == ReturnReleasing || (step == ReturnDraining && t.Feeds())
}

// Throttle returns the limit in effect in bytes per second, or 0. A return has none once it pauses writes or is
// removed.
func (t Target) Throttle() int64 {
	if t.Return != nil && (t.Return.Fenced || !t.Feeds()) {
		return 0
	}
	return t.ThrottleBytes
}

// SwitchoverPlan says what stands in the way of a return's switchover.
type SwitchoverPlan struct {
	// Risks says why applications would fail on the target. Waivers has the entries that would accept those risks.
	Risks   []string `json:"risks,omitempty"`
	Waivers []string `json:"waivers,omitempty"`
	// WaitsFor says why the group offsets could not be copied at present.
	WaitsFor []string `json:"waitsFor,omitempty"`
}

// Holding is what a return has found out about the records of a partition on the target.
type Holding struct {
	// Partial is set if an earlier target had left the topic locked, perhaps with part of a copy.
	Partial bool `json:"partial,omitempty"`
	// VerifiedTo is the offset below which the copy had been compared with the local log when this cluster began to
	// reject writes. After a restart, the comparison continues there.
	VerifiedTo int64 `json:"verifiedTo,omitempty"`
	// End is the log end offset at the release, or after a removal. It is unknown unless HasEnd is set.
	End    int64 `json:"end,omitempty"`
	HasEnd bool  `json:"hasEnd,omitempty"`
	// A removal sets Missing if the target does not have the topic, and Unchanged if its brokers had not begun to copy.
	// It sets Unverified if the records from CopyFrom on may not be this cluster's.
	Missing    bool `json:"missing,omitempty"`
	Unchanged  bool `json:"unchanged,omitempty"`
	Unverified bool `json:"unverified,omitempty"`
}

// Touched reports whether the target's brokers may have truncated the partition or copied records.
func (p TargetPartition) Touched() bool { return len(p.Lineage) > 0 && !p.Unchanged }

// Holds describes the records that the target has after a return has ended.
func (p TargetPartition) Holds() string {
	copied := "Kagami's records"
	if p.Unverified {
		copied = "records that may differ from Kagami's"
	}
	switch {
	case p.Missing:
		return "nothing, because it does not have the topic"
	case !p.Touched() && p.Partial:
		return fmt.Sprintf("what an earlier return left, below offset %d", p.TargetEnd)
	case !p.Touched() && p.TargetEnd == 0:
		return "no records"
	case !p.Touched():
		return "its original records, unchanged"
	case !p.HasEnd:
		return fmt.Sprintf("its own records or an unknown part of the copy from offset %d", p.CopyFrom)
	case p.CopyFrom == 0:
		return fmt.Sprintf("%s below offset %d", copied, p.End)
	case p.End <= p.CopyFrom:
		return fmt.Sprintf("its original records below offset %d", p.End)
	default:
		return fmt.Sprintf("its original records below offset %d, then %s below offset %d", p.CopyFrom, copied, p.End)
	}
}

// ReturnChange is the part of [ChangeTarget] that applies only to a return. All fields are optional.
type ReturnChange struct {
	// These set the corresponding fields of [Return]. SwitchOver includes ReadBack, and Commits is never lowered.
	ReadBack, SwitchOver, Fence, Leave bool               `json:",omitempty"`
	Commits                            CommitFence        `json:",omitempty"`
	LeftLocked                         []string           `json:",omitempty"` // goes with Leave
	Delivered                          []int64            `json:",omitempty"`
	Holdings                           []PartitionHolding `json:",omitempty"`
}

// ApplyTo returns the return t after the change, apart from its Holdings.
func (c ReturnChange) ApplyTo(t Target) Target {
	r := *t.Return
	r.SwitchesOver = r.SwitchesOver || c.SwitchOver
	r.ReadsBack = r.ReadsBack || r.SwitchesOver || c.ReadBack
	r.Commits = max(r.Commits, c.Commits)
	r.Fenced = r.Fenced || c.Fence
	if c.Leave {
		r.Left = true
		r.LeftLocked = c.LeftLocked
	}
	if c.Delivered != nil {
		r.Delivered = c.Delivered
	}
	t.Return = &r
	return t
}

// PartitionHolding replaces the [Holding] of a partition.
type PartitionHolding struct {
	TopicPartition
	Holding
}

// MirrorReturned makes a mirror copy topics from the cluster to which its return has moved them. Source contains
// secrets and must not be logged.
type MirrorReturned struct {
	Mirror     string
	ReturnID   string // see [Target].ID; the return must have ended
	Principal  string
	Topics     []string
	LastEpochs map[string]Epochs // see [StartMirrorTopics]
	// Source has the mirror's connection settings for that cluster. It is required unless that is the source already.
	Source map[string]string `json:",omitempty"`
}

func (MirrorReturned) command() {}
