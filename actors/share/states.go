package share

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"kagami/actors"
	"kagami/actors/lifecycle"
	"kagami/messages"
	"kagami/messages/groups"
	pb "kagami/messages/proto"
)

const (
	stateRequestTimeout = 10 * time.Second
	logEndTimeout       = 2 * time.Second
)

// requestStates splits a request among the nodes that coordinate its keys and merges their
// responses.
func (c *Coordinator) requestStates(
	ctx context.Context, r groups.ShareStates,
) (map[groups.ShareKey]groups.ShareState, error) {
	out := map[groups.ShareKey]groups.ShareState{}
	if len(r.Set)+len(r.Create)+len(r.Update)+len(r.Forget)+len(r.Get) == 0 {
		return out, nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, stateRequestTimeout, messages.ErrTimedOut)
	defer cancel()
	who := messages.Requester{Principal: fmt.Sprintf("User:node-%d", c.config.Node), ClientID: "shares"}
	_, err := actors.InternalTopics{Image: c.config.Image, Submit: c.config.Submit, Clock: c.config.Clock}.Ensure(ctx,
		who, messages.ShareGroupStateTopic)
	if err != nil {
		return nil, err
	}
	// Each attempt looks the coordinators up again, because they may be moving. A repeated update is
	// rejected, and the other operations are idempotent.
	return out, actors.RetryUntilReady(ctx, c.config.Clock, func() error { return c.queryStates(ctx, r, out) })
}

// queryStates makes one attempt at a request, and adds the states that it reads to out.
func (c *Coordinator) queryStates(
	ctx context.Context, r groups.ShareStates, out map[groups.ShareKey]groups.ShareState,
) error {
	t := c.config.Image().Topic(messages.ShareGroupStateTopic)
	leader := func(k groups.ShareKey) messages.NodeID {
		if t == nil {
			return messages.NoNode
		}
		return t.Partitions[messages.CoordinatorShard(k.String(), int32(len(t.Partitions)))].Leader
	}
	for node, part := range splitStates(r, leader) {
		if node == messages.NoNode {
			return fmt.Errorf("share states: %w", messages.ErrCoordinatorNotAvailable)
		}
		res, err := shareStates.Call(ctx, c.config.Bus, node, encodeShareStates(*part))
		if err != nil {
			return fmt.Errorf("share states on node %d: %w", node, err)
		}
		for i, st := range res.GetStates() {
			out[part.Get[i]] = decodeShareState(st)
		}
	}
	return nil
}

// serveStates executes a request for share-partition states on the __share_group_state partitions
// that this node leads.
func (c *Coordinator) serveStates(ctx context.Context, q *pb.ShareStates) (*pb.ShareStatesResult, error) {
	r, err := decodeShareStates(q)
	if err != nil {
		return nil, err
	}
	var missing error
	byShard := splitStates(r, func(k groups.ShareKey) *lifecycle.Ref {
		ref, err := c.states.ForKey(k.String())
		missing = cmp.Or(missing, err)
		return ref
	})
	if missing != nil {
		return nil, missing
	}
	refs := slices.Collect(maps.Keys(byShard))
	responses := make([]*groups.ShareStatesResponse, len(refs))
	lifecycle.FanOut(ctx, len(refs), func(ctx context.Context, i int) {
		responses[i] = c.callShard(ctx, refs[i], *byShard[refs[i]])
	})
	states := map[groups.ShareKey]groups.ShareState{}
	for i, response := range responses {
		if response.Err != nil {
			return nil, response.Err
		}
		for n, key := range byShard[refs[i]].Get {
			states[key] = response.States[n]
		}
	}
	out := &pb.ShareStatesResult{}
	for _, key := range r.Get {
		out.States = append(out.States, encodeShareState(states[key]))
	}
	return out, nil
}

// splitStates divides a request by the owner of each key.
func splitStates[Owner comparable](
	r groups.ShareStates, ownerOf func(groups.ShareKey) Owner,
) map[Owner]*groups.ShareStates {
	parts := map[Owner]*groups.ShareStates{}
	of := func(k groups.ShareKey) *groups.ShareStates {
		owner := ownerOf(k)
		if parts[owner] == nil {
			parts[owner] = &groups.ShareStates{Mirror: r.Mirror, CoordinatorEpoch: r.CoordinatorEpoch}
		}
		return parts[owner]
	}
	for _, x := range r.Set {
		part := of(x.Key)
		part.Set = append(part.Set, x)
	}
	for _, k := range r.Create {
		part := of(k)
		part.Create = append(part.Create, k)
	}
	for _, u := range r.Update {
		part := of(u.Key)
		part.Update = append(part.Update, u)
	}
	for _, k := range r.Forget {
		part := of(k)
		part.Forget = append(part.Forget, k)
	}
	for _, k := range r.Get {
		part := of(k)
		part.Get = append(part.Get, k)
	}
	return parts
}

func (c *Coordinator) callShard(
	ctx context.Context, ref *lifecycle.Ref, r groups.ShareStates,
) *groups.ShareStatesResponse {
	resp, err := lifecycle.Call[*groups.ShareStatesResponse](ctx, ref, r, nil)
	if err != nil {
		return &groups.ShareStatesResponse{Err: err}
	}
	return resp
}

func encodeShareStates(r groups.ShareStates) *pb.ShareStates {
	out := &pb.ShareStates{Mirror: r.Mirror, CoordinatorEpoch: r.CoordinatorEpoch}
	for _, x := range r.Set {
		out.Set = append(out.Set, &pb.ShareStateSet{Key: encodeShareKey(x.Key), Start: x.Start})
	}
	for _, k := range r.Create {
		out.Create = append(out.Create, encodeShareKey(k))
	}
	for _, u := range r.Update {
		state := groups.ShareState{
			SnapshotEpoch: u.Previous.SnapshotEpoch,
			CreatedMillis: u.Previous.CreatedMillis,
			Start:         u.Start,
			Ranges:        u.Ranges,
		}
		out.Update = append(out.Update, &pb.ShareStateUpdate{
			Key:   encodeShareKey(u.Key),
			State: encodeShareState(state),
		})
	}
	for _, k := range r.Forget {
		out.Forget = append(out.Forget, encodeShareKey(k))
	}
	for _, k := range r.Get {
		out.Get = append(out.Get, encodeShareKey(k))
	}
	return out
}

func encodeShareState(s groups.ShareState) *pb.ShareState {
	out := &pb.ShareState{
		Start:         s.Start,
		StateEpoch:    s.StateEpoch,
		LeaderEpoch:   s.LeaderEpoch,
		SnapshotEpoch: s.SnapshotEpoch,
		CreatedMillis: s.CreatedMillis,
	}
	for _, r := range s.Ranges {
		out.Ranges = append(out.Ranges, &pb.ShareRange{
			First:      r.First,
			Last:       r.Last,
			Complete:   r.Complete,
			Deliveries: int32(r.Deliveries),
		})
	}
	return out
}

func decodeShareState(s *pb.ShareState) groups.ShareState {
	out := groups.ShareState{
		Start:         s.GetStart(),
		StateEpoch:    s.GetStateEpoch(),
		LeaderEpoch:   s.GetLeaderEpoch(),
		SnapshotEpoch: s.GetSnapshotEpoch(),
		CreatedMillis: s.GetCreatedMillis(),
	}
	for _, r := range s.GetRanges() {
		out.Ranges = append(out.Ranges, groups.ShareRange{
			First:      r.GetFirst(),
			Last:       r.GetLast(),
			Complete:   r.GetComplete(),
			Deliveries: int16(r.GetDeliveries()),
		})
	}
	return out
}

func encodeShareKey(k groups.ShareKey) *pb.ShareStateKey {
	return &pb.ShareStateKey{Group: k.Group, TopicId: k.Topic[:], Partition: k.Partition}
}

func decodeShareStates(q *pb.ShareStates) (groups.ShareStates, error) {
	out := groups.ShareStates{Mirror: q.GetMirror(), CoordinatorEpoch: q.GetCoordinatorEpoch()}
	var bad error
	key := func(k *pb.ShareStateKey) groups.ShareKey {
		out := groups.ShareKey{Group: k.GetGroup(), Partition: k.GetPartition()}
		if copy(out.Topic[:], k.GetTopicId()) != len(out.Topic) {
			bad = fmt.Errorf("%w: the topic id has %d bytes", messages.ErrInvalidRequest, len(k.GetTopicId()))
		}
		return out
	}
	for _, x := range q.GetSet() {
		out.Set = append(out.Set, groups.ShareSet{Key: key(x.GetKey()), Start: x.GetStart()})
	}
	for _, k := range q.GetCreate() {
		out.Create = append(out.Create, key(k))
	}
	for _, u := range q.GetUpdate() {
		state := decodeShareState(u.GetState())
		out.Update = append(out.Update, groups.ShareUpdate{
			Key:      key(u.GetKey()),
			Previous: state.Version(),
			Start:    state.Start,
			Ranges:   state.Ranges,
		})
	}
	for _, k := range q.GetForget() {
		out.Forget = append(out.Forget, key(k))
	}
	for _, k := range q.GetGet() {
		out.Get = append(out.Get, key(k))
	}
	return out, bad
}
