package feed

import (
	"time"

	"kagami/messages"
	"kagami/messages/targets"
)

// Action is a piece of I/O that a feed asks its caller to perform. It is a pointer to one of the types in this file. In
// each type, the fields after the blank line are the results. An action's requests may fail, and a failed request may
// still take effect later.
type Action interface{ Result() *Outcome }

// Outcome is the result that every [Action] has.
type Outcome struct {
	Err     error            // the error of the whole action
	ByTopic map[string]error // the errors of individual topics

	lane lane
	done func(now time.Time)
}

// Result implements [Action].
func (o *Outcome) Result() *Outcome { return o }

func (o *Outcome) succeeded() bool { return o.Err == nil && len(o.ByTopic) == 0 }

func (o *Outcome) succeededFor(topic string) bool { return o.Err == nil && o.ByTopic[topic] == nil }

// Fail records the first error of a topic. err may be nil.
func (o *Outcome) Fail(topic string, err error) {
	if err == nil || o.ByTopic[topic] != nil {
		return
	}
	if o.ByTopic == nil {
		o.ByTopic = map[string]error{}
	}
	o.ByTopic[topic] = err
}

// Store changes the target's stored state, and waits until this node has applied the change. The feed leaves
// Change.Mirror and Change.ID unset.
type Store struct {
	Change messages.ChangeTarget

	Outcome
}

// StoreLineages stores the lineages of the partitions in which the guest begins a leader epoch.
type StoreLineages struct {
	Partitions []Lineage

	Outcome
}

// Lineage is one partition of [StoreLineages].
type Lineage struct {
	messages.TargetPartition
	// From is the offset at which the copy continues. If it is NoOffset, the copy starts again, and any node can become
	// its Reader.
	From int64
}

// StartGuest opens the guest's listener and lets it register.
type StartGuest struct{ Outcome }

// StopGuest stops the guest, and unregisters it if Registered is set.
type StopGuest struct {
	Registered bool

	Outcome
}

// Place creates locked topics. It then adds partitions (Grow) and assigns replicas to the guest (Join), for which the
// guest must be uncordoned.
type Place struct {
	Create []messages.PlannedTopic
	Grow   []Growth
	Join   []targets.Assignment

	Outcome
}

// Growth raises the partition count of a topic. Replicas has the assignments of the new partitions.
type Growth struct {
	Topic    string
	Count    int32
	Replicas [][]int32
}

// Steer reassigns partitions without adding the guest, elects preferred leaders, and changes the ISRs of partitions
// that the guest leads.
type Steer struct {
	Reassign []targets.Assignment
	Elect    []messages.TopicPartition
	ISR      []targets.ISRChange

	Outcome
}

// Follow fetches from hosts that lead, so that they add the guest to their ISRs.
type Follow struct {
	Ends []targets.LogEnd

	Errs []error // one for each end
	Outcome
}

// Compare calls [Comparison.With] for the hosts of each partition. If that takes long, it may leave out the later
// partitions.
type Compare struct {
	Partitions []*HostComparison

	Outcome
}

// HostComparison is one partition of [Compare].
type HostComparison struct {
	Comparison
	Hosts []targets.Replica
	part  *partition
	epoch int32 // the partition's leader epoch

	Found []Compared // one for each host, or nil if the partition was left out
}

// Adopt calls [Adoption.With] for each partition, and quarantines the target's records from [Divergence].SaveFrom on
// that this cluster lacks. Unless KeepsOffsets is set, it then commits the group offsets that [Adopt.Lowered] returns.
// The action may take hours.
type Adopt struct {
	Partitions   []*Adoption
	KeepsOffsets bool

	Outcome
}

// ReadSyncs asks the mirror's coordinator how far it has come. It also reads this cluster's groups that have offsets in
// the topics GroupsOf, which is sorted.
type ReadSyncs struct {
	GroupsOf []string

	Syncs
	Groups []targets.Group
	Outcome
}

// CompareGroups reads all groups of the target, and then this cluster's group offsets in Topics, which is sorted.
type CompareGroups struct {
	Topics []string

	Theirs, Local []targets.Group
	Outcome
}

// CheckPrefixes calls [Comparison.StillHas] for each partition. If that takes long, it may leave out the later ones.
type CheckPrefixes struct {
	Partitions []*PrefixCheck

	Outcome
}

// PrefixCheck is one partition of [CheckPrefixes].
type PrefixCheck struct {
	Comparison
	Prefix *Prefix
	part   *partition

	Checked, Intact bool
	Err             error
}

// Verify reads a host's batches from the offset From on, and passes them to [Verify.Check] together with the local
// batches below End.
type Verify struct {
	Comparison
	Host      targets.Replica
	From, End int64
	// Patient means that a return waits for the result, however slow the link is.
	Patient bool

	Next       int64 // the offset after the last batch that was compared, or the host's log start if that is above From
	Difference error // nil if the batches are equal
	Outcome
}

// DeleteTopics deletes topics on the target.
type DeleteTopics struct {
	IDs map[string]messages.TopicID

	Outcome
}

// ConfigChanges holds new values by topic and key. A nil value deletes an override.
type ConfigChanges = map[string]map[string]*string

// SetConfigs first sets the locks of topics again, and then changes their other configs.
type SetConfigs struct {
	Locks, Others ConfigChanges

	Outcome
}

// Unlock changes configs, and then asks the leaders whether they accept writes to the topics. A topic has an error
// unless they do.
type Unlock struct {
	Changes ConfigChanges
	Topics  []string
	Leaders []targets.Replica

	Outcome
}

// ReadGroups reads this cluster's group offsets in Topics, which is sorted. If AskSynced is set, it first sets Synced
// to the sorted topics whose offsets the mirror has copied from the source.
type ReadGroups struct {
	Topics    []string
	AskSynced bool

	Groups []targets.Group
	Synced []string
	Outcome
}

// SurveyGroups lists the target's groups, and reads the offsets of those in ReadBack.
type SurveyGroups struct {
	ReadBack []targets.Group

	Active  map[string]bool                  // the groups with members
	Offsets map[string][]targets.GroupOffset // lacks the groups that cannot be read
	Pending []string                         // the groups of ReadBack that have offsets in an open transaction
	Outcome
}

// Commit stores group offsets on the target.
type Commit struct {
	Groups []targets.Group

	Errs []error // one for each group
	Outcome
}

// ReadOriginals reads [messages.OriginalsGroup].
type ReadOriginals struct {
	Originals map[string]targets.Original // by topic
	Outcome
}

// StoreOriginals stores the values of topics in [messages.OriginalsGroup].
type StoreOriginals struct {
	Originals map[string]targets.Original
	IDs       map[string]messages.TopicID

	Outcome
}

// DeleteOriginals deletes [messages.OriginalsGroup], unless one of its topics is still locked.
type DeleteOriginals struct{ Outcome }

// ReadAccess reads the ACLs, quotas and group configs of both clusters. Topics lists all of the mirror's topics,
// sorted.
type ReadAccess struct {
	Topics []string

	AccessViews
	Outcome
}

// ChangeAccess creates ACLs, deletes ACLs and changes settings on the target, in the given order. It stops at the first
// error.
type ChangeAccess struct {
	Create, Delete []messages.ACL
	Settings       map[messages.Setting]*messages.SettingValue // nil deletes one

	Outcome
}

// CheckReturn compares the ACLs and the users of a return's two clusters, and has the target validate Configs. If
// SwitchesOver is set, it also fails unless the group offsets could be copied, or if the target denies the applications
// access.
type CheckReturn struct {
	SwitchesOver bool
	Configs      ConfigChanges

	Outcome
}

// SettleLogs aborts the transactions of the producers in Abort, and reads the local logs after making sure that they
// reject writes. If Earlier is set, it fails unless only markers follow those log ends.
type SettleLogs struct {
	Partitions []messages.TopicPartition
	Abort      []int64
	Earlier    map[messages.TopicPartition]int64

	Ends map[messages.TopicPartition]int64
	Open []int64 // the producers whose open transactions have records or group offsets in the partitions
	Outcome
}

// CopyGroups commits the result of [ReturnGroups.Merge] on the target. Ends has the final offsets of the logs.
type CopyGroups struct {
	Ends map[messages.TopicPartition]int64

	Notes []string // for the operator
	Outcome
}

// CopyAccess carries out the result of [ReturnAccess.Plan] on the target.
type CopyAccess struct {
	Notes     []string // for the operator
	Delivered []int64  // see [messages.Return]
	Outcome
}

// Inspect calls [Inspection.With] for each partition.
type Inspect struct {
	Partitions []*Inspection

	Outcome
}

// Inspection is one partition of [Inspect].
type Inspection struct {
	Stored messages.TargetPartition
	Leader targets.Replica
}
