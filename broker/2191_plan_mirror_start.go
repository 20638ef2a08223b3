package broker

// PlanMirrorStart: served version 0, specific to Kagami.
//
// This dry run of StartMirrorTopics reports what would be truncated on the partitions that this
// node leads. It runs on the node because only nodes have the source's credentials. It requires
// DESCRIBE on the mirror and omits topics that the client may not describe.

import (
	"context"
	"fmt"

	"kagami/messages"
	"kagami/messages/wire"
)

func (s *Server) handlePlanMirrorStart(ctx context.Context, r *request) reply {
	req := r.body.(*wire.PlanMirrorStartRequest)
	resp := wire.NewPtrPlanMirrorStartResponse()
	resp.Topics = []wire.PlanMirrorStartResponsePlannedTopic{}
	plans, err := s.planStart(ctx, r, req)
	if err != nil {
		resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
		return respond(resp)
	}
	for _, p := range plans {
		if !s.allowed(r, OpDescribe, KindTopic, p.Topic) {
			continue
		}
		if len(resp.Topics) == 0 || resp.Topics[len(resp.Topics)-1].TopicName != p.Topic {
			t := wire.NewPlanMirrorStartResponsePlannedTopic()
			t.TopicName = p.Topic
			resp.Topics = append(resp.Topics, t)
		}
		t := &resp.Topics[len(resp.Topics)-1]
		d := wire.NewPlanMirrorStartResponsePlannedPartition()
		d.PartitionIndex, d.LogEnd, d.CutTo, d.Records, d.Bytes = p.Partition, p.LogEnd, p.TruncateTo, p.Records, p.Bytes
		d.LastMirrorEpoch, d.Reason, d.Unknown, d.Refused = p.LastMirrorEpoch, p.Reason, p.Unknown, p.Refused
		t.Partitions = append(t.Partitions, d)
	}
	return respond(resp)
}

func (s *Server) planStart(ctx context.Context, r *request, req *wire.PlanMirrorStartRequest) ([]messages.PlannedStart, error) {
	if err := s.checkMirroringEnabled(); err != nil {
		return nil, err
	}
	if !s.allowed(r, OpDescribe, KindClusterMirror, req.MirrorName) {
		return nil, r.denied(OpDescribe, KindClusterMirror, req.MirrorName)
	}
	if s.image().Mirror(req.MirrorName) == nil {
		return nil, fmt.Errorf("%w: %q", messages.ErrUnknownMirror, req.MirrorName)
	}
	return s.deps.Planner.PlanStart(ctx, messages.StartMirrorTopics{Mirror: req.MirrorName, Force: req.Force, Include: req.IncludePatterns, Exclude: req.ExcludePatterns})
}
