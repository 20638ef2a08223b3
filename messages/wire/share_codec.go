package wire

import (
	"encoding/binary"
	"fmt"

	"kagami/messages/groups"
)

// Key versions of share group records (KIP-932) in __consumer_offsets and __share_group_state.
// Each equals the apiKey of its schema.
const (
	shareMemberKeyVersion     = 10
	shareKeyVersion           = 11
	sharePartitionsKeyVersion = 15
	shareSnapshotKeyVersion   = 0
)

func encodeShareGroupRecord(r groups.Record) (key, value []byte) {
	if r.Kind == groups.KindShareMember {
		k := ShareGroupMemberMetadataKey{GroupID: r.Group, MemberID: r.Member}
		if r.Tombstone {
			return k.AppendTo(nil), nil
		}
		m := r.ShareMember
		v := NewShareGroupMemberMetadataValue()
		v.RackID = nilIfEmpty(m.Rack)
		v.ClientID = m.ClientID
		v.ClientHost = m.ClientHost
		v.SubscribedTopicNames = m.Topics
		return k.AppendTo(nil), v.AppendTo(nil)
	}
	if r.Kind == groups.KindShare {
		k := ShareGroupMetadataKey{GroupID: r.Group}
		if r.Tombstone {
			return k.AppendTo(nil), nil
		}
		v := NewShareGroupMetadataValue()
		v.Epoch = r.Share.Epoch
		v.MetadataHash = r.Share.Hash
		return k.AppendTo(nil), v.AppendTo(nil)
	}
	k := ShareGroupStatePartitionMetadataKey{GroupID: r.Group}
	if r.Tombstone {
		return k.AppendTo(nil), nil
	}
	v := NewShareGroupStatePartitionMetadataValue()
	for _, t := range r.SharePartitions.Topics {
		vt := NewShareGroupStatePartitionMetadataValueTopicPartitionsInfo()
		vt.TopicID = t.ID
		vt.TopicName = t.Name
		vt.Partitions = t.Partitions
		v.InitializedTopics = append(v.InitializedTopics, vt)
	}
	return k.AppendTo(nil), v.AppendTo(nil)
}

func decodeShareMember(key, value []byte) (groups.Record, error) {
	k := NewShareGroupMemberMetadataKey()
	v := NewShareGroupMemberMetadataValue()
	err := k.ReadFrom(key)
	out := groups.Record{Kind: groups.KindShareMember, Group: k.GroupID, Member: k.MemberID, Tombstone: value == nil}
	if err == nil && value != nil {
		err = v.ReadFrom(value)
		out.ShareMember = &groups.ShareMemberInfo{
			Rack:       orEmpty(v.RackID),
			ClientID:   v.ClientID,
			ClientHost: v.ClientHost,
			Topics:     v.SubscribedTopicNames,
		}
	}
	return out, shareError("member of a share group", err)
}

func decodeShareGroupRecord(version int16, key, value []byte) (groups.Record, error) {
	out := groups.Record{Tombstone: value == nil}
	if version == shareKeyVersion {
		k := NewShareGroupMetadataKey()
		v := NewShareGroupMetadataValue()
		err := k.ReadFrom(key)
		if err == nil && value != nil {
			err = v.ReadFrom(value)
			out.Share = &groups.ShareGroup{Epoch: v.Epoch, Hash: v.MetadataHash}
		}
		out.Kind = groups.KindShare
		out.Group = k.GroupID
		return out, shareError("share group", err)
	}
	k := NewShareGroupStatePartitionMetadataKey()
	v := NewShareGroupStatePartitionMetadataValue()
	err := k.ReadFrom(key)
	if err == nil && value != nil {
		err = v.ReadFrom(value)
		out.SharePartitions = &groups.SharePartitions{}
		for _, t := range v.InitializedTopics {
			out.SharePartitions.Topics = append(out.SharePartitions.Topics, groups.ShareTopic{
				ID:         t.TopicID,
				Name:       t.TopicName,
				Partitions: t.Partitions,
			})
		}
	}
	out.Kind = groups.KindSharePartitions
	out.Group = k.GroupID
	return out, shareError("partitions of a share group", err)
}

func shareError(what string, err error) error {
	if err != nil {
		return fmt.Errorf("read %s: %w", what, err)
	}
	return nil
}

// EncodeShareRecord returns the key and value of a __share_group_state record. The value is nil
// for a tombstone.
func EncodeShareRecord(r groups.ShareRecord) (key, value []byte) {
	k := ShareSnapshotKey{GroupID: r.Key.Group, TopicID: r.Key.Topic, Partition: r.Key.Partition}
	if r.State == nil {
		return k.AppendTo(nil), nil
	}
	v := NewShareSnapshotValue()
	v.SnapshotEpoch = r.State.SnapshotEpoch
	v.StateEpoch = r.State.StateEpoch
	v.LeaderEpoch = r.State.LeaderEpoch
	v.StartOffset = r.State.Start
	v.DeliveryCompleteCount = r.State.Complete
	v.CreateTimestamp = r.State.CreatedMillis
	v.WriteTimestamp = r.State.WrittenMillis
	for _, s := range r.State.Ranges {
		b := ShareSnapshotValueStateBatch{FirstOffset: s.First, LastOffset: s.Last, DeliveryCount: s.Deliveries}
		if s.Complete {
			b.DeliveryState = deliveryAcknowledged
		}
		v.StateBatches = append(v.StateBatches, b)
	}
	return k.AppendTo(nil), v.AppendTo(nil)
}

// Delivery states of a ShareSnapshot record.
const deliveryAvailable, deliveryAcknowledged = 0, 2

// DecodeShareRecord decodes a ShareSnapshot record.
func DecodeShareRecord(key, value []byte) (groups.ShareRecord, error) {
	if len(key) < 2 || binary.BigEndian.Uint16(key) != shareSnapshotKeyVersion {
		return groups.ShareRecord{}, fmt.Errorf("share state record: %w", ErrUnknownGroupRecord)
	}
	k := NewShareSnapshotKey()
	v := NewShareSnapshotValue()
	if err := k.ReadFrom(key); err != nil {
		return groups.ShareRecord{}, shareError("share state key", err)
	}
	out := groups.ShareRecord{Key: groups.ShareKey{Group: k.GroupID, Topic: k.TopicID, Partition: k.Partition}}
	if value == nil {
		return out, nil
	}
	if err := v.ReadFrom(value); err != nil {
		return out, shareError("share state", err)
	}
	out.State = &groups.ShareState{
		SnapshotEpoch: v.SnapshotEpoch, StateEpoch: v.StateEpoch, LeaderEpoch: v.LeaderEpoch, Start: v.StartOffset,
		Complete: v.DeliveryCompleteCount, CreatedMillis: v.CreateTimestamp, WrittenMillis: v.WriteTimestamp,
	}
	for _, b := range v.StateBatches {
		out.State.Ranges = append(out.State.Ranges, groups.ShareRange{
			First:      b.FirstOffset,
			Last:       b.LastOffset,
			Complete:   b.DeliveryState != deliveryAvailable,
			Deliveries: b.DeliveryCount,
		})
	}
	return out, nil
}
