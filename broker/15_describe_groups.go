package broker

// DescribeGroups: served versions 0-6.
//
// v3 adds authorized operations and v4 static members. An unknown group returns GROUP_ID_NOT_FOUND
// from v6 (KIP-1043), and the state Dead before that. The protocol, member metadata and
// assignments are returned only for stable groups.

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/groups"
)

const describeNotFoundSince = 6

func (s *Server) handleDescribeGroups(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.DescribeGroupsRequest)
	resp := req.ResponseKind().(*kmsg.DescribeGroupsResponse)
	for _, id := range limitRepeats(req.Groups) {
		g := kmsg.NewDescribeGroupsResponseGroup()
		g.Group = id
		g.AuthorizedOperations = noOperations
		a, err := callGroupCoordinator[*groups.Described](ctx, s, r, OpDescribe, groups.Describe{Group: id})
		if err == nil {
			err = a.Err
			g.State = a.State
			g.ProtocolType = a.ProtocolType
			g.Protocol = a.Protocol
		}
		if errors.Is(err, messages.ErrUnknownGroup) && req.Version < describeNotFoundSince {
			err = nil
		}
		if err != nil {
			g.ErrorCode, g.ErrorMessage = r.errorCode(err), errorText(err)
			resp.Groups = append(resp.Groups, g)
			continue
		}
		if req.IncludeAuthorizedOperations {
			g.AuthorizedOperations = s.authorizedOperations(r, KindGroup, id)
		}
		for _, m := range a.Members {
			gm := kmsg.NewDescribeGroupsResponseGroupMember()
			gm.MemberID = m.Member
			gm.InstanceID = nilIfEmpty(m.Instance)
			gm.ClientID = m.ClientID
			gm.ClientHost = m.ClientHost
			gm.ProtocolMetadata = m.Metadata
			gm.MemberAssignment = m.Assignment
			g.Members = append(g.Members, gm)
		}
		resp.Groups = append(resp.Groups, g)
	}
	return respond(resp)
}
