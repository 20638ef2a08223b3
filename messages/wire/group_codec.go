package wire

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/groups"
)

// Key and value versions in __consumer_offsets. Key versions 0 and 1 denote a committed offset, and
// version 2 a classic group. Values are written in version 3, which Kafka has read since 2.3. The
// exception is an offset with an explicit expiry time, which only version 1 can store.
const (
	offsetKeyOld       = 0
	offsetKeyVersion   = 1
	groupKeyVersion    = 2
	offsetValueExpires = 1
	offsetValueVersion = 3
	groupValueVersion  = 3
	groupValueMax      = 4 // newest readable version of both value types
	// offsetMirroredTag is Kagami's tagged field for [groups.Offset.Mirrored]. Kafka's tools ignore it.
	offsetMirroredTag = 10000
)

// ErrUnknownGroupRecord means that a __consumer_offsets record has an unsupported type or version.
var ErrUnknownGroupRecord = errors.New("record of an unknown kind")

// EncodeGroupRecord returns the key and value of a __consumer_offsets record. The value is nil for
// a tombstone.
func EncodeGroupRecord(r groups.Record) (key, value []byte) {
	if r.Kind == groups.KindOffset {
		k := kmsg.OffsetCommitKey{Version: offsetKeyVersion, Group: r.Group, Topic: r.Topic, Partition: r.Partition}
		key = k.AppendTo(nil)
		if !r.Tombstone {
			value = encodeOffset(r.Offset)
		}
		return key, value
	}
	if r.Kind.IsShare() {
		return encodeShareGroupRecord(r)
	}
	if r.Kind != groups.KindGroup {
		key = encodeConsumerKey(r)
		if !r.Tombstone {
			value = encodeConsumerValue(r)
		}
		return key, value
	}
	k := kmsg.GroupMetadataKey{Version: groupKeyVersion, Group: r.Group}
	key = k.AppendTo(nil)
	if !r.Tombstone {
		value = encodeGroup(r.State)
	}
	return key, value
}

func encodeOffset(o *groups.Offset) []byte {
	v := kmsg.NewOffsetCommitValue()
	v.Version = offsetValueVersion
	v.Offset = o.Offset
	v.LeaderEpoch = o.LeaderEpoch
	v.Metadata = o.Metadata
	v.CommitTimestamp = o.CommitMillis
	v.ExpireTimestamp = o.ExpireMillis
	if o.ExpireMillis != -1 {
		v.Version = offsetValueExpires
	} else if o.Mirrored {
		v.Version = groupValueMax
		v.UnknownTags.Set(offsetMirroredTag, []byte{1})
	}
	return v.AppendTo(nil)
}

func encodeGroup(s *groups.State) []byte {
	v := kmsg.NewGroupMetadataValue()
	v.Version = groupValueVersion
	v.ProtocolType = s.ProtocolType
	v.Generation = s.Generation
	v.CurrentStateTimestamp = s.SinceMillis
	v.Protocol = nilIfEmpty(s.Protocol)
	v.Leader = nilIfEmpty(s.Leader)
	for _, m := range s.Members {
		vm := kmsg.NewGroupMetadataValueMember()
		vm.MemberID = m.Member
		vm.ClientID = m.ClientID
		vm.ClientHost = m.ClientHost
		vm.RebalanceTimeoutMillis = m.RebalanceMillis
		vm.SessionTimeoutMillis = m.SessionMillis
		vm.Subscription = m.Metadata
		vm.Assignment = m.Assignment
		vm.InstanceID = nilIfEmpty(m.Instance)
		v.Members = append(v.Members, vm)
	}
	return v.AppendTo(nil)
}

// DecodeGroupRecord decodes a record of __consumer_offsets.
func DecodeGroupRecord(key, value []byte) (groups.Record, error) {
	if len(key) < 2 {
		return groups.Record{}, fmt.Errorf("group record: key of %d bytes: %w", len(key), ErrUnknownGroupRecord)
	}
	out := groups.Record{Tombstone: value == nil}
	var err error
	switch version := int16(binary.BigEndian.Uint16(key)); version {
	case offsetKeyOld, offsetKeyVersion:
		k := kmsg.NewOffsetCommitKey()
		if err = k.ReadFrom(key); err != nil {
			return out, fmt.Errorf("read offset key: %w", err)
		}
		out.Kind = groups.KindOffset
		out.Group = k.Group
		out.Topic = k.Topic
		out.Partition = k.Partition
		if value != nil {
			out.Offset, err = decodeOffset(value)
		}
	case groupKeyVersion:
		k := kmsg.NewGroupMetadataKey()
		if err = k.ReadFrom(key); err != nil {
			return out, fmt.Errorf("read group key: %w", err)
		}
		out.Kind = groups.KindGroup
		out.Group = k.Group
		if value != nil {
			out.State, err = decodeGroup(value)
		}
	case shareMemberKeyVersion:
		return decodeShareMember(key, value)
	case shareKeyVersion, sharePartitionsKeyVersion:
		return decodeShareGroupRecord(version, key, value)
	default:
		return decodeConsumerRecord(version, key, value)
	}
	return out, err
}

func decodeOffset(value []byte) (*groups.Offset, error) {
	v := kmsg.NewOffsetCommitValue()
	if err := checkValueVersion(value); err != nil {
		return nil, err
	}
	if err := v.ReadFrom(value); err != nil {
		return nil, fmt.Errorf("read offset: %w", err)
	}
	o := &groups.Offset{
		Offset:       v.Offset,
		LeaderEpoch:  v.LeaderEpoch,
		Metadata:     v.Metadata,
		CommitMillis: v.CommitTimestamp,
		ExpireMillis: -1,
	}
	if v.Version == offsetValueExpires {
		o.ExpireMillis = v.ExpireTimestamp
	}
	if v.Version < offsetValueVersion {
		o.LeaderEpoch = -1
	}
	v.UnknownTags.Each(func(tag uint32, _ []byte) { o.Mirrored = o.Mirrored || tag == offsetMirroredTag })
	return o, nil
}

func decodeGroup(value []byte) (*groups.State, error) {
	v := kmsg.NewGroupMetadataValue()
	if err := checkValueVersion(value); err != nil {
		return nil, err
	}
	if err := v.ReadFrom(value); err != nil {
		return nil, fmt.Errorf("read group: %w", err)
	}
	s := &groups.State{
		ProtocolType: v.ProtocolType,
		Generation:   v.Generation,
		Protocol:     orEmpty(v.Protocol),
		Leader:       orEmpty(v.Leader),
		SinceMillis:  v.CurrentStateTimestamp,
	}
	if v.Version < 2 {
		s.SinceMillis = -1
	}
	for _, m := range v.Members {
		ms := groups.MemberState{
			Member: m.MemberID, Instance: orEmpty(m.InstanceID), ClientID: m.ClientID, ClientHost: m.ClientHost,
			RebalanceMillis: m.RebalanceTimeoutMillis, SessionMillis: m.SessionTimeoutMillis, Metadata: m.Subscription,
			Assignment: m.Assignment,
		}
		if v.Version < 1 {
			ms.RebalanceMillis = m.SessionTimeoutMillis
		}
		s.Members = append(s.Members, ms)
	}
	return s, nil
}

func checkValueVersion(value []byte) error {
	if len(value) < 2 {
		return fmt.Errorf("group record: value of %d bytes: %w", len(value), ErrUnknownGroupRecord)
	}
	if v := int16(binary.BigEndian.Uint16(value)); v < 0 || v > groupValueMax {
		return fmt.Errorf("group record: value version %d: %w", v, ErrUnknownGroupRecord)
	}
	return nil
}

func orEmpty(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}
