package broker

// RecoverMirrorTopics: served version 0.
//
// It retries FAILED partitions. This node checks the ACLs and that the topics belong to the
// mirror, and then forwards the request to the partition leaders.

import (
	"context"

	"kagami/messages"
	"kagami/messages/wire"
)

func (s *Server) handleRecoverMirrorTopics(ctx context.Context, r *request) reply {
	req := r.body.(*wire.RecoverMirrorTopicsRequest)
	topics := make([]messages.MirrorTopic, 0, len(req.Topics))
	for _, t := range req.Topics {
		topics = append(topics, messages.MirrorTopic{Name: t.TopicName, ID: t.TopicID})
	}
	items, err := s.recoverTopics(ctx, r, req, topics)
	a := newTopicsResponse(r, req.MirrorName, topics, items, err)
	resp := wire.NewPtrRecoverMirrorTopicsResponse()
	resp.ErrorCode = a.code
	resp.ErrorMessage = a.message
	resp.MirrorName = a.mirror
	for _, t := range a.topics {
		resp.Topics = append(resp.Topics, wire.RecoverMirrorTopicsResponseTopicResult{
			Name:      t.Name,
			ErrorCode: t.ErrorCode,
		})
	}
	return respond(resp)
}

func (s *Server) recoverTopics(
	ctx context.Context, r *request, req *wire.RecoverMirrorTopicsRequest, topics []messages.MirrorTopic,
) ([]messages.Item, error) {
	mirror := req.MirrorName
	if err := s.checkMirrorChange(r, mirror, topics); err != nil {
		return nil, err
	}
	if err := s.checkForcePermission(r, req.Force, topics); err != nil {
		return nil, err
	}
	if err := checkNoDuplicates(topics); err != nil {
		return nil, err
	}
	items := make([]messages.Item, len(topics))
	img := s.image()
	var names []string
	var sent []int
	for i, t := range topics {
		if items[i].Err = checkTopicInMirror(img, mirror, t); items[i].Err == nil {
			names = append(names, t.Name)
			sent = append(sent, i)
		}
	}
	if len(names) == 0 {
		return items, nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, adminTimeoutDefault, messages.ErrTimedOut)
	defer cancel()
	mergeResults(items, sent, messages.Outcome{
		Items: s.deps.Mirrors.Recover(ctx, messages.RecoverMirrorTopics{
			By:     r.requester,
			Mirror: mirror,
			Topics: names,
			Force:  req.Force,
		}),
	})
	return items, nil
}
