package broker

// PlanMirrorStart: served version 0, specific to Kagami.
//
// This dry run of StartMirrorTopics reports what would be truncated on the partitions that this
// node leads. It runs on the node because only nodes have the source's credentials. It requires
// DESCRIBE on the mirror and omits topics that the client may not describe. With ListOnly, it
// only lists the source's topics, so that a client can start them without those credentials.
//
// With AuthorizeKey, it only runs the permission checks of a start or a stop. That is not a field of
// those requests, because a node that does not know the field would carry them out.

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"kagami/messages"
	"kagami/messages/wire"
)

func (s *Server) handlePlanMirrorStart(ctx context.Context, r *request) reply {
	req := r.body.(*wire.PlanMirrorStartRequest)
	resp := wire.NewPtrPlanMirrorStartResponse()
	resp.Topics = []wire.PlanMirrorStartResponsePlannedTopic{}
	err := s.checkPlan(r, req)
	switch {
	case req.AuthorizeKey != 0:
		err = s.authorizeMirrorChange(ctx, r, req)
	case err != nil:
	case req.ListOnly:
		err = s.listSourceTopics(ctx, r, req, resp)
	default:
		err = s.planStart(ctx, r, req, resp)
	}
	resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
	return respond(resp)
}

// authorizeMirrorChange returns the error that a start or a stop would get for lack of a permission.
func (s *Server) authorizeMirrorChange(ctx context.Context, r *request, req *wire.PlanMirrorStartRequest) error {
	mirror := req.MirrorName
	topics := make([]messages.MirrorTopic, len(req.AuthorizeTopics))
	for i, name := range req.AuthorizeTopics {
		topics[i].Name = name
	}
	switch req.AuthorizeKey {
	case wire.KeyStartMirrorTopics:
		err := cmp.Or(s.checkMirrorChange(r, mirror, topics), s.checkForcePermission(r, req.Force, topics))
		if errors.Is(err, messages.ErrUnknownMirror) && !s.allowed(r, OpCreate, KindClusterMirror, mirror) {
			return r.denied(OpCreate, KindClusterMirror, mirror)
		}
		if err != nil {
			return err
		}
		start := messages.StartMirrorTopics{Mirror: mirror, Include: req.IncludePatterns, Exclude: req.ExcludePatterns}
		return s.checkStartPatterns(ctx, r, start, len(topics))
	case wire.KeyStopMirrorTopics:
		err := s.checkStop(r, &wire.StopMirrorTopicsRequest{MirrorName: mirror, Patterns: req.IncludePatterns}, topics)
		if err != nil || !req.Force {
			return err
		}
		return s.checkRewindPermission(r, req.AuthorizeTopics)
	}
	return fmt.Errorf("%w: API key %d has no dry run", messages.ErrInvalidRequest, req.AuthorizeKey)
}

func (s *Server) listSourceTopics(
	ctx context.Context, r *request, req *wire.PlanMirrorStartRequest, resp *wire.PlanMirrorStartResponse,
) error {
	topics, err := s.deps.Planner.SourceTopics(ctx, req.MirrorName, req.IncludePatterns)
	for _, t := range topics {
		if s.allowed(r, OpDescribe, KindTopic, t.Name) {
			resp.Topics = append(resp.Topics, wire.PlanMirrorStartResponsePlannedTopic{
				TopicName:        t.Name,
				SourceTopicID:    t.ID,
				SourcePartitions: t.NumPartitions,
			})
		}
	}
	return err
}

func (s *Server) planStart(
	ctx context.Context, r *request, req *wire.PlanMirrorStartRequest, resp *wire.PlanMirrorStartResponse,
) error {
	plans, err := s.deps.Planner.PlanStart(ctx, messages.StartMirrorTopics{
		Mirror:  req.MirrorName,
		Force:   req.Force,
		Include: req.IncludePatterns,
		Exclude: req.ExcludePatterns,
	})
	if err != nil {
		return err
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
		d.PartitionIndex = p.Partition
		d.LogEnd = p.LogEnd
		d.CutTo = p.TruncateTo
		d.Records = p.Records
		d.Bytes = p.Bytes
		d.LastMirrorEpoch = p.LastMirrorEpoch
		d.Reason = p.Reason
		d.Unknown = p.Unknown
		d.Refused = p.Refused
		t.Partitions = append(t.Partitions, d)
	}
	return nil
}

func (s *Server) checkPlan(r *request, req *wire.PlanMirrorStartRequest) error {
	if err := s.checkMirroringEnabled(); err != nil {
		return err
	}
	if !s.allowed(r, OpDescribe, KindClusterMirror, req.MirrorName) {
		return r.denied(OpDescribe, KindClusterMirror, req.MirrorName)
	}
	if s.image().Mirror(req.MirrorName) == nil {
		return fmt.Errorf("%w: %q", messages.ErrUnknownMirror, req.MirrorName)
	}
	return nil
}
