package broker

// ListOffsets: served versions 1-11.
//
// v2 adds the isolation level and v4 leader epochs (KIP-320). Negative timestamps select special
// offsets, such as "earliest", and checkSpecialTimestamp lists the version that introduced each.
//
// Kagami has no tiered storage, so "earliest local" equals "earliest", and "latest tiered" and
// "earliest pending upload" return offset -1. A timestamp after the last record also returns offset
// -1, without an error.

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/persistence"
)

const (
	offsetLatest        = -1
	offsetEarliest      = -2
	offsetMaxTimestamp  = -3
	offsetEarliestLocal = -4
	offsetLatestTiered  = -5
	offsetPendingUpload = -6

	replicaDebug = -2 // replica ID of Kafka's debugging tools, which may see the log end offset
)

func (s *Server) handleListOffsets(_ context.Context, r *request) reply {
	return serveListOffsets(r,
		func(topic string, p *kmsg.ListOffsetsRequestTopicPartition) (persistence.TimestampOffset, error) {
			return s.listOffset(r, r.body.(*kmsg.ListOffsetsRequest), topic, p)
		})
}

// serveListOffsets builds the response from the results of lookUp for each partition.
func serveListOffsets(
	r *request, lookUp func(
		topic string, p *kmsg.ListOffsetsRequestTopicPartition,
	) (persistence.TimestampOffset, error),
) reply {
	req := r.body.(*kmsg.ListOffsetsRequest)
	resp := req.ResponseKind().(*kmsg.ListOffsetsResponse)
	times := map[messages.TopicPartition]int{}
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			times[messages.TopicPartition{Topic: t.Topic, Partition: p.Partition}]++
		}
	}
	for i := range req.Topics {
		t := &req.Topics[i]
		rt := kmsg.NewListOffsetsResponseTopic()
		rt.Topic = t.Topic
		for j := range t.Partitions {
			p := &t.Partitions[j]
			rp := kmsg.NewListOffsetsResponseTopicPartition()
			rp.Partition = p.Partition
			tp := messages.TopicPartition{Topic: t.Topic, Partition: p.Partition}
			if times[tp] == 0 {
				continue // a partition that the request lists more than once gets only one result
			}
			var found persistence.TimestampOffset
			err := fmt.Errorf("%w: %s is named %d times", messages.ErrInvalidRequest, tp, times[tp])
			if times[tp] == 1 {
				found, err = lookUp(t.Topic, p)
			}
			times[tp] = 0
			if err != nil {
				rp.ErrorCode = r.errorCode(err)
				found = noOffset
			}
			rp.Offset = found.Offset
			rp.Timestamp = found.Timestamp
			rp.LeaderEpoch = found.Epoch
			rt.Partitions = append(rt.Partitions, rp)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return respond(resp)
}

var noOffset = persistence.TimestampOffset{Offset: messages.NoOffset, Timestamp: -1, Epoch: messages.NoEpoch}

func (s *Server) listOffset(
	r *request, req *kmsg.ListOffsetsRequest, topic string, p *kmsg.ListOffsetsRequestTopicPartition,
) (persistence.TimestampOffset, error) {
	t := s.image().Topic(topic)
	if !s.allowed(r, OpDescribe, KindTopic, topic) {
		return noOffset, messages.ErrTopicNotAuthorized
	}
	if t == nil {
		return noOffset, messages.ErrUnknownTopicOrPartition
	}
	if err := checkSpecialTimestamp(p.Timestamp, req.Version); err != nil {
		return noOffset, err
	}
	part, err := s.leaderReplica(t, p.Partition, p.CurrentLeaderEpoch)
	if err != nil {
		return noOffset, err
	}
	state := part.State()
	log := part.Log()
	end := state.HighWatermark
	switch {
	case req.ReplicaID == replicaDebug:
		end = state.End
	case req.IsolationLevel == isolationCommitted:
		if open, ok := log.FirstUnstable(); ok {
			end = min(end, open)
		}
	}
	switch p.Timestamp {
	case offsetLatest:
		return persistence.TimestampOffset{Offset: end, Timestamp: -1, Epoch: log.LatestEpoch()}, nil
	case offsetEarliest, offsetEarliestLocal:
		return persistence.TimestampOffset{
			Offset:    state.LogStart,
			Timestamp: -1,
			Epoch:     log.EpochForOffset(state.LogStart),
		}, nil
	case offsetLatestTiered, offsetPendingUpload:
		return noOffset, nil
	}
	var found persistence.TimestampOffset
	var ok bool
	if p.Timestamp == offsetMaxTimestamp {
		found, ok, err = log.MaxTimestamp()
	} else {
		found, ok, err = log.OffsetForTimestamp(p.Timestamp)
	}
	if err != nil || !ok || found.Offset >= end {
		return noOffset, err
	}
	return found, nil
}

// checkSpecialTimestamp rejects negative timestamps that the request version does not define.
func checkSpecialTimestamp(ts int64, version int16) error {
	var since int16
	switch {
	case ts >= offsetEarliest:
		since = 1
	case ts == offsetMaxTimestamp:
		since = 7
	case ts == offsetEarliestLocal:
		since = 8
	case ts == offsetLatestTiered:
		since = 9
	case ts == offsetPendingUpload:
		since = 11
	default:
		return fmt.Errorf("%w: unknown special timestamp %d", messages.ErrUnsupportedVersion, ts)
	}
	if version < since {
		return fmt.Errorf("%w: timestamp %d needs version %d", messages.ErrUnsupportedVersion, ts, since)
	}
	return nil
}
