package batch

import (
	"encoding/binary"
	"fmt"
)

// ControlType is the kind of a control record, from its key:
//
//	key: version int16 | type int16
type ControlType int16

// The control types that Kagami acts on. It ignores all others.
const (
	ControlAbort          ControlType = 0
	ControlCommit         ControlType = 1
	ControlMirrorPIDReset ControlType = 7
)

// String returns the name that Kafka's dump tool prints.
func (t ControlType) String() string {
	switch t {
	case ControlAbort:
		return "ABORT"
	case ControlCommit:
		return "COMMIT"
	case 2:
		return "LEADER_CHANGE"
	case 3:
		return "SNAPSHOT_HEADER"
	case 4:
		return "SNAPSHOT_FOOTER"
	case 5:
		return "KRAFT_VERSION"
	case 6:
		return "KRAFT_VOTERS"
	case ControlMirrorPIDReset:
		return "MIRROR_PID_RESET"
	default:
		return "UNKNOWN"
	}
}

// Control is a decoded control record.
type Control struct {
	Type             ControlType
	CoordinatorEpoch int32  // set for ABORT and COMMIT; otherwise -1
	Value            []byte // aliases the batch's memory
}

// AbortMarker builds the control batch that aborts the open transaction of a
// producer. producerEpoch must be at least the producer's current one.
func AbortMarker(producerID int64, producerEpoch int16, coordinatorEpoch int32, millis int64) []byte {
	return endMarker(ControlAbort, producerID, producerEpoch, coordinatorEpoch, millis)
}

// CommitMarker builds the control batch that commits a producer's open transaction.
func CommitMarker(producerID int64, producerEpoch int16, coordinatorEpoch int32, millis int64) []byte {
	return endMarker(ControlCommit, producerID, producerEpoch, coordinatorEpoch, millis)
}

// endMarker builds a transaction marker. Its value is an int16 version and the int32 coordinator
// epoch.
func endMarker(kind ControlType, producerID int64, producerEpoch int16, coordinatorEpoch int32, millis int64) []byte {
	props := Plain()
	props.Attributes = AttrControl | AttrTransactional
	props.ProducerID = producerID
	props.ProducerEpoch = producerEpoch
	value := binary.BigEndian.AppendUint32([]byte{0, 0}, uint32(coordinatorEpoch))
	return Append(nil, props, Record{Timestamp: millis, Key: controlKey(0, kind), Value: value})
}

// MirrorPIDReset builds KIP-1279's control batch that clears a partition's producer state at
// failover. leaderEpoch is the new leader epoch that the failover assigned. The record is:
//
//	key:   version int16 = 1 | type int16 = 7
//	value: version int16 = 0 | source cluster ID compact string | tagged fields
func MirrorPIDReset(leaderEpoch int32, millis int64, sourceClusterID string) []byte {
	props := Plain()
	props.LeaderEpoch = leaderEpoch
	return appendPIDReset(nil, props, millis, sourceClusterID)
}

func appendPIDReset(dst []byte, props Props, millis int64, sourceClusterID string) []byte {
	props.Attributes = AttrControl
	value := binary.AppendUvarint([]byte{0, 0}, uint64(len(sourceClusterID)+1))
	value = append(append(value, sourceClusterID...), 0)
	key := controlKey(pidResetKeyVersion, ControlMirrorPIDReset)
	return Append(dst, props, Record{Timestamp: millis, Key: key, Value: value})
}

// pidResetKeyVersion differs from the KIP's 0, so that librdkafka drops the marker when it parses a response. It would
// otherwise queue the marker, and a consumer that closes would commit past it, and so past the records that it has only
// prefetched. Logs have markers of both versions. Transaction markers must keep version 0, because librdkafka needs to
// see where an aborted transaction ends.
const pidResetKeyVersion = 1

func controlKey(version uint16, kind ControlType) []byte {
	return binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(nil, version), uint16(kind))
}

// ParseControl decodes the record of a control batch. It accepts unknown versions and types. The
// error wraps [ErrCorrupt] if b is not a control batch, is empty or is malformed.
func ParseControl(b []byte) (Control, error) {
	h, err := ParseHeader(b)
	if err != nil {
		return Control{}, err
	}
	if !h.IsControl() {
		return Control{}, fmt.Errorf("%w: batch at offset %d is not a control batch", ErrCorrupt, h.BaseOffset)
	}
	for r, err := range Records(b) {
		if err != nil {
			return Control{}, err
		}
		if len(r.Key) < 4 {
			return Control{}, fmt.Errorf("%w: control record at offset %d has a key of %d bytes",
				ErrCorrupt, r.Offset, len(r.Key))
		}
		c := Control{Type: ControlType(binary.BigEndian.Uint16(r.Key[2:])), CoordinatorEpoch: -1, Value: r.Value}
		if c.Type == ControlAbort || c.Type == ControlCommit {
			if len(r.Value) < 6 {
				return Control{}, fmt.Errorf("%w: marker at offset %d has a value of %d bytes",
					ErrCorrupt, r.Offset, len(r.Value))
			}
			c.CoordinatorEpoch = int32(binary.BigEndian.Uint32(r.Value[2:]))
		}
		return c, nil
	}
	return Control{}, fmt.Errorf("%w: control batch at offset %d has no record", ErrCorrupt, h.BaseOffset)
}
