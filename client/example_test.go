package client_test

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/messages"
)

// This example takes a mirror through its lifecycle: create, start, pause, resume, fail over and
// delete. State changes are asynchronous, so awaitState polls DescribeClusterMirrors after each one.
func Example() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	clusters := startClusters(ctx)
	defer clusters.stop()

	cl, err := client.New(kgo.SeedBrokers(clusters.destination))
	check(err)
	defer cl.Close()
	check(cl.CreateClusterMirror(ctx, "dr", map[string]*string{"bootstrap.servers": &clusters.source}))

	// The destination creates the topic with the ID and partition count that it has on the source.
	// Source topics that match the pattern later are mirrored automatically.
	topics := []string{"orders"}
	results, err := cl.StartMirrorTopics(ctx, "dr", topics, client.StartOptions{
		TopicMetadata:   map[string]client.TopicMetadata{"orders": clusters.orders},
		IncludePatterns: []string{"payments-.*"},
	})
	check(err, results.Err())
	p := awaitState(ctx, cl, "MIRRORING")
	fmt.Println(p.Topic, p.State, "with end offset", p.LogEnd)

	mirrors, err := cl.ListClusterMirrors(ctx)
	check(err)
	fmt.Println("mirror", mirrors[0].Name, "has", mirrors[0].TopicCount, "topic")

	results, err = cl.PauseMirrorTopics(ctx, "dr", topics)
	check(err, results.Err())
	fmt.Println(awaitState(ctx, cl, "PAUSED").State)

	results, err = cl.ResumeMirrorTopics(ctx, "dr", topics)
	check(err, results.Err())
	fmt.Println(awaitState(ctx, cl, "MIRRORING").State)

	// Errors match the sentinels of package messages.
	err = cl.DeleteClusterMirror(ctx, "dr")
	fmt.Println("mirror is in use:", errors.Is(err, messages.ErrMirrorNotEmpty))

	// Fail over. A partition accepts writes once it is STOPPED.
	results, err = cl.StopMirrorTopics(ctx, "dr", topics)
	check(err, results.Err())
	fmt.Println(awaitState(ctx, cl, "STOPPED").State)
	check(cl.Kgo().ProduceSync(ctx, &kgo.Record{Topic: "orders", Value: []byte("d")}).FirstErr())

	check(cl.DeleteClusterMirror(ctx, "dr"))
	// Output:
	// orders MIRRORING with end offset 3
	// mirror dr has 1 topic
	// PAUSED
	// MIRRORING
	// mirror is in use: true
	// STOPPED
}

// This example asks the partition actors of a mirror for their state.
func ExampleAdminServer_Query() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	clusters := startClusters(ctx)
	defer clusters.stop()
	clusters.mirrorOrders(ctx)

	admin := client.AdminServer{URL: clusters.adminURL}
	var partitions []struct {
		Topic, State    string
		Partition, Node int
	}
	check(admin.Query(ctx, "partitions", url.Values{"mirror": {"dr"}}, &partitions))
	for _, p := range partitions {
		fmt.Printf("%s-%d is %s on node %d\n", p.Topic, p.Partition, p.State, p.Node)
	}

	var actors []struct{ Kind string }
	check(admin.Query(ctx, "actors", url.Values{"prefix": {"partition/"}}, &actors))
	fmt.Println(len(actors), actors[0].Kind, "actor")

	fmt.Println(admin.Query(ctx, "partitions", url.Values{"mirror": {"typo"}}, &partitions))
	// Output:
	// orders-0 is MIRRORING on node 1
	// 1 partition actor
	// query partitions: 404 Not Found: unknown cluster mirror: typo
}
