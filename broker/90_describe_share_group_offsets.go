package broker

// DescribeShareGroupOffsets: served versions 0-1 (KIP-932).
//
// A null topic list selects all of the group's topics. Unknown groups, topics and partitions
// return start offset -1. The lag (v1) counts the offsets from the start offset on whose delivery is
// not complete. It is -1 if the partition's leader does not respond.

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/groups"
	"kagami/persistence/metadata"
)

func (s *Server) handleDescribeShareGroupOffsets(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.DescribeShareGroupOffsetsRequest)
	resp := req.ResponseKind().(*kmsg.DescribeShareGroupOffsetsResponse)
	img := s.image()
	seen := repeats[string]{}
	for i := range req.Groups {
		if seen.exceeded(req.Groups[i].GroupID) {
			continue
		}
		g := kmsg.NewDescribeShareGroupOffsetsResponseGroup()
		g.GroupID = req.Groups[i].GroupID
		topics, err := s.describeShareGroupOffsets(ctx, r, img, &req.Groups[i])
		g.Topics = topics
		if err != nil {
			g.Topics = nil
			g.ErrorCode = r.errorCode(err)
			g.ErrorMessage = errorText(err)
		}
		resp.Groups = append(resp.Groups, g)
	}
	return respond(resp)
}

func (s *Server) describeShareGroupOffsets(
	ctx context.Context, r *request, img *metadata.Image, g *kmsg.DescribeShareGroupOffsetsRequestGroup,
) ([]kmsg.DescribeShareGroupOffsetsResponseGroupTopic, error) {
	if !s.allowed(r, OpDescribe, KindGroup, g.GroupID) {
		return nil, messages.ErrGroupNotAuthorized
	}
	state, states, err := s.deps.Shares.DescribeOffsets(ctx, g.GroupID)
	if errors.Is(err, messages.ErrUnknownGroup) {
		state = &groups.LookupShareResponse{}
		err = nil
	}
	if err != nil {
		return nil, err
	}
	requested := g.Topics
	if requested == nil {
		for _, t := range state.Topics {
			if local := img.TopicByID(t.ID); local != nil && s.allowed(r, OpDescribe, KindTopic, local.Name) {
				requested = append(requested, kmsg.DescribeShareGroupOffsetsRequestGroupTopic{
					Topic:      local.Name,
					Partitions: t.Partitions,
				})
			}
		}
	}
	var started []messages.TopicPartition
	for key := range states {
		if t := img.TopicByID(key.Topic); t != nil {
			started = append(started, messages.TopicPartition{Topic: t.Name, Partition: key.Partition})
		}
	}
	ends := s.deps.Shares.LogEnds(ctx, started)
	var out []kmsg.DescribeShareGroupOffsetsResponseGroupTopic
	for _, t := range requested {
		rt := kmsg.NewDescribeShareGroupOffsetsResponseGroupTopic()
		rt.Topic = t.Topic
		topic := s.resolveTopic(r, img, OpDescribe, t.Topic, messages.TopicID{}, false)
		if local := img.Topic(t.Topic); local != nil {
			rt.TopicID = local.ID
		}
		for _, n := range t.Partitions {
			rp := kmsg.NewDescribeShareGroupOffsetsResponseGroupTopicPartition()
			rp.Partition = n
			rp.StartOffset = messages.NoOffset
			st, ok := states[groups.ShareKey{Group: g.GroupID, Topic: rt.TopicID, Partition: n}]
			switch err := topic.err; {
			case err != nil && !errors.Is(err, messages.ErrUnknownTopicOrPartition):
				rp.ErrorCode, rp.ErrorMessage = r.errorCode(err), errorText(err)
				if errors.Is(err, messages.ErrTopicNotAuthorized) {
					rt.TopicID = [16]byte{}
				}
			case ok && st.Start >= 0:
				rp.StartOffset = st.Start
				rp.LeaderEpoch = st.LeaderEpoch
				if end, known := ends[messages.TopicPartition{Topic: t.Topic, Partition: n}]; known {
					rp.Lag = max(0, end-st.Start-groups.CountComplete(st.Ranges))
				}
			}
			rt.Partitions = append(rt.Partitions, rp)
		}
		out = append(out, rt)
	}
	return out, nil
}
