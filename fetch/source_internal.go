package fetch

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

// InternalTopics are the source's topics from which a mirror computes its consistent point.
var InternalTopics = []string{messages.TransactionStateTopic, messages.ConsumerOffsetsTopic}

// The size limits of one response in [Source.ReadLogs].
const (
	readPartitionBytesMax = 1 << 20
	readBytesMax          = 8 << 20
)

// LogChunk is the result of reading one partition.
type LogChunk struct {
	Batches []byte // whole batches with valid checksums; the first may begin above the requested offset
	// Err is set if the partition cannot be read from that offset, now or later. A temporary error gives no chunk.
	Err error
}

// ReadLogs fetches partitions of the topics from their leaders, beginning at the given offsets. It does not wait
// for new records. The result lacks the partitions whose leader did not respond before ctx ended.
func (s *Source) ReadLogs(ctx context.Context, topics []SourceTopic, from map[messages.TopicPartition]int64) map[messages.TopicPartition]LogChunk {
	requests := map[messages.NodeID]*kmsg.FetchRequest{}
	for _, t := range topics {
		for i, p := range t.Partitions {
			offset, wanted := from[messages.TopicPartition{Topic: t.Name, Partition: int32(i)}]
			if !wanted || p.Err != nil || p.Leader.ID < 0 {
				continue
			}
			req := requests[p.Leader.ID]
			if req == nil {
				req = kmsg.NewPtrFetchRequest()
				req.ReplicaID, req.MaxBytes, requests[p.Leader.ID] = -1, readBytesMax, req
			}
			if len(req.Topics) == 0 || req.Topics[len(req.Topics)-1].Topic != t.Name {
				req.Topics = append(req.Topics, kmsg.FetchRequestTopic{Topic: t.Name})
			}
			part, last := kmsg.NewFetchRequestTopicPartition(), &req.Topics[len(req.Topics)-1]
			part.Partition, part.CurrentLeaderEpoch, part.FetchOffset, part.PartitionMaxBytes = int32(i), p.Leader.Epoch, offset, readPartitionBytesMax
			last.Partitions = append(last.Partitions, part)
		}
	}
	capped := map[messages.NodeID]kmsg.Request{}
	for leader, req := range requests {
		capped[leader] = cappedFetch{FetchRequest: req, highest: fetchVersionByName}
	}
	chunks := map[messages.TopicPartition]LogChunk{}
	askLeaders(ctx, s, capped, func(resp *kmsg.FetchResponse) {
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				tp := messages.TopicPartition{Topic: t.Topic, Partition: p.Partition}
				if offset, wanted := from[tp]; wanted {
					if chunk := toChunk(tp, offset, p); chunk.Err != nil || len(chunk.Batches) > 0 {
						chunks[tp] = chunk
					}
				}
			}
		}
	})
	return chunks
}

func toChunk(tp messages.TopicPartition, offset int64, p kmsg.FetchResponseTopicPartition) LogChunk {
	err := codeError("Fetch of "+tp.String(), p.ErrorCode, nil)
	switch {
	case IsDenied(err), err != nil && policyFor(p.ErrorCode).Action == actionOutOfRange:
		return LogChunk{Err: err}
	case err != nil:
		return LogChunk{}
	}
	scanned := Scan(tp, p.RecordBatches, offset, frameBytesMax)
	if scanned.Err != nil {
		return LogChunk{Err: scanned.Err}
	}
	return LogChunk{Batches: scanned.Good}
}

// ErrNoTransactionLog means that the source has no __transaction_state, because it has never had a transaction
// or is not based on Apache Kafka.
var ErrNoTransactionLog = errors.New("the source does not have the topic " + messages.TransactionStateTopic)

// InternalDeniedError means that the mirror's user lacks READ on some of the [InternalTopics].
type InternalDeniedError struct{ Topics []string }

// Error names the topics.
func (e *InternalDeniedError) Error() string {
	return fmt.Sprintf("READ is missing on the source's %s", strings.Join(e.Topics, " and "))
}

// ProbeInternalTopics returns nil if the mirror can read the source's transactions. The error is an
// *[InternalDeniedError], [ErrNoTransactionLog] or that of a request.
func (s *Source) ProbeInternalTopics(ctx context.Context) error {
	c, err := s.Topics(ctx, InternalTopics)
	if err != nil {
		return err
	}
	var denied []string
	for _, b := range c.Brokers {
		if denied, err = s.UnreadableTopics(ctx, b, InternalTopics); err == nil {
			break
		}
	}
	switch {
	case len(denied) > 0:
		return &InternalDeniedError{Topics: denied}
	case err == nil && len(c.Topics[messages.TransactionStateTopic].Partitions) == 0:
		return ErrNoTransactionLog
	}
	return err
}
