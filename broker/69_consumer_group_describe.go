package broker

// ConsumerGroupDescribe: served versions 0-1 (KIP-848).
//
// v1 adds the member type (KIP-1099). A classic group returns GROUP_ID_NOT_FOUND. Deleted topics
// are omitted. If a member uses a topic that the client may not describe, the group returns
// TOPIC_AUTHORIZATION_FAILED.

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/groups"
	"kagami/persistence/metadata"
)

// Values of the response's MemberType field, which says which group protocol a member uses.
const (
	memberClassic  int8 = 0
	memberConsumer int8 = 1
)

func (s *Server) handleConsumerGroupDescribe(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.ConsumerGroupDescribeRequest)
	resp := req.ResponseKind().(*kmsg.ConsumerGroupDescribeResponse)
	img := s.image()
	for _, id := range limitRepeats(req.Groups) {
		g := kmsg.NewConsumerGroupDescribeResponseGroup()
		g.Group = id
		a, err := callGroupCoordinator[*groups.ConsumerDescribed](ctx, s, r, OpDescribe,
			groups.DescribeConsumer{Group: id})
		if err == nil {
			err = a.Err
		}
		if id == "" && !errors.Is(err, messages.ErrGroupNotAuthorized) {
			err = messages.ErrInvalidGroupID
		}
		if err == nil {
			g.State = a.State
			g.Epoch = a.Epoch
			g.AssignmentEpoch = a.TargetEpoch
			g.AssignorName = a.Assignor
			g.Members, err = s.describedMembers(r, img, a.Members)
		}
		if err != nil {
			g.ErrorCode, g.ErrorMessage = r.errorCode(err), errorText(err)
		} else if req.IncludeAuthorizedOperations {
			g.AuthorizedOperations = s.authorizedOperations(r, KindGroup, id)
		}
		resp.Groups = append(resp.Groups, g)
	}
	return respond(resp)
}

func (s *Server) describedMembers(
	r *request, img *metadata.Image, members []groups.ConsumerDescribedMember,
) ([]kmsg.ConsumerGroupDescribeResponseGroupMember, error) {
	var out []kmsg.ConsumerGroupDescribeResponseGroupMember
	for _, m := range members {
		gm := kmsg.NewConsumerGroupDescribeResponseGroupMember()
		gm.MemberID = m.Member
		gm.InstanceID = nilIfEmpty(m.Instance)
		gm.RackID = nilIfEmpty(m.Rack)
		gm.MemberEpoch = m.Epoch
		gm.ClientID = m.ClientID
		gm.ClientHost = m.ClientHost
		gm.SubscribedTopics = m.Topics
		gm.SubscribedTopicRegex = &m.Regex
		gm.Assignment = assignmentWithTopicNames(img, m.Assigned)
		gm.TargetAssignment = assignmentWithTopicNames(img, m.Target)
		gm.MemberType = memberConsumer
		if m.Classic != nil {
			gm.MemberType = memberClassic
		}
		names := m.Topics
		for _, a := range []kmsg.Assignment{gm.Assignment, gm.TargetAssignment} {
			for _, t := range a.TopicPartitions {
				names = append(slices.Clip(names), t.Topic)
			}
		}
		if err := s.checkTopicsVisible(r, names); err != nil {
			return nil, messages.ErrTopicNotAuthorized
		}
		out = append(out, gm)
	}
	return out, nil
}

func assignmentWithTopicNames(img *metadata.Image, partitions []groups.TopicPartitions) kmsg.Assignment {
	out := kmsg.NewAssignment()
	for _, p := range partitions {
		if t := img.TopicByID(p.Topic); t != nil {
			tp := kmsg.NewAssignmentTopicPartition()
			tp.TopicID = p.Topic
			tp.Topic = t.Name
			tp.Partitions = p.Partitions
			out.TopicPartitions = append(out.TopicPartitions, tp)
		}
	}
	return out
}
