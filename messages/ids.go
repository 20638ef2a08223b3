package messages

import (
	"cmp"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"strconv"
)

// TopicID is a topic's 128-bit id (KIP-516). The zero id means "none".
type TopicID [16]byte

// MetadataTopicID is Kafka's reserved id of __cluster_metadata. No other topic may have it.
var MetadataTopicID = TopicID{15: 1}

// IsZero reports whether id is the zero id, which names no topic.
func (id TopicID) IsZero() bool { return id == TopicID{} }

// String returns unpadded URL-safe base64, as Kafka's tools print it.
func (id TopicID) String() string { return base64.RawURLEncoding.EncodeToString(id[:]) }

// MarshalText encodes the ID in the base64 form of [TopicID.String].
func (id TopicID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// UnmarshalText decodes the base64 form of [TopicID.String].
func (id *TopicID) UnmarshalText(text []byte) error {
	parsed, err := ParseTopicID(string(text))
	if err == nil {
		*id = parsed
	}
	return err
}

// ParseTopicID parses a topic ID in unpadded URL-safe base64.
func ParseTopicID(s string) (TopicID, error) {
	var id TopicID
	b, err := base64.RawURLEncoding.DecodeString(s)
	if err != nil || len(b) != len(id) {
		return id, fmt.Errorf("parse topic id %q: want 22 characters of URL base64", s)
	}
	copy(id[:], b)
	return id, nil
}

// IsSameTopic reports whether a source topic with the ID reported can be the original of the local topic.
// stored is the ID that the original is known to have, or nil if that is the local one. Without IDs to
// compare it returns true, and only a comparison of the logs can tell.
func IsSameTopic(reported, local TopicID, stored *TopicID) bool {
	fitsStored := stored != nil && (*stored == reported || stored.IsZero())
	return reported.IsZero() || reported == local || fitsStored
}

// NewTopicID returns a random id: never the zero id, never one of Kafka's
// reserved ids (0 and 1), and never one whose text starts with "-", which
// command line tools would take for an option.
func NewTopicID() TopicID {
	for {
		var id TopicID
		if _, err := rand.Read(id[:]); err != nil {
			continue // crypto/rand never returns an error on supported systems
		}
		id[6] = id[6]&0x0f | 0x40
		id[8] = id[8]&0x3f | 0x80
		if id.String()[0] != '-' {
			return id
		}
	}
}

// NodeID is the id of a node of this cluster (Kafka's broker id). Range 0 to
// 2147483647; -1 means none.
type NodeID int32

// NoNode means that there is no node, for example as the leader of an offline partition.
const NoNode NodeID = -1

// TopicPartition identifies a partition by topic name.
type TopicPartition struct {
	Topic     string
	Partition int32
}

// String returns "topic-partition", which is also the name of the log directory.
func (tp TopicPartition) String() string {
	return tp.Topic + "-" + strconv.Itoa(int(tp.Partition))
}

// Compare orders partitions by topic name and then by partition number.
func (tp TopicPartition) Compare(o TopicPartition) int {
	return cmp.Or(cmp.Compare(tp.Topic, o.Topic), cmp.Compare(tp.Partition, o.Partition))
}

// PartitionKey identifies one incarnation of a partition. The topic ID alone is not enough,
// because a deleted mirror topic is recreated with the same ID as on the source.
type PartitionKey struct {
	TopicID   TopicID
	CreatedAt int64 // offset of the TopicRecord in the metadata log
	Partition int32
}

// String returns "<topic ID>/<partition>@<creation offset>".
func (k PartitionKey) String() string {
	return fmt.Sprintf("%s/%d@%d", k.TopicID, k.Partition, k.CreatedAt)
}

// Names of the internal topics. Clients may read them and never write them.
const (
	ClusterMetadataTopic  = "__cluster_metadata"
	MirrorStateTopic      = "__mirror_state"
	ConsumerOffsetsTopic  = "__consumer_offsets"
	TransactionStateTopic = "__transaction_state"
	ShareGroupStateTopic  = "__share_group_state"
)

// IsInternalTopic reports whether name is one of this cluster's own topics.
func IsInternalTopic(name string) bool {
	switch name {
	case ClusterMetadataTopic, MirrorStateTopic, ConsumerOffsetsTopic, TransactionStateTopic, ShareGroupStateTopic:
		return true
	}
	return false
}

// Offsets and epochs that mean "not known".
const (
	NoOffset int64 = -1
	NoEpoch  int32 = -1
)
