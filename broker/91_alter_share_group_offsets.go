package broker

// AlterShareGroupOffsets: served version 0 (KIP-932).
//
// The group is created if necessary. The response is sent once the offsets are stored. As in
// Kafka, they are not validated against the log.

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/groups"
)

func (s *Server) handleAlterShareGroupOffsets(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.AlterShareGroupOffsetsRequest)
	resp := req.ResponseKind().(*kmsg.AlterShareGroupOffsetsResponse)
	img := s.image()
	var set []groups.ShareSet
	for i := range req.Topics {
		t := &req.Topics[i]
		rt := kmsg.NewAlterShareGroupOffsetsResponseTopic()
		rt.Topic = t.Topic
		topic := s.resolveTopic(r, img, OpRead, t.Topic, messages.TopicID{}, false)
		if local := img.Topic(t.Topic); local != nil && topic.err == nil {
			rt.TopicID = local.ID
		}
		for _, p := range t.Partitions {
			rp := kmsg.NewAlterShareGroupOffsetsResponseTopicPartition()
			rp.Partition = p.Partition
			if err := topic.checkPartition(p.Partition); err != nil {
				rp.ErrorCode, rp.ErrorMessage = r.errorCode(err), errorText(err)
			} else {
				set = append(set, groups.ShareSet{
					Key:   groups.ShareKey{Group: req.GroupID, Topic: rt.TopicID, Partition: p.Partition},
					Start: p.StartOffset,
				})
			}
			rt.Partitions = append(rt.Partitions, rp)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	err := s.checkShareGroupAccess(r, OpRead, req.GroupID)
	if err == nil {
		err = s.deps.Shares.Alter(ctx, req.GroupID, set)
	}
	if err != nil {
		resp.Topics = nil
		resp.ErrorCode = r.errorCode(err)
		resp.ErrorMessage = errorText(err)
	}
	return respond(resp)
}

func (s *Server) checkShareGroupAccess(r *request, op Operation, group string) error {
	switch {
	case group == "":
		return messages.ErrInvalidGroupID
	case !s.allowed(r, op, KindGroup, group):
		return r.denied(op, KindGroup, group)
	}
	return nil
}
