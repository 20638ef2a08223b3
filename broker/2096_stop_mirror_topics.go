package broker

// StopMirrorTopics: served version 0 (KIP-1279).
//
// This is the failover request, so it is accepted in every partition state. Group offsets are
// synced one last time before the stop, and tagged fields in the response report how long ago they
// were last synced. The response lists the named topics but not those matched only by a pattern.

import (
	"context"
	"sync"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

func (s *Server) handleStopMirrorTopics(ctx context.Context, r *request) reply {
	req := r.body.(*wire.StopMirrorTopicsRequest)
	topics := make([]messages.MirrorTopic, 0, len(req.Topics))
	for _, t := range req.Topics {
		topics = append(topics, messages.MirrorTopic{Name: t.TopicName, ID: t.TopicID})
	}
	if req.Quarantine {
		return s.quarantineTopics(ctx, r, req.MirrorName, topics)
	}
	stop := messages.StopMirrorTopics{
		Mirror: req.MirrorName, Topics: topics, Patterns: req.Patterns, AtMillis: s.clock.Now().UnixMilli(),
		Retire: req.Retire, Consistent: req.Consistent, OffsetJump: req.OffsetJump, Switchover: req.Switchover,
		ToKagami: req.ToKagami,
	}
	before := s.image()
	var offsets map[string]messages.OffsetSync
	var items []messages.Item
	err := s.checkStop(r, req, topics)
	var probe sync.WaitGroup
	if err == nil && !req.ToKagami {
		probe.Go(func() { s.deps.Targets.BeforeStop(ctx, req.MirrorName) })
	}
	switch {
	case err != nil:
	case req.RewindToMs != 0:
		stop.Rewind, err = s.prepareRewind(ctx, r, req)
	default:
		offsets = s.deps.Mirrors.FinalOffsetSync(ctx, req.MirrorName, newerOffsets(req, before))
	}
	probe.Wait()
	if err == nil {
		err = s.checkStop(r, req, topics) // the mirror may have gained topics meanwhile
	}
	if err == nil {
		items, err = s.submitMirrorTopicChange(ctx, r, req.MirrorName, topics, stop)
	}
	resp := newStopResponse(r, req.MirrorName, topics, items, err)
	for i := range resp.Topics {
		t := &resp.Topics[i]
		if was := before.Topic(t.Name); t.ErrorCode == 0 && was != nil && was.Desired != messages.DesiredStopped {
			t.OffsetsAgeMs = -1
			if o, ok := offsets[t.Name]; ok {
				t.FinalOffsetSync = o.Final
				t.OffsetsAgeMs = max(1, o.Age.Milliseconds())
			}
		}
	}
	return respond(resp)
}

// quarantineTopics serves the extension with which kagami retire --quarantine removes topics.
func (s *Server) quarantineTopics(ctx context.Context, r *request, mirror string, topics []messages.MirrorTopic) reply {
	var items []messages.Item
	var err error
	for _, t := range topics {
		if !s.allowed(r, OpDelete, KindTopic, t.Name) {
			err = r.denied(OpDelete, KindTopic, t.Name)
		}
	}
	if err == nil {
		cmd := messages.QuarantineTopics{
			Mirror:    mirror,
			Topics:    topics,
			AtMillis:  s.clock.Now().UnixMilli(),
			Principal: r.requester.Principal,
		}
		items, err = s.submitMirrorTopicChange(ctx, r, mirror, topics, cmd)
	}
	return respond(newStopResponse(r, mirror, topics, items, err))
}

func newStopResponse(
	r *request, mirror string, topics []messages.MirrorTopic, items []messages.Item, err error,
) *wire.StopMirrorTopicsResponse {
	a := newTopicsResponse(r, mirror, topics, items, err)
	resp := wire.NewPtrStopMirrorTopicsResponse()
	resp.ErrorCode = a.code
	resp.ErrorMessage = a.message
	resp.MirrorName = a.mirror
	for _, t := range a.topics {
		resp.Topics = append(resp.Topics, wire.StopMirrorTopicsResponseTopicResult{
			Name:      t.Name,
			ErrorCode: t.ErrorCode,
		})
	}
	return resp
}

// newerOffsets returns the topics whose group offsets need not wait for the consistent point.
func newerOffsets(req *wire.StopMirrorTopicsRequest, image *metadata.Image) (newer messages.NewerOffsets) {
	patterns, err := messages.CompilePatterns(req.Patterns)
	if req.Consistent || err != nil {
		return newer
	}
	named := map[string]bool{}
	for _, t := range req.Topics {
		named[t.TopicName] = true
	}
	for _, t := range image.TopicsOfMirror(req.MirrorName) {
		switch {
		case named[t.Name] && req.LatestOffsets:
			newer.Latest = append(newer.Latest, t.Name)
		case named[t.Name] || patterns.Match(t.Name):
			newer.Copied = append(newer.Copied, t.Name)
		}
	}
	return newer
}

func (s *Server) checkStop(r *request, req *wire.StopMirrorTopicsRequest, topics []messages.MirrorTopic) error {
	if err := s.checkMirrorChange(r, req.MirrorName, topics); err != nil {
		return err
	}
	if req.ToKagami && s.image().Target(req.MirrorName).Feeds() && !s.allowedCluster(r, OpAlter) {
		return r.deniedCluster(OpAlter)
	}
	return s.checkPatternPermissions(r, req.MirrorName, req.Patterns, len(topics))
}
