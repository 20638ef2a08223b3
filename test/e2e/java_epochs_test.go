//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// epochWatch continuously compares a partition's leader epochs on the source and the
// destination.
type epochWatch struct {
	samples                atomic.Int64
	sourceEpoch, destEpoch atomic.Int32
	// Receives a message when the destination's epoch first decreases or falls below the source's.
	violation chan string
	done      chan struct{}
}

// watchEpochs checks for the rest of the test that the leader epoch of partition 0 is never lower
// on the destination than on the source. Each sample reads the source first, so an election
// between the two reads cannot cause a false alarm.
func (fix *fixture) watchEpochs(topic string) *epochWatch {
	fix.t.Helper()
	e := &epochWatch{violation: make(chan string, 1), done: make(chan struct{})}
	ctx, cancel := context.WithCancel(fix.ctx)
	fix.t.Cleanup(func() {
		cancel()
		<-e.done
	})
	go func() {
		defer close(e.done)
		var last int32
		for ; ctx.Err() == nil; wait(ctx, 2*time.Millisecond) {
			sourceEpoch, err := fix.a.leaderEpoch(ctx, topic)
			if err != nil {
				continue
			}
			destEpoch, err := fix.b.leaderEpoch(ctx, topic)
			if err != nil {
				continue // Skip this sample, because the test may have killed the node.
			}
			if destEpoch < sourceEpoch || destEpoch < last {
				select {
				case e.violation <- fmt.Sprintf("A showed epoch %d, then B %d, and %d before",
					sourceEpoch, destEpoch, last):
				default:
				}
			}
			last = max(last, destEpoch)
			e.sourceEpoch.Store(sourceEpoch)
			e.destEpoch.Store(destEpoch)
			e.samples.Add(1)
		}
	}()
	return e
}

// leaderEpoch returns the leader epoch of partition 0, bypassing kadm's metadata cache.
func (s *Side) leaderEpoch(ctx context.Context, topic string) (int32, error) {
	req := kmsg.NewPtrMetadataRequest()
	rt := kmsg.NewMetadataRequestTopic()
	rt.Topic = &topic
	req.Topics = append(req.Topics, rt)
	resp, err := req.RequestWith(ctx, s.cl)
	if err != nil {
		return -1, err
	}
	if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) == 0 || resp.Topics[0].Partitions[0].LeaderEpoch < 0 {
		return -1, fmt.Errorf("%s: no epoch of %s", s.Name, topic)
	}
	return resp.Topics[0].Partitions[0].LeaderEpoch, nil
}

func (e *epochWatch) check(t *testing.T) {
	t.Helper()
	select {
	case fault := <-e.violation:
		t.Errorf("the destination's leader epoch fell behind after %d samples: %s", e.samples.Load(), fault)
	default:
	}
}

// electUntil moves the source leader of partition 0 back and forth until its leader epoch reaches
// minEpoch. It calls afterElection after every move.
func (fix *fixture) electUntil(topic string, minEpoch int32, afterElection func()) {
	fix.t.Helper()
	for {
		id, epoch, err := fix.source.Leader(fix.ctx, topic, 0)
		require.NoError(fix.t, err)
		if epoch >= minEpoch {
			return
		}
		require.NoError(fix.t, fix.source.ElectLeader(fix.ctx, topic, 0, 3-id))
		afterElection()
	}
}

// awaitEpochAhead waits until one more election cannot take the source's leader epoch beyond the
// destination's. Otherwise a few quick elections would overtake a node that stalls. The limit is
// below the test's metadata refresh interval.
func (fix *fixture) awaitEpochAhead(topic string) {
	fix.t.Helper()
	_, sourceEpoch, err := fix.source.Leader(fix.ctx, topic, 0)
	require.NoError(fix.t, err)
	testkit.AwaitWithin(fix.t, 15*time.Second, "the destination's leader epoch to be ahead", func() error {
		epoch, err := fix.b.leaderEpoch(fix.ctx, topic)
		if err == nil && epoch <= sourceEpoch {
			err = fmt.Errorf("it is %d, and the source's is %d", epoch, sourceEpoch)
		}
		return err
	})
}

// epochEnd sends OffsetForLeaderEpoch for partition 0 to the destination, and returns the epoch and
// end offset from the response.
func (fix *fixture) epochEnd(topic string, epoch int32) (int32, int64) {
	fix.t.Helper()
	cl := testkit.Client(fix.t, fix.node.Bootstrap())
	defer cl.Close()
	req := kmsg.NewPtrOffsetForLeaderEpochRequest()
	req.ReplicaID = -1
	rt := kmsg.NewOffsetForLeaderEpochRequestTopic()
	rt.Topic = topic
	rp := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
	rp.LeaderEpoch = epoch
	rt.Partitions = append(rt.Partitions, rp)
	req.Topics = append(req.Topics, rt)
	resp, err := req.RequestWith(fix.ctx, cl)
	require.NoError(fix.t, err)
	p := resp.Topics[0].Partitions[0]
	require.NoError(fix.t, kerr.ErrorForCode(p.ErrorCode))
	return p.LeaderEpoch, p.EndOffset
}

// noResetConfigs returns consumer configs that turn an offset reset into an error.
func noResetConfigs(protocol string) map[string]string {
	return settings("auto.offset.reset=none", "group.protocol="+protocol)
}

// Java consumers of both group protocols start from an offset with a leader epoch of the source.
// They must keep consuming through source elections, a failover and crashes, without offset resets
// or metadata refresh loops. For comparison, the consumer "control" starts with an impossibly high
// epoch and shows what a failure looks like: it rejects all metadata as stale.
func TestJavaConsumersAcceptLeaderEpochs(t *testing.T) {
	kafka.RequireJava(t)
	// With such a long metadata refresh interval, the fetcher alone must keep the destination's
	// leader epoch ahead of the source's.
	w := newFixture(t, NodeOptions{Properties: settings("mirror.metadata.refresh.interval.ms=30000")})
	const topic, old, killed, young = "epochs", 12, 19, 25
	w.createTopic(topic, 1, 2)
	w.electUntil(topic, old, func() {})
	_, epoch, err := w.source.Leader(w.ctx, topic, 0)
	require.NoError(t, err)
	w.produceToSource(topic, Records{Count: 50})
	w.createMirror("m")
	w.start("m", topic)
	w.awaitEqual(topic)
	watch := w.watchEpochs(topic)

	job := func(name, protocol, assign string, more ...string) kafka.JavaJob {
		return kafka.JavaJob{
			Kind: kafka.JavaConsume, Name: name, Bootstrap: w.node.Bootstrap(), Topic: topic,
			Settings: settings(append(more, "assign="+assign)...), Client: noResetConfigs(protocol),
		}
	}
	committed := fmt.Sprintf("0:40:%d", epoch)
	j := w.startJavaJobs(job("classic", "classic", committed), job("async", "consumer", committed),
		job("control", "consumer", "0:40:1000", "millis=15000"))
	readers := []string{"classic", "async"}
	next := int64(50) // log end offset
	all := func() {
		t.Helper()
		for _, reader := range readers {
			w.awaitConsumed(j, reader, next-1)
		}
	}
	all()
	end, endOffset := w.epochEnd(topic, epoch)
	require.Equal(t, []int64{int64(epoch), 50}, []int64{int64(end), endOffset})

	writer, err := newProducer(w.source.Bootstrap(), kgo.RetryBackoffFn(func(int) time.Duration {
		return 20 * time.Millisecond
	}))
	require.NoError(t, err)
	defer writer.Close()
	record := func() {
		require.NoError(t, produce(w.ctx, writer, topic, Records{Count: 1, From: int(next)}))
		next++
	}
	w.electUntil(topic, killed, func() { record(); w.awaitEpochAhead(topic) })
	require.NoError(t, testkit.Poll(w.ctx, func() error {
		if len(j.ClientLog("control", staleEpochLog)) == 0 {
			return errors.New("the control consumer has not rejected any metadata")
		}
		return nil
	}))
	// The "control" consumer started with leader epoch 1000, so it must reject the node's metadata
	// as stale and read nothing. Check that before killing the node, because the consumer forgets
	// that epoch when it reconnects through its bootstrap servers.
	require.Empty(t, j.Events("control", "record"))
	// Kill the node, and raise the source's leader epoch while the node is down.
	require.NoError(t, w.node.Kill9())
	w.electUntil(topic, killed+1, record)
	require.NoError(t, w.node.Start(w.ctx))
	w.awaitEpochAhead(topic)
	w.electUntil(topic, young, func() { record(); w.awaitEpochAhead(topic) })
	all()
	require.NoError(t, testkit.Poll(w.ctx, func() error {
		if watch.sourceEpoch.Load() < young {
			return fmt.Errorf("A shows epoch %d", watch.sourceEpoch.Load())
		}
		return nil
	}))
	require.GreaterOrEqual(t, watch.destEpoch.Load(), int32(young))
	end, endOffset = w.epochEnd(topic, epoch)
	require.Equal(t, []int64{int64(epoch), 50}, []int64{int64(end), endOffset}, "as before")
	w.awaitEqual(topic)
	// Run enough source elections that the destination must bump its leader epoch again to stay
	// ahead. No records are produced, so the destination cannot learn the new epochs from batches.
	w.electUntil(topic, young+13, func() { w.runFor(200 * time.Millisecond); w.awaitEpochAhead(topic) })
	_, sourceEpoch, err := w.source.Leader(w.ctx, topic, 0)
	require.NoError(t, err)
	watch.check(t)

	own := func() {
		t.Helper()
		require.NoError(t, Produce(w.ctx, w.node.Bootstrap(), topic, Records{Count: 3, From: int(next)}))
		next = w.endOffset(w.b, topic, 0)
		all()
	}
	mirrored := next
	w.stop("m", topic)
	own()
	require.Equal(t, mirrored+4, next, "the reset and three records")

	// These consumers start after the failover, each with a different leader epoch: the epoch of
	// the last mirrored record, an old epoch, and the source's newest epoch, which no record has.
	late := w.startJavaJobs(job("late-last", "classic", fmt.Sprintf("0:%d:%d", mirrored, young)),
		job("late-old", "consumer", committed),
		job("late-newest", "classic", fmt.Sprintf("0:%d:%d", mirrored, sourceEpoch)))
	for _, reader := range []string{"late-last", "late-old", "late-newest"} {
		w.awaitConsumed(late, reader, next-1)
	}
	require.NoError(t, w.node.Kill9())
	require.NoError(t, w.node.Start(w.ctx))
	own()
	own()
	want := w.readValues(w.node.Bootstrap(), topic, 0, Ends{Start: 40, End: next})
	samples := watch.samples.Load()
	require.Positive(t, samples)
	watch.check(t)
	t.Logf("%d epoch samples; final epochs: source %d, destination %d",
		samples, watch.sourceEpoch.Load(), watch.destEpoch.Load())
	for _, reader := range readers {
		w.requireConsumedOffsets(j, reader, want)
		w.checkConsumerStable(j, reader, 1, 0)
	}
	for _, reader := range []string{"late-last", "late-old", "late-newest"} {
		w.awaitConsumed(late, reader, next-1)
		w.checkConsumerStable(late, reader, 1, 0)
	}
}

// requireConsumedOffsets requires that a job has consumed exactly the offsets in want.
func (fix *fixture) requireConsumedOffsets(j *kafka.Java, job string, want []offsetValue) {
	fix.t.Helper()
	got := fix.awaitConsumed(j, job, want[len(want)-1].offset)
	require.Len(fix.t, got, len(want))
	for i := range want {
		require.Equal(fix.t, want[i].offset, got[i].offset)
	}
}
