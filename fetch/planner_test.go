package fetch

import (
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

// idleSink is a local log that never grows.
type idleSink struct{ Sink }

func (idleSink) State() LocalState { return LocalState{End: 1, HighWatermark: 1} }

// idlePlanner plans the requests of one fetch session for partitions that receive no records.
type idlePlanner struct {
	*planner
	session session
	window  window
	now     time.Time
}

func newIdlePlanner(tb testing.TB, partitions int) *idlePlanner {
	tb.Helper()
	set := newPartitionSet(NewBudget(1), newWakeup())
	for i := range partitions {
		tp := messages.TopicPartition{Topic: fmt.Sprint("topic-", i/100), Partition: int32(i % 100)}
		require.NoError(tb, set.add(newPartition(Assignment{
			TopicPartition: tp, TopicID: messages.TopicID{byte(i / 100), 1}, Sink: idleSink{},
		}, 1<<20)))
	}
	cfg := WorkerConfig{Credit: 2 << 20, PartitionMaxBytes: 1 << 20}
	return &idlePlanner{planner: newPlanner(cfg, set), window: window{scale: 1}, now: time.Unix(1, 0)}
}

func (w *idlePlanner) plan() fetchPlan { return w.planFetch(w.now, &w.session, &w.window) }

// idleFetch builds one request and simulates an empty response to it.
func (w *idlePlanner) idleFetch() *kmsg.FetchRequest {
	req := kmsg.NewPtrFetchRequest()
	r := w.plan()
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
	w := newIdlePlanner(t, partitions)
	require.Equal(t, partitions, named(w.idleFetch()), "a full request")
	for range 3 {
		req := w.idleFetch()
		require.Zero(t, named(req)+forgotten(req))
		require.EqualValues(t, 7, req.SessionID)
	}
	require.Len(t, w.lastPlan.members, partitions)

	tp := messages.TopicPartition{Topic: "topic-1", Partition: 3}
	p := w.partitions.get(tp)
	p.backoff(w.now.Add(time.Hour))
	require.Equal(t, 1, forgotten(w.idleFetch()))
	// Plan a request that includes the partition, but do not send it. The fetch session must be
	// unaffected, so the next request neither adds nor removes a partition.
	p.backoff(time.Time{})
	w.plan()
	p.backoff(w.now.Add(time.Hour))
	require.Zero(t, forgotten(w.idleFetch())+named(w.idleFetch()))
	p.backoff(time.Time{})
	require.Equal(t, 1, named(w.idleFetch()), "the partition returns after its backoff")
	require.Zero(t, named(w.idleFetch()))

	p.mu.Lock()
	p.next = 5
	p.comparisonsDone = p.comparisonsRequested
	p.mu.Unlock()
	req := w.idleFetch()
	require.Equal(t, 1, named(req))
	require.EqualValues(t, 5, req.Topics[0].Partitions[0].FetchOffset)
	require.EqualValues(t, 5, w.lastPlan.members[tp].offset)

	// A partition that is added again starts a new session, even at the same offset.
	again := newPartition(Assignment{TopicPartition: tp, TopicID: p.id, Sink: idleSink{}}, 1<<20)
	again.next = 5
	again.comparisonsDone = again.comparisonsRequested
	require.NoError(t, w.partitions.remove(t.Context(), tp))
	require.NoError(t, w.partitions.add(again))
	require.Equal(t, partitions, named(w.idleFetch()))
	require.Same(t, again, w.lastPlan.members[tp].p)
}

// BenchmarkIdleFetch measures the cost of one request for 10,000 idle partitions.
func BenchmarkIdleFetch(b *testing.B) {
	w := newIdlePlanner(b, 10_000)
	w.idleFetch()
	b.ReportAllocs()
	for b.Loop() {
		w.idleFetch()
	}
}

// An unchanged request must not allocate per partition, and a worker that loses most of its
// partitions must release their memory.
func TestIdleFetchRequestsAllocateLittle(t *testing.T) {
	const partitions = 2000
	w := newIdlePlanner(t, 0)
	for n := range int32(partitions) {
		a := Assignment{
			TopicPartition: messages.TopicPartition{Topic: "t", Partition: n},
			TopicID:        messages.TopicID{1}, Sink: idleSink{},
		}
		w.order = append(w.order, newPartition(a, w.partitionMaxBytes))
	}
	nextRequest := func() *kmsg.FetchRequest {
		r := w.plan()
		req := kmsg.NewPtrFetchRequest()
		require.Len(t, r.entries, len(w.order))
		require.Len(t, r.members, len(w.order))
		w.session.fillRequest(req, r.entries, r.byID, r.serial)
		return req
	}
	require.Len(t, nextRequest().Topics[0].Partitions, partitions)
	w.session.handleResponse(13, 7)
	require.Empty(t, nextRequest().Topics, "nothing has changed")
	const requests, requestBytes = 20, 64 << 10
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range requests {
		nextRequest()
	}
	runtime.ReadMemStats(&after)
	require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(requests*requestBytes))

	w.order = w.order[:10]
	req := nextRequest()
	require.Len(t, req.ForgottenTopics[0].Partitions, partitions-10)
	require.NotNil(t, nextRequest())
	require.LessOrEqual(t, len(w.session.wanted), 10)
}
