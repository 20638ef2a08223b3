package broker

import (
	"context"
	"fmt"

	"kagami/messages"
	"kagami/messages/groups"
	"kagami/persistence/metadata"
)

// callGroupCoordinator authorizes op on the group and sends req to its coordinator. A is the
// response type that matches req.
func callGroupCoordinator[A groups.Response](
	ctx context.Context, s *Server, r *request, op Operation, req groups.Request,
) (A, error) {
	var a groups.Response
	switch {
	case !s.allowed(r, op, KindGroup, req.GroupID()):
		a = groups.ErrorResponse(req, r.denied(op, KindGroup, req.GroupID()))
	case s.resignedCoordinator(messages.ConsumerOffsetsTopic, req.GroupID()):
		a = groups.ErrorResponse(req, messages.ErrNotCoordinator)
	default:
		// Other requests keep their memory reserved until the coordinator has served them. A client could
		// otherwise fill the coordinator's queue by disconnecting after each one.
		var abandoned <-chan struct{}
		if waitsForOtherClients(r.api.key) {
			abandoned = r.disconnected
		}
		a = s.deps.Groups.Handle(ctx, abandoned, req)
	}
	out, ok := a.(A)
	if !ok {
		return out, fmt.Errorf("%w: %T for %T", errCoordinatorResponse, a, req)
	}
	return out, nil
}

// resolvedTopic is the result of looking up and authorizing a topic in a group request.
type resolvedTopic struct {
	name       string
	partitions int32
	err        error // applies to all of the topic's partitions
}

// checkPartition returns the topic's error, or an error if the partition does not exist.
func (t resolvedTopic) checkPartition(partition int32) error {
	if t.err == nil && (partition < 0 || partition >= t.partitions) {
		return fmt.Errorf("%w: %s-%d", messages.ErrUnknownTopicOrPartition, t.name, partition)
	}
	return t.err
}

// resolveTopic looks up a topic by name or ID and authorizes op on it.
func (s *Server) resolveTopic(
	r *request, img *metadata.Image, op Operation, name string, id messages.TopicID, byID bool,
) resolvedTopic {
	t := img.Topic(name)
	if byID {
		if t = img.TopicByID(id); t == nil {
			return resolvedTopic{err: messages.ErrUnknownTopicID}
		}
		name = t.Name
	}
	switch {
	case !s.allowed(r, op, KindTopic, name):
		return resolvedTopic{name: name, err: messages.ErrTopicNotAuthorized}
	case t == nil:
		return resolvedTopic{name: name, err: messages.ErrUnknownTopicOrPartition}
	default:
		return resolvedTopic{name: name, partitions: int32(len(t.Partitions))}
	}
}
