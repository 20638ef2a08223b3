package main

import (
	"context"
	"fmt"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// checkLeaderBalance returns an error unless each node leads 50% to 150% of an even share of a
// topic's partitions.
func (c *testNodes) spreadOver(img *metadata.Image, topic string, nodes ...messages.NodeID) error {
	t := img.Topic(topic)
	led := map[messages.NodeID]int{}
	for _, p := range t.Partitions {
		led[p.Leader]++
	}
	for _, id := range nodes {
		if led[id]*len(nodes)*2 > len(t.Partitions)*3 || led[id]*len(nodes)*2 < len(t.Partitions) {
			return fmt.Errorf("leaders of %s: %v", topic, led)
		}
	}
	return nil
}

// A single node with data is expanded to three while a client produces. Topics gain replicas,
// leaders and coordinators are rebalanced, and no record is lost or duplicated.
func TestSeveralNodesGrowAndSpread(t *testing.T) {
	c := newTestNodes(t, nil, "offsets.topic.replication.factor=3", "offsets.topic.num.partitions=9")
	c.start(1)
	_, cl, adm := c.connect(1)
	resp, err := adm.CreateTopic(t.Context(), 60, 1, nil, "t")
	require.NoError(t, err)
	require.NoError(t, resp.Err)
	produce(t, cl, "t", 10)
	find := kmsg.NewPtrFindCoordinatorRequest()
	find.CoordinatorKeys = []string{"g"}
	_, err = find.RequestWith(t.Context(), cl) // creates __consumer_offsets
	require.NoError(t, err)
	c.stop(1)

	for id := messages.NodeID(1); id <= 3; id++ {
		c.peers[id] = testAddress(t)
	}
	c.start(1, 2, 3)
	producing, stop := context.WithCancel(t.Context())
	sent := make(chan int, 1)
	producer, err := kgo.NewClient(kgo.SeedBrokers(c.nodes[1].kafka()), kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
	require.NoError(t, err)
	defer producer.Close()
	var failed error
	go func() {
		n := 0
		for ; producing.Err() == nil && failed == nil; n++ {
			failed = producer.ProduceSync(context.WithoutCancel(producing), &kgo.Record{Topic: "t", Value: []byte(strconv.Itoa(n))}).FirstErr()
		}
		sent <- n
	}()
	await(t, "leaders on all nodes", func() error {
		img := c.nodes[1].Store.Image()
		for _, topic := range []string{"t", messages.ConsumerOffsetsTopic} {
			for i, p := range img.Topic(topic).Partitions {
				if len(p.Replicas) != 3 {
					return fmt.Errorf("%s-%d is on %v", topic, i, p.Replicas)
				}
			}
			if err := c.spreadOver(img, topic, 1, 2, 3); err != nil {
				return err
			}
		}
		return nil
	})
	await(t, "leaders that serve", func() error {
		for i, p := range c.nodes[1].Store.Image().Topic("t").Partitions {
			if _, err := c.nodes[p.Leader].Replicas.Leading(messages.TopicPartition{Topic: "t", Partition: int32(i)}, messages.TopicID{}); err != nil {
				return err
			}
		}
		return nil
	})
	stop()
	n := <-sent
	require.NoError(t, failed)
	require.Positive(t, n)
	c.equal("t", 60, 1, 2)
	c.equal("t", 60, 1, 3)
	_, _, adm = c.connect(2)
	ends, err := adm.ListEndOffsets(t.Context(), "t")
	require.NoError(t, err)
	total := int64(0)
	ends.Each(func(o kadm.ListedOffset) { total += o.Offset })
	require.EqualValues(t, 10+n, total, "each record once")

	// A restarted node automatically gets its leaderships back.
	c.stop(3)
	await(t, "leaders move to the remaining nodes", func() error { return c.spreadOver(c.nodes[1].Store.Image(), "t", 1, 2) })
	c.start(3)
	await(t, "every partition is led by its preferred leader", func() error {
		for i, p := range c.nodes[1].Store.Image().Topic("t").Partitions {
			if p.Leader != p.Replicas[0] {
				return fmt.Errorf("partition %d is led by %d, not by %d", i, p.Leader, p.Replicas[0])
			}
		}
		return c.spreadOver(c.nodes[1].Store.Image(), "t", 1, 2, 3)
	})
}
