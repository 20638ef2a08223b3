package metadata

import (
	"cmp"
	"maps"
	"slices"

	"kagami/internal/config"
	"kagami/messages"
)

// Image is the cluster's metadata at one offset of the metadata log. It is immutable and safe for
// concurrent use. Callers must not modify the slices, maps and structs that its methods return.
type Image struct {
	offset          int64
	clusterID       string
	controller      messages.NodeID
	controllerEpoch int32
	features        map[string]int16
	nextProducerID  int64

	nodes        []messages.Node   // sorted by ID
	unregistered []messages.NodeID // IDs of the nodes that were removed from the cluster, in ascending order
	topics       map[string]*Topic
	byID         map[messages.TopicID]*Topic
	sorted       []*Topic // all topics, sorted by name
	mirrors      []*Mirror
	targets      map[targetKey]*Target
	// initialMirrors has the sorted names of the mirrors that nodes were started with, including deleted ones.
	initialMirrors []string
	quarantined    []QuarantinedTopic // in order of the topics' creation
	events         []StoredEvent      // in order of their IDs

	// brokers holds the dynamic broker configs by decimal node ID. The key "" holds the
	// cluster-wide defaults.
	brokers map[string]map[string]string
	groups  map[string]map[string]string // group configs by group ID
	metrics map[string]map[string]string // client metrics subscriptions by name
	quotas  []Quota                      // sorted by entity
	acls    []StoredACL                  // sorted by ACL.Compare
	scram   map[ScramUser]messages.ScramCredential
	owners  map[messages.Setting]Ownership // of the settings that mirrors have copied
}

// Topic holds the metadata of one topic.
type Topic struct {
	Name       string
	ID         messages.TopicID
	CreatedAt  int64             // offset of its TopicRecord in the metadata log
	Partitions []Partition       // indexed by partition number
	Configs    map[string]string // topic-level overrides, including mirror.name

	// Mirror is the mirror that the topic belongs to, and Desired says whether the operator wants the
	// topic active, paused or stopped. Both are parsed from the mirror.name config. They are "" and
	// DesiredNone for a topic that is not mirrored.
	Mirror  string
	Desired messages.Desired

	Start TopicStart
	Sync  ConfigSync
	Stop  messages.TopicStop // zero unless the topic is stopped
	// Returning names the mirror whose return includes the topic and has not ended. It is derived from that return.
	Returning string
	// Fed is set while the mirror's target follows the topic. It is derived from that target.
	Fed  bool
	Move messages.TopicMove // zero unless the topic is stopped
}

// IsCopyOf reports whether the source topic with the given ID can be the original of t. See
// [messages.IsSameTopic].
func (t *Topic) IsCopyOf(source messages.TopicID) bool {
	return messages.IsSameTopic(source, t.ID, t.Start.SourceID)
}

// IsMirrored reports whether t belongs to a mirror and no stop has been requested. t may be nil.
func (t *Topic) IsMirrored() bool {
	return t != nil && t.Mirror != "" && t.Desired != messages.DesiredStopped
}

// SourceID returns the ID that t's original is known to have on the source. It is zero if the source has
// not reported one yet.
func (t *Topic) SourceID() messages.TopicID {
	if t.Start.SourceID != nil {
		return *t.Start.SourceID
	}
	return t.ID
}

// StartOffsets returns what a start position has left out of this topic or of its copy. t may be nil.
func (t *Topic) StartOffsets() messages.StartOffsets {
	if t == nil {
		return nil
	}
	return t.Start.Offsets
}

// Partition holds the leader and replicas of a partition.
type Partition struct {
	Leader         messages.NodeID // NoNode if there is none
	LeaderEpoch    int32
	PartitionEpoch int32
	Replicas       []messages.NodeID // preferred leader first
	ISR            []messages.NodeID

	// Target lists the replicas that the reassignment in progress will end with. It is nil if there
	// is no reassignment.
	Target []messages.NodeID
	// Adding lists the replicas that the current reassignment added. Cancelling the reassignment
	// removes them.
	Adding []messages.NodeID
	// Former lists removed replicas that may have committed records that the current replicas still
	// lack. Until the controller takes a node off this list, the node keeps its log up to date and
	// lets other replicas copy from it.
	Former []messages.NodeID
	// Joined lists the nodes that were ever given a replica after the partition's creation, with or without a
	// reassignment. They have ignored its earlier operations, so their replicas must not start empty.
	Joined []messages.NodeID
	// Manual is true once an operator has assigned or reassigned the partition's replicas. The controller then
	// changes them only to replace unregistered nodes.
	Manual bool
}

// Holders returns the nodes that keep a log of the partition: its current and former replicas.
func (p Partition) Holders() []messages.NodeID {
	return slices.Concat(p.Replicas, messages.NodesExcept(p.Former, p.Replicas))
}

// Established returns the replicas without those that a reassignment is still adding.
func (p Partition) Established() []messages.NodeID { return messages.NodesExcept(p.Replicas, p.Adding) }

// Intended returns the replicas that the partition has once any reassignment has completed.
func (p Partition) Intended() []messages.NodeID {
	if p.Target != nil {
		return p.Target
	}
	return p.Replicas
}

// Moving reports whether a reassignment is in progress or a removed replica still has to keep its
// log (see Former).
func (p Partition) Moving() bool { return p.Target != nil || p.Former != nil }

// Mirror is a cluster mirror. Its configs include secrets and must not be logged.
type Mirror struct {
	Name    string
	Configs map[string]string
	State   MirrorState
	History []messages.PatternRequest // see [Mirror.Patterns]
	// TargetSettings says how the standing target is reached, and ReturnSettings how the latest return reaches or
	// reached its cluster. Every value is a secret; see [OpenSettings].
	TargetSettings, ReturnSettings map[string]string
}

// Key returns the partition's key, which changes if the topic is recreated.
func (t *Topic) Key(partition int32) messages.PartitionKey {
	return messages.PartitionKey{TopicID: t.ID, CreatedAt: t.CreatedAt, Partition: partition}
}

// Partition returns partition n of t; ok is false if t doesn't have it.
func (t *Topic) Partition(n int32) (p Partition, ok bool) {
	if n < 0 || int(n) >= len(t.Partitions) {
		return Partition{
			Leader:         messages.NoNode,
			LeaderEpoch:    messages.NoEpoch,
			PartitionEpoch: messages.NoEpoch,
		}, false
	}
	return t.Partitions[n], true
}

// EmptyImage returns the image of an empty log: offset -1, no cluster id.
func EmptyImage() *Image {
	return &Image{offset: messages.NoOffset, controller: messages.NoNode}
}

// Offset returns the offset of the last applied record, or -1 if there is none.
func (i *Image) Offset() int64 { return i.offset }

// ClusterID returns the cluster's ID, or "" if the metadata log is still empty.
func (i *Image) ClusterID() string { return i.clusterID }

// Controller returns the current controller, or NoNode if there has never been one.
func (i *Image) Controller() messages.NodeID { return i.controller }

// ControllerEpoch returns the current controller's epoch, or 0 if there has never been one.
func (i *Image) ControllerEpoch() int32 { return i.controllerEpoch }

// MirrorVersion returns the level of the mirror.version feature. Level 0 disables all mirror
// requests.
func (i *Image) MirrorVersion() int16 { return i.features[MirrorVersionFeature] }

// MirrorVersionFeature is the feature that turns mirroring on.
const MirrorVersionFeature = messages.MirrorVersionFeature

// FeatureLevel returns the level of f, or its default if none was set.
func (i *Image) FeatureLevel(f messages.Feature) int16 {
	if level, ok := i.features[f.Name]; ok {
		return level
	}
	return f.Default
}

// NextProducerID returns the first unallocated producer ID.
func (i *Image) NextProducerID() int64 { return i.nextProducerID }

// HasIssuedProducerID reports whether id is among the last 2^32 producer IDs that this cluster has allocated, or would
// be if it had allocated that many. Another cluster's range is that close with a probability of one in a million.
func (i *Image) HasIssuedProducerID(id int64) bool {
	return id < i.nextProducerID && id >= max(messages.KagamiProducerIDMin, i.nextProducerID-1<<32)
}

// Topic returns the topic of that name, or nil if there is none.
func (i *Image) Topic(name string) *Topic { return i.topics[name] }

// TopicByID returns the topic of that id, or nil if there is none.
func (i *Image) TopicByID(id messages.TopicID) *Topic { return i.byID[id] }

// Topics returns all topics, sorted by name.
func (i *Image) Topics() []*Topic { return i.sorted }

// TopicsOfMirror returns a mirror's active, paused and stopped topics, sorted by name.
func (i *Image) TopicsOfMirror(mirror string) []*Topic {
	if mirror == "" {
		return nil
	}
	var out []*Topic
	for _, t := range i.sorted {
		if t.Mirror == mirror {
			out = append(out, t)
		}
	}
	return out
}

// HasFailedOver reports whether a mirror has topics, and all of them are stopped.
func (i *Image) HasFailedOver(mirror string) bool {
	topics := i.TopicsOfMirror(mirror)
	return len(topics) > 0 && !slices.ContainsFunc(topics, func(t *Topic) bool {
		return t.Desired != messages.DesiredStopped
	})
}

// WithTopics returns an image with the same offset in which the given topics replace their other
// versions. Each must exist in i under the same name and ID.
func (i *Image) WithTopics(topics []*Topic) *Image {
	if len(topics) == 0 {
		return i
	}
	out := *i
	out.topics = maps.Clone(i.topics)
	out.byID = maps.Clone(i.byID)
	out.sorted = slices.Clone(i.sorted)
	for _, t := range topics {
		out.topics[t.Name] = t
		out.byID[t.ID] = t
	}
	for n, t := range out.sorted {
		out.sorted[n] = out.topics[t.Name]
	}
	return &out
}

// WithMirrorConfigs returns an image with the same offset in which a mirror exists and has the given configs.
func (i *Image) WithMirrorConfigs(name string, configs map[string]string) *Image {
	out := *i
	out.mirrors = slices.Clone(i.mirrors)
	n, exists := slices.BinarySearchFunc(i.mirrors, name, compareMirror)
	if !exists {
		out.mirrors = slices.Insert(out.mirrors, n, &Mirror{Name: name})
	}
	changed := *out.mirrors[n]
	changed.Configs = configs
	out.mirrors[n] = &changed
	return &out
}

// Mirror returns the mirror of that name, or nil if there is none.
func (i *Image) Mirror(name string) *Mirror {
	n, ok := slices.BinarySearchFunc(i.mirrors, name, compareMirror)
	if !ok {
		return nil
	}
	return i.mirrors[n]
}

// Mirrors returns all mirrors, sorted by name.
func (i *Image) Mirrors() []*Mirror { return i.mirrors }

// Node returns the registered node with that id, or nil if there is none.
func (i *Image) Node(id messages.NodeID) *messages.Node {
	n, ok := slices.BinarySearchFunc(i.nodes, id, compareNode)
	if !ok {
		return nil
	}
	return &i.nodes[n]
}

// UnregisteredNodes returns the nodes that were removed from the cluster and have not registered
// again.
func (i *Image) UnregisteredNodes() []messages.NodeID { return i.unregistered }

// Nodes returns the registered nodes, sorted by ID.
func (i *Image) Nodes() []messages.Node { return i.nodes }

// Racks returns the rack of every registered node, which is "" for a node without one.
func (i *Image) Racks() map[messages.NodeID]string {
	out := make(map[messages.NodeID]string, len(i.nodes))
	for _, n := range i.nodes {
		out[n.ID] = n.Rack
	}
	return out
}

// Cordoned reports whether a node must not receive new replicas (KIP-1066).
func (i *Image) Cordoned(node messages.NodeID) bool {
	return i.BrokerOwnConfig(node)[config.CordonedLogDirs] != ""
}

// BrokerConfig returns a new map with the cluster-wide dynamic configs, overridden by those of the
// node.
func (i *Image) BrokerConfig(node messages.NodeID) map[string]string {
	out := maps.Clone(i.brokers[""])
	if out == nil {
		out = make(map[string]string)
	}
	maps.Copy(out, i.brokers[brokerName(node)])
	return out
}

// BrokerOwnConfig returns the dynamic configs set on one node, or nil.
func (i *Image) BrokerOwnConfig(node messages.NodeID) map[string]string {
	return i.brokers[brokerName(node)]
}

// GroupConfigs returns the configs set on groups, by group ID.
func (i *Image) GroupConfigs() map[string]map[string]string { return i.groups }

// BrokerDefaultConfig returns the cluster-wide dynamic broker configs, or nil.
func (i *Image) BrokerDefaultConfig() map[string]string { return i.brokers[""] }

// Delta describes the difference between two consecutive images.
type Delta struct {
	Old, New *Image

	// Topics and Mirrors hold the names that were created, changed or deleted. A
	// topic that was deleted and created again in one change appears once; compare
	// the ids and CreatedAt of Old and New.
	Topics  map[string]struct{}
	Mirrors map[string]struct{}
	// Brokers is true if a node registration or a dynamic broker config changed.
	Brokers bool
	// These are true if a group config, a quota or a client metrics subscription changed.
	Groups, Quotas, ClientMetrics bool
	// ACLs is true if an ACL changed.
	ACLs bool
	// Targets is true if anything that is stored about a target changed.
	Targets bool
	// Secrets is true if a secret, such as a password, was set or removed. Rekeyed is true if a
	// secret is now encrypted with a different key. The store then deletes the files that contain the
	// secret's older copies.
	Secrets, Rekeyed bool
}

func compareTopic(t *Topic, name string) int { return cmp.Compare(t.Name, name) }

func compareMirror(m *Mirror, name string) int { return cmp.Compare(m.Name, name) }

func compareNode(n messages.Node, id messages.NodeID) int { return cmp.Compare(n.ID, id) }
