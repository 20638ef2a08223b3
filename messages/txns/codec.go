package txns

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

// Versions of the records of __transaction_state. Values are written in version 1, as Kafka writes
// them when transaction.version is at least 1.
const (
	keyVersion   = 0
	valueVersion = 1
)

// ErrUnknownRecord means that a record has an unsupported type or version.
var ErrUnknownRecord = errors.New("transaction record of an unknown kind")

// Encode returns a record's key and value. The value is nil for a tombstone.
func Encode(r Record) (key, value []byte) {
	k := kmsg.TxnMetadataKey{Version: keyVersion, TransactionalID: r.ID}
	key = k.AppendTo(nil)
	if r.State == nil {
		return key, nil
	}
	s := r.State
	v := kmsg.NewTxnMetadataValue()
	v.Version = valueVersion
	v.ProducerID = s.Producer.ID
	v.ProducerEpoch = s.Epoch
	v.TimeoutMillis = s.TimeoutMillis
	v.State = kmsg.TransactionState(s.Status)
	v.LastUpdateTimestamp = s.UpdatedMillis
	v.StartTimestamp = s.StartedMillis
	v.PreviousProducerID = s.PreviousID
	v.NextProducerID = s.NextID
	v.ClientTransactionVersion = int16(s.Version)
	if s.Status != Empty {
		v.Topics = groupByTopic(s.Partitions)
	}
	return key, v.AppendTo(nil)
}

// groupByTopic groups sorted partitions by topic.
func groupByTopic(partitions []messages.TopicPartition) []kmsg.TxnMetadataValueTopic {
	out := []kmsg.TxnMetadataValueTopic{}
	for _, p := range partitions {
		if n := len(out); n == 0 || out[n-1].Topic != p.Topic {
			t := kmsg.NewTxnMetadataValueTopic()
			t.Topic = p.Topic
			out = append(out, t)
		}
		t := &out[len(out)-1]
		t.Partitions = append(t.Partitions, p.Partition)
	}
	return out
}

// Decode decodes a record of __transaction_state. The result shares no memory with the input.
func Decode(key, value []byte) (Record, error) {
	if len(key) < 2 || binary.BigEndian.Uint16(key) != keyVersion {
		return Record{}, fmt.Errorf("%w: key of %d bytes", ErrUnknownRecord, len(key))
	}
	k := kmsg.NewTxnMetadataKey()
	if err := k.ReadFrom(key); err != nil {
		return Record{}, fmt.Errorf("read transaction key: %w", err)
	}
	out := Record{ID: k.TransactionalID}
	if value == nil {
		return out, nil
	}
	if len(value) < 2 || binary.BigEndian.Uint16(value) > valueVersion {
		return out, fmt.Errorf("%w: value of %d bytes", ErrUnknownRecord, len(value))
	}
	v := kmsg.NewTxnMetadataValue()
	if err := v.ReadFrom(value); err != nil {
		return out, fmt.Errorf("read transaction %q: %w", out.ID, err)
	}
	s := &State{
		Producer: Producer{ID: v.ProducerID, Epoch: v.ProducerEpoch}, PreviousID: v.PreviousProducerID,
		NextID:        v.NextProducerID,
		TimeoutMillis: v.TimeoutMillis, Status: Status(v.State), UpdatedMillis: v.LastUpdateTimestamp,
		StartedMillis: v.StartTimestamp,
		Version:       Version(v.ClientTransactionVersion),
	}
	if s.Status < Empty || s.Status > Dead {
		return out, fmt.Errorf("%w: transaction %q has status %d", ErrUnknownRecord, out.ID, v.State)
	}
	for _, t := range v.Topics {
		for _, p := range t.Partitions {
			s.Partitions = append(s.Partitions, messages.TopicPartition{Topic: t.Topic, Partition: p})
		}
	}
	Sort(s.Partitions)
	out.State = s
	return out, nil
}

// Sort puts partitions in order of topic and number.
func Sort(partitions []messages.TopicPartition) {
	slices.SortFunc(partitions, messages.TopicPartition.Compare)
}
