package broker

// ShareAcknowledge: served versions 1-2 (KIP-932).
//
// v2 adds lock renewal (KIP-1222). The request needs a session that ShareFetch has opened, and epoch -1
// closes it. A partition's acknowledgements take effect together or not at all, and are durable when the
// response is sent.

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/broker/share"
	"kagami/messages"
)

func (s *Server) handleShareAcknowledge(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.ShareAcknowledgeRequest)
	resp := req.ResponseKind().(*kmsg.ShareAcknowledgeResponse)
	partitions := 0
	for _, topic := range req.Topics {
		partitions += len(topic.Partitions)
	}
	q := s.newShareRequest(r)
	err := share.ErrTooManyPartitions
	if partitions <= share.PartitionsMax {
		_, err = q.begin(ctx, req.GroupID, req.MemberID, share.Request{Epoch: req.ShareSessionEpoch})
	}
	if err != nil {
		resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
		return respond(resp)
	}
	for _, topic := range req.Topics {
		for _, p := range topic.Partitions {
			for _, a := range p.AcknowledgementBatches {
				t := q.target(share.Ref{Topic: topic.TopicID, Partition: p.Partition})
				t.acks = append(t.acks, share.Ack{First: a.FirstOffset, Last: a.LastOffset, Types: a.AcknowledgeTypes})
			}
		}
	}
	q.acknowledge(ctx, req.IsRenewAck)
	q.finish(ctx, req.ShareSessionEpoch)

	resp.AcquisitionLockTimeoutMillis = int32(q.settings.LockDuration.Milliseconds())
	nodes := map[messages.NodeID]nodeAddress{}
	for _, t := range q.targets {
		p := kmsg.ShareAcknowledgeResponseTopicPartition{
			Partition:    t.Partition,
			ErrorCode:    r.errorCode(t.ackErr),
			ErrorMessage: errorText(t.ackErr),
		}
		p.CurrentLeader.LeaderID, p.CurrentLeader.LeaderEpoch = q.currentLeader(t, nodes)
		if n := len(resp.Topics); n == 0 || resp.Topics[n-1].TopicID != t.Topic {
			resp.Topics = append(resp.Topics, kmsg.ShareAcknowledgeResponseTopic{TopicID: t.Topic})
		}
		last := &resp.Topics[len(resp.Topics)-1]
		last.Partitions = append(last.Partitions, p)
	}
	for _, n := range nodes {
		resp.NodeEndpoints = append(resp.NodeEndpoints, kmsg.ShareAcknowledgeResponseNodeEndpoint(n))
	}
	return respond(resp)
}
