package broker

// ShareGroupHeartbeat: served version 1 (KIP-932).
//
// Epoch 0 joins the group and -1 leaves it. Null fields mean "unchanged". Unlike in Kafka, the first
// response already has an assignment.

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/groups"
)

func (s *Server) handleShareGroupHeartbeat(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.ShareGroupHeartbeatRequest)
	resp := req.ResponseKind().(*kmsg.ShareGroupHeartbeatResponse)
	a := &groups.ShareHeartbeatResponse{Err: s.checkTopicsVisible(r, req.SubscribedTopicNames)}
	switch {
	case !s.allowed(r, OpRead, KindGroup, req.GroupID):
		a.Err = r.denied(OpRead, KindGroup, req.GroupID)
	case req.RackID != nil && *req.RackID == "":
		a.Err = fmt.Errorf("%w: RackId can't be empty", messages.ErrInvalidRequest)
	case a.Err == nil:
		a = s.deps.Shares.Heartbeat(ctx, groups.ShareHeartbeat{
			Group: req.GroupID, Member: req.MemberID, Epoch: req.MemberEpoch, Rack: stringOrEmpty(req.RackID),
			Topics:   req.SubscribedTopicNames,
			ClientID: r.requester.ClientID, ClientHost: "/" + r.requester.Host,
		})
	}
	if a.Err != nil {
		resp.ErrorCode, resp.ErrorMessage = r.errorCode(a.Err), errorText(a.Err)
		return respond(resp)
	}
	resp.MemberID = &req.MemberID
	resp.MemberEpoch = a.Epoch
	resp.HeartbeatIntervalMillis = a.IntervalMillis
	if a.Assigned != nil {
		resp.Assignment = &kmsg.ShareGroupHeartbeatResponseAssignment{}
		for _, t := range a.Assigned {
			resp.Assignment.TopicPartitions = append(resp.Assignment.TopicPartitions,
				kmsg.ShareGroupHeartbeatResponseAssignmentTopicPartition{TopicID: t.Topic, Partitions: t.Partitions})
		}
	}
	return respond(resp)
}
