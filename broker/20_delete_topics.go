package broker

// DeleteTopics: served versions 1-6.
//
// v6 adds topic IDs. A mirror topic can be deleted in any state. Internal topics cannot be
// deleted.

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	deleteTopicIDs        = 6
	deleteTopicsThrottled = 5 // first version with THROTTLING_QUOTA_EXCEEDED (KIP-599)
)

func (s *Server) handleDeleteTopics(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.DeleteTopicsRequest)
	resp := req.ResponseKind().(*kmsg.DeleteTopicsResponse)
	if req.Version < deleteTopicIDs {
		for _, name := range req.TopicNames {
			req.Topics = append(req.Topics, kmsg.DeleteTopicsRequestTopic{Topic: &name})
		}
	}
	img := s.image()
	items := make([]messages.Item, len(req.Topics))
	var cmd messages.DeleteTopics
	var sent []int
	times := map[partitionRef]int{}
	for _, t := range req.Topics {
		times[topicKey(t.Topic, t.TopicID)]++
	}
	seen := map[string]bool{}
	for i := range req.Topics {
		k := topicKey(req.Topics[i].Topic, req.Topics[i].TopicID)
		t, err := s.topicToDelete(r, img, &req.Topics[i])
		switch {
		case times[k] > 1:
			err = fmt.Errorf("%w: a topic is named %d times", messages.ErrInvalidRequest, times[k])
		case err == nil && seen[t.Name]:
			err = fmt.Errorf("%w: topic %q is named by name and by id", messages.ErrInvalidRequest, t.Name)
		case err == nil:
			err = s.chargeMutations(r, len(t.Partitions), req.Version >= deleteTopicsThrottled)
		}
		if err != nil {
			items[i].Err = err
			continue
		}
		seen[t.Name] = true
		// Submit every topic by name, so that the results keep the request order.
		cmd.Names = append(cmd.Names, t.Name)
		sent = append(sent, i)
	}
	if len(sent) > 0 {
		mergeResults(items, sent, s.submitToController(ctx, r, millis(req.TimeoutMillis), cmd))
	}
	for i := range req.Topics {
		wanted := &req.Topics[i]
		if k := topicKey(wanted.Topic, wanted.TopicID); times[k] == 0 {
			continue // a topic that the request lists more than once gets only one result
		} else {
			times[k] = 0
		}
		rt := kmsg.NewDeleteTopicsResponseTopic()
		rt.Topic = wanted.Topic
		rt.TopicID = wanted.TopicID
		if t := img.TopicByID(wanted.TopicID); rt.Topic == nil && t != nil &&
			s.allowed(r, OpDescribe, KindTopic, t.Name) {
			rt.Topic = &t.Name
		} else if wanted.Topic != nil && items[i].Err == nil {
			rt.TopicID = img.Topic(*wanted.Topic).ID
		}
		rt.ErrorCode, rt.ErrorMessage = r.errorCode(items[i].Err), errorText(items[i].Err)
		resp.Topics = append(resp.Topics, rt)
	}
	return respond(resp)
}

func (s *Server) topicToDelete(
	r *request, img *metadata.Image, wanted *kmsg.DeleteTopicsRequestTopic,
) (*metadata.Topic, error) {
	var t *metadata.Topic
	name := stringOrEmpty(wanted.Topic)
	switch {
	case wanted.Topic != nil && !messages.TopicID(wanted.TopicID).IsZero():
		return nil, fmt.Errorf("%w: topic %q has a name and an id", messages.ErrInvalidRequest, *wanted.Topic)
	case wanted.Topic == nil && messages.TopicID(wanted.TopicID).IsZero():
		return nil, fmt.Errorf("%w: a topic has neither name nor id", messages.ErrInvalidRequest)
	case wanted.Topic == nil:
		if t = img.TopicByID(wanted.TopicID); t == nil {
			return nil, messages.ErrUnknownTopicID
		}
		name = t.Name
	default:
		t = img.Topic(name)
	}
	// As in Kafka, DELETE on the cluster permits deleting any topic.
	all := s.deps.Authorizer.AllowedThroughCluster(r.requester, OpDelete, name)
	switch {
	case !all && !s.allowed(r, OpDescribe, KindTopic, name):
		// The client sent only a topic ID, and is not authorized to learn the topic's name.
		if wanted.Topic == nil {
			return nil, messages.ErrTopicNotAuthorized
		}
		return nil, r.denied(OpDelete, KindTopic, name)
	case t == nil:
		return nil, messages.ErrUnknownTopicOrPartition
	case !all && !s.allowed(r, OpDelete, KindTopic, name):
		return nil, r.denied(OpDelete, KindTopic, name)
	case messages.IsInternalTopic(name):
		return nil, fmt.Errorf("%w: %s is internal", messages.ErrInvalidTopic, name)
	}
	return t, nil
}
