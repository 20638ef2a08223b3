package broker

// OffsetForLeaderEpoch: served versions 2-4.
//
// It returns the log's largest epoch at or below the requested one, and that epoch's end offset. As
// in Kafka, an epoch older than the whole log ends where the first epoch starts.
//
// A mirror topic's log contains the source's epochs, and the topic's local leader epoch is higher
// than those. A request for an epoch above all epochs in the log returns the log's latest epoch and
// end offset, so that consumers do not detect a false truncation.

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

func (s *Server) handleOffsetForLeaderEpoch(_ context.Context, r *request) reply {
	req := r.body.(*kmsg.OffsetForLeaderEpochRequest)
	resp := req.ResponseKind().(*kmsg.OffsetForLeaderEpochResponse)
	for i := range req.Topics {
		t := &req.Topics[i]
		rt := kmsg.NewOffsetForLeaderEpochResponseTopic()
		rt.Topic = t.Topic
		for _, p := range t.Partitions {
			rp := kmsg.NewOffsetForLeaderEpochResponseTopicPartition()
			rp.Partition = p.Partition
			epoch, end, err := s.epochEndOffset(r, t.Topic, p)
			rp.LeaderEpoch = epoch
			rp.EndOffset = end
			rp.ErrorCode = r.errorCode(err)
			rt.Partitions = append(rt.Partitions, rp)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return respond(resp)
}

func (s *Server) epochEndOffset(
	r *request, topic string, wanted kmsg.OffsetForLeaderEpochRequestTopicPartition,
) (epoch int32, end int64, err error) {
	t := s.image().Topic(topic)
	if !s.allowed(r, OpDescribe, KindTopic, topic) {
		return messages.NoEpoch, messages.NoOffset, messages.ErrTopicNotAuthorized
	}
	if t == nil {
		return messages.NoEpoch, messages.NoOffset, messages.ErrUnknownTopicOrPartition
	}
	part, err := s.leaderReplica(t, wanted.Partition, wanted.CurrentLeaderEpoch)
	if err != nil {
		return messages.NoEpoch, messages.NoOffset, err
	}
	if wanted.LeaderEpoch < 0 {
		return messages.NoEpoch, messages.NoOffset, nil
	}
	log := part.Log()
	epoch, end, found := log.EpochEndOffset(wanted.LeaderEpoch)
	if !found {
		entries := log.Epochs()
		switch own := part.State(); {
		case len(entries) == 0 && wanted.LeaderEpoch <= own.LeaderEpoch:
			// Kafka always knows where its current epoch begins. Without a result, a consumer that resumes
			// on an empty log after a failover would discard its committed offset.
			return wanted.LeaderEpoch, own.End, nil
		case len(entries) == 0:
			return messages.NoEpoch, messages.NoOffset, nil
		}
		return wanted.LeaderEpoch, entries[0].StartOffset, nil
	}
	return epoch, end, nil
}
