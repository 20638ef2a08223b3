package kafka

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/testkit"
)

// Client returns a new franz-go client for the cluster. The caller must close it. On a secure
// cluster, the client authenticates as the super user.
func (c *Cluster) Client(opts ...kgo.Opt) (*kgo.Client, error) {
	if s := c.Security(); s != nil {
		opts = append(s.ClientOptions(s.Broker), opts...)
	}
	return testkit.NewClient(c.Bootstrap(), slices.Concat(c.opts.ClientOptions, opts)...)
}

// ActiveController waits until a running node leads the KRaft quorum, and returns its id.
func (c *Cluster) ActiveController(ctx context.Context) (id int, err error) {
	cl, err := c.Client(kgo.SeedBrokers(c.Controllers()...))
	if err != nil {
		return 0, err
	}
	defer cl.Close()
	req := kmsg.NewPtrDescribeQuorumRequest()
	req.Topics = []kmsg.DescribeQuorumRequestTopic{{
		Topic: "__cluster_metadata", Partitions: []kmsg.DescribeQuorumRequestTopicPartition{{}},
	}}
	err = testkit.Poll(ctx, func() error {
		var errs []error
		for _, controller := range cl.SeedBrokers() {
			resp, err := req.RequestWith(ctx, controller)
			if err == nil {
				err = kerr.ErrorForCode(resp.ErrorCode)
			}
			if err == nil {
				// Only the leader responds without an error.
				p := resp.Topics[0].Partitions[0]
				id = int(p.LeaderID)
				err = kerr.ErrorForCode(p.ErrorCode)
			}
			if err == nil {
				return nil
			}
			errs = append(errs, err)
		}
		return errors.Join(errs...)
	})
	return id, err
}

// awaitReady waits until each of the given brokers reports a controller and at least minBrokers
// brokers.
func (c *Cluster) awaitReady(ctx context.Context, ids []int, minBrokers int) error {
	for _, id := range ids {
		err := testkit.Poll(ctx, func() error {
			if p := c.Process(id); !p.Running() {
				return nil // Stop polling. The check after Poll reports that the broker has exited.
			}
			return c.probeBroker(ctx, c.Addr(id), minBrokers)
		})
		if err != nil {
			return fmt.Errorf("wait for broker %d: %w", id, err)
		}
		if p := c.Process(id); !p.Running() {
			return fmt.Errorf("wait for broker %d: process exited: %w",
				id, errors.Join(p.Err(), lastLoggedErrors(p.Log())))
		}
	}
	return nil
}

// loggedError matches an error in a broker's log, and the first line of its exception.
var loggedError = regexp.MustCompile(`(?m)^.* (ERROR|FATAL) .*(\n.*)?|^Caused by: .*`)

// lastLoggedErrors returns the last errors in a broker's log, or nil. The log's tail shows only the shutdown that
// follows them.
func lastLoggedErrors(log string) error {
	const shown = 8
	var errs []error
	for _, text := range loggedError.FindAllString(log, -1) {
		errs = append(errs, errors.New(text))
	}
	return errors.Join(errs[max(0, len(errs)-shown):]...)
}

func (c *Cluster) probeBroker(ctx context.Context, addr string, want int) error {
	cl, err := c.Client(kgo.SeedBrokers(addr), kgo.RequestRetries(0), kgo.DialTimeout(5*time.Second))
	if err != nil {
		return err
	}
	defer cl.Close()
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	meta, err := kadm.NewClient(cl).BrokerMetadata(ctx)
	if err != nil {
		return err
	}
	if len(meta.Brokers) < want || meta.Controller < 0 {
		return fmt.Errorf("%d of %d brokers known, controller %d", len(meta.Brokers), want, meta.Controller)
	}
	return nil
}

// ElectLeader makes the broker newLeader the leader of a partition, by reordering the replicas and
// running a preferred election. It returns once all running brokers report the new leader. It
// requires Kafka 2.4 or later.
func (c *Cluster) ElectLeader(ctx context.Context, topic string, partition int32, newLeader int) error {
	cl, err := c.Client()
	if err != nil {
		return err
	}
	defer cl.Close()
	adm := kadm.NewClient(cl)
	now, err := c.awaitPartition(ctx, topic, partition)
	if err != nil {
		return err
	}
	if !slices.Contains(now.Replicas, int32(newLeader)) {
		return fmt.Errorf("elect leader of %s-%d: broker %d is not in %v", topic, partition, newLeader, now.Replicas)
	}
	replicas := []int32{int32(newLeader)}
	for _, r := range now.Replicas {
		if r != int32(newLeader) {
			replicas = append(replicas, r)
		}
	}
	var req kadm.AlterPartitionAssignmentsReq
	req.Assign(topic, partition, replicas)
	if res, err := adm.AlterPartitionAssignments(ctx, req); err != nil {
		return fmt.Errorf("reorder replicas of %s-%d: %w", topic, partition, err)
	} else if err := res.Error(); err != nil {
		return fmt.Errorf("reorder replicas of %s-%d: %w", topic, partition, err)
	}
	return testkit.Poll(ctx, func() error {
		var set kadm.TopicsSet
		set.Add(topic, partition)
		res, err := adm.ElectLeaders(ctx, kadm.ElectPreferredReplica, set)
		if err != nil {
			return err
		}
		if r := res[topic][partition]; r.Err != nil && !errors.Is(r.Err, kerr.ElectionNotNeeded) {
			return r.Err
		}
		now, err := c.awaitPartition(ctx, topic, partition)
		if err == nil && now.Leader != int32(newLeader) {
			err = fmt.Errorf("leader of %s-%d is %d, not %d", topic, partition, now.Leader, newLeader)
		}
		return err
	})
}

// Leader returns the leader and leader epoch of a partition once all running brokers
// agree on them.
func (c *Cluster) Leader(ctx context.Context, topic string, partition int32) (id int, epoch int32, err error) {
	p, err := c.awaitPartition(ctx, topic, partition)
	return int(p.Leader), p.LeaderEpoch, err
}

// awaitPartition waits until all running brokers report the same leader and leader epoch for a
// partition. The wait is needed because Kafka's controller acknowledges a change before the brokers
// have applied it.
func (c *Cluster) awaitPartition(
	ctx context.Context, topic string, partition int32,
) (agreed kmsg.MetadataResponseTopicPartition, err error) {
	ctx, cancel := context.WithTimeout(ctx, testkit.Timeout)
	defer cancel()
	err = testkit.Poll(ctx, func() error {
		running := slices.DeleteFunc(c.IDs(), func(id int) bool { return !c.Process(id).Running() })
		for i, id := range running {
			p, err := c.partitionMetadata(ctx, c.Addr(id), topic, partition)
			if err != nil {
				return fmt.Errorf("look up %s-%d on broker %d: %w", topic, partition, id, err)
			}
			if i > 0 && (p.Leader != agreed.Leader || p.LeaderEpoch != agreed.LeaderEpoch) {
				return fmt.Errorf("brokers disagree about %s: %+v and %+v", topic, agreed, p)
			}
			agreed = p
		}
		return nil
	})
	return agreed, err
}

func (c *Cluster) partitionMetadata(
	ctx context.Context, addr, topic string, partition int32,
) (none kmsg.MetadataResponseTopicPartition, err error) {
	cl, err := c.Client(kgo.SeedBrokers(addr))
	if err != nil {
		return none, err
	}
	defer cl.Close()
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{{Topic: &topic}}
	resp, err := req.RequestWith(ctx, cl.SeedBrokers()[0])
	if err != nil {
		return none, err
	}
	for _, p := range resp.Topics[0].Partitions {
		if p.Partition == partition {
			return p, kerr.ErrorForCode(p.ErrorCode)
		}
	}
	return none, kerr.UnknownTopicOrPartition
}
