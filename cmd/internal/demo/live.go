package demo

import (
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

// liveGroup is the consumer group that reads the source, so that there are group offsets to mirror.
const liveGroup = "billing"

// topicConfigs bounds the disk use of a demo that keeps running.
func (d *demo) topicConfigs() map[string]*string {
	if !d.Live {
		return nil
	}
	return map[string]*string{"retention.bytes": new("67108864"), "segment.bytes": new("16777216")}
}

// mirrorUntilInterrupted produces to source A and consumes from it while destination B mirrors it.
// It returns nil when ctx ends.
func (d *demo) mirrorUntilInterrupted(ctx context.Context) error {
	if err := createAndStartMirror(ctx, d.clientB, d.clientA, d.sourceAddr(), d.topics); err != nil {
		return err
	}
	consumer, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(d.sourceAddr(), ",")...), kgo.ConsumerGroup(liveGroup),
		kgo.ConsumeTopics(d.topics...), kgo.WithContext(ctx))
	if err != nil {
		return fmt.Errorf("connect a consumer to A: %w", err)
	}
	defer consumer.Close()
	load, err := startLoad(ctx, d.sourceAddr(), d.topics, d.Rate)
	if err != nil {
		return err
	}
	d.logf("2. Producing %d records/s to A, where group %s consumes them. B mirrors %s.",
		d.Rate, liveGroup, strings.Join(d.topics, ", "))
	d.logf("\n   Console: http://%s/\n", d.b[0].admin)
	if d.a != nil {
		d.logf("   To lose the source: kill -9 %d", d.a.cmd.Process.Pid)
	}
	d.logf("   To fail over:       %s failover --bootstrap-server %s --mirror %s",
		os.Args[0], d.destinationAddrs(), mirrorName)
	d.logf("   Press Ctrl-C to stop the demo.")
	for ctx.Err() == nil {
		consumer.PollFetches(ctx) // errors are expected once the user kills the source
	}
	return load.finish(ctx, false)
}
