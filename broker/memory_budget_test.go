package broker

import (
	"context"
	"fmt"
	"math"
	"net"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/test/testkit"
)

// heapBytes returns the live heap size after a garbage collection.
func heapBytes() int64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// sendWithoutReading sends b on a new connection and never reads from it.
func (fn *fakeNode) sendWithoutReading(b []byte) {
	fn.t.Helper()
	var d net.Dialer
	c, err := d.DialContext(fn.t.Context(), "tcp", fn.addr)
	require.NoError(fn.t, err)
	stop := context.AfterFunc(fn.t.Context(), func() { _ = c.Close() })
	fn.t.Cleanup(func() { stop(); _ = c.Close() })
	go func() { _, _ = c.Write(b) }() // the write may block until the connection closes
}

func TestMemoryBudgetLimitsOnlyLargeBuffers(t *testing.T) {
	b := newBudget("requests", 100<<10, clock.Wall{})
	c := &conn{}
	held, err := b.acquire(t.Context(), c, 60<<10)
	require.NoError(t, err)
	small, err := b.acquire(t.Context(), c, 1000)
	require.NoError(t, err)
	require.Zero(t, small, "small buffers are exempt")
	held, err = b.resize(t.Context(), c, held, 30<<10)
	require.NoError(t, err)
	require.Equal(t, int64(30<<10), held)
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(errOverloaded)
	_, err = b.acquire(ctx, c, 90<<10)
	require.ErrorIs(t, err, errOverloaded)
	held, err = b.resize(t.Context(), c, held, 90<<10)
	require.NoError(t, err, "a growing request does not wait for its own reservation")
	b.release(c, held)
	all, err := b.acquire(ctx, c, 1<<30)
	require.NoError(t, err, "an oversized request reserves the entire budget")
	require.Equal(t, int64(100<<10), all)
	b.release(c, all)
	unbounded := newBudget("requests", -1, clock.Wall{})
	held, err = unbounded.acquire(t.Context(), c, 1<<30)
	require.NoError(t, err)
	require.Zero(t, held)
}

// These requests repeat a name many times or carry a huge regular expression. Without limits,
// each would take minutes or gigabytes and hit the connection's deadline.
func TestRequestAmplificationIsBounded(t *testing.T) {
	w := newFakeNode(t)
	for i := range 200 {
		w.createTopic("t"+strings.Repeat("x", i), 1, nil)
	}
	const many = 200_000
	c := w.dial()
	types := kmsg.NewPtrListConfigResourcesRequest()
	types.Version = 1
	types.ResourceTypes = make([]int8, 4*many)
	for i := range types.ResourceTypes {
		types.ResourceTypes[i] = int8(messages.ResourceTopic)
	}
	require.Len(t, c.call(types).(*kmsg.ListConfigResourcesResponse).ConfigResources, 200)

	configs := kmsg.NewPtrDescribeConfigsRequest()
	configs.Version = 4
	configs.IncludeDocumentation = true
	configs.Resources = make([]kmsg.DescribeConfigsRequestResource, many/10)
	for i := range configs.Resources {
		configs.Resources[i] = kmsg.DescribeConfigsRequestResource{
			ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "t",
		}
	}
	require.Len(t, c.call(configs).(*kmsg.DescribeConfigsResponse).Resources, repeatsMax)

	offsets := kmsg.NewPtrOffsetFetchRequest()
	offsets.Version = 8
	group := kmsg.NewOffsetFetchRequestGroup()
	group.Group = "g"
	group.Topics = []kmsg.OffsetFetchRequestGroupTopic{{Topic: "t", Partitions: make([]int32, many)}}
	offsets.Groups = append(offsets.Groups, group)
	require.Len(t, c.call(offsets).(*kmsg.OffsetFetchResponse).Groups[0].Topics[0].Partitions, repeatsMax)

	list := kmsg.NewPtrListTransactionsRequest()
	list.Version = 2
	list.ProducerIDFilters = make([]int64, many/2)
	list.DurationFilterMillis = -1
	require.Zero(t, c.call(list).(*kmsg.ListTransactionsResponse).ErrorCode)
	for _, pattern := range []string{
		strings.Repeat("a?", 3<<20), strings.Repeat("(a?){500}", 400), strings.Repeat("a{999}", 600),
	} {
		list.ProducerIDFilters = nil
		list.TransactionalIDPattern = &pattern
		resp := c.call(list).(*kmsg.ListTransactionsResponse)
		require.Equal(t, kerr.InvalidRegularExpression.Code, resp.ErrorCode)
	}
}

// longPoll returns a Fetch that lists an empty partition n times and waits for five minutes.
func longPoll(w *fakeNode, n int) *kmsg.FetchRequest {
	req := fetchRequest(12, fetchPart{"t", w.Image().Topic("t").ID, 0, 0})
	req.MaxWaitMillis = 300_000
	req.MinBytes = 1
	req.Topics[0].Partitions = slices.Repeat(req.Topics[0].Partitions, n)
	return req
}

func (b *memoryBudget) held() (total int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, n := range b.holders {
		total += n
	}
	return total
}

func TestLongPollKeepsItsMemoryUntilOthersNeedIt(t *testing.T) {
	t.Parallel()
	const budget = 4 << 20
	w := newFakeNode(t, func(_ *fakeNode, c *Config) {
		c.RequestBytesMax = budget
		c.RequestBytesQueued = budget
	})
	w.createTopic("t", 1, nil)
	poll := w.dial()
	poll.send(longPoll(w, budget/itemCost))
	testkit.Eventually(t, func() bool { return w.srv.shared.requests.held() == budget })
	w.dial().requireMetadataResponse() // a small request needs no budget

	other := longPoll(w, 100)
	other.MaxWaitMillis = 0
	testkit.Eventually(t, func() bool { // the connection is closed if the eviction takes longer than budgetWait
		resp, ok := w.tryRequest(other)
		return ok && resp.(*kmsg.FetchResponse).ErrorCode == 0
	})
	poll.requireClosed()
}

func TestIncrementalFetchIsChargedForItsSession(t *testing.T) {
	const partitions = 80
	w := newFakeNode(t)
	w.createTopic("t", partitions, nil)
	req := longPoll(w, partitions)
	for i := range req.Topics[0].Partitions {
		req.Topics[0].Partitions[i].Partition = int32(i)
	}
	req.MaxWaitMillis = 0
	req.SessionEpoch = sessionEpochInitial
	c := w.dial()
	req.SessionID = c.call(req).(*kmsg.FetchResponse).SessionID
	c.requireMetadataResponse() // the first fetch has now released its memory
	req.Topics = nil
	req.MaxWaitMillis = 300_000
	req.SessionEpoch = 1
	c.send(req)
	testkit.Eventually(t, func() bool { return w.srv.shared.requests.held() >= partitions*itemCost })

	req = longPoll(w, 1)
	req.Topics[0].Topic = strings.Repeat("x", 1000)
	req.SessionEpoch = sessionEpochInitial
	require.Zero(t, w.dial().call(req).(*kmsg.FetchResponse).SessionID, "a session keeps no long names")
}

func TestStopNeedsNoneOfTheSharedBudgets(t *testing.T) {
	w := newFakeNode(t)
	shared := w.srv.shared
	hog := &conn{}
	for _, b := range []*memoryBudget{shared.frames, shared.requests, shared.largeRequests, shared.responses} {
		_, err := b.acquire(t.Context(), hog, math.MaxInt32)
		require.NoError(t, err)
	}
	for _, slots := range shared.responseSlots {
		for range cap(slots) {
			slots <- struct{}{}
		}
	}
	stop := wire.NewPtrStopMirrorTopicsRequest()
	metadata := kmsg.NewPtrMetadataRequest()
	stop.MirrorName = "missing"
	metadata.Version = 9
	for i := range 10_000 {
		name := fmt.Sprint("topic-", i)
		stop.Topics = append(stop.Topics, wire.StopMirrorTopicsRequestTopicData{TopicName: name})
		metadata.Topics = append(metadata.Topics, kmsg.MetadataRequestTopic{Topic: &name})
	}
	c := w.dial()
	require.Zero(t, c.call(wire.NewPtrDescribeClusterMirrorsRequest()).(*wire.DescribeClusterMirrorsResponse).ErrorCode)
	require.Len(t, c.call(metadata).(*kmsg.MetadataResponse).Topics, len(metadata.Topics))
	require.Equal(t, wire.CodeUnknownClusterMirror, c.call(stop).(*wire.StopMirrorTopicsResponse).ErrorCode)

	w.mu.Lock()
	w.deny = func(_ messages.Requester, op Operation, _ Resource) bool { return op == OpAlter }
	w.mu.Unlock()
	require.Same(t, shared, (&conn{s: w.srv}).budgetsFor(messages.Requester{}, wire.KeyStopMirrorTopics),
		"a client that may not stop a mirror")
}

func TestDecompressionIsLimitedPerBatchAndRequest(t *testing.T) {
	rules := produceRules{
		version: 9, maxBytes: 1 << 20, recordBytesMax: math.MaxInt32, logAppendTime: true,
		invalidRecords: new(atomic.Int64),
	}
	plain := oneBatch(string(make([]byte, decompressedBytesSmall)))
	h, err := batch.ParseHeader(plain)
	require.NoError(t, err)
	large, err := recompress(plain, h, compression{codec: batch.CodecZstd, level: 1})
	require.NoError(t, err)
	var total atomic.Int64
	_, err = rules.validateAndRecompress(large, newDecompression(), &total)
	require.NoError(t, err, "a batch above the size for parallel decompression")
	require.Greater(t, total.Load(), int64(decompressedBytesSmall))
	total.Store(decompressedBytesRequest)
	_, err = rules.validateAndRecompress(large, newDecompression(), &total)
	require.Equal(t, kerr.MessageTooLarge.Code, errorCode(err))
}
