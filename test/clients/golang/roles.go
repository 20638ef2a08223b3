package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"strconv"
	"time"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
)

// step is one iteration of a long-lived application. A producer writes value.
type step func(value []byte) error

// runRole repeats a role's step until ctx ends. It never replaces the client.
func (c client) runRole(ctx context.Context, j *job, role string) error {
	do, err := c.role(ctx, j, role)
	if err != nil {
		return err
	}
	go func() { // A step can block forever, so the process exits without waiting for it.
		for i := 0; ctx.Err() == nil; i++ {
			err := do([]byte(strconv.Itoa(i)))
			if err != nil {
				fmt.Fprintln(os.Stderr, role, err)
			}
			if err != nil || produces(role) {
				time.Sleep(500 * time.Millisecond)
			}
		}
	}()
	<-ctx.Done()
	return nil
}

func produces(role string) bool { return role == "producer" || role == "transactional" }

// roleID returns a role's output topic, transactional ID or group.
func (j *job) roleID(role string) string { return j.text("topic") + "-" + role }

func franzRole(ctx context.Context, j *job, role string) (step, error) {
	opts := []kgo.Opt{kgo.SeedBrokers(j.bootstrap()...), kgo.DefaultProduceTopic(j.roleID(role))}
	switch role {
	case "transactional":
		opts = append(opts, kgo.TransactionalID(j.roleID(role)))
	case "consumer":
		opts = append(opts, kgo.ServerSideBalancer())
	}
	if !produces(role) {
		opts = append(opts, kgo.ConsumerGroup(j.roleID(role)), kgo.ConsumeTopics(j.text("topic")))
	}
	cl, err := kgo.NewClient(opts...)
	return func(value []byte) error {
		switch role {
		case "producer":
			return cl.ProduceSync(ctx, kgo.SliceRecord(value)).FirstErr()
		case "transactional":
			err := cl.BeginTransaction()
			if err == nil {
				err = cl.ProduceSync(ctx, kgo.SliceRecord(value)).FirstErr()
			}
			if err == nil {
				err = cl.EndTransaction(ctx, kgo.TryCommit)
			}
			if err != nil {
				return errors.Join(err, cl.EndTransaction(ctx, kgo.TryAbort))
			}
			return nil
		}
		fetches := cl.PollFetches(ctx)
		for _, r := range fetches.Records() {
			j.emit("record", role, r.Partition, r.Offset, string(r.Value))
		}
		return fetches.Err()
	}, err
}

func saramaRole(ctx context.Context, j *job, role string) (step, error) {
	config := saramaIdempotentConfig(j)
	if !produces(role) {
		config = saramaConfig(j)
		config.Consumer.Offsets.Initial = sarama.OffsetOldest
		group, err := sarama.NewConsumerGroup(j.bootstrap(), j.roleID(role), config)
		return func([]byte) error { return group.Consume(ctx, []string{j.text("topic")}, saramaHandler{j, role}) }, err
	}
	if role == "transactional" {
		config.Producer.Transaction.ID = j.roleID(role)
	}
	p, err := sarama.NewSyncProducer(j.bootstrap(), config)
	send := func(value []byte) error {
		_, _, err := p.SendMessage(&sarama.ProducerMessage{Topic: j.roleID(role), Value: sarama.ByteEncoder(value)})
		return err
	}
	if role == "producer" {
		return send, err
	}
	return func(value []byte) error {
		err := p.BeginTxn()
		if err == nil {
			err = send(value)
		}
		if err == nil {
			err = p.CommitTxn()
		}
		if err != nil {
			return errors.Join(err, p.AbortTxn())
		}
		return nil
	}, err
}

func segmentioRole(ctx context.Context, j *job, role string) (step, error) {
	if produces(role) {
		w := &kafka.Writer{Addr: kafka.TCP(j.bootstrap()...), Topic: j.roleID(role), RequiredAcks: kafka.RequireAll}
		return func(value []byte) error { return w.WriteMessages(ctx, kafka.Message{Value: value}) }, nil
	}
	r := kafka.NewReader(kafka.ReaderConfig{Brokers: j.bootstrap(), GroupID: j.roleID(role), Topic: j.text("topic")})
	return func([]byte) error {
		m, err := r.FetchMessage(ctx) // ReadMessage would drop a record whose commit fails
		if err != nil {
			return err
		}
		j.emit("record", role, m.Partition, m.Offset, url.PathEscape(string(m.Value)))
		return r.CommitMessages(ctx, m)
	}, nil
}
