package kraft

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/parallel"
)

// rangesAtOnce limits the partitions in one request of [Cluster.Readable].
const rangesAtOnce = 2000

// Range is the part of a replica's log that can be read.
type Range struct {
	Replica
	Start, End int64 // the log start offset and the high watermark
	Err        error
}

// Readable returns a range for each of the replicas, which may be followers. It asks all brokers at the same time.
func (c *Cluster) Readable(ctx context.Context, replicas []Replica) map[Replica]Range {
	onBroker := byBroker(replicas)
	brokers := slices.Collect(maps.Keys(onBroker))
	var mu sync.Mutex
	ranges := make(map[Replica]Range, len(replicas))
	parallel.For(len(brokers), len(brokers), func(i int) {
		for part := range slices.Chunk(onBroker[brokers[i]], rangesAtOnce) {
			found := c.readableOn(ctx, brokers[i], part)
			mu.Lock()
			for _, r := range found {
				ranges[r.Replica] = r
			}
			mu.Unlock()
		}
	})
	return ranges
}

// readableOn needs a Fetch request, because nothing else reveals a follower's high watermark.
func (c *Cluster) readableOn(ctx context.Context, broker int32, replicas []Replica) []Range {
	var failed topicErrors
	starts, startErr := c.listOffsets(ctx, replicas, debugger, earliest, 0)
	ends, endErr := c.listOffsets(ctx, replicas, debugger, latest, 0)
	err := cmp.Or(SplitByTopic(startErr, failed.add), SplitByTopic(endErr, failed.add))
	req := kmsg.NewPtrFetchRequest()
	for _, r := range replicas {
		if failed.byTopic[r.Topic] == nil { // at an offset before the end, the response would have a whole batch
			req.Topics = append(req.Topics, fetchTopic(r, ends[r.TopicPartition], 1))
		}
	}
	var fetched map[partitionKey]kmsg.FetchResponseTopicPartition
	if err == nil && len(req.Topics) > 0 {
		fetched, err = c.fetch(ctx, broker, req)
	}
	ranges := make([]Range, len(replicas))
	for i, r := range replicas {
		p, fetchErr := fetchResult(fetched, r)
		ranges[i] = Range{Replica: r, Start: starts[r.TopicPartition], End: p.HighWatermark}
		ranges[i].Err = cmp.Or(failed.byTopic[r.Topic], err, fetchErr)
	}
	return ranges
}

func fetchResult(
	results map[partitionKey]kmsg.FetchResponseTopicPartition, r Replica,
) (kmsg.FetchResponseTopicPartition, error) {
	p, ok := results[partitionKey{r.TopicID, r.Partition}]
	if !ok {
		return p, fmt.Errorf("fetch %s: %w", r.TopicPartition, errNotInResponse)
	}
	return p, codeError(fmt.Sprintf("Fetch of %s from broker %d", r.TopicPartition, r.Broker), p.ErrorCode, nil)
}
