package broker

// PauseMirrorTopics: served version 0 (KIP-1279).
//
// Whether a topic can be paused depends on the state last requested for it (active, paused or
// stopped), not on the state that its partitions have reached.

import (
	"context"

	"kagami/messages"
	"kagami/messages/wire"
)

func (s *Server) handlePauseMirrorTopics(ctx context.Context, r *request) reply {
	req := r.body.(*wire.PauseMirrorTopicsRequest)
	topics := make([]messages.MirrorTopic, 0, len(req.Topics))
	for _, t := range req.Topics {
		topics = append(topics, messages.MirrorTopic{Name: t.TopicName, ID: t.TopicID})
	}
	items, err := s.submitMirrorTopicChange(ctx, r, req.MirrorName, topics, messages.PauseMirrorTopics{
		Mirror: req.MirrorName,
		Topics: topics,
	})
	a := newTopicsResponse(r, req.MirrorName, topics, items, err)
	resp := wire.NewPtrPauseMirrorTopicsResponse()
	resp.ErrorCode = a.code
	resp.ErrorMessage = a.message
	resp.MirrorName = a.mirror
	for _, t := range a.topics {
		resp.Topics = append(resp.Topics, wire.PauseMirrorTopicsResponseTopicResult{
			Name:      t.Name,
			ErrorCode: t.ErrorCode,
		})
	}
	return respond(resp)
}
