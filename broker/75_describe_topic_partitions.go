package broker

// DescribeTopicPartitions: served version 0 (KIP-966).
//
// Results are sorted by topic and partition, and paginated with NextCursor. An empty topic list
// selects all topics that the client may describe. Eligible leader replicas are always empty.

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

const describePartitionsMax = 2000

func (s *Server) handleDescribeTopicPartitions(_ context.Context, r *request) reply {
	req := r.body.(*kmsg.DescribeTopicPartitionsRequest)
	resp := req.ResponseKind().(*kmsg.DescribeTopicPartitionsResponse)
	left := min(describePartitionsMax, max(int(req.ResponsePartitionLimit), 1))
	if c := req.Cursor; c != nil && !isValidCursor(c, req.Topics) {
		for _, t := range req.Topics {
			rt := kmsg.NewDescribeTopicPartitionsResponseTopic()
			rt.Topic = &t.Topic
			rt.AuthorizedOperations = noOperations
			rt.ErrorCode = r.errorCode(messages.ErrInvalidRequest)
			resp.Topics = append(resp.Topics, rt)
		}
		return respond(resp)
	}
	names, first := s.namesToDescribe(r, req)
	for i, name := range names {
		from := int32(0)
		if i == 0 {
			from = first
		}
		if left == 0 {
			resp.NextCursor = &kmsg.DescribeTopicPartitionsResponseNextCursor{Topic: name, Partition: from}
			break
		}
		t, next := s.describeTopic(r, name, from, left)
		left -= len(t.Partitions)
		resp.Topics = append(resp.Topics, t)
		if next >= 0 {
			resp.NextCursor = &kmsg.DescribeTopicPartitionsResponseNextCursor{Topic: name, Partition: next}
			break
		}
	}
	return respond(resp)
}

// isValidCursor reports whether a cursor names a partition of a requested topic. No topics means all of them.
func isValidCursor(
	c *kmsg.DescribeTopicPartitionsRequestCursor, topics []kmsg.DescribeTopicPartitionsRequestTopic,
) bool {
	isCursorTopic := func(t kmsg.DescribeTopicPartitionsRequestTopic) bool { return t.Topic == c.Topic }
	return c.Partition >= 0 && (len(topics) == 0 || slices.ContainsFunc(topics, isCursorTopic))
}

// namesToDescribe returns the sorted topic names from the cursor onward, and the partition at
// which the first topic resumes.
func (s *Server) namesToDescribe(r *request, req *kmsg.DescribeTopicPartitionsRequest) (names []string, from int32) {
	for _, t := range req.Topics {
		names = append(names, t.Topic)
	}
	if len(req.Topics) == 0 {
		for _, t := range s.image().Topics() {
			if s.allowed(r, OpDescribe, KindTopic, t.Name) {
				names = append(names, t.Name)
			}
		}
	}
	slices.Sort(names)
	names = slices.Compact(names)
	if req.Cursor == nil {
		return names, 0
	}
	at, found := slices.BinarySearch(names, req.Cursor.Topic)
	if found {
		from = max(req.Cursor.Partition, 0)
	}
	return names[at:], from
}

// describeTopic describes at most limit partitions of a topic, starting at partition from. next is
// the first partition that did not fit, or -1 if all did.
func (s *Server) describeTopic(
	r *request, name string, from int32, limit int,
) (out kmsg.DescribeTopicPartitionsResponseTopic, next int32) {
	out = kmsg.NewDescribeTopicPartitionsResponseTopic()
	out.Topic = &name
	out.AuthorizedOperations = noOperations
	next = -1
	img := s.image()
	t := img.Topic(name)
	switch err := messages.CheckTopicName(name); {
	case !s.allowed(r, OpDescribe, KindTopic, name):
		out.ErrorCode = r.errorCode(messages.ErrTopicNotAuthorized)
		return out, next
	case err != nil:
		out.ErrorCode = r.errorCode(err)
		return out, next
	case t == nil:
		out.ErrorCode = r.errorCode(messages.ErrUnknownTopicOrPartition)
		return out, next
	}
	out.TopicID = t.ID
	out.IsInternal = messages.IsInternalTopic(name)
	out.AuthorizedOperations = s.authorizedOperations(r, KindTopic, name)
	inSync := s.isrLookup()
	for n := int(from); n < len(t.Partitions); n++ {
		if len(out.Partitions) == limit {
			return out, int32(n)
		}
		p := &t.Partitions[n]
		dp := kmsg.NewDescribeTopicPartitionsResponseTopicPartition()
		dp.Partition = int32(n)
		dp.LeaderEpoch = p.LeaderEpoch
		dp.Replicas = nodeIDs(p.Replicas)
		dp.ISR = inSync(p, t.Key(int32(n)))
		// Send empty lists, because the Java admin client fails if these fields are null.
		dp.EligibleLeaderReplicas = []int32{}
		dp.LastKnownELR = []int32{}
		dp.OfflineReplicas = s.offlineReplicas(p.Replicas)
		dp.LeaderID = int32(s.advertisedLeader(img, p, r.listener))
		if dp.LeaderID == int32(messages.NoNode) || s.hasNoCompleteReplica(t, n, dp.ISR) {
			dp.LeaderID = int32(messages.NoNode)
			dp.ErrorCode = kerr.LeaderNotAvailable.Code
		}
		out.Partitions = append(out.Partitions, dp)
	}
	return out, next
}
