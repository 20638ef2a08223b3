package testkit

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// CreateTopic creates a topic with key=value configs and waits as [AwaitTopic] does. A count of -1
// selects the broker's default.
func CreateTopic(tb testing.TB, cl *kgo.Client, name string, partitions int32, replicas int16, configs ...string) {
	tb.Helper()
	values := map[string]*string{}
	for _, config := range configs {
		key, value, _ := strings.Cut(config, "=")
		values[key] = &value
	}
	// A request times out if the controller changes, which it does on a busy machine. The topic may
	// then exist or not.
	var err error
	timedOut := false
	Await(tb, "the controller to create topic "+name, func() error {
		_, err = kadm.NewClient(cl).CreateTopic(tb.Context(), partitions, replicas, values, name)
		if errors.Is(err, kerr.RequestTimedOut) {
			timedOut = true
			return err
		}
		if timedOut && errors.Is(err, kerr.TopicAlreadyExists) {
			err = nil
		}
		return nil
	})
	require.NoError(tb, err, "create topic %s", name)
	require.NoError(tb, AwaitTopic(tb.Context(), cl, name, partitions))
}

// AwaitTopic waits until the topic has at least the given number of partitions, all brokers agree
// on their leaders, and each leader serves requests. Kafka and Kagami acknowledge a new topic or
// partition before that. Brokers that refuse connections are ignored unless they lead a partition.
// It gives up when ctx ends or after [Timeout].
func AwaitTopic(ctx context.Context, cl *kgo.Client, name string, partitions int32) error {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	err := Poll(ctx, func() error {
		leaders, err := agreedLeaders(ctx, cl, name)
		if err != nil {
			return err
		}
		if len(leaders) < int(max(partitions, 1)) {
			return fmt.Errorf("it has only %d partitions", len(leaders))
		}
		return probeLeaders(ctx, cl, name, leaders)
	})
	if err != nil {
		return fmt.Errorf("wait for topic %s: %w", name, err)
	}
	return nil
}

// leader is a broker's view of who leads a partition. The topic ID tells a recreated topic from
// its predecessor.
type leader struct {
	topicID     [16]byte
	node, epoch int32
}

// agreedLeaders returns the leader of each partition, or an error if the brokers disagree.
func agreedLeaders(ctx context.Context, cl *kgo.Client, topic string) (map[int32]leader, error) {
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{{Topic: &topic}}
	first, err := req.RequestWith(ctx, cl)
	if err != nil {
		return nil, err
	}
	agreed, err := leadersIn(first)
	if err != nil {
		return nil, err
	}
	for _, broker := range first.Brokers {
		resp, err := req.RequestWith(ctx, cl.Broker(int(broker.NodeID)))
		if errors.Is(err, syscall.ECONNREFUSED) {
			continue
		}
		var leaders map[int32]leader
		if err == nil {
			leaders, err = leadersIn(resp)
		}
		if err == nil && !maps.Equal(leaders, agreed) {
			err = fmt.Errorf("its leaders are %v, but another broker's are %v", leaders, agreed)
		}
		if err != nil {
			return nil, fmt.Errorf("broker %d: %w", broker.NodeID, err)
		}
	}
	return agreed, nil
}

func leadersIn(resp *kmsg.MetadataResponse) (map[int32]leader, error) {
	leaders := map[int32]leader{}
	for _, topic := range resp.Topics {
		if err := kerr.ErrorForCode(topic.ErrorCode); err != nil {
			return nil, err
		}
		for _, p := range topic.Partitions {
			if p.Leader < 0 {
				return nil, fmt.Errorf("partition %d has no leader", p.Partition)
			}
			leaders[p.Partition] = leader{topic.TopicID, p.Leader, p.LeaderEpoch}
		}
	}
	return leaders, nil
}

// probeLeaders requests the end offset of each partition from its leader.
func probeLeaders(ctx context.Context, cl *kgo.Client, topic string, leaders map[int32]leader) error {
	byNode := map[int32][]kmsg.ListOffsetsRequestTopicPartition{}
	for partition, l := range leaders {
		p := kmsg.NewListOffsetsRequestTopicPartition()
		p.Partition = partition
		p.Timestamp = -1
		byNode[l.node] = append(byNode[l.node], p)
	}
	for node, partitions := range byNode {
		req := kmsg.NewPtrListOffsetsRequest()
		req.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: topic, Partitions: partitions}}
		resp, err := req.RequestWith(ctx, cl.Broker(int(node)))
		if err != nil {
			return fmt.Errorf("leader %d: %w", node, err)
		}
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
					return fmt.Errorf("leader %d of partition %d: %w", node, p.Partition, err)
				}
			}
		}
	}
	return nil
}
