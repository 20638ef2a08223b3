package broker

// ConsumerGroupHeartbeat: served versions 0-1 (KIP-848).
//
// v1 adds RE2 subscriptions and client-generated member IDs (KIP-1082). Epoch 0 joins the group,
// -1 leaves it, and -2 is a static member's temporary leave. Null fields mean "unchanged". The
// response is sent once the resulting state is stored.
//
// As in Kafka 4, assignments are not rack-aware.

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/groups"
)

// clientMemberIDSince is the first version in which clients generate their member IDs.
const clientMemberIDSince = 1

func (s *Server) handleConsumerGroupHeartbeat(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.ConsumerGroupHeartbeatRequest)
	resp := req.ResponseKind().(*kmsg.ConsumerGroupHeartbeatResponse)
	heartbeat := groups.ConsumerHeartbeat{
		Group: req.Group, Member: req.MemberID, Epoch: req.MemberEpoch, Instance: stringOrEmpty(req.InstanceID),
		Rack:            stringOrEmpty(req.RackID),
		RebalanceMillis: req.RebalanceTimeoutMillis, Topics: req.SubscribedTopicNames, Regex: req.SubscribedTopicRegex,
		Assignor: req.ServerAssignor,
		ClientID: r.requester.ClientID, ClientHost: "/" + r.requester.Host,
	}
	if !s.noAuthorizer {
		heartbeat.Visible = func(topic string) bool { return s.allowed(r, OpDescribe, KindTopic, topic) }
	}
	if req.Topics != nil {
		heartbeat.Owned = []groups.TopicPartitions{}
	}
	for _, t := range req.Topics {
		heartbeat.Owned = append(heartbeat.Owned, groups.TopicPartitions{Topic: t.TopicID, Partitions: t.Partitions})
	}
	var a *groups.ConsumerHeartbeatResponse
	err := s.checkTopicsVisible(r, req.SubscribedTopicNames)
	if req.Version >= clientMemberIDSince && req.MemberID == "" {
		err = fmt.Errorf("%w: MemberId can't be empty", messages.ErrInvalidRequest)
	}
	for _, text := range []*string{req.InstanceID, req.RackID} {
		if text != nil && *text == "" {
			err = fmt.Errorf("%w: InstanceId and RackId can't be empty", messages.ErrInvalidRequest)
		}
	}
	if !s.allowed(r, OpRead, KindGroup, req.Group) {
		err = messages.ErrGroupNotAuthorized
	}
	if err == nil {
		a, err = callGroupCoordinator[*groups.ConsumerHeartbeatResponse](ctx, s, r, OpRead, heartbeat)
	}
	if err == nil {
		err = a.Err
	}
	if err != nil {
		resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
		return respond(resp)
	}
	resp.MemberID = &a.Member
	resp.MemberEpoch = a.Epoch
	resp.HeartbeatIntervalMillis = a.IntervalMillis
	if a.Assigned != nil {
		resp.Assignment = &kmsg.ConsumerGroupHeartbeatResponseAssignment{
			Topics: []kmsg.ConsumerGroupHeartbeatResponseAssignmentTopic{},
		}
		for _, t := range a.Assigned {
			rt := kmsg.NewConsumerGroupHeartbeatResponseAssignmentTopic()
			rt.TopicID = t.Topic
			rt.Partitions = t.Partitions
			resp.Assignment.Topics = append(resp.Assignment.Topics, rt)
		}
	}
	return respond(resp)
}

// checkTopicsVisible returns an error unless the client has DESCRIBE on every named topic.
func (s *Server) checkTopicsVisible(r *request, names []string) error {
	for _, name := range names {
		if !s.allowed(r, OpDescribe, KindTopic, name) {
			return messages.ErrTopicNotAuthorized
		}
	}
	return nil
}
