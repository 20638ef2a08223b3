package main

import (
	"context"
	"errors"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
)

func franzPeek(ctx context.Context, j *job) error {
	cl, err := franzClient(j, kgo.ConsumerGroup(j.text("group")), kgo.ConsumeTopics(j.text("topic")))
	if err != nil {
		return err
	}
	defer cl.Close()
	fetches := cl.PollRecords(ctx, 1)
	for _, r := range fetches.Records() {
		j.emit("read", r.Partition, r.Offset)
	}
	return fetches.Err()
}

func saramaPeek(ctx context.Context, j *job) error {
	group, err := sarama.NewConsumerGroup(j.bootstrap(), j.text("group"), saramaConfig(j))
	if err != nil {
		return err
	}
	err = group.Consume(ctx, []string{j.text("topic")}, saramaPeeker{j})
	return errors.Join(err, group.Close())
}

type saramaPeeker struct{ job *job }

// Setup implements sarama.ConsumerGroupHandler.
func (saramaPeeker) Setup(sarama.ConsumerGroupSession) error { return nil }

// Cleanup implements sarama.ConsumerGroupHandler.
func (saramaPeeker) Cleanup(sarama.ConsumerGroupSession) error { return nil }

// ConsumeClaim reads one record. The first claim that returns ends the session.
func (h saramaPeeker) ConsumeClaim(s sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	if m, ok := <-claim.Messages(); ok {
		h.job.emit("read", m.Partition, m.Offset)
		s.MarkMessage(m, "")
	}
	return nil
}

func segmentioPeek(ctx context.Context, j *job) error {
	r := kafka.NewReader(kafka.ReaderConfig{Brokers: j.bootstrap(), GroupID: j.text("group"), Topic: j.text("topic")})
	m, err := r.ReadMessage(ctx)
	if err == nil {
		j.emit("read", m.Partition, m.Offset)
	}
	return errors.Join(err, r.Close())
}
