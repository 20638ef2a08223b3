package wire

import (
	"encoding/binary"
	"fmt"

	"kagami/messages/groups"
)

// Key versions of the consumer protocol's records (KIP-848) in __consumer_offsets. Each equals the
// apiKey of its schema.
const (
	consumerKeyVersion           = 3
	consumerPartitionsKeyVersion = 4
	consumerMemberKeyVersion     = 5
	targetEpochKeyVersion        = 6
	targetKeyVersion             = 7
	currentKeyVersion            = 8
	regexKeyVersion              = 16
)

func encodeConsumerKey(r groups.Record) []byte {
	switch r.Kind {
	case groups.KindConsumer:
		k := ConsumerGroupMetadataKey{GroupID: r.Group}
		return k.AppendTo(nil)
	case groups.KindConsumerPartitions:
		k := ConsumerGroupPartitionMetadataKey{GroupID: r.Group}
		return k.AppendTo(nil)
	case groups.KindConsumerMember:
		k := ConsumerGroupMemberMetadataKey{GroupID: r.Group, MemberID: r.Member}
		return k.AppendTo(nil)
	case groups.KindTargetEpoch:
		k := ConsumerGroupTargetAssignmentMetadataKey{GroupID: r.Group}
		return k.AppendTo(nil)
	case groups.KindTarget:
		k := ConsumerGroupTargetAssignmentMemberKey{GroupID: r.Group, MemberID: r.Member}
		return k.AppendTo(nil)
	case groups.KindCurrent:
		k := ConsumerGroupCurrentMemberAssignmentKey{GroupID: r.Group, MemberID: r.Member}
		return k.AppendTo(nil)
	case groups.KindRegex:
		k := ConsumerGroupRegularExpressionKey{GroupID: r.Group, RegularExpression: r.Pattern}
		return k.AppendTo(nil)
	case groups.KindOffset, groups.KindGroup, groups.KindShare, groups.KindSharePartitions, groups.KindShareMember:
	}
	return nil
}

func encodeConsumerValue(r groups.Record) []byte {
	switch {
	case r.Consumer != nil:
		v := NewConsumerGroupMetadataValue()
		v.Epoch = r.Consumer.Epoch
		v.MetadataHash = r.Consumer.Hash
		return v.AppendTo(nil)
	case r.ConsumerMember != nil:
		return encodeConsumerMember(r.ConsumerMember)
	case r.TargetEpoch != nil:
		v := NewConsumerGroupTargetAssignmentMetadataValue()
		v.AssignmentEpoch = r.TargetEpoch.Epoch
		v.AssignmentTimestamp = r.TargetEpoch.Millis
		return v.AppendTo(nil)
	case r.Target != nil:
		v := NewConsumerGroupTargetAssignmentMemberValue()
		for _, t := range r.Target.Partitions {
			vt := NewConsumerGroupTargetAssignmentMemberValueTopicPartition()
			vt.TopicID = t.Topic
			vt.Partitions = t.Partitions
			v.TopicPartitions = append(v.TopicPartitions, vt)
		}
		return v.AppendTo(nil)
	case r.Current != nil:
		v := NewConsumerGroupCurrentMemberAssignmentValue()
		v.MemberEpoch = r.Current.Epoch
		v.PreviousMemberEpoch = r.Current.Previous
		v.State = int8(r.Current.State)
		v.AssignedPartitions = encodeCurrentAssignment(r.Current.Assigned)
		v.PartitionsPendingRevocation = encodeCurrentAssignment(r.Current.Revoking)
		return v.AppendTo(nil)
	case r.Regex != nil:
		v := NewConsumerGroupRegularExpressionValue()
		v.Topics = r.Regex.Topics
		v.MetadataVersion = r.Regex.Version
		v.Timestamp = r.Regex.Millis
		return v.AppendTo(nil)
	default:
		return nil
	}
}

func encodeConsumerMember(m *groups.ConsumerMember) []byte {
	v := NewConsumerGroupMemberMetadataValue()
	v.InstanceID = nilIfEmpty(m.Instance)
	v.RackID = nilIfEmpty(m.Rack)
	v.ClientID = m.ClientID
	v.ClientHost = m.ClientHost
	v.SubscribedTopicNames = m.Topics
	v.SubscribedTopicRegex = nilIfEmpty(m.Regex)
	v.RebalanceTimeoutMs = m.RebalanceMillis
	v.ServerAssignor = nilIfEmpty(m.Assignor)
	if m.Classic != nil {
		c := NewConsumerGroupMemberMetadataValueClassicMemberMetadata()
		c.SessionTimeoutMs = m.Classic.SessionMillis
		for _, p := range m.Classic.Protocols {
			cp := NewConsumerGroupMemberMetadataValueClassicProtocol()
			cp.Name = p.Name
			cp.Metadata = p.Metadata
			c.SupportedProtocols = append(c.SupportedProtocols, cp)
		}
		v.ClassicMemberMetadata = &c
	}
	return v.AppendTo(nil)
}

func encodeCurrentAssignment(
	partitions []groups.TopicPartitions,
) []ConsumerGroupCurrentMemberAssignmentValueTopicPartitions {
	var out []ConsumerGroupCurrentMemberAssignmentValueTopicPartitions
	for _, t := range partitions {
		vt := NewConsumerGroupCurrentMemberAssignmentValueTopicPartitions()
		vt.TopicID = t.Topic
		vt.Partitions = t.Partitions
		vt.AssignmentEpochs = t.Epochs
		out = append(out, vt)
	}
	return out
}

// decodeConsumerRecord reads a record of the consumer protocol. It fails with [ErrUnknownGroupRecord] if the key
// is of another kind.
func decodeConsumerRecord(version int16, key, value []byte) (out groups.Record, err error) {
	out.Tombstone = value == nil
	switch version {
	case consumerKeyVersion:
		k := NewConsumerGroupMetadataKey()
		err = k.ReadFrom(key)
		out.Kind = groups.KindConsumer
		out.Group = k.GroupID
	case consumerPartitionsKeyVersion:
		k := NewConsumerGroupPartitionMetadataKey()
		err = k.ReadFrom(key)
		out.Kind = groups.KindConsumerPartitions
		out.Group = k.GroupID
	case consumerMemberKeyVersion:
		k := NewConsumerGroupMemberMetadataKey()
		err = k.ReadFrom(key)
		out.Kind = groups.KindConsumerMember
		out.Group = k.GroupID
		out.Member = k.MemberID
	case targetEpochKeyVersion:
		k := NewConsumerGroupTargetAssignmentMetadataKey()
		err = k.ReadFrom(key)
		out.Kind = groups.KindTargetEpoch
		out.Group = k.GroupID
	case targetKeyVersion:
		k := NewConsumerGroupTargetAssignmentMemberKey()
		err = k.ReadFrom(key)
		out.Kind = groups.KindTarget
		out.Group = k.GroupID
		out.Member = k.MemberID
	case currentKeyVersion:
		k := NewConsumerGroupCurrentMemberAssignmentKey()
		err = k.ReadFrom(key)
		out.Kind = groups.KindCurrent
		out.Group = k.GroupID
		out.Member = k.MemberID
	case regexKeyVersion:
		k := NewConsumerGroupRegularExpressionKey()
		err = k.ReadFrom(key)
		out.Kind = groups.KindRegex
		out.Group = k.GroupID
		out.Pattern = k.RegularExpression
	default:
		return out, fmt.Errorf("group record: key version %d: %w", version, ErrUnknownGroupRecord)
	}
	if err == nil && value != nil {
		err = decodeConsumerValue(&out, value)
	}
	return out, err
}

func decodeConsumerValue(out *groups.Record, value []byte) error {
	if len(value) < 2 || binary.BigEndian.Uint16(value) > 0 {
		return fmt.Errorf("%s record: value of %d bytes or of a newer version: %w",
			out.Kind, len(value), ErrUnknownGroupRecord)
	}
	var err error
	switch out.Kind {
	case groups.KindConsumer:
		v := NewConsumerGroupMetadataValue()
		err = v.ReadFrom(value)
		out.Consumer = &groups.ConsumerGroup{Epoch: v.Epoch, Hash: v.MetadataHash}
	case groups.KindConsumerMember:
		v := NewConsumerGroupMemberMetadataValue()
		err = v.ReadFrom(value)
		out.ConsumerMember = decodeConsumerMember(&v)
	case groups.KindTargetEpoch:
		v := NewConsumerGroupTargetAssignmentMetadataValue()
		err = v.ReadFrom(value)
		out.TargetEpoch = &groups.TargetEpoch{Epoch: v.AssignmentEpoch, Millis: v.AssignmentTimestamp}
	case groups.KindTarget:
		v := NewConsumerGroupTargetAssignmentMemberValue()
		err = v.ReadFrom(value)
		out.Target = &groups.Target{}
		for _, t := range v.TopicPartitions {
			out.Target.Partitions = append(out.Target.Partitions, groups.TopicPartitions{
				Topic:      t.TopicID,
				Partitions: t.Partitions,
			})
		}
	case groups.KindCurrent:
		v := NewConsumerGroupCurrentMemberAssignmentValue()
		err = v.ReadFrom(value)
		out.Current = &groups.Current{
			Epoch: v.MemberEpoch, Previous: v.PreviousMemberEpoch, State: groups.MemberStage(v.State),
			Assigned: decodeCurrentAssignment(v.AssignedPartitions),
			Revoking: decodeCurrentAssignment(v.PartitionsPendingRevocation),
		}
	case groups.KindRegex:
		v := NewConsumerGroupRegularExpressionValue()
		err = v.ReadFrom(value)
		out.Regex = &groups.Regex{Topics: v.Topics, Version: v.MetadataVersion, Millis: v.Timestamp}
	case groups.KindConsumerPartitions, groups.KindOffset, groups.KindGroup, groups.KindShare,
		groups.KindSharePartitions, groups.KindShareMember:
	}
	return err
}

func decodeConsumerMember(v *ConsumerGroupMemberMetadataValue) *groups.ConsumerMember {
	m := &groups.ConsumerMember{
		Instance: orEmpty(v.InstanceID), Rack: orEmpty(v.RackID), ClientID: v.ClientID, ClientHost: v.ClientHost,
		Topics: v.SubscribedTopicNames,
		Regex:  orEmpty(v.SubscribedTopicRegex), RebalanceMillis: v.RebalanceTimeoutMs,
		Assignor: orEmpty(v.ServerAssignor),
	}
	if c := v.ClassicMemberMetadata; c != nil {
		m.Classic = &groups.ClassicMember{SessionMillis: c.SessionTimeoutMs}
		for _, p := range c.SupportedProtocols {
			m.Classic.Protocols = append(m.Classic.Protocols, groups.Protocol{Name: p.Name, Metadata: p.Metadata})
		}
	}
	return m
}

func decodeCurrentAssignment(
	partitions []ConsumerGroupCurrentMemberAssignmentValueTopicPartitions,
) []groups.TopicPartitions {
	var out []groups.TopicPartitions
	for _, t := range partitions {
		p := groups.TopicPartitions{Topic: t.TopicID, Partitions: t.Partitions}
		if len(t.AssignmentEpochs) == len(t.Partitions) {
			p.Epochs = t.AssignmentEpochs
		}
		out = append(out, p)
	}
	return out
}

func nilIfEmpty(s string) *string {
	if s == "" {
		return nil
	}
	return &s
}
