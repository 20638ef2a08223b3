//go:build integration

package e2e

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

const (
	slowMirror     = "slow"
	slowTopic      = "slow"
	slowPartitions = 24
	slowStep       = 200 // number of records that each phase of the test appends to every source partition
)

// A node that is first starved of CPU and then suspended does not block mirroring or producing on
// the other nodes.
func TestSlowNodeDoesNotBlockCluster(t *testing.T) {
	t.Parallel()
	w := startSlowNodeMirror(t)
	ctx := w.ctx
	slow := w.nodes.IDs()[len(w.nodes.IDs())-1]
	others := w.nodes.Others(slow)

	stop := w.starveOfCPU(slow)
	w.script.Update(appendSlowStep)
	w.awaitEndOffset(others, 2*slowStep, func(r MirrorRow) bool { return r.Leader != slow })
	stop()

	require.NoError(t, w.nodes.Pause(slow))
	w.script.Update(appendSlowStep)
	w.awaitEndOffset(others, 3*slowStep, func(r MirrorRow) bool { return r.Leader != slow })
	for _, id := range others {
		require.NoError(t, Produce(ctx, w.nodes.Node(id).Bootstrap(), "plain", Records{Count: slowStep},
			kgo.RequiredAcks(kgo.AllISRAcks())))
	}
	require.NoError(t, w.nodes.Continue(slow))
	w.awaitEndOffset(w.nodes.IDs(), 3*slowStep, func(MirrorRow) bool { return true })
	w.awaitReplicas(3, slowTopic, "plain")
}

func startSlowNodeMirror(t *testing.T) *stubFixture {
	t.Helper()
	w := withStubSource(t, StartCluster(t, ClusterOptions{}), "")
	w.createStubTopics(slowStep, map[string]int{slowTopic: slowPartitions})
	w.createStubMirror(slowMirror)
	w.start(slowMirror, slowTopic)
	testkit.CreateTopic(t, w.b.cl, "plain", slowPartitions, 3)
	w.awaitEndOffset(w.nodes.IDs(), slowStep, func(MirrorRow) bool { return true })
	testkit.Await(t, "leaders on all nodes", func() error {
		rows, err := w.nodes.Node(1).MirrorRows(w.ctx, slowMirror)
		led := map[int]int{}
		for _, r := range rows {
			led[r.Leader]++
		}
		if err == nil && len(led) != 3 {
			err = fmt.Errorf("the partitions per leader are %v", led)
		}
		return err
	})
	return w
}

// appendSlowStep appends slowStep records to every source partition.
func appendSlowStep(s *stub.State) {
	for _, p := range s.Topics[slowTopic].Partitions {
		p.Fill(slowStep)
	}
}

// awaitEndOffset waits until each of the given nodes reports endOffset for all partitions that the
// filter selects.
func (s *stubFixture) awaitEndOffset(nodes []int, endOffset int64, filter func(MirrorRow) bool) {
	s.t.Helper()
	defer func(begun time.Time) { s.t.Logf("mirrored up to %d after %v", endOffset, time.Since(begun)) }(time.Now())
	for _, id := range nodes {
		require.NoError(s.t, testkit.Poll(s.ctx, func() error {
			rows, err := s.nodes.Node(id).MirrorRows(s.ctx, slowMirror)
			if err != nil {
				return err
			}
			found := 0
			for _, r := range rows {
				if !filter(r) {
					continue
				}
				found++
				if r.End != endOffset {
					return fmt.Errorf("node %d: partition %d of node %d is %s and ends at %d, not at %d",
						id, r.Partition, r.Leader, r.State, r.End, endOffset)
				}
			}
			if found == 0 {
				return fmt.Errorf("node %d shows no such partition", id)
			}
			return nil
		}))
	}
}

// starveOfCPU lets a node run only a tenth of the time until stop is called. Each pause is too
// short for the other nodes to declare the node dead.
func (s *stubFixture) starveOfCPU(id int) (stop func()) {
	ctx, cancel := context.WithCancel(s.ctx)
	var work sync.WaitGroup
	var failed error
	work.Go(func() {
		for ctx.Err() == nil && failed == nil {
			failed = s.nodes.Pause(id)
			wait(ctx, 900*time.Millisecond)
			err := s.nodes.Continue(id)
			if failed == nil {
				failed = err
			}
			wait(ctx, 100*time.Millisecond)
		}
	})
	return func() {
		cancel()
		work.Wait()
		require.NoError(s.t, failed)
	}
}

func wait(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
