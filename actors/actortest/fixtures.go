package actortest

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// MirrorImage returns cluster metadata with a single-partition __mirror_state, a mirror and its
// topic "t". Node 1 leads all partitions in the given leader epoch.
func MirrorImage(tb testing.TB, mirror string, desired messages.Desired, epoch int32, partitions int) *metadata.Image {
	tb.Helper()
	value := messages.FormatMirrorName(mirror, desired)
	servers := "source:9092"
	var recs []metadata.Record
	for _, topic := range []string{messages.MirrorStateTopic, "t"} {
		rec := wire.NewTopicRecord()
		rec.Name = topic
		rec.TopicID = messages.TopicID{byte(len(topic))}
		recs = append(recs, &rec)
		n := partitions
		if topic == messages.MirrorStateTopic {
			n = 1
		}
		for p := range n {
			recs = append(recs, metadata.PartitionRecord(rec.TopicID, int32(p), metadata.Partition{
				Leader: 1, LeaderEpoch: epoch, Replicas: []messages.NodeID{1}, ISR: []messages.NodeID{1},
			}))
		}
	}
	recs = append(recs, mirroringEnabled(),
		metadata.ConfigRecord(messages.ResourceClusterMirror, mirror, "bootstrap.servers", &servers))
	if desired != messages.DesiredNone {
		recs = append(recs, metadata.ConfigRecord(messages.ResourceTopic, "t", messages.MirrorNameConfig, &value))
	}
	d, err := metadata.EmptyImage().Apply(10, recs)
	require.NoError(tb, err)
	return d.New
}

func mirroringEnabled() metadata.Record {
	rec := wire.NewFeatureLevelRecord()
	rec.Name = metadata.MirrorVersionFeature
	rec.FeatureLevel = 1
	return &rec
}

// ReadACL returns an ACL that allows User:a to read a topic.
func ReadACL(name string) messages.ACL {
	return messages.ACL{
		Type:       messages.ACLTopic,
		Pattern:    messages.ACLLiteral,
		Name:       name,
		Principal:  "User:a",
		Host:       "*",
		Operation:  messages.ACLRead,
		Permission: messages.ACLAllow,
	}
}

// MirrorACL returns an ACL that allows User:a to alter a mirror.
func MirrorACL(name string) messages.ACL {
	a := ReadACL(name)
	a.Type = messages.ACLClusterMirror
	a.Operation = messages.ACLAlter
	return a
}

// Denied returns the ACL with the permission DENY.
func Denied(a messages.ACL) messages.ACL {
	a.Permission = messages.ACLDeny
	return a
}

// TP returns a topic partition.
func TP(topic string, partition int32) messages.TopicPartition {
	return messages.TopicPartition{Topic: topic, Partition: partition}
}
