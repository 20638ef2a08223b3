package broker

// PlanRewind: served version 0, specific to Kagami.
//
// It carries the questions of `kagami failover --at`, `kagami drill --at` and `kagami group reset --as-of` as JSON, and
// changes nothing. It requires DESCRIBE on the mirror and on the topics or the group that it names, and an export also
// DESCRIBE_CONFIGS on the topics. The response leaves out the other topics and groups that the client may not describe.

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/wire"
)

// rewindRequestBytesMax leaves room for the names of all topics.
const rewindRequestBytesMax = 8 << 20

func (s *Server) handlePlanRewind(ctx context.Context, r *request) reply {
	resp := wire.NewPtrPlanRewindResponse()
	plan, err := s.planRewind(ctx, r)
	if err == nil {
		resp.Plan, err = json.Marshal(plan)
	}
	resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
	return respond(resp)
}

func (s *Server) planRewind(ctx context.Context, r *request) (plan messages.RewindPlan, err error) {
	body := r.body.(*wire.PlanRewindRequest)
	if !s.allowed(r, OpDescribe, KindClusterMirror, body.MirrorName) {
		return plan, r.denied(OpDescribe, KindClusterMirror, body.MirrorName)
	}
	if err := s.checkMirroringEnabled(); err != nil {
		return plan, err
	}
	var q messages.RewindRequest
	if err := decodeStrictly(body.Request, rewindRequestBytesMax, &q); err != nil {
		return plan, fmt.Errorf("%w: decode the request: %w", messages.ErrInvalidRequest, err)
	}
	q.Mirror = body.MirrorName
	if err := s.checkRewindRequest(r, q); err != nil {
		return plan, err
	}
	if plan, err = s.deps.Rewinds.Plan(ctx, q); err == nil {
		s.hideFromPlan(r, &plan)
	}
	return plan, err
}

func (s *Server) checkRewindRequest(r *request, q messages.RewindRequest) error {
	switch {
	case s.image().Mirror(q.Mirror) == nil:
		return fmt.Errorf("%w: %q", messages.ErrUnknownMirror, q.Mirror)
	case !slices.Contains([]messages.RewindAction{
		messages.RewindOffsets, messages.RewindPreview, messages.RewindExport,
	}, q.Action), q.At < 0, q.AgoMillis < 0:
		return fmt.Errorf("%w: the action is unknown, or the time is negative", messages.ErrInvalidRequest)
	case q.Action == messages.RewindOffsets && !s.allowed(r, OpDescribe, KindGroup, q.Group):
		return r.denied(OpDescribe, KindGroup, q.Group)
	}
	for _, topic := range q.Topics {
		if !s.allowed(r, OpDescribe, KindTopic, topic) {
			return r.denied(OpDescribe, KindTopic, topic)
		}
		if q.Action == messages.RewindExport && !s.allowed(r, OpDescribeConfigs, KindTopic, topic) {
			return r.denied(OpDescribeConfigs, KindTopic, topic)
		}
	}
	return nil
}

// hideFromPlan keeps every note, so that all clients get the same verdict.
func (s *Server) hideFromPlan(r *request, plan *messages.RewindPlan) {
	isHiddenGroup := func(name string) bool { return !s.allowed(r, OpDescribe, KindGroup, name) }
	isHiddenTopic := func(name string) bool { return !s.allowed(r, OpDescribe, KindTopic, name) }
	plan.Groups = slices.DeleteFunc(plan.Groups, func(g messages.RewindGroup) bool { return isHiddenGroup(g.Name) })
	for _, notes := range [][]messages.RewindNote{plan.Refusals, plan.Warnings} {
		for i, n := range notes {
			notes[i].Topics = slices.DeleteFunc(n.Topics, isHiddenTopic)
			notes[i].Groups = slices.DeleteFunc(n.Groups, isHiddenGroup)
		}
	}
	for i, t := range plan.Topics {
		if !s.allowed(r, OpDescribeConfigs, KindTopic, t.Name) {
			plan.Topics[i].Configs, plan.Topics[i].Deferred = nil, nil
		}
	}
	if plan.Point == nil {
		return
	}
	maps.DeleteFunc(plan.Point.Topics, func(name string, _ messages.RestoreTopic) bool { return isHiddenTopic(name) })
	for name, t := range plan.Point.Topics {
		t.Groups = maps.Clone(t.Groups)
		maps.DeleteFunc(t.Groups, func(group string, _ []messages.PartitionOffset) bool { return isHiddenGroup(group) })
		plan.Point.Topics[name] = t
	}
}

// checkRewindPermission requires DELETE on the topics, because a rewind removes records.
func (s *Server) checkRewindPermission(r *request, topics []string) error {
	for _, topic := range topics {
		if !s.allowed(r, OpDelete, KindTopic, topic) {
			return r.denied(OpDelete, KindTopic, topic)
		}
	}
	return nil
}

// prepareRewind returns the rewind of a stop, unless its plan refuses it.
func (s *Server) prepareRewind(
	ctx context.Context, r *request, req *wire.StopMirrorTopicsRequest,
) (*messages.Rewind, error) {
	q := messages.RewindRequest{
		Action:     messages.RewindPreview,
		Mirror:     req.MirrorName,
		Keep:       req.KeepTopics,
		AcceptLoss: req.AcceptLoss,
	}
	q.At = req.RewindToMs
	for _, t := range req.Topics {
		q.Topics = append(q.Topics, t.TopicName)
	}
	if err := s.checkRewindPermission(r, q.Topics); err != nil {
		return nil, err
	}
	plan, err := s.deps.Rewinds.Plan(ctx, q)
	if err != nil {
		return nil, err
	}
	rewind := &messages.Rewind{At: plan.At, AcceptsLoss: req.AcceptLoss, Topics: map[string]messages.RewindTopic{}}
	for _, t := range plan.Topics {
		rewind.Topics[t.Name] = messages.RewindTopic{Kept: t.Kept, Configs: t.Configs, Deferred: t.Deferred}
	}
	s.hideFromPlan(r, &plan)
	var reasons []string
	for _, n := range plan.Refusals {
		reasons = append(reasons, protection.Finding{Topics: n.Topics, Groups: n.Groups, Text: n.Text}.String())
	}
	switch {
	case plan.At != req.RewindToMs:
		return nil, fmt.Errorf("%w: the history no longer has that restore point; repeat the command",
			messages.ErrInvalidRequest)
	case len(reasons) > 0:
		return nil, fmt.Errorf("%w: the topics cannot be rewound: %s",
			messages.ErrInvalidRequest, strings.Join(reasons, ". "))
	}
	return rewind, nil
}
