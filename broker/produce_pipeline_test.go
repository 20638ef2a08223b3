package broker

import (
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
)

// sendBehindAppend sends reqs to a node of a cluster while an earlier append of the connection waits, and
// lets that append finish once the node has read two of them.
func sendBehindAppend(t *testing.T, w *fakeNode, reqs ...kmsg.Request) (*rawConn, *fakePartition, []int32) {
	t.Helper()
	w.apply(metadata.NodeRecord(messages.Node{ID: 2}))
	w.createTopic("t", 1, nil)
	p := w.partition("t", 0)
	started := make(chan struct{})
	resume := make(chan struct{})
	p.onAppend = sync.OnceFunc(func() { close(started); <-resume })
	c := w.dial()
	first := pipelinedProduce(0)
	id := c.send(first)
	<-started
	var ids []int32
	for _, req := range reqs {
		ids = append(ids, c.send(req))
	}
	testkit.Eventually(t, func() bool {
		w.srv.mu.Lock()
		defer w.srv.mu.Unlock()
		for c := range w.srv.conns {
			return c.pending.Load() == 3
		}
		return false
	})
	close(resume)
	require.Zero(t, resultOf(c.receive(first, id)).ErrorCode)
	return c, p, ids
}

func pipelinedProduce(sequence int32) *kmsg.ProduceRequest {
	return produceRequest(9, acksAll, "t", messages.TopicID{}, 0, idempotentBatch(7, 0, sequence, 0, "v"))
}

func resultOf(resp kmsg.Response) kmsg.ProduceResponseTopicPartition {
	return resp.(*kmsg.ProduceResponse).Topics[0].Partitions[0]
}

func (p *fakePartition) groupSizes() []int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.groups)
}

func TestPipelinedProduceRequestsShareAnAppend(t *testing.T) {
	corrupt := pipelinedProduce(3)
	corrupt.Topics[0].Partitions[0].Records[62]++
	reqs := []kmsg.Request{
		pipelinedProduce(1), pipelinedProduce(2), corrupt, pipelinedProduce(4), pipelinedProduce(2),
		pipelinedProduce(3),
	}
	c, p, ids := sendBehindAppend(t, newFakeNode(t), reqs...)
	for i, want := range []struct {
		code   int16
		offset int64
	}{{0, 1}, {0, 2}, {kerr.CorruptMessage.Code, -1}, {kerr.OutOfOrderSequenceNumber.Code, -1}, {0, 2}, {0, 3}} {
		got := resultOf(c.receive(reqs[i], ids[i]))
		require.Equal(t, want.code, got.ErrorCode, "request %d", i)
		require.Equal(t, want.offset, got.BaseOffset, "request %d", i)
	}
	require.GreaterOrEqual(t, p.groupSizes()[1], 2)
}

func TestOtherRequestEndsAProduceGroup(t *testing.T) {
	otherAcks := pipelinedProduce(2)
	otherVersion := pipelinedProduce(2)
	otherAcks.Acks = acksLeader
	otherVersion.Version = 8
	for _, other := range []kmsg.Request{kmsg.NewPtrMetadataRequest(), otherAcks, otherVersion} {
		reqs := []kmsg.Request{pipelinedProduce(1), other, pipelinedProduce(2)}
		c, p, ids := sendBehindAppend(t, newFakeNode(t), reqs...)
		for i, req := range reqs {
			c.receive(req, ids[i])
		}
		require.Equal(t, 1, slices.Max(p.groupSizes()))
		require.EqualValues(t, 3, p.State().End)
	}
}

func TestProduceRequestsAreNotGroupedWithoutMemory(t *testing.T) {
	w := newFakeNode(t)
	budget := w.srv.shared.requests
	require.True(t, budget.sem.TryAcquire(budget.limit))
	reqs := []kmsg.Request{pipelinedProduce(1), pipelinedProduce(2), pipelinedProduce(3)}
	c, p, ids := sendBehindAppend(t, w, reqs...)
	for i, req := range reqs {
		require.EqualValues(t, i+1, resultOf(c.receive(req, ids[i])).BaseOffset)
	}
	require.Equal(t, 1, slices.Max(p.groupSizes()))
}

// truncatedProduce is a Produce request whose body ends early.
type truncatedProduce struct{ *kmsg.ProduceRequest }

func (p truncatedProduce) AppendTo(b []byte) []byte { return append(b, 0) }

func TestRequestsBeforeAMalformedOneAreAnswered(t *testing.T) {
	good := pipelinedProduce(1)
	c, _, ids := sendBehindAppend(t, newFakeNode(t), good, truncatedProduce{pipelinedProduce(2)})
	require.EqualValues(t, 1, resultOf(c.receive(good, ids[0])).BaseOffset)
	c.requireClosed()
}
