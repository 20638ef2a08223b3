package broker

// AlterPartitionReassignments: served versions 0-1.
//
// v1 adds AllowReplicationFactorChange (KIP-860).
//
// A null replica list cancels a reassignment. There are two differences from Kafka: cancelling also
// restores the original order of the replicas, and a reassignment completes only when all of its
// target replicas are in sync.

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

func (s *Server) handleAlterPartitionAssignments(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.AlterPartitionAssignmentsRequest)
	resp := req.ResponseKind().(*kmsg.AlterPartitionAssignmentsResponse)
	resp.AllowReplicationFactorChange = req.AllowReplicationFactorChange
	if !s.allowedCluster(r, OpAlter) {
		err := r.deniedCluster(OpAlter)
		resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
		return respond(resp)
	}
	img := s.image()
	isInSync := s.inSyncChecker()
	mayResize := req.Version < 1 || req.AllowReplicationFactorChange
	var items []messages.Item
	var sent []int
	cmd := messages.ReassignPartitions{Automatic: hasTag(&req.UnknownTags, messages.TagAutomaticReassignment)}
	for _, t := range req.Topics {
		topic := img.Topic(t.Topic)
		for _, p := range t.Partitions {
			var err error
			var change messages.Reassignment
			switch {
			case topic == nil || p.Partition < 0 || int(p.Partition) >= len(topic.Partitions):
				err = fmt.Errorf("%w: %.249s-%d", messages.ErrUnknownTopicOrPartition, t.Topic, p.Partition)
			default:
				change = messages.Reassignment{
					TopicID:   topic.ID,
					Partition: p.Partition,
					Resize:    mayResize,
					Cancel:    p.Replicas == nil,
				}
				for _, n := range p.Replicas {
					change.Replicas = append(change.Replicas, messages.NodeID(n))
				}
				for _, n := range topic.Partitions[p.Partition].Replicas {
					if isInSync(n, topic.Key(p.Partition)) {
						change.InSync = append(change.InSync, n)
					}
				}
				sent = append(sent, len(items))
				cmd.Changes = append(cmd.Changes, change)
			}
			items = append(items, messages.Item{Name: t.Topic, Partition: p.Partition, Err: err})
		}
	}
	if len(sent) > 0 {
		mergeResults(items, sent, s.submitToController(ctx, r, millis(req.TimeoutMillis), cmd))
	}
	n := 0
	for _, t := range req.Topics {
		rt := kmsg.NewAlterPartitionAssignmentsResponseTopic()
		rt.Topic = t.Topic
		for _, p := range t.Partitions {
			rp := kmsg.NewAlterPartitionAssignmentsResponseTopicPartition()
			rp.Partition = p.Partition
			rp.ErrorCode = r.errorCode(items[n].Err)
			rp.ErrorMessage = errorText(items[n].Err)
			n++
			rt.Partitions = append(rt.Partitions, rp)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return respond(resp)
}

func hasTag(tags *kmsg.Tags, want uint32) (found bool) {
	tags.Each(func(tag uint32, _ []byte) { found = found || tag == want })
	return found
}
