package e2e

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/testkit"
)

// Side is a client for one of the two clusters in a comparison. It works with both Kagami and
// Apache Kafka.
type Side struct {
	Name  string // label for error messages
	Admin *kadm.Client
	cl    *kgo.Client
}

// NewSide connects to a cluster. The caller must close the result.
func NewSide(name, bootstrap string, opts ...kgo.Opt) (*Side, error) {
	cl, err := testkit.NewClient(bootstrap, opts...)
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", name, err)
	}
	return &Side{Name: name, Admin: kadm.NewClient(cl), cl: cl}, nil
}

// Client returns the franz-go client that Admin uses.
func (s *Side) Client() *kgo.Client { return s.cl }

// Close closes the connections.
func (s *Side) Close() { s.cl.Close() }

// Batch is a summary of a record batch that can be compared with ==. Sum is the hash of all the
// batch's bytes, including the base offset and leader epoch.
type Batch struct {
	Base, Last int64
	Epoch      int32
	Attributes int16
	Producer   int64
	Count      int32
	Size       int
	Sum        [sha256.Size]byte
}

// Byte positions and sizes in the record batch header.
const (
	posLength     = 8
	posEpoch      = 12
	posAttributes = 21
	posLastDelta  = 23
	posProducer   = 43
	posCount      = 57
	batchOverhead = 12
	headerSize    = 61
)

// splitBatches parses concatenated batches and ignores a partial batch at the end.
func splitBatches(b []byte) ([]Batch, error) {
	var out []Batch
	for len(b) >= batchOverhead {
		size := int(int32(binary.BigEndian.Uint32(b[posLength:]))) + batchOverhead
		if size < headerSize {
			return out, fmt.Errorf("batch of %d bytes", size)
		}
		if size > len(b) {
			break
		}
		base := int64(binary.BigEndian.Uint64(b))
		out = append(out, Batch{
			Base:       base,
			Last:       base + int64(int32(binary.BigEndian.Uint32(b[posLastDelta:]))),
			Epoch:      int32(binary.BigEndian.Uint32(b[posEpoch:])),
			Attributes: int16(binary.BigEndian.Uint16(b[posAttributes:])),
			Producer:   int64(binary.BigEndian.Uint64(b[posProducer:])),
			Count:      int32(binary.BigEndian.Uint32(b[posCount:])),
			Size:       size,
			Sum:        sha256.Sum256(b[:size]),
		})
		b = b[size:]
	}
	return out, nil
}

// Ends holds a partition's log start offset and log end offset.
type Ends struct{ Start, End int64 }

// TopicEnds returns the start and end offsets of each partition of a topic.
func (s *Side) TopicEnds(ctx context.Context, topic string) (map[int32]Ends, error) {
	// A mirror that restarts inside a batch lowers its log start, appends and raises the start again. Reading
	// the start first could pair the old start with the new end, which looks like the final state.
	ends, err := s.Admin.ListEndOffsets(ctx, topic)
	if err == nil {
		err = ends.Error()
	}
	if err != nil {
		return nil, fmt.Errorf("%s: list end offsets of %s: %w", s.Name, topic, err)
	}
	starts, err := s.Admin.ListStartOffsets(ctx, topic)
	if err == nil {
		err = starts.Error()
	}
	if err != nil {
		return nil, fmt.Errorf("%s: list start offsets of %s: %w", s.Name, topic, err)
	}
	out := map[int32]Ends{}
	for p, o := range ends[topic] {
		start, ok := starts.Lookup(topic, p)
		if !ok {
			return nil, fmt.Errorf("%s: list start offsets of %s: no partition %d", s.Name, topic, p)
		}
		out[p] = Ends{Start: start.Offset, End: o.Offset}
	}
	return out, nil
}

// Topic returns a topic's metadata.
func (s *Side) Topic(ctx context.Context, topic string) (kadm.TopicDetail, error) {
	list, err := s.Admin.ListTopics(ctx, topic)
	if err != nil {
		return kadm.TopicDetail{}, fmt.Errorf("%s: look up %s: %w", s.Name, topic, err)
	}
	d := list[topic]
	if d.Err != nil {
		return d, fmt.Errorf("%s: look up %s: %w", s.Name, topic, d.Err)
	}
	return d, nil
}

// Batches fetches the batches in the offset range [from, end) with read_uncommitted.
func (s *Side) Batches(ctx context.Context, topic kadm.TopicDetail, partition int32, from, end int64) ([]Batch, error) {
	leader := topic.Partitions[partition].Leader
	var all []Batch
	for from < end {
		raw, err := s.fetch(ctx, topic, partition, leader, from)
		if err != nil {
			return all, err
		}
		batches, err := splitBatches(raw)
		if err != nil {
			return all, fmt.Errorf("%s: %s-%d at %d: %w", s.Name, topic.Topic, partition, from, err)
		}
		progress := false
		for _, b := range batches {
			if b.Base >= end {
				return all, nil
			}
			if b.Last < from { // A response may begin before the requested offset.
				continue
			}
			all = append(all, b)
			from = b.Last + 1
			progress = true
		}
		if !progress {
			return all, fmt.Errorf("%s: %s-%d at %d of %d: no batch in %d bytes",
				s.Name, topic.Topic, partition, from, end, len(raw))
		}
	}
	return all, nil
}

func (s *Side) fetch(
	ctx context.Context, topic kadm.TopicDetail, partition, leader int32, offset int64,
) ([]byte, error) {
	resp, err := s.fetchIsolated(ctx, topic, partition, leader, offset, 0)
	if err != nil {
		return nil, err
	}
	return resp.RecordBatches, nil
}

func (s *Side) fetchIsolated(
	ctx context.Context, topic kadm.TopicDetail, partition, leader int32, offset int64, isolation int8,
) (*kmsg.FetchResponseTopicPartition, error) {
	const most = 8 << 20
	req := kmsg.NewPtrFetchRequest()
	req.IsolationLevel = isolation
	req.ReplicaID = -1
	req.MaxWaitMillis = 1000
	req.MinBytes = 1
	req.MaxBytes = most
	req.SessionEpoch = -1 // Do not create a fetch session.
	t := kmsg.NewFetchRequestTopic()
	t.Topic = topic.Topic
	t.TopicID = topic.ID
	p := kmsg.NewFetchRequestTopicPartition()
	p.Partition = partition
	p.FetchOffset = offset
	p.PartitionMaxBytes = most
	p.CurrentLeaderEpoch = -1
	t.Partitions = append(t.Partitions, p)
	req.Topics = append(req.Topics, t)
	raw, err := s.cl.Broker(int(leader)).RetriableRequest(ctx, req)
	if err != nil {
		return nil, fmt.Errorf("%s: fetch %s-%d at %d: %w", s.Name, topic.Topic, partition, offset, err)
	}
	resp := raw.(*kmsg.FetchResponse)
	err = kerr.ErrorForCode(resp.ErrorCode)
	if err == nil && (len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1) {
		err = errors.New("the response has unexpected partitions")
	}
	if err == nil {
		err = kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: fetch %s-%d at %d: %w", s.Name, topic.Topic, partition, offset, err)
	}
	return &resp.Topics[0].Partitions[0], nil
}

// Compare returns the first difference between two copies of a topic as an error. It compares
// partition counts, start and end offsets, the bytes of all batches and, if ids is true, the topic
// ids.
func Compare(ctx context.Context, a, b *Side, topic string, ids bool) error {
	ta, err := a.Topic(ctx, topic)
	if err != nil {
		return err
	}
	tb, err := b.Topic(ctx, topic)
	if err != nil {
		return err
	}
	if ids && ta.ID != tb.ID {
		return fmt.Errorf("id of %s: %s on %s, %s on %s", topic, ta.ID, a.Name, tb.ID, b.Name)
	}
	ea, err := a.TopicEnds(ctx, topic)
	if err != nil {
		return err
	}
	eb, err := b.TopicEnds(ctx, topic)
	if err != nil {
		return err
	}
	if !maps.Equal(ea, eb) {
		return fmt.Errorf("bounds of %s: %v on %s, %v on %s", topic, ea, a.Name, eb, b.Name)
	}
	for _, p := range slices.Sorted(maps.Keys(ea)) {
		ba, err := a.Batches(ctx, ta, p, ea[p].Start, ea[p].End)
		if err != nil {
			return err
		}
		bb, err := b.Batches(ctx, tb, p, ea[p].Start, ea[p].End)
		if err != nil {
			return err
		}
		if err := sameBatches(ba, bb); err != nil {
			return fmt.Errorf("%s-%d: %w (comparing %s with %s)", topic, p, err, a.Name, b.Name)
		}
	}
	return nil
}

// String formats the batch for failure messages.
func (b Batch) String() string {
	return fmt.Sprintf("[%d..%d epoch %d attributes %#x records %d size %d sum %x]",
		b.Base, b.Last, b.Epoch, b.Attributes, b.Count, b.Size, b.Sum[:4])
}

// checkNoOpenTransaction returns an error if the topic has an open transaction.
func (s *Side) checkNoOpenTransaction(ctx context.Context, topic string) error {
	committed, err := s.Admin.ListCommittedOffsets(ctx, topic)
	if err == nil {
		err = committed.Error()
	}
	if err != nil {
		return fmt.Errorf("%s: list stable offsets of %s: %w", s.Name, topic, err)
	}
	ends, err := s.TopicEnds(ctx, topic)
	if err != nil {
		return err
	}
	for p, e := range ends {
		if lso, _ := committed.Lookup(topic, p); lso.Offset != e.End {
			return fmt.Errorf("%s: %s-%d: last stable offset %d, end %d", s.Name, topic, p, lso.Offset, e.End)
		}
	}
	return nil
}
