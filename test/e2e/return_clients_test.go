//go:build integration

package e2e

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// jobPause keeps an application busy for longer than a test can take.
const (
	jobPause = 20 * time.Millisecond
	jobCount = 30_000
)

func resultOf(job *kgo.Record, topic string) *kgo.Record {
	return &kgo.Record{Topic: topic, Key: strconv.AppendInt(nil, job.Offset, 10)}
}

// runJobs calls work repeatedly until the returned function is called.
func (fix *fixture) runJobs(work func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(fix.ctx)
	var running sync.WaitGroup
	running.Go(func() {
		pace := time.NewTicker(jobPause)
		defer pace.Stop()
		for ; ctx.Err() == nil; <-pace.C {
			work(ctx)
		}
	})
	stop = func() {
		cancel()
		running.Wait()
	}
	fix.t.Cleanup(stop)
	return stop
}

// startHastyApplication commits each job without waiting for its result, which lingers. It ignores all errors.
func (fix *fixture) startHastyApplication(name string) (stop func()) {
	cl := testkit.Client(fix.t, fix.bootstrap(), kgo.ConsumerGroup(name), kgo.ConsumeTopics("jobs"),
		kgo.DisableAutoCommit(), kgo.ProducerLinger(5*jobPause))
	return fix.runJobs(func(ctx context.Context) {
		for _, job := range cl.PollRecords(ctx, 1).Records() {
			cl.Produce(ctx, resultOf(job, name), nil)
			_ = cl.CommitRecords(ctx, job)
		}
	})
}

// startExactApplication has a transaction for each job, and ends at its first error.
func (fix *fixture) startExactApplication(name string) (stop func()) {
	session, err := kgo.NewGroupTransactSession(testkit.Options(fix.bootstrap(), kgo.ConsumerGroup(name),
		kgo.ConsumeTopics("jobs"), kgo.TransactionalID(name))...)
	require.NoError(fix.t, err)
	fix.t.Cleanup(session.Close)
	return fix.runJobs(func(ctx context.Context) {
		if err != nil {
			return
		}
		for _, job := range session.PollRecords(ctx, 1).Records() {
			if err = session.Begin(); err == nil {
				err = session.ProduceSync(ctx, resultOf(job, name)).FirstErr()
			}
			if err == nil {
				_, err = session.End(ctx, kgo.TryCommit)
			}
		}
	})
}

func TestReturnSkipsNoJobOfARunningApplication(t *testing.T) {
	t.Parallel()
	const hasty, exact = "hasty", "exact"
	a := kafka.Start(t, kafka.Options{Properties: settings(patientController)})
	w := newClusterFixtureFor(t, a, StartCluster(t, ClusterOptions{Direct: true})).forTarget("m", a)
	topics := []string{"jobs", hasty, exact}
	for _, topic := range topics {
		w.createTopic(topic, 1, 1)
	}
	w.produceToSource("jobs", Records{Count: jobCount})
	w.createMirror("m")
	w.start("m", topics...)
	w.failOver("m", topics...)
	stopHasty := w.startHastyApplication(hasty)
	stopExact := w.startExactApplication(exact)
	w.startReturn("m", acceptAnyRisk)
	testkit.Eventually(t, func() bool {
		return w.endOffset(w.b, hasty, 0) > 10 && w.endOffset(w.b, exact, 0) > 10
	}, "both applications have results")

	for code, mode := range []string{"--dry-run", "--yes"} {
		out := w.kagami(code, "switchover", mode, "--timeout=20s", "--quiet-period=2s")
		require.Contains(t, out, "group hasty has members on Kagami")
		require.Contains(t, out, "a producer is writing to topic hasty")
	}
	require.Equal(t, messages.ReturnCopying, w.returnStatus("m").Step())

	w.switchOverAtOnce("m")
	stopHasty()
	stopExact()
	resultsOnA := func(topic string) int64 {
		return int64(len(w.snapshotLogs(w.a, topic)[messages.TopicPartition{Topic: topic}].records[1]))
	}
	next := w.committedOffset(w.a, hasty, "jobs")
	require.Positive(t, next)
	require.Less(t, next, int64(jobCount), "the application has run through the switchover")
	require.GreaterOrEqual(t, resultsOnA(hasty), next, "each job that is committed on Kafka has its result there")
	require.Equal(t, resultsOnA(exact), w.committedOffset(w.a, exact, "jobs"), "transactions count exactly once")
}
