//go:build integration

package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/kafka/proxy"
	"kagami/test/kafka/stub"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

// promiseSource is an Apache Kafka cluster of two brokers, of which broker 1 is also the controller.
// Proxies carry the mirror's connections, and broker 2's connections to the controller.
type promiseSource struct {
	*kafka.Cluster
	links      map[int]*proxy.Faulty // by broker id
	controller *proxy.Faulty
	direct     map[int]*kgo.Client // by broker id; not proxied
}

func startPromiseSource(t *testing.T) *promiseSource {
	t.Helper()
	s := &promiseSource{links: map[int]*proxy.Faulty{}, direct: map[int]*kgo.Client{}}
	forward := func(target string) *proxy.Faulty {
		p, err := proxy.NewFaulty(nodetest.FreeAddr(t), target)
		require.NoError(t, err)
		t.Cleanup(p.Close)
		return p
	}
	s.Cluster = kafka.Start(t, kafka.Options{
		Brokers: 2,
		Properties: map[string]string{
			"authorizer.class.name":          "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
			"allow.everyone.if.no.acl.found": "true",
			"broker.session.timeout.ms":      "4000",
		},
		EditProperties: func(id int, p map[string]string) {
			listener := nodetest.FreeAddr(t)
			s.links[id] = forward(listener)
			own, _, _ := strings.Cut(p["listeners"], ",")
			p["listeners"] += ",MIRROR://" + listener
			p["advertised.listeners"] = own + ",MIRROR://" + s.links[id].Addr()
			p["listener.security.protocol.map"] += ",MIRROR:PLAINTEXT"
			if id == 1 {
				s.controller = forward(strings.TrimPrefix(p["controller.quorum.voters"], "1@"))
				p["advertised.listeners"] += ",CONTROLLER://" + s.controller.Addr()
			} else {
				p["controller.quorum.voters"] = "1@" + s.controller.Addr()
			}
		},
	})
	for _, id := range s.IDs() {
		s.direct[id] = testkit.Client(t, s.Addr(id))
	}
	return s
}

// setLinks applies a fault to all of the mirror's connections.
func (s *promiseSource) setLinks(f proxy.Fault) {
	for _, link := range s.links {
		link.Set(f)
	}
}

// describe returns the topics with the given prefix, as the controller's broker sees them.
func (s *promiseSource) describe(ctx context.Context, prefix string) (topics []kmsg.MetadataResponseTopic, _ error) {
	resp, err := kmsg.NewPtrMetadataRequest().RequestWith(ctx, s.direct[1].SeedBrokers()[0])
	if err != nil {
		return nil, err
	}
	for _, topic := range resp.Topics {
		if strings.HasPrefix(*topic.Topic, prefix) {
			topics = append(topics, topic)
		}
	}
	return topics, nil
}

// checkISRs returns an error unless every partition of the topics with the given prefix has the
// given number of in-sync replicas.
func (s *promiseSource) checkISRs(ctx context.Context, prefix string, want int) error {
	topics, err := s.describe(ctx, prefix)
	for _, topic := range topics {
		for _, p := range topic.Partitions {
			if len(p.ISR) != want {
				return fmt.Errorf("the ISR of %s-%d is %v", *topic.Topic, p.Partition, p.ISR)
			}
		}
	}
	return err
}

// ackedRecord is a record that the source acknowledged with acks=all.
type ackedRecord struct {
	tp     messages.TopicPartition
	offset int64
	value  string
	at     time.Time // after the acknowledgement
}

// produce sends one record to each partition of the topics with the given prefix, and returns those that
// were acknowledged. It addresses the leaders itself, because a client could ask a stale broker for them.
func (s *promiseSource) produce(ctx context.Context, prefix, value string) (acked []ackedRecord) {
	topics, _ := s.describe(ctx, prefix) // after an error, nothing is acknowledged
	for id, cl := range s.direct {
		req := kmsg.NewPtrProduceRequest()
		names := map[[16]byte]string{}
		req.Acks = -1
		req.TimeoutMillis = 300
		for _, topic := range topics {
			led := kmsg.ProduceRequestTopic{Topic: *topic.Topic, TopicID: topic.TopicID}
			for _, p := range topic.Partitions {
				if int(p.Leader) == id {
					records := stub.Build(stub.Spec{Records: []stub.Record{{Value: []byte(value)}}})
					led.Partitions = append(led.Partitions, kmsg.ProduceRequestTopicPartition{
						Partition: p.Partition, Records: records,
					})
				}
			}
			names[topic.TopicID] = *topic.Topic
			if len(led.Partitions) > 0 {
				req.Topics = append(req.Topics, led)
			}
		}
		resp, err := req.RequestWith(ctx, cl.SeedBrokers()[0])
		if err != nil {
			continue
		}
		for _, topic := range resp.Topics {
			for _, p := range topic.Partitions {
				if p.ErrorCode == 0 {
					acked = append(acked, ackedRecord{
						messages.TopicPartition{Topic: names[topic.TopicID], Partition: p.Partition}, p.BaseOffset,
						value, time.Now(),
					})
				}
			}
		}
	}
	return acked
}

// create creates a topic with one partition, which the broker leader leads.
func (s *promiseSource) create(ctx context.Context, topic string, leader int32, minISR string) error {
	req := kmsg.NewPtrCreateTopicsRequest()
	req.Topics = []kmsg.CreateTopicsRequestTopic{{
		Topic: topic, NumPartitions: -1, ReplicationFactor: -1,
		ReplicaAssignment: []kmsg.CreateTopicsRequestTopicReplicaAssignment{{Replicas: []int32{leader, 3 - leader}}},
		Configs:           []kmsg.CreateTopicsRequestTopicConfig{{Name: "min.insync.replicas", Value: &minISR}},
	}}
	resp, err := req.RequestWith(ctx, s.direct[1])
	if err != nil {
		return err
	}
	if err := kerr.ErrorForCode(resp.Topics[0].ErrorCode); !errors.Is(err, kerr.TopicAlreadyExists) && err != nil {
		return err
	}
	return testkit.AwaitTopic(ctx, s.direct[1], topic, 1)
}

// denyRead denies or allows reading a topic, which only the mirror does.
func (s *promiseSource) denyRead(ctx context.Context, topic string, denied bool) (err error) {
	adm := kadm.NewClient(s.direct[1])
	anyone := "User:*"
	deny := kadm.NewACLs().Topics(topic).ResourcePatternType(kadm.ACLPatternLiteral).Deny(anyone).DenyHosts(
		"*").Operations(kadm.OpRead)
	if !denied {
		_, err = adm.DeleteACLs(ctx, deny)
		return err
	}
	onTopic := kadm.NewACLs().Topics(topic).ResourcePatternType(kadm.ACLPatternLiteral)
	if _, err = adm.CreateACLs(ctx, onTopic.Allow(anyone).Operations(kadm.OpAll)); err == nil {
		_, err = adm.CreateACLs(ctx, deny)
	}
	return err
}
