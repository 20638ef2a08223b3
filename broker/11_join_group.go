package broker

// JoinGroup: served versions 0-9.
//
// v1 adds the rebalance timeout, v4 MEMBER_ID_REQUIRED (KIP-394), v5 static members (KIP-345), v7
// the protocol type, v9 SkipAssignment (KIP-814).
//
// The request blocks its connection until the rebalance starts the group's next generation.

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/groups"
)

const (
	joinRebalanceTimeoutSince = 1
	joinMemberIDSince         = 4
	joinNullProtocolSince     = 7
	joinSkipAssignmentSince   = 9
)

func (s *Server) handleJoinGroup(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.JoinGroupRequest)
	resp := req.ResponseKind().(*kmsg.JoinGroupResponse)
	join := groups.Join{
		Group: req.Group, Member: req.MemberID, Instance: stringOrEmpty(req.InstanceID),
		SessionMillis: req.SessionTimeoutMillis, RebalanceMillis: req.RebalanceTimeoutMillis,
		ProtocolType: req.ProtocolType, ClientID: r.requester.ClientID, ClientHost: "/" + r.requester.Host,
		NeedsID: req.Version >= joinMemberIDSince, SupportsSkipAssignment: req.Version >= joinSkipAssignmentSince,
	}
	if req.Version < joinRebalanceTimeoutSince || join.RebalanceMillis < 0 {
		join.RebalanceMillis = req.SessionTimeoutMillis
	}
	for _, p := range req.Protocols {
		// A slice of the request would keep all of it in memory.
		join.Protocols = append(join.Protocols, groups.Protocol{Name: p.Name, Metadata: slices.Clone(p.Metadata)})
	}
	a, err := callGroupCoordinator[*groups.Joined](ctx, s, r, OpRead, join)
	if err != nil {
		a = &groups.Joined{Err: err, Generation: -1, Member: req.MemberID}
	}
	resp.ErrorCode = r.errorCode(a.Err)
	resp.Generation = a.Generation
	resp.LeaderID = a.Leader
	resp.MemberID = a.Member
	resp.SkipAssignment = a.SkipAssignment
	if errors.Is(a.Err, messages.ErrGroupNotAuthorized) {
		resp.MemberID = "" // Kafka does not echo the member ID to an unauthorized client
	}
	resp.ProtocolType, resp.Protocol = nilIfEmpty(a.ProtocolType), nilIfEmpty(a.Protocol)
	if resp.Protocol == nil && req.Version < joinNullProtocolSince {
		resp.Protocol = new("")
	}
	resp.Members = []kmsg.JoinGroupResponseMember{}
	for _, m := range a.Members {
		rm := kmsg.NewJoinGroupResponseMember()
		rm.MemberID = m.Member
		rm.InstanceID = nilIfEmpty(m.Instance)
		rm.ProtocolMetadata = m.Metadata
		resp.Members = append(resp.Members, rm)
	}
	return respond(resp)
}
