package client_test

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/zap"

	"kagami/client"
	"kagami/messages"
	"kagami/node"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

func check(errs ...error) {
	if err := errors.Join(errs...); err != nil {
		panic(err)
	}
}

// clusters are a source and a destination that run in this process. The source has the topic
// "orders" with one partition and three records.
type clusters struct {
	source, destination string // bootstrap addresses
	adminURL            string // of the destination
	orders              client.TopicMetadata
	stop                func()
}

func startClusters(ctx context.Context) clusters {
	source, stopSource := startNode(ctx)
	destination, stopDestination := startNode(ctx)
	producer, err := testkit.NewClient(source.Addr("PLAINTEXT"), kgo.DefaultProduceTopic("orders"))
	check(err)
	defer producer.Close()
	created, err := kadm.NewClient(producer).CreateTopic(ctx, 1, 1, nil, "orders")
	check(err)
	check(producer.ProduceSync(ctx, kgo.StringRecord("a"), kgo.StringRecord("b"), kgo.StringRecord("c")).FirstErr())
	return clusters{
		source: source.Addr("PLAINTEXT"), destination: destination.Addr("PLAINTEXT"), adminURL: destination.AdminURL(),
		orders: client.TopicMetadata{ID: messages.TopicID(created.ID), Partitions: 1},
		stop:   func() { stopDestination(); stopSource() },
	}
}

func startNode(ctx context.Context) (_ *node.Node, stop func()) {
	dir, err := os.MkdirTemp("", "kagami-example")
	check(err)
	cfg, err := node.LoadConfig("", nodetest.Settings(dir))
	check(err)
	n, err := node.Start(ctx, cfg, zap.NewNop(), zap.NewAtomicLevel())
	check(err)
	return n, func() { check(n.Close(ctx), os.RemoveAll(dir)) }
}

// mirrorOrders creates the mirror "dr" and waits until it has copied the topic "orders".
func (c clusters) mirrorOrders(ctx context.Context) {
	cl, err := client.New(kgo.SeedBrokers(c.destination))
	check(err)
	defer cl.Close()
	check(cl.CreateClusterMirror(ctx, "dr", map[string]*string{"bootstrap.servers": &c.source}))
	results, err := cl.StartMirrorTopics(ctx, "dr", []string{"orders"},
		client.StartOptions{TopicMetadata: map[string]client.TopicMetadata{"orders": c.orders}})
	check(err, results.Err())
	awaitState(ctx, cl, "MIRRORING")
}

// awaitState polls until the only partition of the mirror "dr" is in state and has all three records.
func awaitState(ctx context.Context, cl *client.Client, state string) (found client.DescribedPartition) {
	check(testkit.Poll(ctx, func() error {
		d, err := cl.DescribeClusterMirrors(ctx, []string{"dr"}, client.DescribeOptions{})
		check(err)
		for _, found = range d.Mirrors["dr"].Partitions {
			if found.State == state && found.LogEnd >= 3 {
				return nil
			}
		}
		return fmt.Errorf("wait for %s: %+v", state, found)
	}))
	return found
}
