//go:build integration

package cli

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/nodetest"
	"kagami/test/testkit"
)

// nodeKillCount returns how many times TestTxnExactlyOnceUnderKill kills the node.
func nodeKillCount() int {
	if n, err := strconv.Atoi(os.Getenv("KAGAMI_TXN_KILLS")); err == nil {
		return n
	}
	return 3
}

// runTransformLoop copies topic "in" to "out" in transactions until ctx is canceled. After an error it
// starts a new session, as an application would.
func runTransformLoop(ctx context.Context, addr, id string, errs *atomic.Int64, log kgo.Opt) {
	for ctx.Err() == nil {
		s, err := kgo.NewGroupTransactSession(testkit.Options(addr, log, kgo.TransactionalID(id),
			kgo.ConsumerGroup("g"), kgo.ConsumeTopics("in"),
			kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
			kgo.SessionTimeout(6*time.Second),
			kgo.HeartbeatInterval(500*time.Millisecond), kgo.TransactionTimeout(20*time.Second),
			kgo.FetchMaxWait(200*time.Millisecond))...)
		if err != nil {
			return
		}
		for n := 0; ctx.Err() == nil; n++ {
			fetches := s.PollRecords(ctx, 20)
			if fetches.NumRecords() == 0 {
				continue
			}
			if err := s.Begin(); err != nil {
				break
			}
			written := kgo.AbortingFirstErrPromise(s.Client())
			fetches.EachRecord(func(r *kgo.Record) {
				s.Produce(ctx, &kgo.Record{
					Topic: "out", Key: r.Value, Value: fmt.Appendf(nil, "%d/%d", r.Partition, r.Offset),
				}, written.Promise())
			})
			commit := written.Err() == nil && n%5 != 4
			if _, err := s.End(ctx, kgo.TransactionEndTry(commit)); err != nil {
				errs.Add(1)
				break
			}
		}
		s.Close()
	}
}

// Two transactional consume-transform-produce loops run while the node is repeatedly killed. A
// read_committed consumer sees each input exactly once.
//
// One run had no output before the first kill. The cause is unknown, and about 1,450 repetitions of that phase passed.
// An open transaction or a dead member alone cannot explain it, because both time out long before the wait does. If it
// recurs, the logs that a failure prints show whether the group, the transactions or the reader stood still.
func TestTxnExactlyOnceUnderKill(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	dir := filepath.Join(t.TempDir(), "data")
	addr := nodetest.FreeAddr(t)
	start := func() *child {
		return startChild(t, dir, nodetest.NoRebalanceDelay, "transaction.state.log.num.partitions=3",
			"listeners=PLAINTEXT://"+addr)
	}
	var node *child
	var clients testkit.Output
	t.Cleanup(func() { // after the node has ended
		if t.Failed() && node != nil {
			t.Logf("the clients' log:\n%s\nthe node's log:\n%s", &clients, node.errs)
		}
	})
	logAs := func(name string) kgo.Opt {
		return kgo.WithLogger(kgo.BasicLogger(&clients, kgo.LogLevelInfo, func() string { return name + " " }))
	}
	node = start()
	cl := testkit.Client(t, addr, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	testkit.CreateTopic(t, cl, "in", 4, 1)
	testkit.CreateTopic(t, cl, "out", 4, 1)
	working, stop := context.WithCancel(ctx)
	var running sync.WaitGroup
	var errs atomic.Int64
	for i := range 2 {
		id := fmt.Sprint("t", i)
		running.Go(func() { runTransformLoop(working, addr, id, &errs, logAs(id)) })
	}
	defer running.Wait()
	defer stop()
	count := 0
	feed := func(records int) {
		t.Helper()
		for range records {
			r := &kgo.Record{Topic: "in", Partition: int32(count % 4), Value: fmt.Appendf(nil, "%d", count)}
			require.NoError(t, cl.ProduceSync(ctx, r).FirstErr())
			count++
		}
	}
	seen := map[string]int{}
	reader := testkit.Client(t, addr, logAs("reader"), kgo.ConsumeTopics("out"),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	read := func() {
		polling, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		reader.PollFetches(polling).EachRecord(func(r *kgo.Record) { seen[string(r.Value)]++ })
	}
	for range nodeKillCount() {
		feed(60)
		at := len(seen)
		testkit.Await(t, "work", func() error {
			read()
			if len(seen) == at {
				return fmt.Errorf("still %d output records", at)
			}
			return nil
		})
		require.NoError(t, node.cmd.Process.Kill())
		node.exited <- <-node.exited
		node = start()
	}
	feed(20)
	testkit.Await(t, "all output records", func() error {
		read()
		if len(seen) < count {
			return fmt.Errorf("%d of %d records; %d transactions failed", len(seen), count, errs.Load())
		}
		return nil
	})
	read()
	for value, times := range seen {
		require.Equal(t, 1, times, value)
	}
	require.Len(t, seen, count)
}
