package client

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/jumps"
)

// The limits of [FindJumps]. The requests to one broker cover about nine million offsets of each of its partitions.
const (
	jumpSearchTimeout  = 5 * time.Second
	jumpSearchRequests = 1000
)

// ErrSearchLimit means that [FindJumps] has run out of time or requests.
var ErrSearchLimit = errors.New("the search would take too long")

// OffsetRange is the offsets [From, To) of a partition. To must not be beyond the high watermark.
type OffsetRange struct{ From, To int64 }

// FoundJumps is the result of [FindJumps] for one partition.
type FoundJumps struct {
	jumps.Set
	// Err says why the range may have further jumps. It is kerr.TopicAuthorizationFailed without READ on the topic.
	Err error
}

// FindJumps finds the offset jumps that failovers have left in the given ranges, on Kagami or on Apache Kafka. It takes
// at most five seconds, and reads all partitions of a broker together.
func FindJumps(
	ctx context.Context, cl *kgo.Client, ranges map[messages.TopicPartition]OffsetRange,
) map[messages.TopicPartition]FoundJumps {
	found := map[messages.TopicPartition]FoundJumps{}
	if len(ranges) == 0 {
		return found
	}
	ctx, cancel := context.WithTimeoutCause(ctx, jumpSearchTimeout, ErrSearchLimit)
	defer cancel()
	var wanted kadm.TopicsSet
	for tp := range ranges {
		wanted.Add(tp.Topic, tp.Partition)
	}
	adm := kadm.NewClient(cl)
	meta, metaErr := adm.Metadata(ctx, wanted.Topics()...)
	starts, startErr := adm.ListStartOffsets(ctx, wanted.Topics()...)
	byLeader := map[int32][]*jumpSearch{}
	for _, tp := range slices.SortedFunc(maps.Keys(ranges), messages.TopicPartition.Compare) {
		topic := meta.Topics[tp.Topic]
		partition, exists := topic.Partitions[tp.Partition]
		start, listed := starts.Lookup(tp.Topic, tp.Partition)
		if !exists || !listed || start.Err != nil {
			found[tp] = FoundJumps{Err: cmp.Or[error](metaErr, start.Err, startErr, kerr.UnknownTopicOrPartition)}
			continue
		}
		s := &jumpSearch{
			Search: jumps.NewSearch(max(ranges[tp].From, start.Offset), ranges[tp].To),
			tp:     tp,
			id:     topic.ID,
		}
		byLeader[partition.Leader] = append(byLeader[partition.Leader], s)
	}
	var wg sync.WaitGroup
	for leader, searches := range byLeader {
		wg.Go(func() { searchBroker(ctx, cl.Broker(int(leader)), slices.Clone(searches)) })
	}
	wg.Wait()
	for _, searches := range byLeader {
		for _, s := range searches {
			found[s.tp] = FoundJumps{s.Found, s.err}
		}
	}
	return found
}

type jumpSearch struct {
	*jumps.Search
	tp  messages.TopicPartition
	id  [16]byte
	err error
}

func (s *jumpSearch) hasEnded() bool {
	_, more := s.Next()
	return !more || s.err != nil
}

// searchBroker runs the searches, which are sorted by topic, until each has ended.
func searchBroker(ctx context.Context, leader *kgo.Broker, searches []*jumpSearch) {
	var err error
	for range jumpSearchRequests {
		searches = slices.DeleteFunc(searches, (*jumpSearch).hasEnded)
		if len(searches) == 0 || err != nil {
			break
		}
		err = advanceSearches(ctx, leader, searches)
	}
	for _, s := range searches {
		if !s.hasEnded() {
			s.err = cmp.Or(context.Cause(ctx), err, ErrSearchLimit)
		}
	}
}

// advanceSearches makes the next read of each search, in one request. A broker exceeds a partition's size limit only
// for the first partition, so the response is small. A throttled response has no partitions, and advances nothing.
func advanceSearches(ctx context.Context, leader *kgo.Broker, searches []*jumpSearch) error {
	type key struct { // a response has either the name or the ID, depending on its version
		topic     string
		id        [16]byte
		partition int32
	}
	requested := map[key]*jumpSearch{}
	req := kmsg.NewPtrFetchRequest()
	for i, s := range searches {
		if i == 0 || s.tp.Topic != searches[i-1].tp.Topic {
			req.Topics = append(req.Topics, kmsg.FetchRequestTopic{Topic: s.tp.Topic, TopicID: s.id})
		}
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition = s.tp.Partition
		p.PartitionMaxBytes = jumps.ReadBytes
		p.FetchOffset, _ = s.Next()
		topic := &req.Topics[len(req.Topics)-1]
		topic.Partitions = append(topic.Partitions, p)
		requested[key{topic: s.tp.Topic, partition: p.Partition}] = s
		requested[key{id: s.id, partition: p.Partition}] = s
	}
	req.ReplicaID = -1
	resp, err := req.RequestWith(ctx, leader)
	if err != nil {
		return err
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			s := requested[key{t.Topic, t.TopicID, p.Partition}]
			if s == nil {
				continue
			}
			s.err = kerr.ErrorForCode(p.ErrorCode)
			if s.err == nil {
				s.Observe(p.RecordBatches)
			}
		}
	}
	return kerr.ErrorForCode(resp.ErrorCode)
}
