package messages

// A mirror's target is an Apache Kafka cluster that is fed while the topics are still mirrored, and that a stop makes
// writable instead of this cluster. See docs/design/target.md.
//
// The types in this file are stored in the metadata log and sent to clients as JSON.

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"slices"
	"strconv"
)

// TargetPhase is the state of a whole target.
type TargetPhase string

// The phases of a target. It is fed until all topics have moved, or until an operator removes it.
const (
	TargetFeeding  TargetPhase = "FEEDING"
	TargetFinished TargetPhase = "FINISHED"
	// TargetRemoving returns the partitions to the target's brokers, and deletes the access that no application there
	// needs.
	TargetRemoving TargetPhase = "REMOVING"
	TargetRemoved  TargetPhase = "REMOVED"
)

// Ended reports whether no work is left in this phase.
func (p TargetPhase) Ended() bool { return p == TargetFinished || p == TargetRemoved }

// TargetStage says how far a topic has moved to the target.
type TargetStage string

// The stages of a topic.
const (
	// TargetFed is locked on the target, and follows this cluster.
	TargetFed TargetStage = ""
	// TargetReleasing is complete on the target and may accept writes there, so it stays read-only on this cluster.
	TargetReleasing TargetStage = "RELEASING"
	// TargetReleased accepts writes on the target.
	TargetReleased TargetStage = "RELEASED"
	// TargetPromoted was unlocked on the target without this cluster, and is no longer fed.
	TargetPromoted TargetStage = "PROMOTED"
)

// Ended reports whether the topic belongs to the target's own brokers.
func (s TargetStage) Ended() bool { return s == TargetReleased || s == TargetPromoted }

// Target is the stored state of a mirror's latest standing target or return, without its partitions and copies. It
// contains no secrets.
type Target struct {
	Mirror    string      `json:"mirror"`
	ID        string      `json:"id"`
	Phase     TargetPhase `json:"phase"` // empty in a plan
	Principal string      `json:"principal"`
	// Revision counts the changes of this record.
	Revision int `json:"revision,omitempty"`
	// Return is nil for the mirror's standing target.
	Return *Return `json:"return,omitempty"`

	Address     string   `json:"target"` // bootstrap servers
	ClusterID   string   `json:"targetClusterId"`
	Controllers []string `json:"controllers"` // host:port of the controller listeners that are tried first
	Guest       Guest    `json:"guest"`

	ThrottleBytes int64 `json:"throttleBytes"` // per second, for all brokers together; 0 means unlimited
	// ReplicationFactor is the number of replicas that new topics should have. Unless an operator has chosen it, which
	// FixedReplication says, it is that of the plan, and they get more once the target has grown.
	ReplicationFactor int16 `json:"replicationFactor"`
	FixedReplication  bool  `json:"fixedReplication,omitempty"`
	// Dedicated means that the target has no other users, so ACLs and quotas are copied as the source has them.
	Dedicated bool `json:"dedicated"`
	// OwnUsers lists the SCRAM users that the target had when it was added, in order.
	OwnUsers []string `json:"ownUsers,omitempty"`

	Topics []TargetTopic `json:"topics"` // sorted by name
	// Adopted has the topics that the target had when it was added or when they rejoined it, sorted by name.
	Adopted []AdoptedTopic `json:"adopted,omitempty"`
	// Replaced has the IDs of the target's own topics that an operator has agreed to replace, by name.
	Replaced map[string]TopicID `json:"replaced,omitempty"`
	// CaughtUp means that this cluster has had a usable copy of all adopted topics at once. Until then, nothing changes
	// in their logs and group offsets on the target.
	CaughtUp bool `json:"caughtUp,omitempty"`
	// SkippedGroups lists the groups that had members on the target before the unlock, or whose final offsets could not
	// be stored there, in order.
	SkippedGroups []string `json:"skippedGroups,omitempty"`
	// DownSince is the Unix time in milliseconds at which a lasting outage of the target began, or 0. It does not count
	// towards Revision.
	DownSince int64 `json:"downSinceMs,omitempty"`
	// Abandoned is set if a forced removal has ended the target without cleaning it up.
	Abandoned bool `json:"abandoned"`
	// Notes lists what the operator should know about a plan or the result.
	Notes []string `json:"notes"`
}

// Feeds reports whether the target is neither being removed nor has ended.
func (t Target) Feeds() bool { return t.Phase == TargetFeeding }

// ReplicasOf returns the number of replicas for which the min.insync.replicas of one of t's topics is chosen.
func (t Target) ReplicasOf(topic TargetTopic) int16 {
	return cmp.Or(topic.Replicas, t.ReplicationFactor)
}

// Move returns the mark of the topics that a stop moves to t.
func (t Target) Move() TopicMove { return TopicMove{TargetID: t.ID, ClusterID: t.ClusterID} }

// TopicMove marks a stopped topic that is read-only on this cluster, because its applications run on a target or are
// about to. It outlives that target's record.
type TopicMove struct{ TargetID, ClusterID string }

// IsZero reports whether the topic has not moved.
func (m TopicMove) IsZero() bool { return m == TopicMove{} }

// TargetTopic is what must be remembered about a topic of the target.
type TargetTopic struct {
	Name string `json:"name"`
	// CreatedAt is the metadata offset at which the local topic was created.
	CreatedAt int64       `json:"createdAt"`
	TargetID  TopicID     `json:"targetId"` // zero until the target has the topic
	Stage     TargetStage `json:"stage,omitempty"`
	// Replicas is the lowest number of replicas that a partition has on the target's own brokers, or 0 if that is not
	// known yet. It no longer changes once the handover has been stored.
	Replicas int16 `json:"replicas,omitempty"`
	// Taken means that the topic's writes were taken away from the target, whose copy is therefore out of date. It
	// lasts until the topic is mirrored again and the feed adopts that copy. Rewound means that a rewind has taken it.
	Taken   bool `json:"taken,omitempty"`
	Rewound bool `json:"rewound,omitempty"`
}

// TargetPartition is what must be remembered about a partition of the target.
type TargetPartition struct {
	Topic     string       `json:"topic"`
	Partition int32        `json:"partition"`
	Lineage   []EpochStart `json:"lineage"`
	// TakenIn is the guest's first leader epoch. Earlier entries of the lineage are those of an adopted log.
	TakenIn int32 `json:"takenIn,omitempty"`
	// Reader is the only node that may serve the part of the log from which compaction may have removed
	// tombstones. Replicas compact independently, so reading that part from several could copy a record
	// but miss its tombstone.
	Reader NodeID `json:"reader"`
	// ProducerMask is what the function [ProducerMask] returned when the lineage began.
	ProducerMask int64 `json:"producerMask"`
	// KeepBelow is the end of the older records that only an adopted partition has, or 0. The target keeps them until
	// the source's log start passes it.
	KeepBelow int64 `json:"keepBelow,omitempty"`
	// Divergence is zero unless the partition is adopted.
	Divergence
	// EarlierEpochs lists the leader epochs in which removed returns have copied records to it.
	EarlierEpochs []int32 `json:"earlierEpochs,omitempty"`
	// Replicas is the assignment without the guest, for a cleanup by hand. It and Holding are only set in a return.
	Replicas []int32 `json:"replicas,omitempty"`
	Holding
}

// Divergence says how the log that a partition had on the target differs from the local one.
type Divergence struct {
	TargetStart int64 `json:"targetStart"` // its log start offset
	TargetEnd   int64 `json:"targetEnd"`   // its high watermark
	// DivergedAt is the first offset that may not refer to the same record on both clusters. The target
	// may no longer have the records around it.
	DivergedAt int64 `json:"divergedAt"`
	// SaveFrom is the start of the target's records that this cluster may lack. Those from there to
	// TargetEnd that it does lack are quarantined.
	SaveFrom int64 `json:"saveFrom"`
	// CopyFrom is the offset to which the target is truncated and from which it receives the local
	// records. It is 0 if the whole log is copied.
	CopyFrom int64 `json:"copyFrom"`
}

// GuestEpochs returns the leader epochs of the lineage in which the guest has led.
func (p TargetPartition) GuestEpochs() (epochs []int32) {
	for _, e := range p.Lineage {
		if e.Epoch >= p.TakenIn {
			epochs = append(epochs, e.Epoch)
		}
	}
	return epochs
}

// ProducerMaskBits has the bits in which a producer ID can differ between a topic and its copy. Kafka counts IDs up
// from 0, and does not reach them.
const ProducerMaskBits int64 = 0x7fffffff_00000000

// ProducerMask returns what is XORed into the producer IDs of the batches that are copied between two topics, in either
// direction. An ID thus has its original value only in the topic for which it was issued. Anywhere else, a new producer
// could get the same ID, and its first batches would be acknowledged as duplicates and dropped. from is zero for a
// source without topic IDs.
func ProducerMask(from, to TopicID) int64 {
	fold := func(id TopicID) int64 {
		return int64(binary.BigEndian.Uint64(id[:8])^binary.BigEndian.Uint64(id[8:])) & ProducerMaskBits
	}
	if from == to { // one of them is on Kagami, whose own producer IDs are out of Kafka's reach
		return 0
	}
	const highestBit = 1 << 62
	return cmp.Or(fold(from)^fold(to), highestBit)
}

// TopicPartition returns the topic name and partition number.
func (p TargetPartition) TopicPartition() TopicPartition {
	return TopicPartition{Topic: p.Topic, Partition: p.Partition}
}

// Epoch returns the last leader epoch of the lineage, or NoEpoch.
func (p TargetPartition) Epoch() int32 {
	if len(p.Lineage) == 0 {
		return NoEpoch
	}
	return p.Lineage[len(p.Lineage)-1].Epoch
}

// EpochStart is an entry of a partition's lineage: the batches from offset Start on have the leader epoch Epoch on the
// target, up to the Start of the next entry.
type EpochStart struct {
	Epoch int32 `json:"epoch"`
	Start int64 `json:"start"`
}

// TargetCopy identifies an ACL, a quota or a group config that this cluster has put on the target. One field is set.
type TargetCopy struct {
	ACL     ACL     `json:",omitzero"`
	Setting Setting `json:",omitzero"`
}

// IsACL reports whether c is an ACL.
func (c TargetCopy) IsACL() bool { return c.ACL != ACL{} }

// String describes the copy in one line.
func (c TargetCopy) String() string {
	if c.IsACL() {
		return c.ACL.String()
	}
	return c.Setting.String()
}

// Hash returns a 64-bit FNV-1a hash that identifies the copy. It is stored, and must not change.
func (c TargetCopy) Hash() int64 {
	a, s := c.ACL, c.Setting
	h := fnv.New64a()
	_, _ = fmt.Fprintf(h, "%d %d %q %q %q %d %d %d %q %q %q %q", a.Type, a.Pattern, a.Name, a.Principal, a.Host,
		a.Operation, a.Permission, s.Kind, s.Name, s.Key, s.Entity.User.Name, s.Entity.ClientID.Name)
	return int64(h.Sum64())
}

// Compare defines a total order on copies.
func (c TargetCopy) Compare(o TargetCopy) int {
	return cmp.Or(c.Setting.Compare(o.Setting), c.ACL.Compare(o.ACL))
}

// CopyState says who controls a [TargetCopy]. It is empty for one that is forgotten.
type CopyState string

// The states of a copy.
const (
	// CopyChanging is being created or deleted, so the target may or may not have it.
	CopyChanging CopyState = "CHANGING"
	// CopyPresent has been seen on the target. If it is missing later, someone has deleted it there.
	CopyPresent CopyState = "PRESENT"
	// CopyAdopted was on the target before, and equal to the source's. It follows the source, but a removal leaves it
	// there.
	CopyAdopted CopyState = "ADOPTED"
	// CopyKept serves applications that run on the target, and is never changed again.
	CopyKept CopyState = "KEPT"
)

// CopyChange gives a copy a state.
type CopyChange struct {
	TargetCopy
	State CopyState `json:",omitempty"`
}

// OriginalsGroup is the group in whose offset metadata a target has what unlocking each topic requires. Unlike a
// topic of its own, that needs no further permissions and is deleted with the topic. It expires after
// offsets.retention.minutes, unless it is stored again.
const OriginalsGroup = "__kagami_target"

// The topic configs with which [TargetLock] rejects writes.
const (
	LockSize        = "max.message.bytes"
	LockCompression = "compression.type"
)

// markerBytes is the size of a batch with a transaction marker.
const markerBytes = "78"

// TargetLock returns the configs that a topic of a target has until it is released. They reject every
// batch of a producer, whatever its acks, but neither replication nor the transaction markers that an early application
// causes.
//
// A batch of data that is no larger than a marker exceeds the limit once the broker has compressed it. Kafka does not
// compress markers. The other configs keep the target's controller from electing a broker outside the ISR, either
// uncleanly or as an eligible leader replica (KIP-966).
func TargetLock() map[string]string {
	return map[string]string{
		LockSize:                         markerBytes,
		LockCompression:                  "gzip",
		"min.insync.replicas":            "1",
		"unclean.leader.election.enable": "false",
	}
}

// IsWriteLock reports whether a value of [LockSize] is that of [TargetLock], or 0, with which an operator stops all
// writes.
func IsWriteLock(value string) bool { return value == "0" || value == markerBytes }

// TargetAction selects what a [TargetRequest] does.
type TargetAction string

// The actions of `kagami target`. Each returns as soon as the request is stored.
const (
	TargetPlan   TargetAction = "plan"
	TargetAdd    TargetAction = "add" // also replaces the settings of a target that is being fed
	TargetStatus TargetAction = "status"
	TargetRemove TargetAction = "remove"
	// TargetUndo undoes the move of Topics, which must have taken no writes since. The mirror need not have a target.
	// TargetPlanUndo only checks that. The report has nothing but the refusals.
	TargetUndo     TargetAction = "undo"
	TargetPlanUndo TargetAction = "plan-undo"
	// TargetReclaim makes topics that have moved writable on this cluster, without what the target has accepted since.
	TargetReclaim TargetAction = "reclaim"
	// TargetReadBack begins the comparison of a return's copy. The applications keep running.
	TargetReadBack TargetAction = "read-back"
	// TargetSwitchover has the topics of a return moved as soon as the copy is verified. It does nothing once this
	// cluster rejects writes to them.
	TargetSwitchover TargetAction = "switchover"
	// TargetPlanSwitchover compares the clusters of a return again. It changes nothing.
	TargetPlanSwitchover TargetAction = "plan-switchover"
)

// TargetOptions has an operator's choices for the fields of a [Target] with the same names. A zero field leaves a
// running target as it is, and gives a new one the default.
type TargetOptions struct {
	ThrottleBytes     *int64 `json:"throttleBytes,omitempty"` // per second; 0, the default, means unlimited
	ReplicationFactor int16  `json:"replicationFactor,omitempty"`
	// Dedicated defaults to false. A reversal uses the choice that its target had when it was last fed.
	Dedicated *bool `json:"dedicated,omitempty"`
}

// ApplyTo returns t with the options.
func (o TargetOptions) ApplyTo(t Target) Target {
	t.ThrottleBytes = *cmp.Or(o.ThrottleBytes, &t.ThrottleBytes)
	t.ReplicationFactor = cmp.Or(o.ReplicationFactor, t.ReplicationFactor)
	t.FixedReplication = t.FixedReplication || o.ReplicationFactor > 0
	t.Dedicated = *cmp.Or(o.Dedicated, &t.Dedicated)
	return t
}

// Beyond returns those of the options that would change t.
func (o TargetOptions) Beyond(t Target) TargetOptions {
	next := o.ApplyTo(t)
	if next.ThrottleBytes == t.ThrottleBytes {
		o.ThrottleBytes = nil
	}
	if t.FixedReplication && next.ReplicationFactor == t.ReplicationFactor {
		o.ReplicationFactor = 0
	}
	if next.Dedicated == t.Dedicated {
		o.Dedicated = nil
	}
	return o
}

// TargetRequest is an operator's request. A field that its operation would ignore is refused, unless it is consent.
// Config contains secrets and must not be logged.
type TargetRequest struct {
	Action TargetAction `json:"action"`
	Mirror string       `json:"mirror"`
	// Return makes a status or a removal apply to the mirror's return instead of its standing target.
	Return bool `json:"return,omitempty"`

	// Config holds the settings for reaching the target and for the guest's listener, which docs/reference/target.md
	// lists. This field and the next two apply to plan and add.
	Config map[string]string `json:"config,omitempty"`
	TargetOptions
	AcceptRisks []string `json:"acceptedRisks,omitempty"` // the kinds of [PlanRisk] despite which to start

	// Adopt names the target's topics that an addition may lock and truncate. They come from a plan that the operator
	// has confirmed.
	Adopt          []string `json:"adopt,omitempty"`
	AcceptDataLoss bool     `json:"acceptDataLoss,omitempty"` // add the target although the plan lists losses
	// Replace names the target's topics that may be quarantined and deleted, because they have only their names in
	// common with the mirror's. It also applies to a target that is being fed.
	Replace []string `json:"replace,omitempty"`
	// Reverse makes a plan or an addition first turn the present target into the source. Config may then be empty, if
	// the mirror has kept the settings of its source from an earlier reversal.
	Reverse *ReverseOptions `json:"reverse,omitempty"`

	// LockOutWriters lets a plan or an addition lock topics that clients still use on the target.
	LockOutWriters bool `json:"lockOutWriters,omitempty"`

	// Force makes a removal end at once, without cleaning up the target.
	Force bool `json:"force,omitempty"`
	// Topics names the topics to reclaim.
	Topics []string `json:"topics,omitempty"`
}

// TargetReport is the response to every [TargetRequest].
type TargetReport struct {
	Target
	// Planned has the topics that a plan would create.
	Planned []PlannedTopic `json:"planned,omitempty"`
	// Adoptions has the topics that a plan would adopt.
	Adoptions []PlannedAdoption `json:"adoptions,omitempty"`
	// Reversal is set in the response to a request with Reverse, and if the given settings are those of a reversed
	// mirror's source.
	Reversal *ReversalReport `json:"reversal,omitempty"`
	Verdict
	// Ready means that a return has caught up, so that a switchover would soon pause writes.
	Ready bool `json:"ready,omitempty"`
	// Verified means that the read-back of a return keeps up, and that a switchover would pause writes at once.
	Verified bool `json:"verified,omitempty"`
	// Switchover is set in the response to TargetPlanSwitchover.
	Switchover SwitchoverPlan `json:"switchover,omitzero"`
	// NewSettings is set if a plan or an addition has other settings or options than the target that the mirror has
	// already. An addition without refusals has then replaced them.
	NewSettings bool `json:"newSettings,omitempty"`
	// NewConnection means that those settings include the ones in [TargetRequest].Config.
	NewConnection bool `json:"newConnection,omitempty"`

	// Partitions is set while a node runs the guest, and always for a return. It is sorted by topic and partition.
	Partitions []TargetProgress `json:"partitions,omitempty"`
	// At is the Unix time in milliseconds at which Partitions was read, by the clock of Node.
	At int64 `json:"atMs,omitempty"`
	// Node runs the guest, which listens on GuestAddress. Node is NoNode if no node does.
	Node         NodeID `json:"node"`
	GuestAddress string `json:"guestAddress,omitempty"`
	// Problem says why topics do not advance. It is empty if nothing is wrong.
	Problem string `json:"problem,omitempty"`
	// Stuck lists the topics whose handover could not finish at present. It is set together with Partitions.
	Stuck []string `json:"stuck,omitempty"`
	// Leftovers describes the copied ACLs, quotas and group configs that a removal has not deleted from the target yet.
	Leftovers []string `json:"leftovers,omitempty"`
}

// PlannedTopic is a topic to create on another cluster.
type PlannedTopic struct {
	Name              string            `json:"name"`
	Partitions        int32             `json:"partitions"`
	ReplicationFactor int16             `json:"replicationFactor"`
	Configs           map[string]string `json:"configs,omitempty"`
	// Replicas has the brokers of each partition. If it is nil, that cluster chooses ReplicationFactor of them.
	Replicas [][]int32 `json:"-"`
}

// TargetProgress is the current state of a partition on the target.
type TargetProgress struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	// State is one of those in docs/design/target.md, such as SERVING.
	State string `json:"state"`
	// LocalEnd is this cluster's log end offset. Copied is the offset below which every broker that can lead has the
	// records. Each is NoOffset if it is unknown.
	LocalEnd int64 `json:"localEnd"`
	Copied   int64 `json:"copied"`
	// Limit is how far the target follows at present. It is below LocalEnd if the consistent point is.
	Limit int64 `json:"limit"`
	// CompleteAt is the Unix time in milliseconds before which the target has everything that the source committed, or
	// 0.
	CompleteAt int64 `json:"completeAtMs"`
	// InSync lists the target's own brokers in the ISR, of which a handover needs MinISR.
	InSync []int32 `json:"inSync"`
	MinISR int     `json:"minIsr"`
	// Hosts lists the target's own brokers that have a replica once any reassignment is complete. It is empty unless
	// the topic is being fed.
	Hosts []int32 `json:"hosts,omitempty"`
	// InSyncAt is a Unix time in milliseconds since which each of Hosts has fetched from the guest and kept up with the
	// others. It is 0 if one of them is not in the ISR, or if that is unknown.
	InSyncAt int64 `json:"inSyncAtMs,omitempty"`
	// Problem says why the partition does not advance or how its copy differs, or is empty.
	Problem string `json:"problem,omitempty"`
	// LocalStart is this cluster's log start offset, if LocalEnd is known.
	LocalStart int64 `json:"localStart"`
	// Failed means that the return cannot finish because of Problem, and must be removed.
	Failed bool `json:"failed,omitempty"`
	// Stored is only set in a return, and in its plan.
	Stored TargetPartition `json:"stored,omitzero"`
}

// NameBrokers formats distinct broker IDs in order, such as "broker 2" or "brokers 2, 3".
func NameBrokers(ids []int32) string {
	var names []string
	for _, id := range slices.Sorted(slices.Values(ids)) {
		names = append(names, strconv.Itoa(int(id)))
	}
	if len(names) == 1 {
		return "broker " + names[0]
	}
	return "brokers " + ShortList(names)
}

// StartTarget stores a new target in phase FEEDING. It replaces the mirror's previous standing target or return,
// which must have ended.
type StartTarget struct {
	Target     Target
	Settings   map[string]string // for reaching the target; stored like passwords
	Copies     []CopyChange      `json:",omitempty"` // those that are adopted
	Partitions []TargetPartition `json:",omitempty"` // as the plan of a return has found them
	Exclude    []string          `json:",omitempty"` // for a return; see [ReverseOptions]
}

// ChangeTarget updates the running target with the given ID. All fields but Mirror and ID are optional.
type ChangeTarget struct {
	Mirror, ID string
	// IfRevision, if set, rejects the change unless the target still has that [Target].Revision.
	IfRevision *int `json:",omitempty"`

	Phase         TargetPhase `json:",omitempty"`
	Abandon       bool        `json:",omitempty"` // with TargetRemoved, sets [Target].Abandoned
	CaughtUp      bool        `json:",omitempty"` // sets [Target].CaughtUp
	Topics        []TargetTopic
	SkippedGroups []string          `json:",omitempty"` // added to the stored groups
	Notes         []string          `json:",omitempty"` // added to the stored notes
	Connection    *TargetConnection `json:",omitempty"`
	Return        *ReturnChange     `json:",omitempty"`
	TargetOptions

	// Adopted and Replaced are added to those of the [Target], in place of any with the same names. Adopted needs
	// Topics.
	Adopted  []AdoptedTopic     `json:",omitempty"`
	Replaced map[string]TopicID `json:",omitempty"`

	// Partitions are stored independently of each other, and only with a later epoch. The outcome has one item for
	// each.
	Partitions []TargetPartition `json:",omitempty"`
	Copies     []CopyChange      `json:",omitempty"`
	// DownSince sets that of the [Target]. It excludes all other changes.
	DownSince *int64 `json:",omitempty"`
	// Promoted names topics that were unlocked after the target had ended. It excludes all other changes.
	Promoted []string `json:",omitempty"`
}

// TargetConnection says how a target is reached.
type TargetConnection struct {
	Address     string            // see [Target]
	Controllers []string          // see [Target]
	Settings    map[string]string // stored like passwords
}

// ReclaimTopics removes the [TopicMove] of a mirror's topics, which makes them writable.
type ReclaimTopics struct {
	Mirror string
	Topics []string
}

func (StartTarget) command()   {}
func (ChangeTarget) command()  {}
func (ReclaimTopics) command() {}
