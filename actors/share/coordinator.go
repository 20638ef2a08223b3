package share

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"kagami/actors"
	"kagami/actors/lifecycle"
	"kagami/cluster/bus"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/groups"
	pb "kagami/messages/proto"
	"kagami/persistence/metadata"
)

// GroupCoordinator sends a request to the coordinator of a group on this node.
type GroupCoordinator interface {
	Handle(ctx context.Context, abandoned <-chan struct{}, req groups.Request) groups.Response
}

// Config configures a [Coordinator]. All fields are required.
type Config struct {
	System *actor.ActorSystem
	Node   messages.NodeID
	Groups GroupCoordinator
	Bus    *bus.Bus
	Image  func() *metadata.Image
	// Submit hands a command to the controller.
	Submit func(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome
	// Replica returns the local replica of a __share_group_state partition.
	Replica func(tp messages.TopicPartition) (lifecycle.Replica, error)
	Clock   clock.Clock
	Log     *zap.Logger
}

// Coordinator manages the share groups that this node coordinates, and runs one actor for each
// __share_group_state partition that it leads. As in Kafka, the group is stored in
// __consumer_offsets and its per-partition state in __share_group_state.
//
// A partition's state is written before the partition is added to the group, and deleted after the
// partition is removed from the group. At worst, a crash therefore leaves behind a state that no
// group refers to.
type Coordinator struct {
	config Config
	states *lifecycle.Set
	// locks keep a deletion from removing states that are being added to the group at the same time.
	// Each is a read-write lock for the groups that hash to it: additions share it, with a weight of 1.
	locks [64]*semaphore.Weighted
}

// exclusive is the full weight of a lock, which a deletion acquires.
const exclusive = math.MaxInt32

func (c *Coordinator) lockFor(group string) *semaphore.Weighted {
	return c.locks[messages.CoordinatorShard(group, int32(len(c.locks)))]
}

func (c *Coordinator) lock(ctx context.Context, group string, weight int64) (unlock func(), _ error) {
	l := c.lockFor(group)
	if err := l.Acquire(ctx, weight); err != nil {
		return nil, fmt.Errorf("%w: share group %s is being changed", messages.ErrTimedOut, group)
	}
	return func() { l.Release(weight) }, nil
}

// New returns a coordinator that serves no __share_group_state partition until Apply is called. It
// runs until Close, even if ctx is canceled.
func New(ctx context.Context, config Config) *Coordinator {
	s := &Coordinator{config: config}
	for i := range s.locks {
		s.locks[i] = semaphore.NewWeighted(exclusive)
	}
	s.states = lifecycle.NewSet(ctx, lifecycle.Config{
		Topic: messages.ShareGroupStateTopic, Name: "shares", Kind: "share states", Node: config.Node,
		Replica:  config.Replica,
		NewActor: newShareShard, System: config.System, Clock: config.Clock, Log: config.Log,
	})
	return s
}

// Apply starts and stops actors so that one runs for each __share_group_state partition that this
// node leads in image. Images must be passed in order, and after the local replicas have applied
// them. topics names the changed topics, and nil means all. Apply does not block.
func (c *Coordinator) Apply(image *metadata.Image, topics map[string]struct{}) {
	c.states.Apply(image, c.states.DeletesTopic(image, topics))
}

// Close stops the actors of all __share_group_state partitions and waits for their workers. It is
// idempotent.
func (c *Coordinator) Close() error { return c.states.Close() }

const (
	shareStates bus.Method[*pb.ShareStates, *pb.ShareStatesResult] = "shares.states"
	logEnds     bus.Method[[]messages.TopicPartition, []int64]     = "shares.log-ends"
)

// Routes serves the requests of all nodes to this coordinator.
func (c *Coordinator) Routes() []bus.Route {
	return []bus.Route{
		shareStates.Route(c.serveStates), logEnds.Route(c.localLogEnds),
		actors.FollowShares.Route(c.storeMirroredOffsets), actors.ClampShares.Route(c.clampStartOffsets),
	}
}

// DescribeOffsets returns a share group that this node coordinates and its state for each partition. The
// error wraps ErrUnknownGroup if the group does not exist.
func (c *Coordinator) DescribeOffsets(
	ctx context.Context, group string,
) (*groups.LookupShareResponse, map[groups.ShareKey]groups.ShareState, error) {
	described, err := c.lookupGroup(ctx, group)
	if err != nil {
		return nil, nil, err
	}
	states, err := c.requestStates(ctx, groups.ShareStates{Get: shareKeysOf(group, described.Topics...)})
	return described, states, err
}

// Alter resets the start offsets of a share group, creating the group if necessary. It fails with
// ErrUnknownGroup if a group of another type has that name, and with ErrNonEmptyGroup if the group has
// members. The caller checks that the topics exist.
func (c *Coordinator) Alter(ctx context.Context, group string, set []groups.ShareSet) error {
	return c.alter(ctx, group, groups.ShareStates{Set: set})
}

func (c *Coordinator) alter(ctx context.Context, group string, r groups.ShareStates) error {
	described, err := callGroup[*groups.LookupOffsetsResponse](ctx, c.config.Groups, groups.LookupOffsets{Group: group})
	if err == nil {
		err = described.Err
	}
	if err == nil && described.Type != "" && described.Type != groups.TypeShare {
		err = fmt.Errorf("%w: group %s is not a share group", messages.ErrUnknownGroup, group)
	}
	if err == nil && described.Live {
		err = fmt.Errorf("%w: share group %s has members", messages.ErrNonEmptyGroup, group)
	}
	if err != nil {
		return err
	}
	if len(r.Set) == 0 {
		return nil
	}
	unlock, err := c.lock(ctx, group, 1)
	if err != nil {
		return err
	}
	defer unlock()
	if _, err := c.requestStates(ctx, r); err != nil {
		return err
	}
	byTopic := map[messages.TopicID]int{}
	alter := groups.AlterShare{Group: group}
	for _, one := range r.Set {
		i, ok := byTopic[one.Key.Topic]
		if !ok {
			t := c.config.Image().TopicByID(one.Key.Topic)
			if t == nil {
				continue // the topic has just been deleted
			}
			i = len(alter.Add)
			byTopic[one.Key.Topic] = i
			alter.Add = append(alter.Add, groups.ShareTopic{ID: t.ID, Name: t.Name})
		}
		alter.Add[i].Partitions = append(alter.Add[i].Partitions, one.Key.Partition)
	}
	return c.runGroupCommand(ctx, alter)
}

// DeleteOffsets deletes a share group's state for the given topics and reports which of those
// topics had state.
func (c *Coordinator) DeleteOffsets(
	ctx context.Context, group string, topics []messages.TopicID,
) (map[messages.TopicID]bool, error) {
	unlock, err := c.lock(ctx, group, exclusive)
	if err != nil {
		return nil, err
	}
	defer unlock()
	described, err := c.lookupGroup(ctx, group)
	if err != nil {
		return nil, err
	}
	had := map[messages.TopicID]bool{}
	keys := []groups.ShareKey(nil)
	for _, id := range topics {
		had[id] = false
	}
	for _, t := range described.Topics {
		if _, ok := had[t.ID]; ok {
			had[t.ID] = true
			keys = append(keys, shareKeysOf(group, t)...)
		}
	}
	if err := c.runGroupCommand(ctx, groups.AlterShare{Group: group, Remove: topics}); err != nil {
		return nil, err
	}
	_, err = c.requestStates(ctx, groups.ShareStates{Forget: keys})
	return had, err
}

func shareKeysOf(group string, topics ...groups.ShareTopic) (out []groups.ShareKey) {
	for _, t := range topics {
		for _, p := range t.Partitions {
			out = append(out, groups.ShareKey{Group: group, Topic: t.ID, Partition: p})
		}
	}
	return out
}

// Delete deletes a share group with its states. The error wraps ErrUnknownGroup if the group does
// not exist.
func (c *Coordinator) Delete(ctx context.Context, group string) error {
	unlock, err := c.lock(ctx, group, exclusive)
	if err != nil {
		return err
	}
	defer unlock()
	described, err := c.lookupGroup(ctx, group)
	if err != nil {
		return err
	}
	if err := c.runGroupCommand(ctx, groups.Delete{Group: group}); err != nil {
		return err
	}
	if _, err := c.requestStates(ctx, groups.ShareStates{Forget: shareKeysOf(group, described.Topics...)}); err != nil {
		c.config.Log.Warn("cannot remove the partition states of a deleted share group",
			zap.String("group", group), zap.Error(err))
	}
	return nil
}

func (c *Coordinator) lookupGroup(ctx context.Context, group string) (*groups.LookupShareResponse, error) {
	described, err := callGroup[*groups.LookupShareResponse](ctx, c.config.Groups, groups.LookupShare{Group: group})
	if err != nil {
		return nil, err
	}
	return described, described.Err
}

func (c *Coordinator) runGroupCommand(ctx context.Context, req groups.Request) error {
	d, err := callGroup[*groups.Done](ctx, c.config.Groups, req)
	if err == nil {
		err = d.Err
	}
	return err
}

func callGroup[A groups.Response](ctx context.Context, gs GroupCoordinator, req groups.Request) (A, error) {
	a, ok := gs.Handle(ctx, nil, req).(A)
	if !ok {
		return a, fmt.Errorf("%w: unexpected response to %T", messages.ErrInvalidRequest, req)
	}
	return a, nil
}

// storeMirroredOffsets stores the share group start offsets that a mirror has copied from its
// source. It skips a group that has members on this cluster or has another type here.
func (c *Coordinator) storeMirroredOffsets(ctx context.Context, q *pb.FollowGroups) (*pb.FollowedGroups, error) {
	out := &pb.FollowedGroups{Groups: make([]*pb.FollowedGroup, len(q.GetGroups()))}
	lifecycle.FanOut(ctx, len(out.Groups), func(ctx context.Context, i int) {
		g := q.GetGroups()[i]
		err := c.alter(ctx, g.GetGroup(), groups.ShareStates{
			Set:              c.startOffsetUpdates(q.GetMirror(), g),
			Mirror:           q.GetMirror(),
			CoordinatorEpoch: q.GetCoordinatorEpoch(),
		})
		other := errors.Is(err, messages.ErrUnknownGroup)
		if other || errors.Is(err, messages.ErrNonEmptyGroup) {
			err = nil
		}
		out.Groups[i] = &pb.FollowedGroup{Group: g.GetGroup(), Moved: other, Status: pb.NewStatus(err)}
	})
	return out, nil
}

func (c *Coordinator) startOffsetUpdates(mirror string, g *pb.GroupOffsets) []groups.ShareSet {
	var out []groups.ShareSet
	image := c.states.Image()
	for _, o := range g.GetOffsets() {
		t := image.Topic(o.GetTopic())
		isActive := t != nil && t.Mirror == mirror && t.Desired == messages.DesiredActive
		if !isActive || int(o.GetPartition()) >= len(t.Partitions) {
			continue
		}
		out = append(out, groups.ShareSet{
			Key:   groups.ShareKey{Group: g.GetGroup(), Topic: t.ID, Partition: o.GetPartition()},
			Start: o.GetOffset(),
		})
	}
	return out
}

func (c *Coordinator) clampStartOffsets(ctx context.Context, q *pb.ClampOffsets) (*pb.Empty, error) {
	t := c.config.Image().Topic(q.GetTopic())
	if t == nil {
		return &pb.Empty{}, nil
	}
	limit := &groups.ShareSet{Key: groups.ShareKey{Topic: t.ID, Partition: q.GetPartition()}, Start: q.GetEnd()}
	return &pb.Empty{}, c.states.Each(ctx, q.GetShards(), func(ctx context.Context, ref *lifecycle.Ref) error {
		return c.callShard(ctx, ref, groups.ShareStates{Clamp: limit}).Err
	})
}
