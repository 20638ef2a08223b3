package broker

// ShareGroupDescribe: served version 1 (KIP-932).
//
// Other group types return GROUP_ID_NOT_FOUND. The client needs DESCRIBE on all assigned topics.

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/groups"
)

// shareAssignor is Kafka's only share group assignor.
const shareAssignor = "simple"

func (s *Server) handleShareGroupDescribe(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.ShareGroupDescribeRequest)
	resp := req.ResponseKind().(*kmsg.ShareGroupDescribeResponse)
	for _, id := range limitRepeats(req.GroupIDs) {
		g := kmsg.NewShareGroupDescribeResponseGroup()
		g.GroupID = id
		a, err := callGroupCoordinator[*groups.LookupShareResponse](ctx, s, r, OpDescribe,
			groups.LookupShare{Group: id})
		if err == nil {
			err = a.Err
		}
		if id == "" {
			err = messages.ErrInvalidGroupID
		}
		if err == nil {
			g.Members, err = s.describeShareMembers(r, a.Members)
		}
		if err != nil {
			g.ErrorCode, g.ErrorMessage = r.errorCode(err), errorText(err)
		} else {
			g.GroupState = a.State
			g.GroupEpoch = a.Epoch
			g.AssignmentEpoch = a.Epoch
			g.Assignor = shareAssignor
			if req.IncludeAuthorizedOperations {
				g.AuthorizedOperations = s.authorizedOperations(r, KindGroup, id)
			}
		}
		resp.Groups = append(resp.Groups, g)
	}
	return respond(resp)
}

func (s *Server) describeShareMembers(
	r *request, members []groups.ShareMember,
) (out []kmsg.ShareGroupDescribeResponseGroupMember, _ error) {
	img := s.image()
	for _, m := range members {
		described := kmsg.ShareGroupDescribeResponseGroupMember{
			MemberID: m.ID, RackID: nilIfEmpty(m.Rack), MemberEpoch: m.Epoch, ClientID: m.ClientID,
			ClientHost: m.ClientHost, SubscribedTopicNames: m.Topics,
		}
		for _, assigned := range m.Assigned {
			t := img.TopicByID(assigned.Topic)
			if t == nil {
				continue
			}
			if !s.allowed(r, OpDescribe, KindTopic, t.Name) {
				return nil, messages.ErrTopicNotAuthorized
			}
			described.Assignment.TopicPartitions = append(described.Assignment.TopicPartitions,
				kmsg.ShareGroupDescribeResponseGroupMemberAssignmentTopicPartition{
					TopicID:    t.ID,
					Topic:      t.Name,
					Partitions: assigned.Partitions,
				})
		}
		out = append(out, described)
	}
	return out, nil
}
