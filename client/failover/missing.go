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

// uncopiedFetchBytes is how much of a partition's uncopied end is read at a time. The first batch usually decides.
const uncopiedFetchBytes = 64 << 10

// uncopied is the range of offsets [from, to) that a partition has only on the source.
type uncopied struct {
	partition int32
	from, to  int64
}

// readMissing returns, for each topic that has failed over, how many offsets the source has beyond
// the mirrored ones. It omits topics that lack nothing or only aborted transactions. undecided describes the
// partitions of those topics in which a transaction is open on the source, because it may yet be committed. Such a
// topic is not omitted, but has the number -1.
func (s *switchover) readMissing(
	ctx context.Context, m client.MirrorStatus,
) (missing map[string]int64, undecided []string, _ error) {
	mirroredEnds, err := s.findMirroredEnds(ctx, m)
	if err != nil || len(mirroredEnds) == 0 {
		return nil, nil, err
	}
	names := slices.Collect(maps.Keys(mirroredEnds))
	ends, stable, err := s.readEnds(ctx, names)
	if err != nil {
		return nil, nil, err
	}
	ranges := map[string][]uncopied{}
	for tp, end := range ends {
		if from := mirroredEnds[tp.Topic][tp.Partition]; from < end {
			ranges[tp.Topic] = append(ranges[tp.Topic], uncopied{tp.Partition, from, end})
		}
	}
	if missing, err = s.countMissing(ctx, ranges); err != nil {
		return nil, nil, err
	}
	for tp, end := range ends {
		if stable[tp] < end && missing[tp.Topic] <= 0 {
			missing[tp.Topic] = -1
			undecided = append(undecided, describeOpenTransaction(tp, stable[tp], "the source"))
		}
	}
	slices.Sort(undecided)
	return missing, undecided, nil
}

// countMissing returns the number of offsets in each topic's ranges, without the source's own offset jumps. It omits a
// topic that has nothing else there, or only aborted transactions.
func (s *switchover) countMissing(ctx context.Context, ranges map[string][]uncopied) (map[string]int64, error) {
	missing := map[string]int64{}
	if len(ranges) == 0 {
		return missing, nil
	}
	topics, err := kadm.NewClient(s.src).ListTopics(ctx, slices.Collect(maps.Keys(ranges))...)
	if err != nil {
		return nil, fmt.Errorf("read the source's metadata: %w", err)
	}
	counted := map[messages.TopicPartition]client.OffsetRange{}
	for topic, list := range ranges {
		if slices.ContainsFunc(list, func(r uncopied) bool { return !s.hasOnlyAborts(ctx, topics[topic], r) }) {
			for _, r := range list {
				counted[messages.TopicPartition{Topic: topic, Partition: r.partition}] = client.OffsetRange{
					From: r.from,
					To:   r.to,
				}
			}
		}
	}
	for tp, found := range client.FindJumps(ctx, s.src, counted) { // after an error, the jumps count
		if n := found.Distance(counted[tp].From, counted[tp].To); n > 0 {
			missing[tp.Topic] += n
		}
	}
	return missing, nil
}

// findMirroredEnds returns where the copied records end, by topic and partition, for the topics that have failed over.
// It omits the topics that the source now mirrors from this cluster, because those grow with the writes made here.
func (s *switchover) findMirroredEnds(ctx context.Context, m client.MirrorStatus) (map[string]map[int32]int64, error) {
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
	return mirroredEnds, nil
}

// hasOnlyAborts reports whether r consists of aborted transactions and ABORT markers, which the copy can do without.
// A marker can follow even an orderly stop, because a transaction that has added the partition but written nothing is
// not open in the log. A lone COMMIT marker is different: it may commit records that the stop has aborted in the copy.
func (s *switchover) hasOnlyAborts(ctx context.Context, topic kadm.TopicDetail, r uncopied) bool {
	open := map[int64]bool{} // the producers whose records in r have had no marker yet
	var batches []byte
	for r.from < r.to {
		h, first, rest, err := batch.Next(batches)
		if err != nil { // the response has no further complete batch
			if batches, err = s.readBatches(ctx, topic, r); err == nil {
				h, first, rest, err = batch.Next(batches)
			}
		}
		if err != nil {
			s.logf("Warning: the uncopied offsets of topic %s count as records, because they cannot be read on "+
				"the source: %s", topic.Topic, escape.OneLine(err.Error()))
			return false
		}
		if h.BaseOffset > r.from || h.LastOffset() < r.from || !h.IsTransactional() {
			return false
		}
		if !h.IsControl() {
			open[h.ProducerID] = true
		} else if control, err := batch.ParseControl(first); err == nil && control.Type == batch.ControlAbort {
			delete(open, h.ProducerID)
		} else {
			return false
		}
		batches = rest
		r.from = h.LastOffset() + 1
	}
	return len(open) == 0
}

// readBatches returns the first batches of r from the source. The last one may be incomplete.
func (s *switchover) readBatches(ctx context.Context, topic kadm.TopicDetail, r uncopied) ([]byte, error) {
	listed, ok := topic.Partitions[r.partition]
	if !ok {
		return nil, kerr.UnknownTopicOrPartition
	}
	partition := kmsg.NewFetchRequestTopicPartition()
	partition.Partition = r.partition
	partition.FetchOffset = r.from
	partition.PartitionMaxBytes = uncopiedFetchBytes
	req := kmsg.NewPtrFetchRequest()
	req.ReplicaID = -1
	req.MaxBytes = uncopiedFetchBytes
	req.Topics = []kmsg.FetchRequestTopic{{
		Topic: topic.Topic, TopicID: topic.ID, Partitions: []kmsg.FetchRequestTopicPartition{partition},
	}}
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
