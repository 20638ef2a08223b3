package handback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"

	"kagami/actors"
	"kagami/cluster/bus"
	"kagami/cluster/peer"
	"kagami/cluster/replica"
	"kagami/fetch/target"
	"kagami/internal/parallel"
	"kagami/messages"
	pb "kagami/messages/proto"
	"kagami/persistence/metadata"
)

// parallelPartitions limits the partitions of one request that a node works on at once.
const parallelPartitions = 32

// The requests that nodes send each other for a handback.
const (
	statusCall    bus.Method[string, messages.HandbackReport]         = "handback.status"
	offsetsCall   leaderCall[partitionRequest, localOffsets]          = "handback.offsets"
	fedLogsCall   leaderCall[partitionRequest, fedLog]                = "handback.logs"
	targetCall    bus.Method[string, targetStatus]                    = "handback.target"
	inspectCall   leaderCall[inspectRequest, inspection]              = "handback.inspect"
	settleCall    leaderCall[settleRequest, settled]                  = "handback.settle"
	saveTailCall  bus.Method[tailRequest, struct{}]                   = "handback.tail"
	groupsCall    bus.Method[afterMetadata[[]string], []groupOffsets] = "handback.groups"
	abortTxnsCall bus.Method[afterMetadata[[]int64], struct{}]        = "handback.abort"
)

func (s *Service) serveCalls() error {
	if err := os.RemoveAll(s.TempDir); err != nil {
		return err
	}
	stop, err := s.Bus.Handle(
		statusCall.Route(s.localStatus), saveTailCall.Route(s.saveTail), targetCall.Route(s.localTargetStatus), fedLogsCall.Route(asLeader(s, s.describeLog)),
		offsetsCall.Route(asLeader(s, readOffsets)), inspectCall.Route(asLeader(s, inspect)), settleCall.Route(asLeader(s, settle)),
		groupsCall.Route(whenApplied(s, s.localGroups)), abortTxnsCall.Route(whenApplied(s, s.abortTransactions)))
	if err == nil && s.Peers != nil {
		s.closers = append(s.closers, stop)
		stop, err = s.Peers.Serve(peer.Handback, s.serveRead)
	}
	if err == nil {
		s.closers = append(s.closers, stop)
	}
	return err
}

// afterMetadata is a request that a node runs once it has applied the metadata log up to Offset.
type afterMetadata[T any] struct {
	Offset  int64
	Request T
}

func whenApplied[In, Out any](s *Service, run func(context.Context, In) (Out, error)) func(context.Context, afterMetadata[In]) (Out, error) {
	return func(ctx context.Context, r afterMetadata[In]) (out Out, _ error) {
		if err := s.Replicas.WaitApplied(ctx, r.Offset); err != nil {
			return out, err
		}
		return run(ctx, r.Request)
	}
}

var errNodeDown = errors.New("the node is down")

// callNode runs a call on a node, and gives up if that node goes down.
func callNode[In, Out any](ctx context.Context, s *Service, call bus.Method[In, Out], node messages.NodeID, in In) (Out, error) {
	out, err := actors.RequestWhile(ctx, s.Clock, func() bool { return node == s.Node || s.IsLive(node) }, errNodeDown, func(ctx context.Context) (Out, error) {
		return call.Call(ctx, s.Bus, node, in)
	})
	if err != nil {
		err = fmt.Errorf("node %d: %w", node, err)
	}
	return out, err
}

// onCoordinators runs a call on the nodes that lead the partitions of an internal topic. It fails if
// a partition's leader changes meanwhile, because the responses could then omit the groups or
// transactions that are stored in that partition.
func onCoordinators[In, Out any](ctx context.Context, s *Service, call bus.Method[afterMetadata[In], Out], topic string, in In) ([]Out, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, callTimeout, messages.ErrTimedOut)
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
		if out[p.Leader], err = callNode(ctx, s, call, p.Leader, afterMetadata[In]{Offset: image.Offset(), Request: in}); err != nil {
			return nil, err
		}
	}
	if !slices.EqualFunc(partitions(image), partitions(s.Store.Image()), func(a, b metadata.Partition) bool { return a.LeaderEpoch == b.LeaderEpoch }) {
		return nil, messages.ErrNotCoordinator
	}
	return slices.Collect(maps.Values(out)), nil
}

// partitionRequest names the partition of one item of a leaderCall.
type partitionRequest struct{ messages.TopicPartition }

func (r partitionRequest) partition() messages.TopicPartition { return r.TopicPartition }

type partitioned interface {
	partition() messages.TopicPartition
}

// leaderCall is a request about partitions to the node that leads them.
type leaderCall[In partitioned, Out any] = bus.Method[afterMetadata[leaderRequest[In]], []leaderReply[Out]]

type leaderRequest[In any] struct {
	Client map[string]string // the client configs for the target, if the request needs a connection
	Items  []In
}

type leaderReply[Out any] struct {
	Value Out
	Err   *pb.Status
}

// asLeader returns the handler of a leaderCall, which calls run for each partition.
func asLeader[In partitioned, Out any](s *Service, run func(context.Context, *replica.Replica, *target.Cluster, In) (Out, error)) func(context.Context, afterMetadata[leaderRequest[In]]) ([]leaderReply[Out], error) {
	return whenApplied(s, func(ctx context.Context, req leaderRequest[In]) (_ []leaderReply[Out], err error) {
		var cluster *target.Cluster
		if req.Client != nil {
			if cluster, err = target.NewCluster(ctx, req.Client, s.Log); err != nil {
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

func leaderOf(image *metadata.Image, tp messages.TopicPartition) messages.NodeID {
	t := image.Topic(tp.Topic)
	if t == nil {
		return messages.NoNode
	}
	p, _ := t.Partition(tp.Partition)
	return p.Leader
}

// onLeaders sends each item to the leader of its partition, and returns the results in order.
func onLeaders[In partitioned, Out any](ctx context.Context, s *Service, call leaderCall[In, Out], client map[string]string, items []In) []result[Out] {
	ctx, cancel := context.WithTimeoutCause(ctx, planTimeout, messages.ErrTimedOut)
	defer cancel()
	image := s.Store.Image()
	byLeader := map[messages.NodeID][]int{}
	for i, item := range items {
		leader := leaderOf(image, item.partition())
		byLeader[leader] = append(byLeader[leader], i)
	}
	results := make([]result[Out], len(items))
	var nodes sync.WaitGroup
	for leader, indexes := range byLeader {
		req := afterMetadata[leaderRequest[In]]{Offset: image.Offset(), Request: leaderRequest[In]{Client: client}}
		for _, i := range indexes {
			req.Request.Items = append(req.Request.Items, items[i])
		}
		nodes.Go(func() {
			replies, err := callNode(ctx, s, call, leader, req)
			for n, i := range indexes {
				switch {
				case err != nil || n >= len(replies):
					results[i].err = cmp.Or(err, messages.ErrTimedOut)
				case replies[n].Err != nil:
					results[i].err = replies[n].Err.Err()
				default:
					results[i].value = replies[n].Value
				}
			}
		})
	}
	nodes.Wait()
	return results
}
