package broker

// LeaveGroup: served versions 0-5.
//
// v0-2 remove one member and report its error at the top level. v3 adds multiple members and lets
// administrators remove static members by instance ID (KIP-345).

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/groups"
)

const leaveMembersSince = 3

func (s *Server) handleLeaveGroup(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.LeaveGroupRequest)
	resp := req.ResponseKind().(*kmsg.LeaveGroupResponse)
	leave := groups.Leave{Group: req.Group}
	if req.Version < leaveMembersSince {
		leave.Members = []groups.LeavingMember{{Member: req.MemberID}}
	}
	for _, m := range req.Members {
		leave.Members = append(leave.Members, groups.LeavingMember{
			Member:   m.MemberID,
			Instance: stringOrEmpty(m.InstanceID),
		})
	}
	a, err := callGroupCoordinator[*groups.Left](ctx, s, r, OpRead, leave)
	if err == nil {
		err = a.Err
	}
	switch {
	case err != nil:
		resp.ErrorCode = r.errorCode(err)
	case req.Version < leaveMembersSince:
		resp.ErrorCode = r.errorCode(a.Members[0])
	default:
		for i, m := range req.Members {
			rm := kmsg.NewLeaveGroupResponseMember()
			rm.MemberID = m.MemberID
			rm.InstanceID = m.InstanceID
			rm.ErrorCode = r.errorCode(a.Members[i])
			resp.Members = append(resp.Members, rm)
		}
	}
	return respond(resp)
}
