package client_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/client/failover"
)

// This example moves a topic to the destination without loss, with package failover.
func Example_switchover() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	clusters := startClusters(ctx)
	defer clusters.stop()
	clusters.mirrorOrders(ctx)
	cl, err := client.New(kgo.SeedBrokers(clusters.destination))
	check(err)
	defer cl.Close()

	// This run would wait for an hour without writes, but is cancelled as soon as it waits.
	impatient, giveUp := context.WithCancel(ctx)
	defer giveUp()
	o := failover.SwitchoverOptions{Quiet: time.Hour, Options: failover.Options{
		Mirror: "dr", Topics: []string{"orders"},
		Progress: func(e failover.Event) {
			if e.Kind == failover.Blocked {
				giveUp()
			}
		},
	}}
	_, err = failover.Switchover(impatient, cl, o)
	if e, ok := errors.AsType[*failover.Error](err); ok {
		fmt.Println(e.Kind, len(e.Reasons) > 0, errors.Is(err, context.Canceled))
	}

	// A switchover can be repeated at any point.
	o.Quiet = 0
	o.Progress = nil
	o.Confirm = func(p failover.Plan) error {
		fmt.Println("moving", p.Topics)
		return nil
	}
	report, err := failover.Switchover(ctx, cl, o)
	check(err)
	fmt.Println("missing records:", report.Topics[0].Missing, "source fenced:", report.SourceFenced)
	check(cl.Kgo().ProduceSync(ctx, &kgo.Record{Topic: "orders", Value: []byte("d")}).FirstErr())
	// Output:
	// the source is not drained true true
	// moving [orders]
	// missing records: 0 source fenced: true
}

// This example makes a topic writable without contacting the source, with package failover.
func Example_failover() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	clusters := startClusters(ctx)
	defer clusters.stop()
	clusters.mirrorOrders(ctx)
	cl, err := client.New(kgo.SeedBrokers(clusters.destination))
	check(err)
	defer cl.Close()

	_, err = failover.Failover(ctx, cl, failover.Options{Topics: []string{"typo"}})
	fmt.Println("nothing selected:", errors.Is(err, failover.ErrNoTopics))

	report, err := failover.Failover(ctx, cl, failover.Options{Topics: []string{".*"}})
	check(err)
	fmt.Println(report.Topics[0].Name, "of mirror", report.Mirror, "is writable")
	check(cl.Kgo().ProduceSync(ctx, &kgo.Record{Topic: "orders", Value: []byte("d")}).FirstErr())
	// Output:
	// nothing selected: true
	// orders of mirror dr is writable
}
