package broker

// CreateTopics: served versions 2-7, and 8 with unstable.api.versions.enable.
//
// v4 adds default partition and replica counts (KIP-464), v5 returns the topic's configs
// (KIP-525), v7 returns its ID, v8 adds MirrorInfo, with which the client chooses the ID (KIP-1279).
//
// Only the mirror APIs may set mirror.name.

import (
	"context"
	"fmt"
	"strconv"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/config"
	"kagami/messages"
)

// createTopicsMirrorInfo is the first version with MirrorInfo.
const createTopicsMirrorInfo = 8

// extractMirrorInfo returns a v8 request in the layout of v7, which kmsg can decode, and the topic IDs
// by index of the topic. In v8, each topic has a nullable MirrorInfo struct after its configs: the
// byte -1, or the byte 1, a topic ID and tagged fields.
func extractMirrorInfo(src []byte) ([]byte, map[int]messages.TopicID, error) {
	ids := map[int]messages.TopicID{}
	r := kbin.Reader{Src: src}
	v7 := make([]byte, 0, len(src))
	copied := 0
	for i := range int(r.CompactArrayLen()) {
		r.CompactString() // name
		r.Span(4 + 2)     // partition count and replication factor
		for range r.CompactArrayLen() {
			r.Int32()                                    // partition
			r.Span(4 * int(max(r.CompactArrayLen(), 0))) // replicas
			skipTags(&r, true)
		}
		for range r.CompactArrayLen() {
			r.CompactString()         // config name
			r.CompactNullableString() // config value
			skipTags(&r, true)
		}
		v7 = append(v7, src[copied:len(src)-len(r.Src)]...)
		if r.Int8() >= 0 {
			ids[i] = r.Uuid()
			skipTags(&r, true)
		}
		copied = len(src) - len(r.Src)
		skipTags(&r, true)
		if !r.Ok() {
			return nil, nil, r.Complete()
		}
	}
	return append(v7, src[copied:]...), ids, nil
}

func (s *Server) handleCreateTopics(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.CreateTopicsRequest)
	resp := req.ResponseKind().(*kmsg.CreateTopicsResponse)
	cmd := messages.CreateTopics{ValidateOnly: req.ValidateOnly}
	items := make([]messages.Item, len(req.Topics))
	var sent []int // for each topic in cmd, its index in items
	seen := map[string]int{}
	for _, t := range req.Topics {
		seen[t.Topic]++
	}
	for i := range req.Topics {
		t := &req.Topics[i]
		nt, err := s.validateNewTopic(r, t, seen[t.Topic])
		if id, set := r.mirrorIDs[i]; set && err == nil {
			nt.ID = id
			if id.IsZero() {
				err = fmt.Errorf("%w: MirrorInfo has no topic id; use the id of the source topic",
					messages.ErrInvalidRequest)
			}
		}
		if err == nil && !req.ValidateOnly {
			err = s.chargeMutations(r, s.newTopicPartitionCount(nt), req.Version >= createTopicsThrottled)
		}
		if err != nil {
			items[i].Err = err
			continue
		}
		cmd.Topics = append(cmd.Topics, nt)
		sent = append(sent, i)
	}
	if len(sent) > 0 {
		mergeResults(items, sent, s.submitToController(ctx, r, millis(req.TimeoutMillis), cmd))
	}
	for i := range req.Topics {
		if seen[req.Topics[i].Topic] == 0 {
			continue // a topic that the request lists more than once gets only one result
		}
		seen[req.Topics[i].Topic] = 0
		rt := kmsg.NewCreateTopicsResponseTopic()
		rt.Topic = req.Topics[i].Topic
		rt.ErrorCode, rt.ErrorMessage = r.errorCode(items[i].Err), errorText(items[i].Err)
		rt.NumPartitions = -1
		rt.ReplicationFactor = -1
		if items[i].Err == nil {
			rt.TopicID = items[i].TopicID
			rt.NumPartitions = items[i].Partitions
			rt.ReplicationFactor = items[i].Replication
			s.addCreatedTopicConfigs(r, &req.Topics[i], &rt)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return respond(resp)
}

// createTopicsThrottled is the first version that supports THROTTLING_QUOTA_EXCEEDED (KIP-599).
const createTopicsThrottled = 6

// newTopicPartitionCount returns the number of partitions that a new topic will have.
func (s *Server) newTopicPartitionCount(t messages.NewTopic) int {
	switch {
	case len(t.Assignment) > 0:
		return len(t.Assignment)
	case t.Partitions > 0:
		return int(t.Partitions)
	}
	n, _ := strconv.Atoi(s.brokerConfig(config.NumPartitions)) // cannot fail: the value was validated when it was set
	return n
}

func (s *Server) validateNewTopic(r *request, t *kmsg.CreateTopicsRequestTopic, times int) (messages.NewTopic, error) {
	nt := messages.NewTopic{Name: t.Topic, Partitions: t.NumPartitions, ReplicationFactor: t.ReplicationFactor}
	switch {
	case times > 1:
		return nt, fmt.Errorf("%w: topic %q is named %d times", messages.ErrInvalidRequest, t.Topic, times)
	case !s.allowedCluster(r, OpCreate) && !s.allowed(r, OpCreate, KindTopic, t.Topic):
		return nt, r.denied(OpCreate, KindTopic, t.Topic)
	case t.Topic == messages.ClusterMetadataTopic:
		return nt, fmt.Errorf("%w: %s cannot be created by clients", messages.ErrInvalidRequest, t.Topic)
	case messages.IsInternalTopic(t.Topic):
		return nt, fmt.Errorf("%w: %s is internal", messages.ErrInvalidTopic, t.Topic)
	}
	if err := messages.CheckTopicName(t.Topic); err != nil {
		return nt, err
	}
	for _, a := range t.ReplicaAssignment {
		if nt.Assignment == nil {
			nt.Assignment = map[int32][]messages.NodeID{}
		}
		if _, twice := nt.Assignment[a.Partition]; twice {
			return nt, fmt.Errorf("%w: partition %d is assigned twice", messages.ErrInvalidAssignment, a.Partition)
		}
		// Keep empty assignments so that the controller rejects them.
		nt.Assignment[a.Partition] = make([]messages.NodeID, 0, len(a.Replicas))
		for _, n := range a.Replicas {
			nt.Assignment[a.Partition] = append(nt.Assignment[a.Partition], messages.NodeID(n))
		}
	}
	for _, c := range t.Configs {
		if c.Name == messages.MirrorNameConfig {
			return nt, mirrorNameError()
		}
		if nt.Configs == nil {
			nt.Configs = map[string]*string{}
		}
		nt.Configs[c.Name] = c.Value
	}
	return nt, nil
}

// addCreatedTopicConfigs adds the new topic's configs to the response. Without DESCRIBE_CONFIGS, the
// partition and replica counts are hidden as well.
func (s *Server) addCreatedTopicConfigs(
	r *request, t *kmsg.CreateTopicsRequestTopic, rt *kmsg.CreateTopicsResponseTopic,
) {
	if !s.allowed(r, OpDescribeConfigs, KindTopic, t.Topic) {
		rt.ConfigErrorCode = kerr.TopicAuthorizationFailed.Code
		rt.NumPartitions = -1
		rt.ReplicationFactor = -1
		return
	}
	own := map[string]string{}
	for _, c := range t.Configs {
		if c.Value != nil {
			own[c.Name] = *c.Value
		}
	}
	d := resourceConfigs{
		set:  config.Topic(),
		own:  []config.Layer{{Source: config.SourceTopic, Values: own}},
		node: s.brokerConfigLayers(s.image()),
	}
	rt.Configs = make([]kmsg.CreateTopicsResponseTopicConfig, 0, len(d.set.Names()))
	for _, c := range d.describe(&kmsg.DescribeConfigsRequest{}, nil) {
		rt.Configs = append(rt.Configs, kmsg.CreateTopicsResponseTopicConfig{
			Name:        c.Name,
			Value:       c.Value,
			ReadOnly:    c.ReadOnly,
			Source:      int8(c.Source),
			IsSensitive: c.IsSensitive,
		})
	}
}

func mirrorNameError() error {
	return fmt.Errorf("%w: %s can only be set through the mirror APIs",
		messages.ErrInvalidConfig, messages.MirrorNameConfig)
}
