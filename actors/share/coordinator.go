package share

import (
	"context"
	"errors"
	"fmt"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"kagami/actors/shard"
	"kagami/cluster/bus"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/groups"
	pb "kagami/messages/proto"
	"kagami/persistence/metadata"
)

// GroupCoordinator sends a request to the coordinator of a group on this node.
type GroupCoordinator interface {
	Ask(ctx context.Context, abandoned <-chan struct{}, req groups.Request) groups.Answer
}

// Config of NewShareGroups. All fields are required.
type Config struct {
	System *actor.ActorSystem
	Node   messages.NodeID
	Groups GroupCoordinator
	Bus    *bus.Bus
	Image  func() *metadata.Image
	// Submit hands a command to the controller.
	Submit func(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome
	// Replica finds this node's replica of a partition of __share_group_state.
	Replica func(tp messages.TopicPartition) (shard.Replica, error)
	Clock   clock.Clock
	Log     *zap.Logger
}

// Coordinator are the share groups (KIP-932) that this node coordinates, and the
// coordinators of __share_group_state of which it leads partitions. A group is in
// __consumer_offsets, its state in each partition in __share_group_state, in Kafka's
// formats. Nobody consumes by them here: groups are made, moved and deleted by
// administrators and by mirrors.
//
// A state is stored before the group's record names it, and forgotten after the record
// doesn't: what a crash leaves behind is a state that nobody reads.
type Coordinator struct {
	config Config
	states *shard.Set
	peers  *bus.ActorRPC
}

// New starts with no shard; ctx carries values only, they live until Close.
func New(ctx context.Context, config Config) *Coordinator {
	s := &Coordinator{config: config, peers: bus.NewActorRPC(config.Bus)}
	s.states = shard.NewSet(ctx, shard.Config{
		Topic: messages.ShareGroupStateTopic, Name: "shares", Kind: "share states", Node: config.Node, Replica: config.Replica,
		NewActor: newShareShard, System: config.System, Clock: config.Clock, Log: config.Log,
	})
	return s
}

// Apply takes an image that the replicas have carried out, in order. topics are the
// names it touched, nil stands for all. It doesn't block.
func (s *Coordinator) Apply(image *metadata.Image, topics map[string]struct{}) {
	s.states.Apply(image, s.states.DeletesTopic(image, topics))
}

// Close stops all shards and waits for their workers. It may be called twice.
func (s *Coordinator) Close() error { return s.states.Close() }

// HandleQuery answers other nodes.
func (s *Coordinator) HandleQuery(ctx context.Context, msg []byte) ([]byte, error) {
	var q pb.Query
	if err := proto.Unmarshal(msg, &q); err != nil {
		return nil, fmt.Errorf("%w: query can't be read: %w", messages.ErrInvalidRequest, err)
	}
	switch kind := q.GetQuery().(type) {
	case *pb.Query_ShareStates:
		result, err := s.shareStates(ctx, kind.ShareStates)
		if err != nil {
			return nil, err
		}
		return proto.Marshal(&pb.QueryResult{Result: &pb.QueryResult_ShareStates{ShareStates: result}})
	case *pb.Query_FollowShareGroups:
		return proto.Marshal(&pb.QueryResult{Result: &pb.QueryResult_FollowedGroups{FollowedGroups: s.follow(ctx, kind.FollowShareGroups)}})
	case *pb.Query_ClampOffsets:
		return nil, s.clamp(ctx, kind.ClampOffsets)
	default:
		return nil, fmt.Errorf("%w: share groups have no answer to that query", messages.ErrInvalidRequest)
	}
}

// Look is what is known of a share group that this node coordinates, and its states by
// partition. The error wraps ErrUnknownGroup if there is none.
func (s *Coordinator) Look(ctx context.Context, group string) (*groups.ShareLooked, map[groups.ShareKey]groups.ShareState, error) {
	looked, err := askGroup[*groups.ShareLooked](ctx, s.config.Groups, groups.LookShare{Group: group})
	if err == nil {
		err = looked.Err
	}
	if err != nil {
		return nil, nil, err
	}
	var keys []groups.ShareKey
	for _, t := range looked.Topics {
		for _, p := range t.Partitions {
			keys = append(keys, groups.ShareKey{Group: group, Topic: t.ID, Partition: p})
		}
	}
	states, err := s.askStates(ctx, groups.ShareStates{Get: keys})
	return looked, states, err
}

// Alter begins the states of a share group anew at these offsets. A group that isn't
// there is made; one of another kind is refused with ErrUnknownGroup. Topics exist.
func (s *Coordinator) Alter(ctx context.Context, group string, set []groups.ShareSet) error {
	looked, err := askGroup[*groups.Looked](ctx, s.config.Groups, groups.Look{Group: group})
	if err == nil {
		err = looked.Err
	}
	if err == nil && looked.Type != "" && looked.Type != groups.TypeShare {
		err = fmt.Errorf("%w: group %s is not a share group", messages.ErrUnknownGroup, group)
	}
	if err != nil {
		return err
	}
	if len(set) == 0 {
		return nil
	}
	if _, err := s.askStates(ctx, groups.ShareStates{Set: set}); err != nil {
		return err
	}
	byTopic := map[messages.TopicID]int{}
	alter := groups.AlterShare{Group: group}
	for _, one := range set {
		i, ok := byTopic[one.Key.Topic]
		if !ok {
			t := s.config.Image().TopicByID(one.Key.Topic)
			if t == nil {
				continue // gone since
			}
			i = len(alter.Add)
			byTopic[one.Key.Topic] = i
			alter.Add = append(alter.Add, groups.ShareTopic{ID: t.ID, Name: t.Name})
		}
		alter.Add[i].Partitions = append(alter.Add[i].Partitions, one.Key.Partition)
	}
	return s.done(ctx, alter)
}

// Forget removes the states of topics from a share group. It reports which of them the
// group had a state of.
func (s *Coordinator) Forget(ctx context.Context, group string, topics []messages.TopicID) (map[messages.TopicID]bool, error) {
	looked, err := askGroup[*groups.ShareLooked](ctx, s.config.Groups, groups.LookShare{Group: group})
	if err == nil {
		err = looked.Err
	}
	if err != nil {
		return nil, err
	}
	had, keys := map[messages.TopicID]bool{}, []groups.ShareKey(nil)
	for _, id := range topics {
		had[id] = false
	}
	for _, t := range looked.Topics {
		if _, ok := had[t.ID]; ok {
			had[t.ID] = true
			keys = append(keys, keysOf(group, t)...)
		}
	}
	if err := s.done(ctx, groups.AlterShare{Group: group, Remove: topics}); err != nil {
		return nil, err
	}
	_, err = s.askStates(ctx, groups.ShareStates{Forget: keys})
	return had, err
}

func keysOf(group string, t groups.ShareTopic) []groups.ShareKey {
	out := make([]groups.ShareKey, len(t.Partitions))
	for i, p := range t.Partitions {
		out[i] = groups.ShareKey{Group: group, Topic: t.ID, Partition: p}
	}
	return out
}

// Delete deletes a share group with its states. The error wraps ErrUnknownGroup if there
// is none.
func (s *Coordinator) Delete(ctx context.Context, group string) error {
	looked, err := askGroup[*groups.ShareLooked](ctx, s.config.Groups, groups.LookShare{Group: group})
	if err == nil {
		err = looked.Err
	}
	if err != nil {
		return err
	}
	if err := s.done(ctx, groups.Delete{Group: group}); err != nil {
		return err
	}
	var keys []groups.ShareKey
	for _, t := range looked.Topics {
		keys = append(keys, keysOf(group, t)...)
	}
	if _, err := s.askStates(ctx, groups.ShareStates{Forget: keys}); err != nil {
		s.config.Log.Warn("states of a deleted share group stay behind", zap.String("group", group), zap.Error(err))
	}
	return nil
}

func (s *Coordinator) done(ctx context.Context, req groups.Request) error {
	d, err := askGroup[*groups.Done](ctx, s.config.Groups, req)
	if err == nil {
		err = d.Err
	}
	return err
}

func askGroup[A groups.Answer](ctx context.Context, gs GroupCoordinator, req groups.Request) (A, error) {
	a, ok := gs.Ask(ctx, nil, req).(A)
	if !ok {
		return a, fmt.Errorf("%w: another answer to %T", messages.ErrInvalidRequest, req)
	}
	return a, nil
}

// follow moves share groups as their mirror's source has them. Offsets are within the
// local logs already. Groups that exist here as another kind are left alone.
func (s *Coordinator) follow(ctx context.Context, q *pb.FollowGroups) *pb.FollowedGroups {
	out := &pb.FollowedGroups{Groups: make([]*pb.FollowedGroup, len(q.GetGroups()))}
	shard.FanOut(ctx, len(out.Groups), func(ctx context.Context, i int) {
		g := q.GetGroups()[i]
		err := s.Alter(ctx, g.GetGroup(), s.shareSets(q.GetMirror(), g))
		other := errors.Is(err, messages.ErrUnknownGroup)
		if other {
			err = nil
		}
		out.Groups[i] = &pb.FollowedGroup{Group: g.GetGroup(), Moved: other, Status: bus.ErrorStatus(err)}
	})
	return out
}

func (s *Coordinator) shareSets(mirror string, g *pb.GroupOffsets) []groups.ShareSet {
	var out []groups.ShareSet
	image := s.states.Image()
	for _, o := range g.GetOffsets() {
		t := image.Topic(o.GetTopic())
		if t == nil || t.Mirror != mirror || t.Desired != messages.DesiredActive || int(o.GetPartition()) >= len(t.Partitions) {
			continue
		}
		out = append(out, groups.ShareSet{Key: groups.ShareKey{Group: g.GetGroup(), Topic: t.ID, Partition: o.GetPartition()}, Start: o.GetOffset()})
	}
	return out
}

func (s *Coordinator) clamp(ctx context.Context, q *pb.ClampOffsets) error {
	t := s.config.Image().Topic(q.GetTopic())
	if t == nil {
		return nil
	}
	limit := &groups.ShareSet{Key: groups.ShareKey{Topic: t.ID, Partition: q.GetPartition()}, Start: q.GetEnd()}
	return s.states.Each(ctx, q.GetShards(), func(ctx context.Context, child *shard.Ref) error {
		return s.askShard(ctx, child, groups.ShareStates{Clamp: limit}).Err
	})
}
