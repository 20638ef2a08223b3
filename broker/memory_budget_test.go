package broker

import (
	"context"
	"net"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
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
	b := newBudget("requests", 100<<10)
	held, err := b.acquire(t.Context(), 60<<10)
	require.NoError(t, err)
	small, err := b.acquire(t.Context(), 1000)
	require.NoError(t, err)
	require.Zero(t, small, "small buffers are exempt")
	held, err = b.resize(t.Context(), held, 30<<10)
	require.NoError(t, err)
	require.Equal(t, int64(30<<10), held)
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(errOverloaded)
	_, err = b.acquire(ctx, 90<<10)
	require.ErrorIs(t, err, errOverloaded)
	held, err = b.resize(t.Context(), held, 90<<10)
	require.NoError(t, err, "a growing request does not wait for its own reservation")
	b.release(held)
	all, err := b.acquire(ctx, 1<<30)
	require.NoError(t, err, "an oversized request reserves the entire budget")
	require.Equal(t, int64(100<<10), all)
	b.release(all)
	unbounded := newBudget("requests", -1)
	held, err = unbounded.acquire(t.Context(), 1<<30)
	require.NoError(t, err)
	require.Zero(t, held)
}

// These requests repeat a name a million times or carry a huge regular expression. Without limits,
// each would take minutes or gigabytes and hit the connection's deadline.
func TestRequestAmplificationIsBounded(t *testing.T) {
	w := newFakeNode(t)
	for i := range 200 {
		w.createTopic("t"+strings.Repeat("x", i), 1, nil)
	}
	const many = 1 << 20
	c := w.dial()
	types := kmsg.NewPtrListConfigResourcesRequest()
	types.Version, types.ResourceTypes = 1, make([]int8, 4*many)
	for i := range types.ResourceTypes {
		types.ResourceTypes[i] = int8(messages.ResourceTopic)
	}
	require.Len(t, c.call(types).(*kmsg.ListConfigResourcesResponse).ConfigResources, 200)

	configs := kmsg.NewPtrDescribeConfigsRequest()
	configs.Version, configs.IncludeDocumentation = 4, true
	configs.Resources = make([]kmsg.DescribeConfigsRequestResource, many)
	for i := range configs.Resources {
		configs.Resources[i] = kmsg.DescribeConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "t"}
	}
	require.Len(t, c.call(configs).(*kmsg.DescribeConfigsResponse).Resources, repeatsMax)

	offsets := kmsg.NewPtrOffsetFetchRequest()
	offsets.Version = 8
	group := kmsg.NewOffsetFetchRequestGroup()
	group.Group, group.Topics = "g", []kmsg.OffsetFetchRequestGroupTopic{{Topic: "t", Partitions: make([]int32, many)}}
	offsets.Groups = append(offsets.Groups, group)
	require.Len(t, c.call(offsets).(*kmsg.OffsetFetchResponse).Groups[0].Topics[0].Partitions, repeatsMax)

	list := kmsg.NewPtrListTransactionsRequest()
	list.Version, list.ProducerIDFilters, list.DurationFilterMillis = 2, make([]int64, many/2), -1
	require.Zero(t, c.call(list).(*kmsg.ListTransactionsResponse).ErrorCode)
	for _, pattern := range []string{strings.Repeat("a?", 3<<20), strings.Repeat("(a?){500}", 400), strings.Repeat("a{999}", 600)} {
		list.ProducerIDFilters, list.TransactionalIDPattern = nil, &pattern
		resp := c.call(list).(*kmsg.ListTransactionsResponse)
		require.Equal(t, kerr.InvalidRegularExpression.Code, resp.ErrorCode)
	}
}

// A large request must count against the limit on decoded request bytes until its handler returns.
func TestLargeRequestHoldsDecodeSemaphore(t *testing.T) {
	w := newFakeNode(t)
	w.createTopic("t", 1, nil)
	requested, resume := make(chan struct{}), make(chan struct{})
	var later atomic.Bool
	w.deny = func(messages.Requester, Operation, Resource) bool {
		if later.CompareAndSwap(false, true) {
			w.mu.Unlock()
			close(requested)
			<-resume
			w.mu.Lock()
		}
		return false
	}
	big := kmsg.NewPtrMetadataRequest()
	big.Version, big.Topics = 9, make([]kmsg.MetadataRequestTopic, 3<<20)
	for i := range big.Topics {
		big.Topics[i].Topic = new("")
	}
	c := w.dial()
	correlation := c.send(big)
	<-requested
	require.False(t, w.srv.decoding.TryAcquire(decodeBytesMax/2), "the blocked request holds most of the semaphore")
	w.dial().requireMetadataResponse() // a small request is still served, because it does not need the semaphore
	close(resume)
	c.receive(big, correlation)
	testkit.Eventually(t, func() bool {
		if !w.srv.decoding.TryAcquire(decodeBytesMax) {
			return false
		}
		w.srv.decoding.Release(decodeBytesMax)
		return true
	})
}
