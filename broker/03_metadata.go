package broker

// Metadata: served versions 0-13.
//
// A null topic list (in v0, an empty one) requests all topics. v4 adds AllowAutoTopicCreation, v5
// offline replicas, v7 leader epochs, v8 authorized operations, v10 topic IDs, v12 lookup by ID,
// v13 a top-level error.
//
// Addresses are those of the listener that received the request. Nodes that are down or lack that
// listener are omitted, and their partitions appear leaderless.
//
// Consumers ignore metadata whose leader epoch is lower than that of the records they have read. A
// mirror topic's leader epoch is therefore kept at least as high as the epoch of every batch copied
// from the source.

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const metadataByID = 12 // first version that can look up topics by ID

func (s *Server) handleMetadata(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.MetadataRequest)
	img := s.image()
	all := req.Topics == nil || (req.Version == 0 && len(req.Topics) == 0)
	if !all && (req.Version < 4 || req.AllowAutoTopicCreation) {
		if created := s.autoCreateTopics(ctx, r, img, req); created {
			img = s.image()
		}
	}
	if usesUnsupportedTopicIDs(req) {
		return invalidMetadataResponse(r, req)
	}
	resp := req.ResponseKind().(*kmsg.MetadataResponse)
	id := img.ClusterID()
	resp.ClusterID = &id
	resp.ControllerID = int32(s.advertisedController(img, r.listener))
	resp.AuthorizedOperations = noOperations
	if req.IncludeClusterAuthorizedOperations {
		resp.AuthorizedOperations = s.authorizedClusterOperations(r)
	}
	for _, n := range img.Nodes() {
		if address, ok := s.addressOf(&n, r.listener); ok {
			resp.Brokers = append(resp.Brokers, address)
		}
	}
	if all {
		for _, t := range img.Topics() {
			if s.allowed(r, OpDescribe, KindTopic, t.Name) {
				resp.Topics = append(resp.Topics, s.topicMetadata(r, img, t, req.IncludeTopicAuthorizedOperations))
			}
		}
		return respond(resp)
	}
	handled := map[partitionRef]bool{}
	for i := range req.Topics {
		t := &req.Topics[i]
		if k := topicKey(t.Topic, t.TopicID); !handled[k] {
			handled[k] = true
			resp.Topics = append(resp.Topics, s.requestedTopicMetadata(r, img, req, t))
		}
	}
	return respond(resp)
}

// topicKey returns a map key for a topic that a request identifies by name or by ID.
func topicKey(name *string, id messages.TopicID) partitionRef {
	if name != nil && (*name != "" || id == messages.TopicID{}) {
		return partitionRef{topic: *name}
	}
	return partitionRef{id: id}
}

// usesUnsupportedTopicIDs reports whether a request older than v12 identifies a topic by ID. The
// field exists from v10 but is valid only from v12.
func usesUnsupportedTopicIDs(req *kmsg.MetadataRequest) bool {
	return req.Version < metadataByID && slices.ContainsFunc(req.Topics, func(t kmsg.MetadataRequestTopic) bool {
		return t.Topic == nil || messages.TopicID(t.TopicID) != messages.TopicID{}
	})
}

func invalidMetadataResponse(r *request, req *kmsg.MetadataRequest) reply {
	resp := req.ResponseKind().(*kmsg.MetadataResponse)
	resp.ControllerID = -1
	resp.AuthorizedOperations = noOperations
	for _, t := range req.Topics {
		rt := kmsg.NewMetadataResponseTopic()
		rt.Topic = t.Topic
		rt.TopicID = t.TopicID
		rt.AuthorizedOperations = noOperations
		if rt.Topic == nil {
			rt.Topic = new(string) // the topic name is not nullable before v12
		}
		rt.ErrorCode = r.errorCode(messages.ErrInvalidRequest)
		resp.Topics = append(resp.Topics, rt)
	}
	return respond(resp)
}

// advertisedController returns the node that clients should send admin requests to. That is the
// controller, unless the controller is down or lacks the listener. In that case it is this node,
// because any node can forward admin requests.
func (s *Server) advertisedController(img *metadata.Image, listener string) messages.NodeID {
	if _, ok := s.endpointOf(img.Node(img.Controller()), listener); ok {
		return img.Controller()
	}
	return s.cfg.NodeID
}

// requestedTopicMetadata returns the metadata for one explicitly requested topic.
func (s *Server) requestedTopicMetadata(
	r *request, img *metadata.Image, req *kmsg.MetadataRequest, wanted *kmsg.MetadataRequestTopic,
) kmsg.MetadataResponseTopic {
	out := kmsg.NewMetadataResponseTopic()
	out.Topic = wanted.Topic
	out.TopicID = wanted.TopicID
	out.AuthorizedOperations = noOperations
	var t *metadata.Topic
	var err error
	if requestedByID(wanted) {
		out.Topic = nil
		if t = img.TopicByID(wanted.TopicID); t == nil || !s.allowed(r, OpDescribe, KindTopic, t.Name) {
			err = messages.ErrUnknownTopicID // do not reveal whether the topic exists
		}
	} else {
		out.TopicID = messages.TopicID{}
		t = img.Topic(*wanted.Topic)
		if !s.allowed(r, OpDescribe, KindTopic, *wanted.Topic) {
			err = messages.ErrTopicNotAuthorized
		} else if err = messages.CheckTopicName(*wanted.Topic); err == nil && t == nil {
			err = messages.ErrUnknownTopicOrPartition
		}
	}
	if err != nil {
		out.ErrorCode = r.errorCode(err)
		return out
	}
	return s.topicMetadata(r, img, t, req.IncludeTopicAuthorizedOperations)
}

// requestedByID reports whether a Metadata request identifies topic t by ID instead of by name.
// Such a topic has a null name, or an empty name if the Java client sent the request.
func requestedByID(t *kmsg.MetadataRequestTopic) bool {
	return t.Topic == nil || (*t.Topic == "" && t.TopicID != messages.TopicID{})
}

func (s *Server) topicMetadata(
	r *request, img *metadata.Image, t *metadata.Topic, operations bool,
) kmsg.MetadataResponseTopic {
	out := kmsg.NewMetadataResponseTopic()
	out.Topic = &t.Name
	out.TopicID = t.ID
	out.IsInternal = messages.IsInternalTopic(t.Name)
	out.AuthorizedOperations = noOperations
	if operations {
		out.AuthorizedOperations = s.authorizedOperations(r, KindTopic, t.Name)
	}
	inSync := s.isrLookup()
	out.Partitions = make([]kmsg.MetadataResponseTopicPartition, 0, len(t.Partitions))
	for n := range t.Partitions {
		p := &t.Partitions[n]
		mp := kmsg.NewMetadataResponseTopicPartition()
		mp.Partition = int32(n)
		mp.LeaderEpoch = p.LeaderEpoch
		mp.Replicas = nodeIDs(p.Replicas)
		mp.ISR = inSync(p, t.Key(int32(n)))
		mp.OfflineReplicas = s.offlineReplicas(p.Replicas)
		mp.Leader = int32(s.advertisedLeader(img, p, r.listener))
		if mp.Leader == int32(messages.NoNode) || s.hasNoCompleteReplica(t, n, mp.ISR) {
			mp.Leader = int32(messages.NoNode)
			mp.ErrorCode = kerr.LeaderNotAvailable.Code
		}
		out.Partitions = append(out.Partitions, mp)
	}
	return out
}

// advertisedLeader returns the leader of p, or NoNode if the leader is down or does not have the
// named listener.
func (s *Server) advertisedLeader(img *metadata.Image, p *metadata.Partition, listener string) messages.NodeID {
	if _, ok := s.endpointOf(img.Node(p.Leader), listener); ok {
		return p.Leader
	}
	return messages.NoNode
}

// hasNoCompleteReplica reports whether a partition's leader lacks committed records and the ISR is
// empty, so that no other replica can take over.
func (s *Server) hasNoCompleteReplica(t *metadata.Topic, partition int, isr []int32) bool {
	return len(isr) == 0 && s.cfg.OutOfSync != nil &&
		s.cfg.OutOfSync(t.Partitions[partition].Leader, t.Key(int32(partition)))
}

// offlineReplicas returns the nodes among ids that are down. The result is never nil, which would be
// encoded as null.
func (s *Server) offlineReplicas(ids []messages.NodeID) []int32 {
	out := []int32{}
	for _, id := range ids {
		if s.cfg.Live != nil && !s.cfg.Live(id) {
			out = append(out, int32(id))
		}
	}
	return out
}

// isrLookup returns a function that computes a partition's ISR: the replicas that are alive and are
// not missing any records. Kagami commits writes through its replication journal, not through the
// ISR. The ISR is therefore computed only for clients, and is not updated in the metadata log.
func (s *Server) isrLookup() func(*metadata.Partition, messages.PartitionKey) []int32 {
	if s.cfg.InSync == nil {
		return func(p *metadata.Partition, _ messages.PartitionKey) []int32 { return nodeIDs(p.ISR) }
	}
	isInSync := s.cfg.InSync()
	return func(p *metadata.Partition, key messages.PartitionKey) []int32 {
		out := make([]int32, 0, len(p.Replicas))
		for _, id := range p.Replicas {
			// Omit followers that a reassignment is still adding, because isInSync can wrongly
			// report them as in sync: it relies on the follower's last heartbeat, which may predate
			// the new replica.
			if isInSync(id, key) && (id == p.Leader || !slices.Contains(p.Adding, id)) {
				out = append(out, int32(id))
			}
		}
		return out
	}
}

func nodeIDs(ids []messages.NodeID) []int32 {
	out := make([]int32, 0, len(ids))
	for _, id := range ids {
		out = append(out, int32(id))
	}
	return out
}

// autoCreateTopics creates the requested topics that do not exist, if auto.create.topics.enable and
// the ACLs allow it. It returns true if the controller processed a creation command, even if some
// topics in it failed. The client sees a failed creation as an unknown topic.
func (s *Server) autoCreateTopics(
	ctx context.Context, r *request, img *metadata.Image, req *kmsg.MetadataRequest,
) bool {
	if s.brokerConfig(config.AutoCreateTopics) != "true" || s.nodeFenced() {
		return false
	}
	var cmd messages.CreateTopics
	seen := map[string]bool{}
	for _, t := range req.Topics {
		isMissing := t.Topic != nil && !seen[*t.Topic] && img.Topic(*t.Topic) == nil
		if !isMissing || messages.CheckTopicName(*t.Topic) != nil || messages.IsInternalTopic(*t.Topic) {
			continue
		}
		if !s.allowedCluster(r, OpCreate) && !s.allowed(r, OpCreate, KindTopic, *t.Topic) {
			continue
		}
		seen[*t.Topic] = true
		cmd.Topics = append(cmd.Topics, messages.NewTopic{Name: *t.Topic, Partitions: -1, ReplicationFactor: -1})
	}
	cmd.Topics = withoutSelected(img, cmd.Topics)
	if len(cmd.Topics) == 0 {
		return false
	}
	out := s.submitToController(ctx, r, 0, cmd)
	for _, item := range out.Items {
		if item.Err != nil && !errors.Is(item.Err, messages.ErrTopicExists) {
			r.errorCode(item.Err)
		}
	}
	return out.Err == nil
}

// withoutSelected drops the topics that a mirror would copy if its source had them, because a local topic would take
// their names. A mirror whose topics have all failed over does not count: its applications run here.
func withoutSelected(img *metadata.Image, topics []messages.NewTopic) []messages.NewTopic {
	for _, m := range img.Mirrors() {
		if len(topics) == 0 || img.HasFailedOver(m.Name) {
			continue
		}
		selector, err := m.Patterns().Compile()
		topics = slices.DeleteFunc(topics, func(t messages.NewTopic) bool {
			return err != nil || selector.Discovers(t.Name)
		})
	}
	return topics
}
