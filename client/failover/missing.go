package failover

// This file compares stopped topics with their source, to find the records that were never copied.

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/internal/escape"
	"kagami/messages"
	"kagami/messages/batch"
)

// markersBytesMax is how much of a partition's uncopied end is read. It holds some 800 transaction markers.
const markersBytesMax = 64 << 10

// uncopied is the range of offsets [from, to) that a partition has only on the source.
type uncopied struct {
	partition int32
	from, to  int64
}

// readMissing returns, for each topic that has failed over, how many offsets the source has beyond
// the mirrored ones. It omits topics that lack nothing or only ABORT markers.
func (s *switchover) readMissing(ctx context.Context, m client.MirrorStatus) (map[string]int64, error) {
	ranges, err := s.readUncopied(ctx, m)
	if err != nil || len(ranges) == 0 {
		return nil, err
	}
	topics, err := kadm.NewClient(s.src).ListTopics(ctx, slices.Collect(maps.Keys(ranges))...)
	if err != nil {
		return nil, fmt.Errorf("read the source's metadata: %w", err)
	}
	missing := map[string]int64{}
	for topic, list := range ranges {
		if slices.ContainsFunc(list, func(r uncopied) bool { return !s.hasOnlyAborts(ctx, topics[topic], r) }) {
			for _, r := range list {
				missing[topic] += r.to - r.from
			}
		}
	}
	return missing, nil
}

// readUncopied returns the source's offsets beyond the mirrored ones, by topic, for the topics that have failed over. It
// omits the topics that the source now mirrors from this cluster, because those grow with the writes made here.
func (s *switchover) readUncopied(ctx context.Context, m client.MirrorStatus) (map[string][]uncopied, error) {
	mirroredEnds := map[string]map[int32]int64{}
	for _, p := range m.Details {
		if p.State != messages.StateStopped.String() {
			continue
		}
		if mirroredEnds[p.Topic] == nil {
			mirroredEnds[p.Topic] = map[int32]int64{}
		}
		mirroredEnds[p.Topic][p.Partition] = max(0, p.MirroredEnd)
	}
	reversed, _, err := s.readReversed(ctx)
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(mirroredEnds, func(topic string, _ map[int32]int64) bool { return reversed[topic] })
	if len(mirroredEnds) == 0 {
		return nil, nil
	}
	ends, err := listOffsets(ctx, kadm.NewClient(s.src).ListEndOffsets, slices.Collect(maps.Keys(mirroredEnds)))
	if err != nil {
		return nil, fmt.Errorf("read the source's end offsets: %w", err)
	}
	ranges := map[string][]uncopied{}
	for tp, end := range ends {
		if from := mirroredEnds[tp.Topic][tp.Partition]; from < end {
			ranges[tp.Topic] = append(ranges[tp.Topic], uncopied{tp.Partition, from, end})
		}
	}
	return ranges, nil
}

// hasOnlyAborts reports whether every offset of r is an ABORT marker, which the copy can do without. A transaction that
// had added the partition but written nothing to it is not open in the log, so its marker can follow the stop.
// A COMMIT marker is different, because it may commit records that the stop has aborted in the copy.
func (s *switchover) hasOnlyAborts(ctx context.Context, topic kadm.TopicDetail, r uncopied) bool {
	batches, err := s.readBatches(ctx, topic, r)
	if err != nil {
		s.logf("Warning: the uncopied offsets of topic %s count as records, because they cannot be read on the source: %s", topic.Topic, escape.OneLine(err.Error()))
		return false
	}
	for offset := r.from; offset < r.to; offset++ {
		h, first, rest, err := batch.Next(batches)
		if err != nil || h.BaseOffset != offset || h.LastOffset() != offset || !h.IsControl() {
			return false
		}
		if control, err := batch.ParseControl(first); err != nil || control.Type != batch.ControlAbort {
			return false
		}
		batches = rest
	}
	return true
}

// readBatches returns the first batches of r from the source. The last one may be incomplete.
func (s *switchover) readBatches(ctx context.Context, topic kadm.TopicDetail, r uncopied) ([]byte, error) {
	listed, ok := topic.Partitions[r.partition]
	if !ok {
		return nil, kerr.UnknownTopicOrPartition
	}
	partition := kmsg.NewFetchRequestTopicPartition()
	partition.Partition, partition.FetchOffset, partition.PartitionMaxBytes = r.partition, r.from, markersBytesMax
	req := kmsg.NewPtrFetchRequest()
	req.ReplicaID, req.MaxBytes = -1, markersBytesMax
	req.Topics = []kmsg.FetchRequestTopic{{Topic: topic.Topic, TopicID: topic.ID, Partitions: []kmsg.FetchRequestTopicPartition{partition}}}
	resp, err := req.RequestWith(ctx, s.src.Broker(int(listed.Leader)))
	if err != nil {
		return nil, err
	}
	if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
		return nil, fmt.Errorf("the Fetch response lacks partition %d (error code %d)", r.partition, resp.ErrorCode)
	}
	got := resp.Topics[0].Partitions[0]
	return got.RecordBatches, kerr.ErrorForCode(got.ErrorCode)
}
