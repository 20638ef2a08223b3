package wire

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/twmb/franz-go/pkg/kbin"
)

// MetadataRecord is any record of the metadata log.
type MetadataRecord interface {
	Key() int16 // record type; the same as in KRaft for records that KRaft has
	MaxVersion() int16
	SetVersion(v int16)
	GetVersion() int16
	AppendTo(dst []byte) []byte // encodes the fields, without the type and version prefix
	ReadFrom(src []byte) error  // decodes the fields, without the type and version prefix
	Default()
}

// metadataFrame is KRaft's version of the frame around a metadata record:
//
//	uvarint frame version = 1 | uvarint record type | uvarint record version | body
const metadataFrame = 1

// AppendMetadataRecord appends rec to dst, preceded by the frame version, the record type and the
// record version. It encodes rec in the version that rec.GetVersion returns.
func AppendMetadataRecord(dst []byte, rec MetadataRecord) []byte {
	dst = kbin.AppendUvarint(dst, metadataFrame)
	dst = kbin.AppendUvarint(dst, uint32(rec.Key()))
	dst = kbin.AppendUvarint(dst, uint32(rec.GetVersion()))
	return rec.AppendTo(dst)
}

// ReadMetadataRecord decodes a record that [AppendMetadataRecord] encoded. The error wraps
// [ErrUnknownType] for an unknown record type, and [ErrVersion] for an unknown frame or record
// version.
func ReadMetadataRecord(src []byte) (MetadataRecord, error) {
	r := reader{src: src}
	frame := r.uvarint()
	key := r.uvarint()
	version := r.uvarint()
	switch {
	case r.err != nil:
		return nil, fmt.Errorf("decode metadata record: %w", r.err)
	case frame != metadataFrame:
		return nil, fmt.Errorf("decode metadata record: %w: frame version %d, want %d",
			ErrVersion, frame, metadataFrame)
	case key > math.MaxInt16:
		return nil, fmt.Errorf("decode metadata record: %w: %d", ErrUnknownType, key)
	case version > math.MaxInt16:
		return nil, fmt.Errorf("decode metadata record: %w: record version %d", ErrVersion, version)
	}
	rec := NewMetadataRecord(int16(key))
	if rec == nil {
		return nil, fmt.Errorf("decode metadata record: %w: %d", ErrUnknownType, key)
	}
	rec.SetVersion(int16(version))
	if err := rec.ReadFrom(r.src); err != nil {
		return nil, err
	}
	return rec, nil
}

// MetadataRecordName returns the schema's name of a record type, such as
// TopicRecord, or "" for an unknown type.
func MetadataRecordName(key int16) string { return metadataRecordName(key) }

// MirrorStateType returns the record type at the start of a __mirror_state key. The known types
// are [RecordTypeLastMirrorEpochs], [RecordTypePartitionState], [RecordTypeConsistentPoint], [RecordTypeRestorePoint]
// and [RecordTypeAuditEvent].
func MirrorStateType(key []byte) (int16, error) {
	if len(key) < 2 {
		return 0, fmt.Errorf("decode __mirror_state key: %w: %d bytes", ErrMalformed, len(key))
	}
	return int16(binary.BigEndian.Uint16(key)), nil
}
