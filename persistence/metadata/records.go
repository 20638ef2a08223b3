package metadata

import (
	"errors"
	"fmt"
	"slices"
	"strconv"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
)

// Record is a record of the metadata log: a pointer to one of the *Record types in package wire.
//
// It is stored with a null key and KRaft's value framing. The headers of a batch's first record
// carry the author's controller epoch and identify the requester.
type Record = wire.MetadataRecord

// These record header keys are set on the first record of a metadata batch. They identify the
// controller that wrote the change (HeaderClaim) and the request that caused it.
const (
	HeaderClaim     = "claim"
	HeaderPrincipal = "principal"
	HeaderClientID  = "client-id"
	HeaderHost      = "host"
	HeaderRequestID = "request-id"
)

// appendFrame encodes r, in its newest version, as the value of a log record and appends it to dst.
func appendFrame(dst []byte, r Record) []byte {
	r.SetVersion(r.MaxVersion())
	return wire.AppendMetadataRecord(dst, r)
}

// readFrame decodes a record value. It returns ErrUnknownRecord for an unknown type or version.
func readFrame(b []byte) (Record, error) {
	r, err := wire.ReadMetadataRecord(b)
	switch {
	case err == nil:
		return r, nil
	case errors.Is(err, wire.ErrUnknownType), errors.Is(err, wire.ErrVersion):
		return nil, fmt.Errorf("%w: %w", ErrUnknownRecord, err)
	default:
		return nil, fmt.Errorf("%w: %w", batch.ErrCorrupt, err)
	}
}

func changeHeaders(by messages.Requester, claim int32) []batch.RecordHeader {
	return slices.DeleteFunc([]batch.RecordHeader{
		{Key: HeaderClaim, Value: fmt.Append(nil, claim)},
		{Key: HeaderPrincipal, Value: []byte(by.Principal)},
		{Key: HeaderClientID, Value: []byte(by.ClientID)},
		{Key: HeaderHost, Value: []byte(by.Host)},
		{Key: HeaderRequestID, Value: []byte(by.RequestID)},
	}, func(h batch.RecordHeader) bool { return len(h.Value) == 0 })
}

// appendBatch encodes c as one batch and appends it to dst. The base offset and leader epoch are
// assigned later, when the batch is written to the log.
func appendBatch(dst []byte, c Change, nowMillis int64) ([]byte, error) {
	if len(c.Records) == 0 {
		return nil, fmt.Errorf("%w: a change without records", ErrBadRecord)
	}
	records := make([]batch.Record, len(c.Records))
	for i, r := range c.Records {
		records[i] = batch.Record{Timestamp: nowMillis, Value: appendFrame(nil, r)}
	}
	records[0].Headers = changeHeaders(c.Requester, c.Claim)
	return batch.Append(dst, batchProps(0, messages.NoEpoch, 0), records...), nil
}

func batchProps(base int64, epoch int32, attributes int16) batch.Props {
	p := batch.Plain()
	p.BaseOffset = base
	p.LeaderEpoch = epoch
	p.Attributes = attributes
	return p
}

// readRecords decodes an uncompressed batch, which must have no offset gaps.
func readRecords(h batch.Header, b []byte) ([]batch.Record, error) {
	if h.Attributes&batch.AttrCompressionMask != 0 {
		return nil, fmt.Errorf("%w: compressed metadata batch at offset %d", batch.ErrCorrupt, h.BaseOffset)
	}
	if int64(h.Records) != int64(h.LastOffsetDelta)+1 {
		return nil, fmt.Errorf("%w: metadata batch at offset %d has %d records and last offset delta %d",
			batch.ErrCorrupt, h.BaseOffset, h.Records, h.LastOffsetDelta)
	}
	var out []batch.Record
	for r, err := range batch.Records(b) {
		if err != nil {
			return nil, err
		}
		out = append(out, r)
	}
	return out, nil
}

func decodeChange(raw []batch.Record) (c Change, err error) {
	if c.Records, err = decodeRecords(raw); err != nil || len(raw) == 0 {
		return Change{}, err
	}
	for _, hd := range raw[0].Headers {
		switch hd.Key {
		case HeaderClaim:
			if n, err := strconv.ParseInt(string(hd.Value), 10, 32); err == nil {
				c.Claim = int32(n)
			}
		case HeaderPrincipal:
			c.Requester.Principal = string(hd.Value)
		case HeaderClientID:
			c.Requester.ClientID = string(hd.Value)
		case HeaderHost:
			c.Requester.Host = string(hd.Value)
		case HeaderRequestID:
			c.Requester.RequestID = string(hd.Value)
		}
	}
	return c, nil
}
