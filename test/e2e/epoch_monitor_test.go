//go:build integration

package e2e

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const epochSampleInterval = 100 * time.Millisecond

// epochMonitor continuously checks that the leader epochs on every node never decrease and are
// never below the source's.
type epochMonitor struct {
	stop       func()
	violations func() []string
	samples    func() int
}

func (fix *fixture) watchClusterEpochs(mirror string, topics ...string) *epochMonitor {
	fix.t.Helper()
	return startEpochMonitor(fix.ctx, fix.a, fix.nodes, mirror, topics)
}

func (e *epochMonitor) check(t *testing.T) {
	t.Helper()
	e.stop()
	require.Empty(t, e.violations())
	require.Positive(t, e.samples())
}

// startEpochMonitor starts a monitor. Each sample reads the source first, so an election
// between the two reads cannot cause a false alarm.
func startEpochMonitor(ctx context.Context, a *Side, nodes *Cluster, mirror string, topics []string) *epochMonitor {
	ctx, cancel := context.WithCancel(ctx)
	var mu sync.Mutex
	var violations []string
	samples := 0
	type at struct {
		node      int
		topic     string
		partition int32
	}
	seen := map[at]int32{}
	sample := func(id int, source map[string]map[int32]int32) {
		rows, err := nodes.Node(id).MirrorRows(ctx, mirror)
		if err != nil {
			return // Skip this sample, because the test may have killed or suspended the node.
		}
		mu.Lock()
		defer mu.Unlock()
		for _, row := range rows {
			if row.Epoch < 0 || row.End < 0 || !slices.Contains(topics, row.Topic) {
				continue // The leader did not respond, or the topic is not monitored.
			}
			samples++
			k := at{id, row.Topic, row.Partition}
			if row.Epoch < seen[k] {
				violations = append(violations, fmt.Sprintf("node %d: %s-%d goes from leader epoch %d to %d",
					id, row.Topic, row.Partition, seen[k], row.Epoch))
			}
			seen[k] = row.Epoch
			if sourceEpoch := source[row.Topic][row.Partition]; row.Epoch < max(sourceEpoch, row.SourceEpoch) {
				violations = append(violations,
					fmt.Sprintf("node %d: %s-%d has leader epoch %d, its source had %d, node %d saw %d",
						id, row.Topic, row.Partition, row.Epoch, sourceEpoch, row.Leader, row.SourceEpoch))
			}
		}
	}
	var running sync.WaitGroup
	running.Go(func() {
		tick := time.NewTicker(epochSampleInterval)
		defer tick.Stop()
		for ctx.Err() == nil {
			source := map[string]map[int32]int32{}
			if details, err := a.Admin.ListTopics(ctx, topics...); err == nil {
				for topic, d := range details {
					source[topic] = map[int32]int32{}
					for p, detail := range d.Partitions {
						source[topic][p] = detail.LeaderEpoch
					}
				}
			}
			var requests sync.WaitGroup
			for _, id := range nodes.IDs() {
				requests.Go(func() { sample(id, source) })
			}
			requests.Wait()
			select {
			case <-tick.C:
			case <-ctx.Done():
			}
		}
	})
	var once sync.Once
	return &epochMonitor{
		stop: func() { once.Do(func() { cancel(); running.Wait() }) },
		violations: func() []string {
			mu.Lock()
			defer mu.Unlock()
			return slices.Clone(violations[:min(len(violations), 20)])
		},
		samples: func() int { mu.Lock(); defer mu.Unlock(); return samples },
	}
}
