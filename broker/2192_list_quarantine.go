package broker

// ListQuarantine: served version 0, specific to Kagami.
//
// It lists this node's quarantine entries, which hold records that mirroring removed from a
// partition. The client merges the responses of all nodes. The request requires DESCRIBE on the
// topic. If it names no topic, the response has the entries of all topics that the client may
// describe.
//
// The topic of a damaged entry is unknown, so the entry is listed for any topic that a request
// names. Only its ID is revealed. If the request names no topic, damaged entries are listed only
// for clients with DESCRIBE on the cluster.

import (
	"context"

	"kagami/messages"
	"kagami/messages/wire"
)

func (s *Server) handleListQuarantine(_ context.Context, r *request) reply {
	req := r.body.(*wire.ListQuarantineRequest)
	resp := wire.NewPtrListQuarantineResponse()
	if req.Topic != "" {
		if err := s.checkQuarantineAccess(r, OpDescribe, req.Topic); err != nil {
			resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
			return respond(resp)
		}
	}
	for _, node := range s.image().Nodes() {
		resp.Nodes = append(resp.Nodes, int32(node.ID))
	}
	for _, e := range s.deps.Quarantine.List() {
		var visible bool
		switch {
		case e.Reason == messages.QuarantineDamaged:
			visible = req.Topic != "" || s.allowedCluster(r, OpDescribe)
		case req.Topic == "":
			visible = s.checkQuarantineAccess(r, OpDescribe, e.Topic) == nil
		default:
			visible = e.Topic == req.Topic
		}
		if visible {
			resp.Entries = append(resp.Entries, wire.ListQuarantineResponseEntry{
				EntryID: e.ID, Topic: e.Topic, PartitionIndex: e.Partition, StartOffset: e.StartOffset,
				EndOffset: e.EndOffset,
				Bytes:     e.Bytes, Timestamp: e.Time.UnixMilli(), Reason: string(e.Reason),
				Principal: e.Principal, Detail: e.Detail,
				Redundant: e.Redundant,
			})
		}
	}
	return respond(resp)
}

func (s *Server) checkQuarantineAccess(r *request, op Operation, topic string) error {
	switch {
	case !s.allowed(r, op, KindTopic, topic):
		return r.denied(op, KindTopic, topic)
	case s.image().Topic(topic) == nil && !s.image().HasQuarantined(topic):
		return messages.ErrUnknownTopicOrPartition
	default:
		return nil
	}
}
