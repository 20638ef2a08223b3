package broker

// StartMirrorTopics: served version 0 (KIP-1279).
//
// For each topic, this node checks that its partitions are in a state that allows a start, that the
// source is not mirroring it back from this cluster, and whether starting would remove local
// records. A topic that fails a check gets its own error code. The other topics go to the
// controller, together with the include and exclude patterns. Force and RemovedRecords are
// Kagami-specific tagged fields.

import (
	"context"
	"fmt"
	"slices"

	"kagami/messages"
	"kagami/messages/wire"
)

func (s *Server) handleStartMirrorTopics(ctx context.Context, r *request) reply {
	req := r.body.(*wire.StartMirrorTopicsRequest)
	topics := make([]messages.MirrorTopic, 0, len(req.Topics))
	for _, t := range req.Topics {
		topics = append(topics, messages.MirrorTopic{Name: t.TopicName, ID: t.TopicID, NumPartitions: t.NumPartitions})
	}
	items, err := s.startTopics(ctx, r, req, topics)
	a := newTopicsResponse(r, req.MirrorName, topics, items, err)
	resp := wire.NewPtrStartMirrorTopicsResponse()
	resp.ErrorCode = a.code
	resp.ErrorMessage = a.message
	resp.MirrorName = a.mirror
	resp.Topics = a.topics
	return respond(resp)
}

func (s *Server) startTopics(
	ctx context.Context, r *request, req *wire.StartMirrorTopicsRequest, topics []messages.MirrorTopic,
) ([]messages.Item, error) {
	if err := s.checkMirrorChange(r, req.MirrorName, topics); err != nil {
		return nil, err
	}
	if err := s.checkForcePermission(r, req.Force, topics); err != nil {
		return nil, err
	}
	if err := checkNoDuplicates(topics); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, adminTimeoutDefault, messages.ErrTimedOut)
	defer cancel()
	patterns := messages.StartMirrorTopics{
		Mirror:  req.MirrorName,
		Include: req.IncludePatterns,
		Exclude: req.ExcludePatterns,
	}
	if err := s.checkStartPatterns(ctx, r, patterns, len(topics)); err != nil {
		return nil, err
	}
	items := make([]messages.Item, len(topics))
	img := s.image()
	var wanted []messages.MirrorTopic
	var requested []int
	refused := 0
	for i, t := range topics {
		if have := img.Topic(t.Name); have != nil &&
			(have.Desired == messages.DesiredActive || have.Desired == messages.DesiredPaused) {
			items[i].Err = fmt.Errorf("%w: the topic is in mirror %s", messages.ErrTopicInMirror, have.Mirror)
			if isRepeat := have.Mirror == req.MirrorName && have.Desired == messages.DesiredActive; !isRepeat {
				refused++
			}
			continue
		}
		wanted = append(wanted, t)
		requested = append(requested, i)
	}
	var checks []messages.StartCheck
	if len(wanted) > 0 {
		checks = s.deps.Mirrors.CheckStart(ctx, messages.StartMirrorTopics{
			Mirror: req.MirrorName,
			Topics: wanted,
			Force:  req.Force,
		})
	}
	cmd := messages.StartMirrorTopics{
		Mirror: req.MirrorName, Include: req.IncludePatterns, Exclude: req.ExcludePatterns,
		Force: req.Force, Principal: r.requester.Principal, LastEpochs: map[string]messages.Epochs{}, Refused: refused,
	}
	var sent []int
	for n, i := range requested {
		if items[i].Err = checks[n].Err; items[i].Err != nil {
			cmd.Refused++
			continue
		}
		cmd.LastEpochs[topics[i].Name] = checks[n].LastEpochs
		topics[i].StartOffsets = checks[n].StartOffsets
		cmd.Topics = append(cmd.Topics, topics[i])
		sent = append(sent, i)
	}
	if len(cmd.Topics) == 0 && len(cmd.Include) == 0 && len(cmd.Exclude) == 0 {
		return items, nil
	}
	out := s.submitToController(ctx, r, 0, cmd)
	if out.Err != nil {
		return nil, out.Err
	}
	mergeResults(items, sent, out)
	for n, i := range requested {
		if items[i].Err == nil {
			items[i].RemovedRecords = checks[n].RemovedRecords
		}
	}
	return items, nil
}

// checkStartPatterns requires ALTER_CONFIGS on the topics that the request's patterns select. That
// includes the source's topics which the request does not name, because discovery starts them.
// named counts the topics that it names.
func (s *Server) checkStartPatterns(
	ctx context.Context, r *request, start messages.StartMirrorTopics, named int,
) error {
	selected := named
	// A client with ALTER on the cluster need not wait for the source.
	if len(start.Include) > 0 && s.unprivileged(r) != "" {
		planned, err := s.deps.Planner.PlanStart(ctx, start)
		if err != nil {
			return err
		}
		for _, p := range planned {
			if !s.allowed(r, OpAlterConfigs, KindTopic, p.Topic) {
				return r.denied(OpAlterConfigs, KindTopic, p.Topic)
			}
		}
		selected += len(planned)
	}
	return s.checkPatternPermissions(r, start.Mirror, slices.Concat(start.Include, start.Exclude), selected)
}
