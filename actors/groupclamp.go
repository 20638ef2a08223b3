package actors

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"kagami/cluster/bus"
	"kagami/messages"
	"kagami/messages/groups"
	pb "kagami/messages/proto"
)

// clampTimeout is long enough for a coordinator election.
const clampTimeout = 10 * time.Second

// clampOffsets durably lowers every offset above end that any group of this cluster has
// on a partition. Such a group would otherwise skip the records that replace a truncated tail.
func (n *Node) clampOffsets(ctx context.Context, tp messages.TopicPartition, end int64) error {
	ctx, cancel := context.WithTimeoutCause(ctx, clampTimeout, messages.ErrTimedOut)
	defer cancel()
	clamp := func(stateTopic, actor string) error {
		t := n.config.Store.Image().Topic(stateTopic)
		if t == nil {
			return nil
		}
		shards := map[messages.NodeID][]int32{}
		for i, p := range t.Partitions {
			shards[p.Leader] = append(shards[p.Leader], int32(i))
		}
		for node, led := range shards {
			q := &pb.ClampOffsets{Topic: tp.Topic, Partition: tp.Partition, End: end, Shards: led}
			if _, err := bus.NewActorRPC(n.config.Bus).Query(ctx, node, actor, &pb.Query{Query: &pb.Query_ClampOffsets{ClampOffsets: q}}); err != nil {
				return fmt.Errorf("clamp offsets in %s on node %d: %w", stateTopic, node, err)
			}
		}
		return nil
	}
	for { // a coordinator may be moving or loading
		err := errors.Join(clamp(messages.ConsumerOffsetsTopic, GroupsActor), clamp(messages.ShareGroupStateTopic, SharesActor))
		if err == nil || n.config.Clock.Sleep(ctx, syncAgainPause) != nil {
			return err
		}
	}
}

// each calls f for the numbered shards concurrently. All of them must be on this node.
func (s *shardSet) each(ctx context.Context, numbers []int32, f func(context.Context, shardChild) error) error {
	children, errs := s.all(), make([]error, len(numbers))
	atOnce(ctx, len(numbers), func(ctx context.Context, i int) {
		errs[i] = messages.ErrCoordinatorLoading
		if child, ok := children[numbers[i]]; ok {
			errs[i] = f(ctx, child)
		}
	})
	return cmp.Or(errs...)
}

func (gs *Groups) clamp(ctx context.Context, q *pb.ClampOffsets) error {
	return gs.shards.each(ctx, q.GetShards(), func(ctx context.Context, child shardChild) error {
		_, err := followed(gs.askShard(ctx, nil, child, groups.Clamp{Topic: q.GetTopic(), Partition: q.GetPartition(), End: q.GetEnd()}))
		return err
	})
}

func (s *ShareGroups) clamp(ctx context.Context, q *pb.ClampOffsets) error {
	t := s.config.Image().Topic(q.GetTopic())
	if t == nil {
		return nil
	}
	limit := &groups.ShareSet{Key: groups.ShareKey{Topic: t.ID, Partition: q.GetPartition()}, Start: q.GetEnd()}
	return s.states.each(ctx, q.GetShards(), func(ctx context.Context, child shardChild) error {
		return s.askShard(ctx, shardPID{child.pid, child.ctx.Done()}, groups.ShareStates{Clamp: limit}).Err
	})
}
