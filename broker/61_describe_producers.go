package broker

// DescribeProducers: served version 0 (KIP-664).
//
// It returns the producer state of partitions that this node leads or follows in sync. kafka-transactions
// find-hanging --broker-id asks a node about all its replicas.

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/persistence/metadata"
)

func (s *Server) handleDescribeProducers(_ context.Context, r *request) reply {
	req := r.body.(*kmsg.DescribeProducersRequest)
	resp := req.ResponseKind().(*kmsg.DescribeProducersResponse)
	img := s.image()
	seen := repeats[messages.TopicPartition]{}
	for i := range req.Topics {
		t := &req.Topics[i]
		rt := kmsg.NewDescribeProducersResponseTopic()
		rt.Topic = t.Topic
		for _, p := range t.Partitions {
			if seen.exceeded(messages.TopicPartition{Topic: t.Topic, Partition: p}) {
				continue
			}
			rp := kmsg.NewDescribeProducersResponseTopicPartition()
			rp.Partition = p
			producers, err := s.activeProducers(r, img.Topic(t.Topic), t.Topic, p)
			rp.ErrorCode = r.errorCode(err)
			rp.ErrorMessage = errorText(err)
			rp.ActiveProducers = producers
			rt.Partitions = append(rt.Partitions, rp)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return respond(resp)
}

func (s *Server) activeProducers(
	r *request, t *metadata.Topic, name string, partition int32,
) ([]kmsg.DescribeProducersResponseTopicPartitionActiveProducer, error) {
	if !s.allowed(r, OpRead, KindTopic, name) {
		return nil, messages.ErrTopicNotAuthorized
	}
	if t == nil {
		return nil, messages.ErrUnknownTopicOrPartition
	}
	part, err := s.leaderReplica(t, partition, messages.NoEpoch)
	if errors.Is(err, messages.ErrNotLeader) && !s.nodeFenced() {
		if follower, ok := s.deps.Partitions.Follower(t.Key(partition)); ok {
			part = follower
			err = nil
		}
	}
	if err != nil {
		return nil, err
	}
	var out []kmsg.DescribeProducersResponseTopicPartitionActiveProducer
	for _, e := range part.Log().Producers() {
		p := kmsg.NewDescribeProducersResponseTopicPartitionActiveProducer()
		p.ProducerID = e.ProducerID
		p.ProducerEpoch = int32(e.ProducerEpoch)
		p.LastTimestamp = e.LastTimestamp
		p.CoordinatorEpoch = e.CoordinatorEpoch
		p.CurrentTxnStartOffset = e.TxnFirstOffset
		p.LastSequence = -1
		if n := len(e.Batches); n > 0 {
			p.LastSequence = e.Batches[n-1].LastSequence
		}
		out = append(out, p)
	}
	return out, nil
}
