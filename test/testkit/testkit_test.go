package testkit

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestPollReportsTheLastErrorBeforeTheTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		results := []error{errors.New("first"), errors.New("second")}
		calls := 0
		err := Poll(ctx, func() error {
			if calls++; calls <= len(results) {
				return results[calls-1]
			}
			<-ctx.Done()
			return ctx.Err()
		})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, err, results[1])
	})
}

// fatalRecorder records a failure instead of ending the test.
type fatalRecorder struct {
	testing.TB
	message string
}

func (r *fatalRecorder) Fatalf(format string, args ...any) { r.message = fmt.Sprintf(format, args...) }

func TestWaitsEndAfterTheDefaultTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lagging := func() error { return errors.New("the lag is 3") }
		require.EqualError(t, Poll(t.Context(), lagging), "context deadline exceeded after 2m0s: the lag is 3")
		r := &fatalRecorder{TB: t}
		Await(r, "the mirror", lagging)
		require.Equal(t, "waiting for the mirror: context deadline exceeded after 2m0s: the lag is 3", r.message)
	})
}

func TestAwaitWorksInCleanup(t *testing.T) {
	t.Cleanup(func() {
		calls := 0
		Eventually(t, func() bool { calls++; return calls == 3 })
	})
}

func startFakeCluster(t *testing.T) (*kfake.Cluster, *kgo.Client) {
	t.Helper()
	c, err := kfake.NewCluster(kfake.NumBrokers(3))
	require.NoError(t, err)
	t.Cleanup(c.Close)
	return c, Client(t, strings.Join(c.ListenAddrs(), ","))
}

func TestProducerWaitsForNewTopic(t *testing.T) {
	c, cl := startFakeCluster(t)
	var refreshes atomic.Int32
	c.ControlKey(kmsg.Metadata.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
		refreshes.Add(1)
		return nil, nil, false
	})
	produced := make(chan error, 1)
	cl.Produce(t.Context(), &kgo.Record{Topic: "t"}, func(_ *kgo.Record, err error) { produced <- err })
	Eventually(t, func() bool { return refreshes.Load() > 20 || len(produced) > 0 })
	CreateTopic(t, cl, "t", 1, 1)
	require.NoError(t, <-produced)
}

func TestCreateTopicWaitsForEveryBrokerAndLeader(t *testing.T) {
	c, cl := startFakeCluster(t)
	const delay = 5 // requests
	var unknown, notLeader atomic.Int32
	c.ControlKey(kmsg.Metadata.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
		c.KeepControl()
		req := r.(*kmsg.MetadataRequest)
		if c.CurrentNode() != 2 || len(req.Topics) == 0 || unknown.Add(1) > delay {
			return nil, nil, false
		}
		resp := req.ResponseKind().(*kmsg.MetadataResponse)
		resp.Topics = []kmsg.MetadataResponseTopic{{
			Topic: req.Topics[0].Topic, ErrorCode: kerr.UnknownTopicOrPartition.Code,
		}}
		return resp, nil, true
	})
	c.ControlKey(kmsg.ListOffsets.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
		c.KeepControl()
		if unknown.Load() <= delay || notLeader.Add(1) > delay {
			return nil, nil, false
		}
		resp := r.ResponseKind().(*kmsg.ListOffsetsResponse)
		resp.Topics = []kmsg.ListOffsetsResponseTopic{{
			Topic:      "t",
			Partitions: []kmsg.ListOffsetsResponseTopicPartition{{ErrorCode: kerr.NotLeaderForPartition.Code}},
		}}
		return resp, nil, true
	})
	CreateTopic(t, cl, "t", 1, 1, "cleanup.policy=compact")
	require.Greater(t, unknown.Load(), int32(delay))
	require.Greater(t, notLeader.Load(), int32(delay))
}
