package broker

// OffsetDelete: served version 0 (KIP-496).
//
// A topic that the group subscribes to returns GROUP_SUBSCRIBED_TO_TOPIC. Deleting an offset that
// does not exist succeeds.

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/groups"
)

func (s *Server) handleOffsetDelete(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.OffsetDeleteRequest)
	resp := req.ResponseKind().(*kmsg.OffsetDeleteResponse)
	del := groups.DeleteOffsets{Group: req.Group}
	img := s.image()
	topics := make([]resolvedTopic, len(req.Topics))
	for i, t := range req.Topics {
		topics[i] = s.resolveTopic(r, img, OpRead, t.Topic, messages.TopicID{}, false)
		p := groups.Partitions{Topic: t.Topic}
		for _, n := range t.Partitions {
			if topics[i].checkPartition(n.Partition) == nil {
				p.Partitions = append(p.Partitions, n.Partition)
			}
		}
		del.Topics = append(del.Topics, p)
	}
	a, err := callGroupCoordinator[*groups.Committed](ctx, s, r, OpDelete, del)
	if err == nil {
		err = a.Err
	}
	if err != nil {
		resp.ErrorCode = r.errorCode(err)
		return respond(resp)
	}
	next := 0
	for i, t := range req.Topics {
		rt := kmsg.NewOffsetDeleteResponseTopic()
		rt.Topic = t.Topic
		for _, n := range t.Partitions {
			rejected := topics[i].checkPartition(n.Partition)
			if rejected == nil {
				rejected = a.Positions[next]
				next++
			}
			rp := kmsg.NewOffsetDeleteResponseTopicPartition()
			rp.Partition = n.Partition
			rp.ErrorCode = r.errorCode(rejected)
			rt.Partitions = append(rt.Partitions, rp)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return respond(resp)
}
