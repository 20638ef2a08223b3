package wire

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/groups"
)

// Subscription is the JoinGroup metadata of a classic-protocol consumer.
type Subscription struct {
	Version int16
	Topics  []string
	Owned   []groups.Partitions
	Rack    string
}

// subscriptionMax is the newest version of subscriptions and assignments.
const subscriptionMax = 3

// SubscribedTopics returns the topics of an encoded subscription, or false if it is malformed. It
// ignores the later fields, which some clients encode incorrectly.
func SubscribedTopics(metadata []byte) ([]string, bool) {
	r := kbin.Reader{Src: metadata}
	r.Int16()
	n := r.ArrayLen()
	if n < 0 || int(n) > len(metadata) {
		return nil, false
	}
	topics := make([]string, 0, n)
	for range n {
		topics = append(topics, r.String())
	}
	return topics, r.Ok()
}

// DecodeSubscription decodes a subscription. It returns false if the topic list is malformed. If
// only the later fields are malformed, it returns just the topics, and true.
func DecodeSubscription(metadata []byte) (Subscription, bool) {
	topics, ok := SubscribedTopics(metadata)
	if !ok {
		return Subscription{}, false
	}
	v := kmsg.NewConsumerMemberMetadata()
	if err := v.ReadFrom(slices.Clone(metadata)); err != nil {
		return Subscription{Topics: topics}, true
	}
	out := Subscription{Version: v.Version, Topics: topics, Rack: orEmpty(v.Rack)}
	for _, o := range v.OwnedPartitions {
		out.Owned = append(out.Owned, groups.Partitions{Topic: o.Topic, Partitions: o.Partitions})
	}
	return out, true
}

// EncodeAssignment encodes a consumer's assignment. version is the version of the consumer's
// subscription, and is capped at subscriptionMax.
func EncodeAssignment(version int16, topics []groups.Partitions) []byte {
	v := kmsg.NewConsumerMemberAssignment()
	v.Version = max(0, min(version, subscriptionMax))
	for _, t := range topics {
		vt := kmsg.NewConsumerMemberAssignmentTopic()
		vt.Topic = t.Topic
		vt.Partitions = t.Partitions
		v.Topics = append(v.Topics, vt)
	}
	return v.AppendTo(nil)
}

// DecodeAssignment decodes a consumer's assignment, or returns false if it is malformed. Empty
// input is an empty assignment.
func DecodeAssignment(b []byte) ([]groups.Partitions, bool) {
	if len(b) == 0 {
		return nil, true
	}
	v := kmsg.NewConsumerMemberAssignment()
	if err := v.ReadFrom(slices.Clone(b)); err != nil {
		return nil, false
	}
	var out []groups.Partitions
	for _, t := range v.Topics {
		out = append(out, groups.Partitions{Topic: t.Topic, Partitions: t.Partitions})
	}
	return out, true
}
