package fetch_test

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fetch"
	"kagami/test/kafka/stub"
	"kagami/test/memnet"
	"kagami/test/virtual"
)

func TestSlowResponseHoldsNoBudgetAndFailsOnlyOnceItStops(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) {
			topic.Partitions[0].Put(stub.Build(stub.Spec{Records: recordOfSize(1 << 20)}))
		})
		virtual.Network().SetLink(virtual.TestHost, virtual.TestHost, memnet.Link{BytesPerSecond: 4 << 10})
		budget := fetch.NewBudget(1)
		a := assignment(newMemSink(), 0)
		w := newWorker(t, c.Address(), func(cfg *fetch.WorkerConfig) { cfg.Budget = budget })
		require.NoError(t, w.Add(t.Context(), a))
		time.Sleep(3 * requestTimeout)
		require.Nil(t, a.Lag.Snapshot().LastError)
		require.Zero(t, budget.Used())

		virtual.Network().SetLink(virtual.TestHost, virtual.TestHost, memnet.Link{Cut: true})
		time.Sleep(requestTimeout)
		require.NotNil(t, a.Lag.Snapshot().LastError)
		require.ErrorIs(t, a.Lag.Snapshot().LastError.Err, os.ErrDeadlineExceeded)
	})
}
