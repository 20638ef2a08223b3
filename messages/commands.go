package messages

import "errors"

// Command is a request to the controller to change the cluster's metadata. The controller responds
// with an [Outcome].
type Command interface{ command() }

// ResourceType is Kafka's config resource type.
type ResourceType int8

// The config resource types that this cluster knows.
const (
	ResourceTopic         ResourceType = 2
	ResourceBroker        ResourceType = 4  // the name "" selects the cluster-wide defaults
	ResourceBrokerLogger  ResourceType = 8  // log levels, which are not persisted
	ResourceClientMetrics ResourceType = 16 // a client metrics subscription (KIP-714)
	ResourceGroup         ResourceType = 32
	ResourceClusterMirror ResourceType = 64
)

// ConfigOp is an operation of IncrementalAlterConfigs.
type ConfigOp int8

// Kafka's numbers for config operations.
const (
	ConfigSet      ConfigOp = 0
	ConfigDelete   ConfigOp = 1
	ConfigAppend   ConfigOp = 2
	ConfigSubtract ConfigOp = 3
)

// ConfigChange is an operation on one config key. ConfigSet with a nil Value is valid only in
// CreateMirror, where it selects the default.
type ConfigChange struct {
	Name  string
	Op    ConfigOp
	Value *string
}

// NewTopic describes a topic to create.
type NewTopic struct {
	Name              string
	ID                TopicID // the zero ID requests a random one
	Partitions        int32   // -1 selects num.partitions
	ReplicationFactor int16   // -1 selects default.replication.factor
	Assignment        map[int32][]NodeID
	Configs           map[string]*string
}

// CreateTopics creates topics that are not mirrored. The outcome has one item per topic, with
// TopicID, Partitions and Replication set on success.
type CreateTopics struct {
	Topics       []NewTopic
	ValidateOnly bool
}

// DeleteTopics deletes the topics listed in Names and in IDs.
type DeleteTopics struct {
	Names []string
	IDs   []TopicID
}

// CreatePartitions increases partition counts. Mirror is true if the request copies the partition
// count of the source topic. Only such a request may add partitions to a read-only mirror topic.
type CreatePartitions struct {
	Topics       []PartitionCount
	ValidateOnly bool
	Mirror       bool
}

// PartitionCount is the new total number of partitions of a topic.
type PartitionCount struct {
	Topic      string
	Count      int32
	Assignment [][]NodeID // replicas of the new partitions; nil assigns them automatically
}

// AlterConfigs changes dynamic configs. With Replace, it replaces all configs of each resource,
// like Kafka's non-incremental AlterConfigs. The outcome has one item per resource.
type AlterConfigs struct {
	Resources    []ResourceChange
	Replace      bool
	ValidateOnly bool
	Internal     bool // true if mirroring, not a client, makes the change; allows keys that clients cannot set
	// Expect, if not nil, holds the mirror's connection settings as they were when the caller read
	// these configs from the source. If the settings have changed since, the command fails with
	// [ErrSettingsChanged].
	Expect map[string]string
	// Unprivileged is the requester's principal if it lacks ALTER on the cluster, and otherwise
	// empty. Such a requester has limited control over a mirror's source.
	Unprivileged string
}

// ResourceChange lists the config changes of one resource.
type ResourceChange struct {
	Type    ResourceType
	Name    string
	Changes []ConfigChange
	// Deferred, if not empty, replaces the configs that a mirror topic gets when it is stopped. Only an
	// internal command uses it.
	Deferred map[string]string `json:",omitempty"`
}

// CreateMirror creates a cluster mirror without any topics.
type CreateMirror struct {
	Name         string
	Configs      []ConfigChange
	Unprivileged string // as in [AlterConfigs]
}

// NoteInitialMirror stores that a node was started with a mirror, so that no node creates it again after it
// is deleted.
type NoteInitialMirror struct{ Name string }

// DeleteMirror deletes a cluster mirror. The caller must have checked that all its partitions are
// STOPPED.
type DeleteMirror struct {
	Name string
	// Each partition's last mirrored leader epoch, by topic; kept to validate a later failback.
	LastEpochs map[string]Epochs
}

// MirrorTopic identifies a topic in a mirror request. NumPartitions is the source's partition
// count and is used only by StartMirrorTopics, which creates a missing topic only if the count is
// positive.
type MirrorTopic struct {
	Name          string
	ID            TopicID
	NumPartitions int32
	// StartOffsets is set if one of the two clusters lacks the oldest records because of a start position.
	StartOffsets StartOffsets `json:",omitempty"`
}

// StartMirrorTopics adds topics to a mirror, creates the missing ones and updates the mirror's
// patterns. The caller must have checked that the partitions' states allow a start, and that the
// source is not itself mirroring the topics from this cluster.
type StartMirrorTopics struct {
	Mirror  string
	Topics  []MirrorTopic
	Include []string
	Exclude []string
	// CreateOnly rejects topics that already exist locally. It is set when topic discovery, rather
	// than an operator, starts the topics.
	CreateOnly bool
	// Force allows the start to truncate local records that the source does not have.
	Force bool
	// Principal is the user who requested the start. It is stored with any records that the start
	// truncates.
	Principal string
	// LastEpochs holds, by topic, the last leader epoch that this cluster mirrored into each
	// partition before this start.
	LastEpochs map[string]Epochs
	// Refused counts, for the audit, the requested topics that Topics lacks because their check has failed.
	Refused int `json:",omitempty"`
}

// StopMirrorTopics marks topics as stopped, which begins their failover. It moves Patterns from
// the mirror's include list to its exclude list.
type StopMirrorTopics struct {
	Mirror   string
	Topics   []MirrorTopic
	Patterns []string
	AtMillis int64 // time of the request
	// Retire makes the topics no longer count against the mirror's protection, and adds Patterns to the
	// exclude list as if the operator had configured them.
	Retire bool
	// Consistent rolls the topics back to the consistent point.
	Consistent bool `json:",omitempty"`
	// OffsetJump gives an offset jump to the topics that are not exempt, and moves the caught-up groups of all topics.
	OffsetJump bool `json:",omitempty"`
	// Switchover marks a step of a switchover. With Retire, the source has nothing that the stopped topics lack.
	Switchover bool `json:",omitempty"`
	// ToKagami makes the topics writable on this cluster although the mirror feeds a target. It also applies to those
	// of Topics that an earlier stop is moving to the target, unless they may accept writes there already.
	ToKagami bool `json:",omitempty"`
	// Rewind is nil unless the topics return to a restore point.
	Rewind *Rewind `json:",omitempty"`
}

// QuarantineTopics removes topics of a mirror, whose records each replica first saves in its quarantine. A topic
// that the mirror's target has is removed only once it has been deleted there.
type QuarantineTopics struct {
	Mirror   string
	Topics   []MirrorTopic
	AtMillis int64 // time of the request
	// Principal is the user who requests it. It is empty if the source has deleted ephemeral topics, and only
	// those that are being mirrored are then removed.
	Principal string
}

// PauseMirrorTopics suspends mirroring of topics. They stay read-only.
type PauseMirrorTopics struct {
	Mirror string
	Topics []MirrorTopic
}

// ResumeMirrorTopics undoes PauseMirrorTopics.
type ResumeMirrorTopics struct {
	Mirror string
	Topics []MirrorTopic
}

// UpdateMirrorState stores what a mirror's coordinator has observed. A field with its zero value changes
// nothing.
type UpdateMirrorState struct {
	Mirror  string
	Outage  *SourceOutage // the source was lost or regained
	Started bool          // the start position has been used
	Risks   *KnownRisks   // replace the stored ones
	// SourceAutoCreates is the source's auto.create.topics.enable.
	SourceAutoCreates *bool `json:",omitempty"`
}

// UpdateTopicStarts completes the starts of active mirror topics. The outcome has one item per topic.
type UpdateTopicStarts struct{ Topics []StartUpdate }

// StartUpdate is one topic of an UpdateTopicStarts command. A field with its zero value changes nothing.
type StartUpdate struct {
	Topic    string
	SourceID TopicID // the ID that the source has reported; ignored if one is already known
	// OffsetsCopied identifies the start since which group offsets have been copied. It is ignored if
	// the topic has been started again.
	OffsetsCopied int64
	// Check and Deletion replace the stored values, if the topic is the one that was created at the metadata offset
	// CreatedAt.
	Check     *LogStartCheck  `json:",omitempty"`
	Deletion  *SourceDeletion `json:",omitempty"`
	CreatedAt int64           `json:",omitempty"`
}

// BumpLeaderEpochs sets each partition's leader epoch to max(MinLeaderEpoch, current) + 1. The
// outcome has one item per bump.
type BumpLeaderEpochs struct{ Bumps []EpochBump }

// EpochBump is one partition of a BumpLeaderEpochs command.
type EpochBump struct {
	TopicID        TopicID
	Partition      int32
	MinLeaderEpoch int32
}

// AllocateProducerIDs reserves a block of producer IDs. The outcome has one item, with
// FirstProducerID and Count.
type AllocateProducerIDs struct{ Count int32 }

// RegisterNode adds a node to the cluster or updates its listeners.
type RegisterNode struct{ Node Node }

// UnregisterNode permanently removes a dead node, whose replicas are then reassigned. It fails for
// a live node.
type UnregisterNode struct{ ID NodeID }

// PlaceLeaders makes the controller repair and balance partition assignments. The controller:
//
//   - elects new leaders for partitions whose leader is dead;
//   - moves leaderships to preferred replicas or, if all nodes are live, away from overloaded
//     nodes (the field Back limits the number of these moves);
//   - reassigns the replicas of unregistered nodes;
//   - adds replicas to internal and mirror topics that have fewer than configured;
//   - spreads the replicas of internal topics over the racks.
//
// The outcome's only item counts the changes.
type PlaceLeaders struct {
	// Live lists the nodes that the controller considers alive.
	Live []NodeID
	// Behind lists, for each node, the partitions whose replica on that node is not ready to lead.
	Behind map[NodeID][]PartitionKey
	// Lagging lists live nodes that are catching up or not serving yet. They keep their
	// leaderships, but become leaders of other partitions only if no other replica can.
	Lagging []NodeID
	// Full lists live nodes whose disk has no room for records. They give up the leadership of each
	// partition that a majority of its replicas can continue without them.
	Full []NodeID
	// Unfit lists live nodes that cannot work, or that clients may not find yet. They lead a partition only if no other
	// replica can.
	Unfit []NodeID
	// Alone is the metadata offset up to which the cluster had a single node. Topics created before
	// that offset were limited to one replica, so the controller adds replicas to them now.
	Alone int64
	Back  int
	// Max limits the number of changes. The remaining ones need another command.
	Max int
}

// Node is a registered node. IPv6 hosts in its endpoints are written without brackets.
type Node struct {
	ID          NodeID
	Rack        string
	Incarnation TopicID
	Endpoints   []Endpoint
}

// Endpoint is an advertised address of a listener.
type Endpoint struct {
	Listener string
	Protocol string // PLAINTEXT, SSL, SASL_PLAINTEXT, SASL_SSL
	Host     string
	Port     int32
}

func (CreateTopics) command()        {}
func (DeleteTopics) command()        {}
func (CreatePartitions) command()    {}
func (AlterConfigs) command()        {}
func (CreateMirror) command()        {}
func (NoteInitialMirror) command()   {}
func (DeleteMirror) command()        {}
func (StartMirrorTopics) command()   {}
func (StopMirrorTopics) command()    {}
func (QuarantineTopics) command()    {}
func (PauseMirrorTopics) command()   {}
func (ResumeMirrorTopics) command()  {}
func (UpdateMirrorState) command()   {}
func (UpdateTopicStarts) command()   {}
func (BumpLeaderEpochs) command()    {}
func (AllocateProducerIDs) command() {}
func (RegisterNode) command()        {}
func (UnregisterNode) command()      {}
func (PlaceLeaders) command()        {}

// Outcome is the controller's response to a command. Err means that the entire command failed.
// Otherwise each item succeeds or fails independently.
type Outcome struct {
	Err    error
	Items  []Item
	Offset int64 // a node sees the change once it has applied the metadata log up to this offset
}

// Failure joins Err and the errors of all items. It is nil if the whole command succeeded.
func (o Outcome) Failure() error {
	errs := []error{o.Err}
	for _, i := range o.Items {
		errs = append(errs, i.Err)
	}
	return errors.Join(errs...)
}

// Item is the outcome for one topic, resource or partition.
type Item struct {
	Name            string
	TopicID         TopicID
	Partition       int32
	Err             error // nil on success; otherwise wraps one of this package's Err values
	Partitions      int32
	Replication     int16
	RemovedRecords  int64 // data records that starting the topic removes; -1 if unknown
	FirstProducerID int64
	Count           int32
	ACLs            []ACL // the ACLs deleted by one DeleteACLs filter

	Applied *AppliedMirror `json:",omitempty"` // the result of ApplyMirror
}
