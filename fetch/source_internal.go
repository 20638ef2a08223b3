package fetch

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/clock"
	"kagami/internal/network"
	"kagami/messages"
)

// InternalTopics are the source's topics from which a mirror computes its consistent point.
var InternalTopics = []string{messages.TransactionStateTopic, messages.ConsumerOffsetsTopic}

// The size limits of one response in [Source.ReadLogs].
const (
	readPartitionBytesMax = 1 << 20
	readBytesMax          = 8 << 20
)

// ErrRecordsLost means that a partition no longer has records that have been read from it, as after an unclean leader
// election or a restore from a backup.
var ErrRecordsLost = errors.New("the partition has lost records that were read earlier")

// LogChunk is the result of reading one partition.
type LogChunk struct {
	Batches []byte // whole batches with valid checksums; the first may begin above the requested offset
	// Err is set if the partition cannot be read from that offset, now or later. A temporary error gives no chunk.
	Err error
}

// ReadLogs fetches partitions of the topics from their leaders, beginning at the given offsets. It does not wait
// for new records. It returns the first leader's chunks that arrive, or none if there are none or ctx ends.
// lastEpochs may have the leader epoch of the batch before each offset. If the leader no longer has that batch, the
// chunk's error is [ErrRecordsLost]. Brokers before Kafka 2.8 do not check that.
//
// The other requests continue, and later calls use their responses. A response that takes longer than
// the caller can wait therefore still arrives, and delays no other leader.
func (s *Source) ReadLogs(
	ctx context.Context, topics []SourceTopic, from map[messages.TopicPartition]int64,
	lastEpochs map[messages.TopicPartition]int32,
) map[messages.TopicPartition]LogChunk {
	requests := map[messages.NodeID]*kmsg.FetchRequest{}
	for _, t := range topics {
		for i, p := range t.Partitions {
			tp := messages.TopicPartition{Topic: t.Name, Partition: int32(i)}
			offset, wanted := from[tp]
			if !wanted || p.Err != nil || p.Leader.ID < 0 {
				continue
			}
			req := requests[p.Leader.ID]
			if req == nil {
				req = kmsg.NewPtrFetchRequest()
				req.ReplicaID = -1
				req.MaxBytes = readBytesMax
				requests[p.Leader.ID] = req
			}
			if len(req.Topics) == 0 || req.Topics[len(req.Topics)-1].Topic != t.Name {
				req.Topics = append(req.Topics, kmsg.FetchRequestTopic{Topic: t.Name})
			}
			part := kmsg.NewFetchRequestTopicPartition()
			last := &req.Topics[len(req.Topics)-1]
			part.Partition = int32(i)
			part.CurrentLeaderEpoch = p.Leader.Epoch
			part.FetchOffset = offset
			part.PartitionMaxBytes = readPartitionBytesMax
			if epoch, known := lastEpochs[tp]; known {
				part.LastFetchedEpoch = epoch
			}
			last.Partitions = append(last.Partitions, part)
		}
	}
	reads := map[messages.NodeID]*logRead{}
	for leader, req := range requests {
		reads[leader] = s.beginRead(ctx, leader, req)
	}
	return s.awaitChunks(ctx, reads, from)
}

// logRead is a request of [Source.ReadLogs] to one leader.
type logRead struct {
	req  *kmsg.FetchRequest
	done chan struct{}
	resp *kmsg.FetchResponse // valid once done is closed; nil after a failure
}

// beginRead sends req, unless an earlier request to the leader has not been used yet. It returns that one then.
func (s *Source) beginRead(ctx context.Context, leader messages.NodeID, req *kmsg.FetchRequest) *logRead {
	read := &logRead{req: req, done: make(chan struct{})}
	if earlier, ok := s.reads.LoadOrStore(leader, read); ok {
		return earlier.(*logRead)
	}
	stored, _ := s.paces.LoadOrStore(leader, new(network.Pace))
	pace := stored.(*network.Pace) // only one request to the leader uses it at a time
	req.MaxBytes = pace.Limit(req.MaxBytes)
	go func() { // it ends with the response, a timeout of the connection, or Close
		defer close(read.done)
		sent := clock.Wall{}.Now()
		resp, err := redialingBroker{s.client.Broker(int(leader))}.Request(context.WithoutCancel(ctx),
			capFetchVersion(req, false))
		if err != nil {
			s.client.ForceMetadataRefresh()
			return
		}
		read.resp, _ = resp.(*kmsg.FetchResponse)
		pace.Observe(read.bytes(), clock.Wall{}.Now().Sub(sent))
	}()
	return read
}

// bytes returns the size of the records in the response.
func (r *logRead) bytes() (n int64) {
	if r.resp == nil {
		return 0
	}
	for _, t := range r.resp.Topics {
		for _, p := range t.Partitions {
			n += int64(len(p.RecordBatches))
		}
	}
	return n
}

// awaitChunks returns the chunks of the first response that has any.
func (s *Source) awaitChunks(
	ctx context.Context, reads map[messages.NodeID]*logRead, from map[messages.TopicPartition]int64,
) map[messages.TopicPartition]LogChunk {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	finished := make(chan messages.NodeID, len(reads))
	for leader, read := range reads {
		go func() {
			select {
			case <-read.done:
				finished <- leader
			case <-ctx.Done():
			}
		}()
	}
	for range reads {
		select {
		case leader := <-finished:
			s.reads.Delete(leader)
			if chunks := reads[leader].chunks(from); len(chunks) > 0 {
				return chunks
			}
		case <-ctx.Done():
			return nil
		}
	}
	return nil
}

// chunks returns the results for the partitions that were requested at the offsets in from.
func (r *logRead) chunks(from map[messages.TopicPartition]int64) map[messages.TopicPartition]LogChunk {
	if r.resp == nil {
		return nil
	}
	current := map[messages.TopicPartition]bool{}
	for _, t := range r.req.Topics {
		for _, p := range t.Partitions {
			tp := messages.TopicPartition{Topic: t.Topic, Partition: p.Partition}
			offset, wanted := from[tp]
			current[tp] = wanted && offset == p.FetchOffset
		}
	}
	chunks := map[messages.TopicPartition]LogChunk{}
	for _, t := range r.resp.Topics {
		for _, p := range t.Partitions {
			if tp := (messages.TopicPartition{Topic: t.Topic, Partition: p.Partition}); current[tp] {
				if chunk := toChunk(tp, from[tp], p); chunk.Err != nil || len(chunk.Batches) > 0 {
					chunks[tp] = chunk
				}
			}
		}
	}
	return chunks
}

func toChunk(tp messages.TopicPartition, offset int64, p kmsg.FetchResponseTopicPartition) LogChunk {
	err := codeError("Fetch of "+tp.String(), p.ErrorCode, nil)
	switch {
	case IsDenied(err), err != nil && policyFor(p.ErrorCode).Action == actionOutOfRange:
		return LogChunk{Err: err}
	case err != nil:
		return LogChunk{}
	case p.DivergingEpoch.EndOffset >= 0:
		return LogChunk{Err: ErrRecordsLost}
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
