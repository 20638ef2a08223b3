package messages

import (
	"fmt"
	"strings"
)

// A handback copies topics from this cluster into an unmodified Apache Kafka cluster, the target,
// with unchanged offsets. Kagami registers there as a temporary broker, the guest, and leads the
// partitions until the target's own brokers, the hosts, have replicated them. See
// docs/design/handback.md.
//
// The types in this file are stored in the metadata log and sent to clients as JSON.

// HandbackPhase is the state of a whole handback.
type HandbackPhase string

// The phases of a handback, in the order of a successful run.
const (
	// HandbackPreparing creates the target's missing topics, and makes all selected topics reject writes there.
	HandbackPreparing HandbackPhase = "PREPARING"
	// HandbackCopying keeps the target up to date while applications write to this cluster.
	HandbackCopying HandbackPhase = "COPYING"
	// HandbackVerifying compares the copy with this cluster, after a request to finish.
	HandbackVerifying HandbackPhase = "VERIFYING"
	// HandbackDraining rejects writes on both clusters while the last records and the group offsets
	// are copied.
	HandbackDraining HandbackPhase = "DRAINING"
	// HandbackReleasing returns the partitions to the target's brokers, and makes its topics writable.
	HandbackReleasing HandbackPhase = "RELEASING"
	HandbackFinished  HandbackPhase = "FINISHED"
	// HandbackAborting returns the partitions to the target's brokers without completing the copy.
	HandbackAborting HandbackPhase = "ABORTING"
	HandbackAborted  HandbackPhase = "ABORTED"
)

// Ended reports whether no work is left in this phase.
func (p HandbackPhase) Ended() bool { return p == HandbackFinished || p == HandbackAborted }

// HandbackState is the state of one partition in a handback. It is not stored. docs/design/target.md lists all states.
type HandbackState string

// The states that matter outside the feed.
const (
	// PartitionServing is led by the guest, from which the target's brokers copy it.
	PartitionServing HandbackState = "SERVING"
	// PartitionWaiting is also the state of a partition whose progress is unknown.
	PartitionWaiting HandbackState = "WAITING"
	// PartitionLeft has been returned to the target's brokers.
	PartitionLeft HandbackState = "LEFT"
	// PartitionFailed cannot continue. The handback must be aborted.
	PartitionFailed HandbackState = "FAILED"
)

// HandbackEvent names a transition of a handback. Package fsm/handback defines the events.
type HandbackEvent string

// Handback is the stored state of a mirror's latest handback, without its partitions. It contains
// no secrets.
type Handback struct {
	Mirror    string        `json:"mirror"`
	ID        string        `json:"id"`
	Phase     HandbackPhase `json:"phase"` // empty in a plan
	Principal string        `json:"principal"`

	Target          string   `json:"target"` // bootstrap servers
	TargetClusterID string   `json:"targetClusterId"`
	Controllers     []string `json:"controllers"` // host:port of the target's controller listeners
	Guest           Guest    `json:"guest"`

	ThrottleBytes int64           `json:"throttleBytes"` // per second, for all brokers together; 0 means unlimited
	CopyACLs      bool            `json:"copyAcls"`
	Topics        []HandbackTopic `json:"topics"` // sorted by name
	// Decisions holds the operator's decisions about the differences between the clusters.
	Decisions HandbackDecisions `json:"decisions,omitempty"`

	// Released is set once the target may accept writes. From then on this cluster rejects writes to
	// the topics, even after an abort.
	Released bool `json:"released"`
	// Unlocked is set once the target's topics have their original configs again after the release.
	Unlocked bool `json:"unlocked"`
	// Abandoned is set if a forced abort ended the handback without cleaning up the target.
	Abandoned bool `json:"abandoned"`
	// Notes lists what the operator should know about the result.
	Notes []string `json:"notes"`
}

// WriteFence returns the value of mirror.write.fence with which the topics that h moves reject writes on this cluster.
func (h Handback) WriteFence() string { return "handback to cluster " + h.TargetClusterID }

// The handback's names for the types of a return.
type (
	HandbackSide       = Side
	HandbackDecisions  = Decisions
	HandbackDifference = Difference
)

// HandbackTopic holds what a handback must remember about one topic of the target.
type HandbackTopic struct {
	Name       string  `json:"name"`
	Partitions int32   `json:"partitions"`
	TargetID   TopicID `json:"targetId"` // zero until the target has the topic
	// Create is set if a handback creates the topic, with ReplicationFactor and Configs.
	Create            bool              `json:"create"`
	ReplicationFactor int16             `json:"replicationFactor"`
	Configs           map[string]string `json:"configs,omitempty"`
	// Incomplete is set if the target's topic lacks records from the outset, because the topic is new
	// or an earlier handback was aborted. After an abort, the topic then continues to reject writes
	// even if nothing was copied.
	Incomplete bool `json:"incomplete"`
	// LeftLocked is set if the target's topic still rejected writes when an abort had cleaned up.
	LeftLocked bool `json:"leftLocked,omitempty"`
	// Adopt holds this cluster's configs that the target's topic gets when it becomes writable. Interim
	// holds the configs that it has until then, so that it keeps the records that Adopt would keep.
	Adopt   map[string]string `json:"adopt,omitempty"`
	Interim map[string]string `json:"interim,omitempty"`
	// Restore holds the original values of the configs in [TargetLock] and Interim. A nil value means
	// that the topic had no override.
	Restore   map[string]*string `json:"restore"`
	MinISR    int                `json:"minIsr"`    // the effective min.insync.replicas before the handback
	Compacted bool               `json:"compacted"` // on either cluster
	// Rewound means that a rewind has stopped the topic, so that the target gets all of its records and its configs.
	Rewound bool `json:"rewound,omitempty"`
	// MirroredEpochs has the last leader epoch of each partition's mirrored records. Later ones were written on this cluster.
	MirroredEpochs Epochs `json:"mirroredEpochs,omitempty"`
	// CopiedEnds becomes [AdoptedTopic].CopiedEnds. It is empty unless the topic was mirrored from the target.
	CopiedEnds []CopiedEnd `json:"copiedEnds,omitempty"`
	// MirrorBack is set if this cluster mirrors the topic from the target afterwards. That requires
	// the target to be the mirror's source, or to have its address.
	MirrorBack bool `json:"mirrorBack"`
}

// Planned returns the request that creates t.
func (t HandbackTopic) Planned() PlannedTopic {
	return PlannedTopic{Name: t.Name, Partitions: t.Partitions, ReplicationFactor: t.ReplicationFactor, Configs: t.Configs}
}

// HandbackPartition is the stored state of one partition in a handback.
type HandbackPartition struct {
	// TargetPartition has the plan's [Divergence] until it gets a lineage. Only [ChangeHandback].Lineages changes it.
	TargetPartition
	Replicas []int32 `json:"replicas"` // the original assignment; nil until the target has the partition
	// Partial is set if an earlier handback had left the target with part of a copy.
	Partial bool `json:"partial,omitempty"`
	// VerifiedTo is the offset below which the copy had been compared with the local log when this
	// cluster began to reject writes. After a restart, the comparison continues there.
	VerifiedTo int64 `json:"verifiedTo,omitempty"`
	// End is the log end offset of the target after the handback. It is NoOffset until the phase
	// RELEASING, or until an abort has ended.
	End int64 `json:"end"`
	// An abort sets Missing if the target does not have the topic, and Unchanged if its brokers had not begun to copy. It sets
	// Unverified if the target's records from CopyFrom on may not be this cluster's.
	Missing    bool `json:"missing,omitempty"`
	Unchanged  bool `json:"unchanged,omitempty"`
	Unverified bool `json:"unverified,omitempty"`
}

// Touched reports whether the target's brokers may have truncated the partition or copied records.
func (p HandbackPartition) Touched() bool { return len(p.Lineage) > 0 && !p.Unchanged }

// Holds describes the records that the target has after the handback has ended.
func (p HandbackPartition) Holds() string {
	copied := "Kagami's records"
	if p.Unverified {
		copied = "records that may differ from Kagami's"
	}
	switch {
	case p.Missing:
		return "nothing, because it does not have the topic"
	case !p.Touched() && p.Partial:
		return fmt.Sprintf("what an earlier handback left, below offset %d", p.TargetEnd)
	case !p.Touched() && p.TargetEnd == 0:
		return "no records"
	case !p.Touched():
		return "its original records, unchanged"
	case p.End == NoOffset:
		return fmt.Sprintf("its own records or an unknown part of the copy from offset %d", p.CopyFrom)
	case p.CopyFrom == 0:
		return fmt.Sprintf("%s below offset %d", copied, p.End)
	case p.End <= p.CopyFrom:
		return fmt.Sprintf("its original records below offset %d", p.End)
	default:
		return fmt.Sprintf("its original records below offset %d, then %s below offset %d", p.CopyFrom, copied, p.End)
	}
}

// HandbackAction selects what a [HandbackRequest] does.
type HandbackAction string

// The actions of `kagami handback`. Start, finish and abort return as soon as the request is stored.
const (
	HandbackPlan   HandbackAction = "plan"
	HandbackStart  HandbackAction = "start"
	HandbackStatus HandbackAction = "status"
	HandbackFinish HandbackAction = "finish"
	HandbackAbort  HandbackAction = "abort"
	// HandbackThrottle changes the throttle of a running handback.
	HandbackThrottle HandbackAction = "throttle"
	// HandbackDecide adds decisions to a running handback that has not yet paused writes.
	HandbackDecide HandbackAction = "decide"
)

// HandbackRequest is an operator's request. Config contains secrets and must not be logged.
type HandbackRequest struct {
	Action HandbackAction `json:"action"`
	Mirror string         `json:"mirror"`

	// Topics holds regular expressions that select local topics. If it is empty, the mirror's topics
	// are selected. This field and the next six apply to plan and start.
	Topics []string `json:"topics,omitempty"`
	// Config holds the settings for reaching the target and for the guest's listener, which
	// docs/reference/target.md lists.
	Config            map[string]string `json:"config,omitempty"`
	ThrottleBytes     int64             `json:"throttleBytes,omitempty"`     // per second; 0 means unlimited
	ReplicationFactor int16             `json:"replicationFactor,omitempty"` // of new topics; 0 chooses one
	CopyACLs          bool              `json:"copyAcls,omitempty"`
	AcceptRisks       []string          `json:"acceptedRisks,omitempty"`  // the kinds of [PlanRisk] despite which to start
	AcceptDataLoss    bool              `json:"acceptDataLoss,omitempty"` // start although the plan lists losses
	// Decisions applies to plan, start and decide.
	Decisions HandbackDecisions `json:"decisions,omitempty"`

	// Force makes an abort end the handback at once, without cleaning up the target.
	Force bool `json:"force,omitempty"`
}

// HandbackReport is the response to every [HandbackRequest].
type HandbackReport struct {
	Handback
	Partitions []HandbackProgress `json:"partitions"` // sorted by topic and partition
	Verdict
	// Mirrored lists the selected topics that have not failed over, sorted by name. A plan checks them as if
	// they had, and does not know yet what it would truncate and copy.
	Mirrored []string `json:"mirrored,omitempty"`
	// Differences is set in a plan, and while a request to finish waits for decisions.
	Differences []HandbackDifference `json:"differences,omitempty"`
	// Node runs the temporary broker, which listens on GuestAddress. Node is NoNode if no node does.
	Node         NodeID `json:"node"`
	GuestAddress string `json:"guestAddress,omitempty"`
	// Problem says what a running handback is waiting for, apart from its partitions. It is empty if
	// nothing is wrong.
	Problem string `json:"problem,omitempty"`
}

// RefuseMirrored turns a plan into the result of a start, which requires that all topics have failed over.
func (r *HandbackReport) RefuseMirrored() {
	const namesShown = 5
	if len(r.Mirrored) == 0 {
		return
	}
	names := strings.Join(r.Mirrored[:min(len(r.Mirrored), namesShown)], ", ")
	if len(r.Mirrored) > namesShown {
		names += fmt.Sprintf(" and %d more", len(r.Mirrored)-namesShown)
	}
	r.Refusals = append(r.Refusals, "these topics are still being mirrored; fail over first, or leave them out with --topics: "+names)
}

// HandbackProgress is a partition's stored state with its current offsets.
type HandbackProgress struct {
	HandbackPartition
	State      HandbackState `json:"state"`      // empty in a plan
	LocalStart int64         `json:"localStart"` // this cluster's log start offset, or NoOffset if unknown
	LocalEnd   int64         `json:"localEnd"`   // this cluster's log end offset, or NoOffset if unknown
	// Copied is the offset below which every broker that can lead the partition has this cluster's records. It
	// is NoOffset if that is unknown, or if one of them has not yet truncated its log.
	Copied int64 `json:"copied"`
	// Waiting says what the partition is waiting for, and Error why it has failed. Both may be empty.
	Waiting string `json:"waiting,omitempty"`
	Error   string `json:"error,omitempty"`
}

// StartHandback stores a new handback in phase PREPARING. It replaces the mirror's previous
// handback, which must have ended.
type StartHandback struct {
	Handback   Handback
	Partitions []HandbackPartition
	Settings   map[string]string // for reaching the target; stored like passwords
}

// ChangeHandback updates the running handback with the given ID. All fields but Mirror and ID are
// optional.
type ChangeHandback struct {
	Mirror, ID    string
	Event         HandbackEvent   // changes the phase
	Topics        []HandbackTopic // replaces the stored topics
	ThrottleBytes *int64
	Decisions     HandbackDecisions // added to the stored ones
	Unlocked      bool              // sets [Handback.Unlocked]
	Notes         []string          // added to the stored notes
	// Partitions replace the stored ones, except for their [TargetPartition].
	Partitions []HandbackPartition
	// Lineages is like [ChangeTarget].Partitions.
	Lineages []TargetPartition
	// LastEpochs is [StartMirrorTopics.LastEpochs] for the topics that are mirrored again when
	// Event finishes the handback.
	LastEpochs map[string]Epochs
}

func (StartHandback) command()  {}
func (ChangeHandback) command() {}
