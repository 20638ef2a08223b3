package broker

// DeleteShareGroupOffsets: served version 0 (KIP-932).
//
// It deletes the offsets of entire topics. A topic without offsets in the group returns
// UNKNOWN_TOPIC_OR_PARTITION.

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

func (s *Server) handleDeleteShareGroupOffsets(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.DeleteShareGroupOffsetsRequest)
	resp := req.ResponseKind().(*kmsg.DeleteShareGroupOffsetsResponse)
	img := s.image()
	topics := make([]resolvedTopic, len(req.Topics))
	var ids []messages.TopicID
	for i, t := range req.Topics {
		topics[i] = s.resolveTopic(r, img, OpRead, t.Topic, messages.TopicID{}, false)
		if topics[i].err == nil {
			ids = append(ids, img.Topic(t.Topic).ID)
		}
	}
	err := s.checkShareGroupAccess(r, OpDelete, req.GroupID)
	var had map[messages.TopicID]bool
	if err == nil {
		had, err = s.deps.Shares.DeleteOffsets(ctx, req.GroupID, ids)
	}
	if err != nil {
		resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
		return respond(resp)
	}
	for i, t := range req.Topics {
		rt := kmsg.NewDeleteShareGroupOffsetsResponseTopic()
		rt.Topic = t.Topic
		rejected := topics[i].err
		if rejected == nil {
			if id := img.Topic(t.Topic).ID; had[id] {
				rt.TopicID = id
			} else {
				rejected = fmt.Errorf("%w: group %s has no offsets for topic %s",
					messages.ErrUnknownTopicOrPartition, req.GroupID, t.Topic)
			}
		}
		rt.ErrorCode, rt.ErrorMessage = r.errorCode(rejected), errorText(rejected)
		resp.Topics = append(resp.Topics, rt)
	}
	return respond(resp)
}
