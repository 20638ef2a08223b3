//go:build bench

package bench

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/kafka/stub"
)

// Accepted records when partitions became writable, measured from ProbeOptions.Start.
type Accepted struct {
	First, All time.Duration // time until the first partition, and until all partitions, had accepted a record
	Rounds     int           // number of times ProbeWritable tried to produce to the remaining partitions
}

// ProbeOptions configures [ProbeWritable].
type ProbeOptions struct {
	Bootstrap string // address of the node that leads all partitions
	Topics    []kadm.TopicDetail
	Start     time.Time // time from which the durations in Accepted are measured
}

// ProbeWritable measures when partitions begin to accept writes. It produces one record to every
// partition, retrying those that are read-only or have no leader. Between rounds it waits 10 ms
// plus 25 µs per remaining partition, so that probing does not slow down the node. That pause
// limits the resolution of the result.
func ProbeWritable(ctx context.Context, o ProbeOptions) (Accepted, error) {
	const pause, pauseEach = 10 * time.Millisecond, 25 * time.Microsecond
	cl, err := kgo.NewClient(kgo.SeedBrokers(o.Bootstrap))
	if err != nil {
		return Accepted{}, fmt.Errorf("create client: %w", err)
	}
	defer cl.Close()
	missing := make([][]int32, len(o.Topics))
	for i, t := range o.Topics {
		missing[i] = t.Partitions.Numbers()
	}
	var a Accepted
	for ctx.Err() == nil {
		a.Rounds++
		left := 0
		for i, t := range o.Topics {
			before := len(missing[i])
			if missing[i], err = probeTopic(ctx, cl, t, missing[i]); err != nil {
				return a, err
			}
			if len(missing[i]) < before {
				a.All = time.Since(o.Start)
				if a.First == 0 {
					a.First = a.All
				}
			}
			left += len(missing[i])
		}
		if left == 0 {
			return a, nil
		}
		select {
		case <-time.After(pause + time.Duration(left)*pauseEach):
		case <-ctx.Done():
		}
	}
	return a, context.Cause(ctx)
}

// probeTopic sends one Produce request and returns the partitions that must be retried.
func probeTopic(
	ctx context.Context, cl *kgo.Client, topic kadm.TopicDetail, partitions []int32,
) (refused []int32, err error) {
	if len(partitions) == 0 {
		return nil, nil
	}
	batch := stub.Build(stub.Spec{Timestamp: time.Now().UnixMilli(), Records: []stub.Record{{Value: []byte("probe")}}})
	req := kmsg.NewPtrProduceRequest()
	req.Acks = -1
	req.TimeoutMillis = math.MaxInt16
	t := kmsg.NewProduceRequestTopic()
	t.Topic = topic.Topic
	t.TopicID = topic.ID
	for _, n := range partitions {
		p := kmsg.NewProduceRequestTopicPartition()
		p.Partition = n
		p.Records = batch
		t.Partitions = append(t.Partitions, p)
	}
	req.Topics = append(req.Topics, t)
	resp, err := cl.SeedBrokers()[0].RetriableRequest(ctx, req)
	if err != nil {
		return nil, fmt.Errorf("write %s: %w", topic.Topic, err)
	}
	for _, t := range resp.(*kmsg.ProduceResponse).Topics {
		for _, p := range t.Partitions {
			err := kerr.ErrorForCode(p.ErrorCode)
			switch {
			case err == nil:
			case errors.Is(err, kerr.PolicyViolation), errors.Is(err, kerr.NotLeaderForPartition), errors.Is(err,
				kerr.LeaderNotAvailable),
				errors.Is(err, kerr.UnknownTopicOrPartition), errors.Is(err, kerr.UnknownTopicID):
				refused = append(refused, p.Partition)
			default:
				return nil, fmt.Errorf("write %s-%d: %w", topic.Topic, p.Partition, err)
			}
		}
	}
	return refused, nil
}
