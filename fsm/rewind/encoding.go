package rewind

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"kagami/messages"
)

// recordBytesMax keeps a record within one append of the coordinator.
const recordBytesMax = 400 << 10

var (
	// ErrTooLarge means that a point does not fit into a record.
	ErrTooLarge = errors.New("the mirror has too many partitions and groups for a restore point; " +
		"split it into several mirrors")
	// ErrDamaged means that a record of the history is missing or cannot be decoded.
	ErrDamaged = errors.New("the history of restore points is damaged")
)

// Record is a change to the stored history. A nil Value deletes the record. The changes must be stored in order.
type Record struct {
	At    int64 // the record's key: the time of a point, or notesAt
	Value []byte
}

// notesAt is the key of the record with the [Notes].
const notesAt = 0

// delta is a stored point. It has only the topics that differ from the point before.
type delta struct {
	// CompleteAt applies to the entries whose own CompleteAt is 0.
	CompleteAt int64
	// Versions is the sum of [Entry].Taken over all mirrored topics of the point. It reveals a missing record.
	Versions int64
	Topics   map[string]Entry
}

func encode(v any) ([]byte, error) {
	var value bytes.Buffer
	zipper := gzip.NewWriter(&value)
	if err := errors.Join(json.NewEncoder(zipper).Encode(v), zipper.Close()); err != nil ||
		value.Len() > recordBytesMax {
		return nil, errors.Join(ErrTooLarge, err)
	}
	return slices.Clone(value.Bytes()), nil // the history keeps it, but not the buffer's spare capacity
}

func decode(value []byte, v any) error {
	r, err := gzip.NewReader(bytes.NewReader(value))
	if err == nil {
		err = json.NewDecoder(r).Decode(v)
	}
	if err != nil {
		return fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return nil
}

func encodeDelta(d delta) ([]byte, error) { return encode(d.flipped()) }

func decodeDelta(value []byte) (d delta, err error) {
	err = decode(value, &d)
	return d.flipped(), err
}

// flipped replaces the offsets near the end of each log with their distance from that end, which is small and often 0,
// and so compresses well. Applying it twice restores the offsets.
func (d delta) flipped() delta {
	topics := make(map[string]Entry, len(d.Topics))
	for name, e := range d.Topics {
		e.Partitions = slices.Clone(e.Partitions)
		for i, p := range e.Partitions {
			e.Partitions[i].End, e.Partitions[i].Stable = p.Until-p.End, p.Until-p.Stable
		}
		if groups := e.Groups; groups != nil {
			e.Groups = make(map[string][]messages.PartitionOffset, len(groups))
			for group, offsets := range groups {
				e.Groups[group] = slices.Clone(offsets)
				for i, o := range offsets {
					e.Groups[group][i].Offset = e.Partition(o.Partition).Until - o.Offset
				}
			}
		}
		topics[name] = e
	}
	d.Topics = topics
	return d
}
