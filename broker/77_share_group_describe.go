package broker

// ShareGroupDescribe: served version 1 (KIP-932).
//
// Kagami stores share group offsets but does not support share consumers, so groups never have
// members. Other group types return GROUP_ID_NOT_FOUND.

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
	resp := kmsg.NewPtrShareGroupDescribeResponse()
	resp.Version = req.Version
	for _, id := range limitRepeats(req.GroupIDs) {
		g := kmsg.NewShareGroupDescribeResponseGroup()
		g.GroupID = id
		a, err := callGroupCoordinator[*groups.LookupShareResponse](ctx, s, r, OpDescribe, groups.LookupShare{Group: id})
		if err == nil {
			err = a.Err
		}
		if id == "" {
			err = messages.ErrInvalidGroupID
		}
		if err != nil {
			g.ErrorCode, g.ErrorMessage = r.errorCode(err), errorText(err)
		} else {
			g.GroupState, g.GroupEpoch, g.AssignmentEpoch, g.Assignor = a.State, a.Epoch, a.Epoch, shareAssignor
			if req.IncludeAuthorizedOperations {
				g.AuthorizedOperations = s.authorizedOperations(r, KindGroup, id)
			}
		}
		resp.Groups = append(resp.Groups, g)
	}
	return respond(resp)
}
