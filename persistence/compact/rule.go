package compact

import (
	"encoding/binary"
	"slices"

	"kagami/messages/batch"
)

// Rule defines which records supersede each other.
type Rule struct {
	// Identity returns a record's compaction key as id (nil if it has none) and, optionally, the
	// key of a group that it belongs to as parent. The record is superseded by a later one whose id
	// equals this record's id or parent. MirrorState uses this so that one tombstone deletes all
	// partition states of a mirror.
	Identity func(r batch.Record) (id, parent []byte)
	// KeepUnidentified retains records for which Identity returns no key. Otherwise they are
	// dropped, as in Kafka.
	KeepUnidentified bool
	// SupersededMillis is the minimum age at which a superseded record or an expired tombstone is
	// removed. 0 means at once, and -1 never.
	SupersededMillis int64
	// Transient, if set, selects the records to which SupersededMillis does not apply.
	Transient func(r batch.Record) bool
	// Lasting, if set, selects the records that hold until they are superseded. Each supersedes others only once it is
	// SupersededMillis old, so that the log has the value for every moment of that period.
	Lasting func(r batch.Record) bool
	// Expiring, if set, selects the records that count as superseded from the start.
	Expiring func(r batch.Record) bool
	// FromStart builds the offset map from the log start in every pass, rather than from the first
	// dirty offset. That finds the superseded records that earlier passes kept because of
	// SupersededMillis.
	FromStart bool
}

// ByKey returns Kafka's standard rule, which identifies a record by its key.
func ByKey() Rule {
	return Rule{Identity: func(r batch.Record) (id, parent []byte) { return r.Key, nil }}
}

// The key types of __mirror_state.
const (
	mirrorLastEpochs      = 1
	mirrorPartitionState  = 2
	mirrorConsistentPoint = 100
	mirrorRestorePoint    = 101
	mirrorAuditEvent      = 102
)

// MirrorState returns the compaction rule for __mirror_state. In KIP-1279, the key of a partition
// state record is only the mirror name. So that different partitions do not supersede each other,
// the rule extends the key with the topic and partition from the value. A tombstone deletes all
// states of its mirror. Superseded records and audit events are kept for auditMillis, or forever
// if it is -1.
func MirrorState(auditMillis int64) Rule {
	return Rule{
		Identity: mirrorIdentity, KeepUnidentified: true, SupersededMillis: auditMillis, FromStart: true,
		Transient: isRoutinePoint, Lasting: hasType(mirrorLastEpochs, mirrorPartitionState),
		Expiring: hasType(mirrorAuditEvent),
	}
}

func hasType(types ...uint16) func(batch.Record) bool {
	return func(r batch.Record) bool {
		return len(r.Key) >= 2 && slices.Contains(types, binary.BigEndian.Uint16(r.Key))
	}
}

// isRoutinePoint reports whether r is a restore point, or only advances a consistent point. Only a consistent point
// with a cause, which is a header, belongs to the audit trail.
func isRoutinePoint(r batch.Record) bool {
	if len(r.Key) < 2 || r.Value == nil {
		return false
	}
	kind := binary.BigEndian.Uint16(r.Key)
	return kind == mirrorRestorePoint || (kind == mirrorConsistentPoint && len(r.Headers) == 0)
}

func mirrorIdentity(r batch.Record) (id, parent []byte) {
	if len(r.Key) < 2 {
		return nil, nil
	}
	if binary.BigEndian.Uint16(r.Key) != mirrorPartitionState || r.Value == nil {
		return r.Key, nil
	}
	// The value starts with an int16 version, the topic as a compact string and an int32
	// partition.
	v := r.Value
	if len(v) < 2 || binary.BigEndian.Uint16(v) != 0 {
		return nil, nil // the version is unknown; returning no key makes compaction keep the record
	}
	size, n := binary.Uvarint(v[2:])
	if n <= 0 || size == 0 || size-1 > uint64(len(v)) || len(v) < 2+n+int(size-1)+4 {
		return nil, nil
	}
	place := v[2+n : 2+n+int(size-1)+4]
	return append(append(append(make([]byte, 0, len(r.Key)+len(place)+1), r.Key...), 0), place...), r.Key
}
