//go:build bench

package bench

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/e2e"
)

// These fetch size limits are the same as a mirror's defaults.
const (
	responseBytesMax  = 10 << 20
	partitionBytesMax = 1 << 20
)

// FetchAll reads a topic from a single broker with sequential Fetch requests, without validating
// the batches. If dir is not empty, it writes each partition to a file there. It returns the number
// of bytes read, not counting partial batches.
func FetchAll(ctx context.Context, bootstrap, topic, dir string) (int64, error) {
	side, err := e2e.NewSide("A", bootstrap)
	if err != nil {
		return 0, err
	}
	defer side.Close()
	detail, err := side.Topic(ctx, topic)
	if err != nil {
		return 0, err
	}
	ends, err := side.TopicEnds(ctx, topic)
	if err != nil {
		return 0, err
	}
	cl, err := kgo.NewClient(kgo.SeedBrokers(bootstrap), kgo.BrokerMaxReadBytes(100<<20))
	if err != nil {
		return 0, fmt.Errorf("create client: %w", err)
	}
	defer cl.Close()
	next := map[int32]int64{}
	for p, e := range ends {
		if e.End > e.Start {
			next[p] = e.Start
		}
	}
	out := partitionFiles{dir: dir, open: map[int32]*os.File{}}
	defer out.close()
	var total int64
	for len(next) > 0 {
		req := kmsg.NewPtrFetchRequest()
		req.ReplicaID = -1
		req.MaxWaitMillis = 500
		req.MinBytes = 1
		req.MaxBytes = responseBytesMax
		req.SessionEpoch = -1
		t := kmsg.NewFetchRequestTopic()
		t.Topic = topic
		t.TopicID = detail.ID
		// Map iteration puts the partitions in a random order in each request, so the response size
		// limit does not always cut off the same ones.
		for p, offset := range next {
			part := kmsg.NewFetchRequestTopicPartition()
			part.Partition = p
			part.FetchOffset = offset
			part.PartitionMaxBytes = partitionBytesMax
			part.CurrentLeaderEpoch = -1
			t.Partitions = append(t.Partitions, part)
		}
		req.Topics = append(req.Topics, t)
		resp, err := cl.Broker(int(detail.Partitions[0].Leader)).Request(ctx, req)
		if err != nil {
			return total, fmt.Errorf("fetch %s: %w", topic, err)
		}
		for _, t := range resp.(*kmsg.FetchResponse).Topics {
			for _, p := range t.Partitions {
				if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
					return total, fmt.Errorf("fetch %s-%d: %w", topic, p.Partition, err)
				}
				n, last := completeBatches(p.RecordBatches)
				if err := out.append(p.Partition, p.RecordBatches[:n]); err != nil {
					return total, err
				}
				total += n
				if n > 0 {
					next[p.Partition] = last + 1
				}
				if next[p.Partition] >= ends[p.Partition].End {
					delete(next, p.Partition)
				}
			}
		}
	}
	return total, nil
}

// partitionFiles writes each partition to a separate file, or discards the data if dir is empty.
type partitionFiles struct {
	dir  string
	open map[int32]*os.File
}

func (p partitionFiles) append(partition int32, b []byte) error {
	if p.dir == "" || len(b) == 0 {
		return nil
	}
	f := p.open[partition]
	if f == nil {
		var err error
		if f, err = os.Create(filepath.Join(p.dir, strconv.Itoa(int(partition)))); err != nil {
			return fmt.Errorf("create partition file: %w", err)
		}
		p.open[partition] = f
	}
	if _, err := f.Write(b); err != nil {
		return fmt.Errorf("write partition file: %w", err)
	}
	return nil
}

func (p partitionFiles) close() {
	for _, f := range p.open {
		_ = f.Close() // Ignore errors, because the files are never read.
	}
}

// completeBatches returns the total size and the last offset of the batches in b, ignoring a
// partial batch at the end.
func completeBatches(b []byte) (n, last int64) {
	const overhead, posLength, posLastDelta, header = 12, 8, 23, 61
	for len(b) >= header {
		size := overhead + int(binary.BigEndian.Uint32(b[posLength:]))
		if size > len(b) {
			break
		}
		last = int64(binary.BigEndian.Uint64(b)) + int64(binary.BigEndian.Uint32(b[posLastDelta:]))
		n += int64(size)
		b = b[size:]
	}
	return n, last
}
