package fetch

import (
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/clock"
	"kagami/messages"
)

// idleSink is a local log that never grows.
type idleSink struct{ Sink }

func (idleSink) State() LocalState { return LocalState{End: 1, HighWatermark: 1} }

func idleWorker(partitions int) *Worker {
	w := &Worker{partitions: map[messages.TopicPartition]*partition{}, window: window{scale: 1}, clock: clock.Wall{}}
	w.cfg.Credit, w.cfg.PartitionMaxBytes = 2<<20, 1<<20
	for i := range partitions {
		tp := messages.TopicPartition{Topic: fmt.Sprint("topic-", i/100), Partition: int32(i % 100)}
		w.partitions[tp] = newPartition(Assignment{TopicPartition: tp, TopicID: messages.TopicID{byte(i / 100), 1}, Sink: idleSink{}}, 1<<20)
	}
	w.changed = true
	return w
}

// idleRound builds one request and simulates an empty response to it.
func (w *Worker) idleRound() *kmsg.FetchRequest {
	req := kmsg.NewPtrFetchRequest()
	r := w.planFetch(w.clock.Now())
	w.session.fillRequest(req, r.entries, r.byID, r.serial)
	w.session.handleResponse(req.GetVersion()+17, 7)
	return req
}

func TestReusedFetchPlanDoesNotHidePartitionChanges(t *testing.T) {
	named := func(req *kmsg.FetchRequest) (n int) {
		for _, topic := range req.Topics {
			n += len(topic.Partitions)
		}
		return n
	}
	forgotten := func(req *kmsg.FetchRequest) (n int) {
		for _, topic := range req.ForgottenTopics {
			n += len(topic.Partitions)
		}
		return n
	}
	const partitions = 250
	w := idleWorker(partitions)
	require.Equal(t, partitions, named(w.idleRound()), "a full request")
	for range 3 {
		req := w.idleRound()
		require.Zero(t, named(req)+forgotten(req))
		require.EqualValues(t, 7, req.SessionID)
	}
	require.Len(t, w.lastPlan.members, partitions)

	tp := messages.TopicPartition{Topic: "topic-1", Partition: 3}
	p := w.partitions[tp]
	p.backoff(w.clock.Now().Add(time.Hour))
	require.Equal(t, 1, forgotten(w.idleRound()))
	// Plan a request that includes the partition, but do not send it. The fetch session must be
	// unaffected, so the next request neither adds nor removes a partition.
	p.backoff(time.Time{})
	w.planFetch(w.clock.Now())
	p.backoff(w.clock.Now().Add(time.Hour))
	require.Zero(t, forgotten(w.idleRound())+named(w.idleRound()))
	p.backoff(time.Time{})
	require.Equal(t, 1, named(w.idleRound()), "the partition returns after its backoff")
	require.Zero(t, named(w.idleRound()))

	p.mu.Lock()
	p.next, p.comparisonsDone = 5, p.comparisonsRequested
	p.mu.Unlock()
	req := w.idleRound()
	require.Equal(t, 1, named(req))
	require.EqualValues(t, 5, req.Topics[0].Partitions[0].FetchOffset)
	require.EqualValues(t, 5, w.lastPlan.members[tp].offset)

	// A partition that is added again starts a new session, even at the same offset.
	w.mu.Lock()
	again := newPartition(Assignment{TopicPartition: tp, TopicID: p.id, Sink: idleSink{}}, 1<<20)
	again.next, again.comparisonsDone = 5, again.comparisonsRequested
	w.partitions[tp], w.changed, w.removedPartitions = again, true, []messages.TopicPartition{tp}
	w.mu.Unlock()
	require.Equal(t, partitions, named(w.idleRound()))
	require.Same(t, again, w.lastPlan.members[tp].p)
}

// BenchmarkIdleRound measures the cost of one request for 10,000 idle partitions.
func BenchmarkIdleRound(b *testing.B) {
	w := idleWorker(10_000)
	w.idleRound()
	b.ReportAllocs()
	for b.Loop() {
		w.idleRound()
	}
}

// An unchanged request must not allocate per partition, and a worker that loses most of its
// partitions must release their memory.
func TestIdleFetchRequestsAllocateLittle(t *testing.T) {
	const partitions = 2000
	w := &Worker{cfg: WorkerConfig{Credit: 1 << 20, PartitionMaxBytes: 1 << 20}}
	for n := range int32(partitions) {
		a := Assignment{TopicPartition: messages.TopicPartition{Topic: "t", Partition: n}, TopicID: messages.TopicID{1}, Sink: idleSink{}}
		w.order = append(w.order, newPartition(a, w.cfg.PartitionMaxBytes))
	}
	now := time.Unix(1, 0)
	nextRequest := func() *kmsg.FetchRequest {
		r, req := w.planFetch(now), kmsg.NewPtrFetchRequest()
		require.Len(t, r.entries, len(w.order))
		require.Len(t, r.members, len(w.order))
		w.session.fillRequest(req, r.entries, r.byID, r.serial)
		return req
	}
	require.Len(t, nextRequest().Topics[0].Partitions, partitions)
	w.session.handleResponse(13, 7)
	require.Empty(t, nextRequest().Topics, "nothing has changed")
	const rounds, roundBytes = 20, 64 << 10
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range rounds {
		nextRequest()
	}
	runtime.ReadMemStats(&after)
	require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(rounds*roundBytes))

	w.order = w.order[:10]
	req := nextRequest()
	require.Len(t, req.ForgottenTopics[0].Partitions, partitions-10)
	require.NotNil(t, nextRequest())
	require.LessOrEqual(t, len(w.session.wanted), 10)
}
