package broker

// ListPartitionReassignments: served version 0.
//
// A reassignment stays listed until the remaining replicas confirm that they are in sync, so that
// the removed replicas may delete their logs. This happens shortly after the removed replicas
// disappear from Metadata responses.

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/persistence/metadata"
)

func (s *Server) handleListPartitionReassignments(_ context.Context, r *request) reply {
	req := r.body.(*kmsg.ListPartitionReassignmentsRequest)
	resp := req.ResponseKind().(*kmsg.ListPartitionReassignmentsResponse)
	if !s.allowedCluster(r, OpDescribe) {
		err := r.deniedCluster(OpDescribe)
		resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
		return respond(resp)
	}
	img := s.image()
	add := func(t *metadata.Topic, only map[int32]bool) {
		rt := kmsg.NewListPartitionReassignmentsResponseTopic()
		rt.Topic = t.Name
		for n, p := range t.Partitions {
			if p.Target == nil || (only != nil && !only[int32(n)]) {
				continue
			}
			rp := kmsg.NewListPartitionReassignmentsResponseTopicPartition()
			removing := messages.NodesExcept(p.Holders(), p.Target)
			rp.Partition = int32(n)
			rp.Replicas = nodeIDs(slices.Concat(p.Target, removing))
			rp.AddingReplicas = nodeIDs(messages.NodesExcept(p.Adding, removing))
			rp.RemovingReplicas = nodeIDs(removing)
			rt.Partitions = append(rt.Partitions, rp)
		}
		if len(rt.Partitions) > 0 {
			resp.Topics = append(resp.Topics, rt)
		}
	}
	if req.Topics == nil {
		for _, t := range img.Topics() {
			add(t, nil)
		}
	}
	seen := repeats[string]{}
	for _, t := range req.Topics {
		if topic := img.Topic(t.Topic); topic != nil && !seen.exceeded(t.Topic) {
			only := make(map[int32]bool, len(t.Partitions))
			for _, n := range t.Partitions {
				only[n] = true
			}
			add(topic, only)
		}
	}
	return respond(resp)
}
