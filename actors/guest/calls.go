package guest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"kagami/actors"
	"kagami/cluster/bus"
	"kagami/cluster/replica"
	"kagami/fetch/kraft"
	"kagami/internal/parallel"
	"kagami/messages"
	pb "kagami/messages/proto"
	"kagami/persistence/metadata"
)

// This file has the requests that the node with a guest sends to the other nodes.

// Result is the outcome for one item of a request.
type Result[T any] struct {
	Value T
	Err   error
}

// parallelPartitions limits the partitions of one request that a node works on at once.
const parallelPartitions = 32

// AfterMetadata is a request that a node runs once it has applied the metadata log up to Offset.
type AfterMetadata[T any] struct {
	Offset  int64
	Request T
}

// WhenApplied returns the handler of a request that waits for the metadata.
func WhenApplied[In, Out any](
	s *Service, run func(context.Context, In) (Out, error),
) func(context.Context, AfterMetadata[In]) (Out, error) {
	return func(ctx context.Context, r AfterMetadata[In]) (out Out, _ error) {
		if err := s.Replicas.WaitApplied(ctx, r.Offset); err != nil {
			return out, err
		}
		return run(ctx, r.Request)
	}
}

var errNodeDown = errors.New("the node is down")

// CallNode runs a call on a node, and gives up if that node goes down or restarts. After a quick restart, a node has
// lost the request without ever having counted as down.
func CallNode[In, Out any](
	ctx context.Context, s *Service, call bus.Method[In, Out], node messages.NodeID, in In,
) (Out, error) {
	incarnation := func() messages.TopicID { return cmp.Or(s.Store.Image().Node(node), &messages.Node{}).Incarnation }
	called := incarnation()
	isRunning := func() bool { return node == s.Node || (s.IsLive(node) && incarnation() == called) }
	out, err := actors.RequestWhile(ctx, s.Clock, isRunning, errNodeDown, func(ctx context.Context) (Out, error) {
		return call.Call(ctx, s.Bus, node, in)
	})
	if err != nil {
		err = fmt.Errorf("node %d: %w", node, err)
	}
	return out, err
}

// OnCoordinators runs a call on the nodes that lead the partitions of an internal topic. It fails if
// a partition's leader changes meanwhile, because the responses could then omit the groups or
// transactions that are stored in that partition.
func OnCoordinators[In, Out any](
	ctx context.Context, s *Service, call bus.Method[AfterMetadata[In], Out], topic string, in In,
) ([]Out, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, CallTimeout, messages.ErrTimedOut)
	defer cancel()
	partitions := func(image *metadata.Image) []metadata.Partition {
		if t := image.Topic(topic); t != nil {
			return t.Partitions
		}
		return nil
	}
	image := s.Store.Image()
	out := map[messages.NodeID]Out{}
	for _, p := range partitions(image) {
		if _, asked := out[p.Leader]; asked {
			continue
		}
		var err error
		request := AfterMetadata[In]{Offset: image.Offset(), Request: in}
		if out[p.Leader], err = CallNode(ctx, s, call, p.Leader, request); err != nil {
			return nil, err
		}
	}
	sameEpoch := func(a, b metadata.Partition) bool { return a.LeaderEpoch == b.LeaderEpoch }
	if !slices.EqualFunc(partitions(image), partitions(s.Store.Image()), sameEpoch) {
		return nil, messages.ErrNotCoordinator
	}
	return slices.Collect(maps.Values(out)), nil
}

// PartitionRequest names the partition of one item of a LeaderCall.
type PartitionRequest struct{ messages.TopicPartition }

func (r PartitionRequest) partition() messages.TopicPartition { return r.TopicPartition }

type partitioned interface {
	partition() messages.TopicPartition
}

// LeaderCall is a request about partitions to the node that leads them.
type LeaderCall[In partitioned, Out any] = bus.Method[AfterMetadata[leaderRequest[In]], []leaderReply[Out]]

type leaderRequest[In any] struct {
	Client map[string]string // the client configs for the target, if the request needs a connection
	Items  []In
}

type leaderReply[Out any] struct {
	Value Out
	Err   *pb.Status
}

// AsLeader returns the handler of a LeaderCall, which calls run for each partition.
func AsLeader[In partitioned, Out any](
	s *Service, run func(context.Context, *replica.Replica, *kraft.Cluster, In) (Out, error),
) func(context.Context, AfterMetadata[leaderRequest[In]]) ([]leaderReply[Out], error) {
	return WhenApplied(s, func(ctx context.Context, req leaderRequest[In]) (_ []leaderReply[Out], err error) {
		var cluster *kraft.Cluster
		if req.Client != nil {
			if cluster, err = kraft.NewCluster(ctx, req.Client, s.Log); err != nil {
				return nil, err
			}
			defer cluster.Close()
		}
		replies := make([]leaderReply[Out], len(req.Items))
		parallel.For(len(req.Items), parallelPartitions, func(i int) {
			r, err := s.Replicas.Leading(req.Items[i].partition(), messages.TopicID{})
			if err == nil {
				replies[i].Value, err = run(ctx, r, cluster, req.Items[i])
			}
			replies[i].Err = pb.NewStatus(err)
		})
		return replies, nil
	})
}

// LeaderOf returns the leader of a local partition, or NoNode.
func LeaderOf(image *metadata.Image, tp messages.TopicPartition) messages.NodeID {
	t := image.Topic(tp.Topic)
	if t == nil {
		return messages.NoNode
	}
	p, _ := t.Partition(tp.Partition)
	return p.Leader
}

// OnLeaders sends each item to the leader of its partition, and returns the results in order.
func OnLeaders[In partitioned, Out any](
	ctx context.Context, s *Service, call LeaderCall[In, Out], client map[string]string, items []In,
) []Result[Out] {
	ctx, cancel := context.WithTimeoutCause(ctx, PlanTimeout, messages.ErrTimedOut)
	defer cancel()
	image := s.Store.Image()
	byLeader := map[messages.NodeID][]int{}
	for i, item := range items {
		leader := LeaderOf(image, item.partition())
		byLeader[leader] = append(byLeader[leader], i)
	}
	results := make([]Result[Out], len(items))
	var nodes sync.WaitGroup
	for leader, indexes := range byLeader {
		req := AfterMetadata[leaderRequest[In]]{Offset: image.Offset(), Request: leaderRequest[In]{Client: client}}
		for _, i := range indexes {
			req.Request.Items = append(req.Request.Items, items[i])
		}
		nodes.Go(func() {
			replies, err := CallNode(ctx, s, call, leader, req)
			for n, i := range indexes {
				switch {
				case err != nil || n >= len(replies):
					results[i].Err = cmp.Or(err, messages.ErrTimedOut)
				case replies[n].Err != nil:
					results[i].Err = replies[n].Err.Err()
				default:
					results[i].Value = replies[n].Value
				}
			}
		})
	}
	nodes.Wait()
	return results
}
