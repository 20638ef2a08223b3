package compare

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/batch"
)

const fetchBytesMax = 8 << 20

// Side is one of the two clusters being compared.
type Side struct {
	Name   string // "source" or "destination"; used in messages
	Client *kgo.Client

	topics map[string]topicInfo
}

type topicInfo struct {
	id      messages.TopicID
	leaders map[int32]int32
}

// bounds holds a partition's log start offset and high watermark.
type bounds struct{ start, end int64 }

// loadMetadata reads the ids and partition leaders of the topics, skipping those that do not exist.
func (s *Side) loadMetadata(ctx context.Context, topics []string) error {
	req := kmsg.NewPtrMetadataRequest()
	for _, t := range topics {
		rt := kmsg.NewMetadataRequestTopic()
		rt.Topic = new(t)
		req.Topics = append(req.Topics, rt)
	}
	resp, err := req.RequestWith(ctx, s.Client)
	if err != nil {
		return fmt.Errorf("read topics of the %s: %w", s.Name, err)
	}
	s.topics = map[string]topicInfo{}
	for _, t := range resp.Topics {
		if t.Topic == nil {
			continue
		}
		if err := kerr.ErrorForCode(t.ErrorCode); err != nil {
			if errors.Is(err, kerr.UnknownTopicOrPartition) {
				continue
			}
			return fmt.Errorf("read topic %s of the %s: %w", *t.Topic, s.Name, err)
		}
		info := topicInfo{id: t.TopicID, leaders: map[int32]int32{}}
		for _, p := range t.Partitions {
			info.leaders[p.Partition] = p.Leader
		}
		s.topics[*t.Topic] = info
	}
	return nil
}

func (s *Side) leader(topic string, partition int32) (*kgo.Broker, error) {
	id, ok := s.topics[topic].leaders[partition]
	if !ok || id < 0 {
		return nil, fmt.Errorf("%s-%d has no leader on the %s", topic, partition, s.Name)
	}
	return s.Client.Broker(int(id)), nil
}

func (s *Side) listOffsets(ctx context.Context, topic string, partition int32) (bounds, error) {
	var b bounds
	for _, q := range []struct {
		timestamp int64
		into      *int64
	}{{-2, &b.start}, {-1, &b.end}} {
		br, err := s.leader(topic, partition)
		if err != nil {
			return b, err
		}
		req := kmsg.NewPtrListOffsetsRequest()
		rt := kmsg.NewListOffsetsRequestTopic()
		rt.Topic = topic
		rp := kmsg.NewListOffsetsRequestTopicPartition()
		rp.Partition = partition
		rp.Timestamp = q.timestamp
		rt.Partitions = append(rt.Partitions, rp)
		req.Topics = append(req.Topics, rt)
		kresp, err := br.RetriableRequest(ctx, req)
		if err != nil {
			return b, fmt.Errorf("list offsets of %s-%d on the %s: %w", topic, partition, s.Name, err)
		}
		resp, ok := kresp.(*kmsg.ListOffsetsResponse)
		if !ok || len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
			return b, fmt.Errorf("list offsets of %s-%d on the %s: partition is missing from the response",
				topic, partition, s.Name)
		}
		p := resp.Topics[0].Partitions[0]
		if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
			return b, fmt.Errorf("list offsets of %s-%d on the %s: %w", topic, partition, s.Name, err)
		}
		*q.into = p.Offset
	}
	return b, nil
}

// fetch returns the batches starting at offset. The last one may be incomplete.
func (s *Side) fetch(ctx context.Context, topic string, partition int32, offset int64) ([]byte, error) {
	br, err := s.leader(topic, partition)
	if err != nil {
		return nil, err
	}
	req := kmsg.NewPtrFetchRequest()
	req.MaxWaitMillis = 100
	req.MinBytes = 1
	req.MaxBytes = fetchBytesMax
	rt := kmsg.NewFetchRequestTopic()
	rt.Topic = topic
	rt.TopicID = s.topics[topic].id
	rp := kmsg.NewFetchRequestTopicPartition()
	rp.Partition = partition
	rp.FetchOffset = offset
	rp.PartitionMaxBytes = fetchBytesMax
	rt.Partitions = append(rt.Partitions, rp)
	req.Topics = append(req.Topics, rt)
	kresp, err := br.RetriableRequest(ctx, req)
	if err != nil {
		return nil, fmt.Errorf("fetch %s-%d at %d from the %s: %w", topic, partition, offset, s.Name, err)
	}
	resp, ok := kresp.(*kmsg.FetchResponse)
	if !ok {
		return nil, fmt.Errorf("fetch %s-%d from the %s: unexpected response type", topic, partition, s.Name)
	}
	if err := kerr.ErrorForCode(resp.ErrorCode); err != nil {
		return nil, fmt.Errorf("fetch %s-%d from the %s: %w", topic, partition, s.Name, err)
	}
	if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
		return nil, fmt.Errorf("fetch %s-%d from the %s: partition is missing from the response",
			topic, partition, s.Name)
	}
	p := resp.Topics[0].Partitions[0]
	if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
		return nil, fmt.Errorf("fetch %s-%d at %d from the %s: %w", topic, partition, offset, s.Name, err)
	}
	return p.RecordBatches, nil
}

// reader iterates over a partition's batches in the range [offset, end).
type reader struct {
	side      *Side
	topic     string
	partition int32
	offset    int64
	end       int64
	buf       []byte
	bytes     int64 // the size of the batches that next has returned
}

// emptyResponsesMax is the number of empty Fetch responses after which a reader concludes that no
// batches remain. One is not enough, because a throttled broker also sends empty responses.
const emptyResponsesMax = 5

func (r *reader) fillBuffer(ctx context.Context) (err error) {
	for range emptyResponsesMax {
		if r.buf, err = r.side.fetch(ctx, r.topic, r.partition, r.offset); err != nil ||
			len(r.buf) >= batch.HeaderSize {
			return err
		}
	}
	return nil
}

// next returns the first batch that ends at or after r.offset, and advances past it. ok is false
// if no batches remain.
func (r *reader) next(ctx context.Context) (h batch.Header, raw []byte, ok bool, err error) {
	for r.offset < r.end {
		fresh := len(r.buf) < batch.HeaderSize
		if fresh {
			if err = r.fillBuffer(ctx); err != nil {
				return h, nil, false, err
			}
			if len(r.buf) < batch.HeaderSize {
				return h, nil, false, nil // The rest of the range has no batches.
			}
		}
		if h, err = batch.ParseHeader(r.buf); err != nil {
			return h, nil, false, fmt.Errorf("%s-%d on the %s: %w", r.topic, r.partition, r.side.Name, err)
		}
		if len(r.buf) < h.Size() {
			if fresh { // Fetching again cannot help: a broker must return a response's first batch in full.
				return h, nil, false, fmt.Errorf("%s-%d on the %s: batch at offset %d of %d bytes is incomplete",
					r.topic, r.partition, r.side.Name, h.BaseOffset, h.Size())
			}
			r.buf = nil // Fetch the partial batch again.
			continue
		}
		raw = r.buf[:h.Size()]
		r.buf = r.buf[h.Size():]
		if h.LastOffset() < r.offset {
			continue
		}
		r.offset = h.LastOffset() + 1
		r.bytes += int64(len(raw))
		return h, raw, true, nil
	}
	return h, nil, false, nil
}
