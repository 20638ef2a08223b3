package fetch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/batch"
)

// readWaitMillis is the maximum wait of a Fetch that reads batches for a comparison of the logs. It
// gives a source with tiered storage time to load a batch.
const readWaitMillis = 500

// errNotReadable means that the source cannot serve an offset yet, so the logs must be compared
// later.
var errNotReadable = errors.New("the leader does not serve this offset yet: its high watermark is behind, " +
	"or it throttles the mirror")

// sourceLog reads one partition from its leader on the source, outside any fetch session.
type sourceLog struct {
	leader  kmsg.Requestor
	address string
	tp      messages.TopicPartition
	epoch   int32 // source leader epoch, sent with every request to detect a leader change
}

// openLog looks up the partition's leader on the source and returns a reader for its log.
func (s *Source) openLog(ctx context.Context, tp messages.TopicPartition) (sourceLog, error) {
	c, err := s.Topics(ctx, []string{tp.Topic})
	if err != nil {
		return sourceLog{}, err
	}
	topic := c.Topics[tp.Topic]
	if topic.Err != nil {
		return sourceLog{}, topic.Err
	}
	if int(tp.Partition) >= len(topic.Partitions) {
		return sourceLog{}, codeError("Metadata of "+tp.String(), codeUnknownTopic, nil)
	}
	if err := topic.Partitions[tp.Partition].Err; isHold(err) {
		return sourceLog{}, err
	}
	leader := topic.Partitions[tp.Partition].Leader
	if leader.ID < 0 {
		return sourceLog{}, codeError("Metadata of "+tp.String(), kerr.LeaderNotAvailable.Code, nil)
	}
	return sourceLog{
		leader:  redialingBroker{s.client.Broker(int(leader.ID))},
		address: leader.Address(),
		tp:      tp,
		epoch:   leader.Epoch,
	}, nil
}

// FirstOffsetAt returns the first offset of a partition whose timestamp is at least millis, or NoOffset if there is
// none.
func (s *Source) FirstOffsetAt(ctx context.Context, tp messages.TopicPartition, millis int64) (int64, error) {
	log, err := s.openLog(ctx, tp)
	if err != nil {
		return 0, err
	}
	offset, err := log.listOffset(ctx, millis)
	if errors.Is(err, errNotInResponse) {
		return messages.NoOffset, nil
	}
	return offset, err
}

// SampleBatches returns about 64 KiB of a partition's batches, starting with the one that contains offset. Only the
// first is sure to be complete.
func (s *Source) SampleBatches(ctx context.Context, tp messages.TopicPartition, offset int64) ([]byte, error) {
	const sampleBytes = 64 << 10
	log, err := s.openLog(ctx, tp)
	if err != nil {
		return nil, err
	}
	return log.readBatches(ctx, offset, sampleBytes)
}

// HasRecords is [batch.HasRecords] for the offsets [from, to) of a partition. Offsets that have been deleted count as
// records.
func (s *Source) HasRecords(ctx context.Context, tp messages.TopicPartition, from, to int64) (bool, error) {
	found, err := batch.HasRecords(from, to, func(offset int64) ([]byte, error) {
		return s.SampleBatches(ctx, tp, offset)
	})
	if errors.Is(err, kerr.OffsetOutOfRange) {
		return true, nil
	}
	return found, err
}

// redialingBroker repeats a read-only request once if its connection was closed. The
// client notices a broker restart only when it next uses an idle connection.
type redialingBroker struct{ broker *kgo.Broker }

// Request implements kmsg.Requestor.
func (b redialingBroker) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	resp, err := b.broker.Request(ctx, req)
	if kgo.IsRetryableBrokerErr(err) && !errors.Is(err, os.ErrDeadlineExceeded) {
		return b.broker.Request(ctx, req)
	}
	return resp, err
}

func (l sourceLog) request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	resp, err := l.leader.Request(ctx, req)
	if err != nil {
		return nil, &ConnectionError{Address: l.address, Request: kmsg.NameForKey(req.Key()), Err: err}
	}
	return resp, nil
}

// offsetRange returns the log start and the high watermark.
func (l sourceLog) offsetRange(ctx context.Context) (start, end int64, err error) {
	if start, err = l.listOffset(ctx, timestampEarliest); err != nil {
		return 0, 0, err
	}
	end, err = l.listOffset(ctx, timestampLatest)
	return start, end, err
}

func (l sourceLog) listOffset(ctx context.Context, timestamp int64) (int64, error) {
	resp, err := l.request(ctx, listOffsetsRequest(l.tp, timestamp, l.epoch))
	if err != nil {
		return 0, err
	}
	return parseListOffsetsResponse(resp, l.tp)
}

// epochEnd returns the source's largest leader epoch that is at most the given one, and the offset
// at which it ends. The offset is negative if the source does not know the epoch.
func (l sourceLog) epochEnd(ctx context.Context, epoch int32) (int32, int64, error) {
	part := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
	part.Partition = l.tp.Partition
	part.CurrentLeaderEpoch = l.epoch
	part.LeaderEpoch = epoch
	req := kmsg.NewPtrOffsetForLeaderEpochRequest()
	req.ReplicaID = -1
	req.Topics = []kmsg.OffsetForLeaderEpochRequestTopic{{
		Topic: l.tp.Topic, Partitions: []kmsg.OffsetForLeaderEpochRequestTopicPartition{part},
	}}
	kresp, err := l.request(ctx, req)
	if err != nil {
		return 0, 0, err
	}
	resp, ok := kresp.(*kmsg.OffsetForLeaderEpochResponse)
	if !ok || len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
		return 0, 0, fmt.Errorf("find epoch end of %s: %w", l.tp, errNotInResponse)
	}
	got := resp.Topics[0].Partitions[0]
	// Two kinds of old broker cannot answer: version 0 of the response has no leader epoch, and
	// before Kafka 2.3 only brokers are authorized to send this request.
	if resp.Version == 0 || got.ErrorCode == kerr.ClusterAuthorizationFailed.Code {
		return 0, 0, ErrUnsupported
	}
	return got.LeaderEpoch, got.EndOffset, cmp.Or(codeError("OffsetForLeaderEpoch of "+l.tp.String(),
		got.ErrorCode, nil),
		checkEpoch("leader epoch", got.LeaderEpoch), checkOffset("epoch end offset", got.EndOffset))
}

// readBatches returns batches, starting with the one that contains offset. The last batch may be
// incomplete.
func (l sourceLog) readBatches(ctx context.Context, offset int64, maxBytes int) ([]byte, error) {
	part := kmsg.NewFetchRequestTopicPartition()
	part.Partition = l.tp.Partition
	part.CurrentLeaderEpoch = l.epoch
	part.FetchOffset = offset
	part.PartitionMaxBytes = int32(maxBytes)
	req := kmsg.NewPtrFetchRequest()
	req.ReplicaID = -1
	req.MinBytes = 1
	req.MaxWaitMillis = readWaitMillis
	req.Topics = []kmsg.FetchRequestTopic{{Topic: l.tp.Topic, Partitions: []kmsg.FetchRequestTopicPartition{part}}}
	kresp, err := l.request(ctx, capFetchVersion(req, false))
	if err != nil {
		return nil, err
	}
	if resp, ok := kresp.(*kmsg.FetchResponse); ok && len(resp.Topics) == 1 && len(resp.Topics[0].Partitions) == 1 {
		got := resp.Topics[0].Partitions[0]
		servesOffset := got.HighWatermark > offset && resp.ThrottleMillis == 0
		if got.ErrorCode != 0 || len(got.RecordBatches) > 0 || servesOffset {
			return got.RecordBatches, codeError("Fetch of "+l.tp.String(), got.ErrorCode, nil)
		}
	}
	return nil, fmt.Errorf("compare %s at offset %d: %w", l.tp, offset, errNotReadable)
}

func listOffsetsRequest(tp messages.TopicPartition, timestamp int64, epoch int32) *kmsg.ListOffsetsRequest {
	kp := kmsg.NewListOffsetsRequestTopicPartition()
	kp.Partition = tp.Partition
	kp.Timestamp = timestamp
	kp.CurrentLeaderEpoch = epoch
	kp.MaxNumOffsets = 1
	t := kmsg.NewListOffsetsRequestTopic()
	t.Topic = tp.Topic
	t.Partitions = append(t.Partitions, kp)
	req := kmsg.NewPtrListOffsetsRequest()
	req.ReplicaID = -1
	req.Topics = append(req.Topics, t)
	return req
}

func parseListOffsetsResponse(kresp kmsg.Response, tp messages.TopicPartition) (int64, error) {
	resp, ok := kresp.(*kmsg.ListOffsetsResponse)
	if !ok {
		return 0, fmt.Errorf("list offsets of %s: unexpected response type", tp)
	}
	for _, t := range resp.Topics {
		for _, kp := range t.Partitions {
			if t.Topic != tp.Topic || kp.Partition != tp.Partition {
				continue
			}
			if kp.ErrorCode != 0 {
				return 0, codeError("ListOffsets of "+tp.String(), kp.ErrorCode, nil)
			}
			if kp.Offset < 0 && len(kp.OldStyleOffsets) > 0 {
				kp.Offset = kp.OldStyleOffsets[0]
			}
			if kp.Offset == messages.NoOffset {
				return 0, fmt.Errorf("list offsets of %s: %w", tp, errNotInResponse)
			}
			return kp.Offset, checkOffset("offset", kp.Offset)
		}
	}
	return 0, fmt.Errorf("list offsets of %s: partition is missing from the response", tp)
}
