package share

import (
	"context"
	"fmt"
	"time"

	"kagami/actors"
	"kagami/actors/shard"
	"kagami/messages"
	"kagami/messages/groups"
	pb "kagami/messages/proto"
)

const stateRequestTimeout = 10 * time.Second

// requestStates splits a request among the nodes that coordinate its keys and merges their
// responses.
func (c *Coordinator) requestStates(ctx context.Context, r groups.ShareStates) (map[groups.ShareKey]groups.ShareState, error) {
	out := map[groups.ShareKey]groups.ShareState{}
	if len(r.Set)+len(r.Forget)+len(r.Get) == 0 {
		return out, nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, stateRequestTimeout, messages.ErrTimedOut)
	defer cancel()
	who := messages.Requester{Principal: fmt.Sprintf("User:node-%d", c.config.Node), ClientID: "shares"}
	t, err := actors.InternalTopics{Image: c.config.Image, Submit: c.config.Submit, Clock: c.config.Clock}.Ensure(ctx, who, messages.ShareGroupStateTopic)
	if err != nil {
		return nil, err
	}
	leader := func(k groups.ShareKey) messages.NodeID {
		return t.Partitions[messages.CoordinatorShard(k.String(), int32(len(t.Partitions)))].Leader
	}
	byNode := map[messages.NodeID]*groups.ShareStates{}
	of := func(k groups.ShareKey) *groups.ShareStates {
		n := leader(k)
		if byNode[n] == nil {
			byNode[n] = &groups.ShareStates{}
		}
		return byNode[n]
	}
	for _, x := range r.Set {
		of(x.Key).Set = append(of(x.Key).Set, x)
	}
	for _, k := range r.Forget {
		of(k).Forget = append(of(k).Forget, k)
	}
	for _, k := range r.Get {
		of(k).Get = append(of(k).Get, k)
	}
	for node, part := range byNode {
		if node == messages.NoNode {
			return nil, fmt.Errorf("share states: %w", messages.ErrCoordinatorNotAvailable)
		}
		q := &pb.Query{Query: &pb.Query_ShareStates{ShareStates: encodeShareStates(*part)}}
		err := actors.RetryUntilReady(ctx, c.config.Clock, func() error {
			res, err := c.peers.Query(ctx, node, actors.SharesActor, q)
			for i, st := range res.GetShareStates().GetStates() {
				out[part.Get[i]] = groups.ShareState{Start: st.GetStart(), StateEpoch: st.GetStateEpoch(), LeaderEpoch: st.GetLeaderEpoch()}
			}
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("share states on node %d: %w", node, err)
		}
	}
	return out, nil
}

// serveStates executes a request for share-partition states on the __share_group_state partitions
// that this node leads.
func (c *Coordinator) serveStates(ctx context.Context, q *pb.ShareStates) (*pb.ShareStatesResult, error) {
	r, err := decodeShareStates(q)
	if err != nil {
		return nil, err
	}
	type part struct {
		req groups.ShareStates
		get []int // index in the response for each entry of req.Get
	}
	parts := map[*shard.Ref]*part{}
	of := func(k groups.ShareKey) (*part, error) {
		ref, err := c.states.ForKey(k.String())
		if err != nil {
			return nil, err
		}
		if parts[ref] == nil {
			parts[ref] = &part{}
		}
		return parts[ref], nil
	}
	for _, x := range r.Set {
		p, err := of(x.Key)
		if err != nil {
			return nil, err
		}
		p.req.Set = append(p.req.Set, x)
	}
	for _, k := range r.Forget {
		p, err := of(k)
		if err != nil {
			return nil, err
		}
		p.req.Forget = append(p.req.Forget, k)
	}
	for i, k := range r.Get {
		p, err := of(k)
		if err != nil {
			return nil, err
		}
		p.req.Get, p.get = append(p.req.Get, k), append(p.get, i)
	}
	out := &pb.ShareStatesResult{States: make([]*pb.ShareState, len(r.Get))}
	for ref, p := range parts {
		a := c.callShard(ctx, ref, p.req)
		if a.Err != nil {
			return nil, a.Err
		}
		for n, i := range p.get {
			st := a.States[n]
			out.States[i] = &pb.ShareState{Start: st.Start, StateEpoch: st.StateEpoch, LeaderEpoch: st.LeaderEpoch}
		}
	}
	return out, nil
}

func (c *Coordinator) callShard(ctx context.Context, ref *shard.Ref, r groups.ShareStates) *groups.ShareStatesResponse {
	resp, err := shard.Call[*groups.ShareStatesResponse](ctx, ref, r, nil)
	if err != nil {
		return &groups.ShareStatesResponse{Err: err}
	}
	return resp
}

func encodeShareStates(r groups.ShareStates) *pb.ShareStates {
	out := &pb.ShareStates{}
	for _, x := range r.Set {
		out.Set = append(out.Set, &pb.ShareStateSet{Key: encodeShareKey(x.Key), Start: x.Start})
	}
	for _, k := range r.Forget {
		out.Forget = append(out.Forget, encodeShareKey(k))
	}
	for _, k := range r.Get {
		out.Get = append(out.Get, encodeShareKey(k))
	}
	return out
}

func encodeShareKey(k groups.ShareKey) *pb.ShareStateKey {
	return &pb.ShareStateKey{Group: k.Group, TopicId: k.Topic[:], Partition: k.Partition}
}

func decodeShareStates(q *pb.ShareStates) (groups.ShareStates, error) {
	var out groups.ShareStates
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
	for _, k := range q.GetForget() {
		out.Forget = append(out.Forget, key(k))
	}
	for _, k := range q.GetGet() {
		out.Get = append(out.Get, key(k))
	}
	return out, bad
}
