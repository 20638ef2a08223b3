package broker

// FindCoordinator: served versions 0-7.
//
// v1 adds key types, v4 multiple keys (KIP-699), v7 the key type CLUSTER_MIRROR (KIP-1279).
//
// The coordinator is the leader of the key's partition in an internal topic: __consumer_offsets
// for groups, __transaction_state for transactional IDs and __mirror_state for mirrors. If that
// topic does not exist, the request creates it and returns COORDINATOR_NOT_AVAILABLE.

import (
	"context"
	"fmt"
	"strconv"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
)

const (
	coordinatorMirrorSince = 7
	coordinatorKeysSince   = 4

	coordinatorGroup       int8 = 0
	coordinatorTransaction int8 = 1
)

func (s *Server) handleFindCoordinator(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.FindCoordinatorRequest)
	resp := req.ResponseKind().(*kmsg.FindCoordinatorResponse)
	keys := req.CoordinatorKeys
	if req.Version < coordinatorKeysSince {
		keys = []string{req.CoordinatorKey}
	}
	for _, key := range keys {
		c := kmsg.NewFindCoordinatorResponseCoordinator()
		c.Key = key
		c.NodeID = int32(messages.NoNode)
		c.Port = -1
		node, err := s.findCoordinator(ctx, r, req, key)
		if err != nil {
			c.ErrorCode, c.ErrorMessage = r.errorCode(err), errorText(err)
		} else {
			e, _ := s.endpointOf(node, r.listener)
			c.NodeID = int32(node.ID)
			c.Host = e.Host
			c.Port = e.Port
			c.ErrorMessage = new("") // Kafka sends an empty message on success
		}
		resp.Coordinators = append(resp.Coordinators, c)
		// Before v4 there is a single key, and its result is in the top-level fields.
		resp.ErrorCode = c.ErrorCode
		resp.ErrorMessage = c.ErrorMessage
		resp.NodeID = c.NodeID
		resp.Host = c.Host
		resp.Port = c.Port
	}
	return respond(resp)
}

func (s *Server) findCoordinator(
	ctx context.Context, r *request, req *kmsg.FindCoordinatorRequest, key string,
) (*messages.Node, error) {
	switch {
	case req.CoordinatorType == coordinatorGroup:
		if !s.allowed(r, OpDescribe, KindGroup, key) {
			return nil, r.denied(OpDescribe, KindGroup, key)
		}
		return s.coordinatorForKey(ctx, r, messages.ConsumerOffsetsTopic, config.OffsetsTopicPartitions, key)
	case req.CoordinatorType == coordinatorTransaction:
		if !s.allowed(r, OpDescribe, KindTxn, key) {
			return nil, r.denied(OpDescribe, KindTxn, key)
		}
		return s.coordinatorForKey(ctx, r, messages.TransactionStateTopic, config.TransactionTopicPartitions, key)
	case req.CoordinatorType != wire.CoordinatorTypeClusterMirror:
		return nil, fmt.Errorf("%w: coordinator type %d", messages.ErrInvalidRequest, req.CoordinatorType)
	case req.Version < coordinatorMirrorSince:
		return nil, fmt.Errorf("%w: coordinator type %d needs version %d",
			messages.ErrInvalidRequest, req.CoordinatorType, coordinatorMirrorSince)
	case !s.allowedCluster(r, OpClusterAction):
		return nil, r.deniedCluster(OpClusterAction)
	}
	if err := messages.CheckMirrorName(key); err != nil {
		return nil, fmt.Errorf("%w: %w", messages.ErrInvalidRequest, err)
	}
	return s.coordinatorForKey(ctx, r, messages.MirrorStateTopic, config.MirrorStateTopicPartitions, key)
}

// coordinatorForKey returns the key's coordinator, which is the leader of the key's partition in an
// internal topic. If the topic does not exist, coordinatorForKey creates it and returns
// ErrCoordinatorNotAvailable, so that the client retries.
func (s *Server) coordinatorForKey(
	ctx context.Context, r *request, topic, partitionCountConfig, key string,
) (*messages.Node, error) {
	img := s.image()
	t := img.Topic(topic)
	if t == nil || len(t.Partitions) == 0 {
		s.createInternalTopic(ctx, r, topic, partitionCountConfig)
		return nil, fmt.Errorf("%w: %s doesn't exist yet", messages.ErrCoordinatorNotAvailable, topic)
	}
	p := t.Partitions[messages.CoordinatorShard(key, int32(len(t.Partitions)))]
	n := img.Node(p.Leader)
	if _, ok := s.endpointOf(n, r.listener); !ok {
		return nil, fmt.Errorf("%w: no leader", messages.ErrCoordinatorNotAvailable)
	}
	return n, nil
}

// createInternalTopic creates an internal topic with the partition count given by the broker
// config partitionCountConfig. It is not an error if another request creates the topic first.
func (s *Server) createInternalTopic(ctx context.Context, r *request, topic, partitionCountConfig string) {
	partitionCount := int32(-1)
	if n, err := strconv.ParseInt(s.brokerConfig(partitionCountConfig), 10, 32); err == nil {
		partitionCount = int32(n)
	}
	out := s.submitToController(ctx, r, 0, messages.CreateTopics{
		Topics: []messages.NewTopic{{Name: topic, Partitions: partitionCount, ReplicationFactor: -1}},
	})
	if out.Err != nil {
		r.errorCode(out.Err)
	}
}
