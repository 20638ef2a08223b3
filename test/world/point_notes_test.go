package world

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"

	"kagami/fsm/protection"
	"kagami/test/memnet"
	"kagami/test/sample"
	"kagami/test/testkit"
)

// commitRapidly writes to both topics in a transaction every 100 ms, until stop is called.
func commitRapidly(ctx context.Context, producer *kgo.Client, topics ...string) (stop func()) {
	stopped, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		for tick := time.Tick(100 * time.Millisecond); stopped.Err() == nil &&
			producer.BeginTransaction() == nil; <-tick {
			for _, topic := range topics {
				producer.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte("x")})
			}
			_ = producer.EndTransaction(ctx, kgo.TryCommit) // after an error, the next transaction does not begin
		}
	})
	return func() { cancel(); running.Wait() }
}

func TestRapidVersion1TransactionsAreNamedAsTheCauseOfAMissingPoint(t *testing.T) {
	sample.Skip(t, "TestFailoverNamesWhatAnExactlyOnceApplicationLacks")
	script(t, func(w *world) {
		w.addTeam("red", workload{plain: true, interval: time.Second})
		testkit.CreateTopic(w.t, w.a.cl, "red-left", 1, 1)
		testkit.CreateTopic(w.t, w.a.cl, "red-right", 1, 1)
		w.b.impairLink(untilRepaired, memnet.Link{Delay: 100 * time.Millisecond})
		producer := testkit.Client(w.t, w.a.address, kgo.TransactionalID("app"), kgo.MaxVersions(kversion.V3_6_0()),
			kgo.ProducerLinger(0))
		stop := commitRapidly(w.t.Context(), producer, "red-left", "red-right")
		w.protect()
		w.wait(20 * time.Second)
		for range 20 {
			missing, _ := protection.Find(w.b.status(".*").Findings, protection.KindNoPoint)
			require.Contains(w.t, missing.Text, "transaction version 1", w.b.status(".*").Findings)
			w.wait(700 * time.Millisecond)
		}

		// The advice works, and lasts.
		stop()
		w.wait(3 * time.Second)
		defer commitRapidly(w.t.Context(), producer, "red-left", "red-right")()
		w.wait(20 * time.Second)
		m := w.b.status(".*")
		require.Len(w.t, m.Points, 1, m.Findings)
		require.Less(w.t, m.Points[0].Age, 5*time.Second)
	})
}

func TestNotesStandStillWhileNothingHappens(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", writesTransactions)
		w.protectAndSettle()
		red.stop()
		steadyNote := func() string {
			w.wait(10 * time.Second)
			before, _ := protection.Find(w.b.status(".*").Findings, protection.KindPoint)
			w.wait(time.Minute)
			after, _ := protection.Find(w.b.status(".*").Findings, protection.KindPoint)
			require.Equal(w.t, before.String(), after.String())
			return after.Clause()
		}
		require.Equal(w.t, "a failover rolls back to the consistent point, which undoes no copied record", steadyNote())

		w.a.crashFor(untilRepaired)
		w.wait(3 * time.Second)
		require.Equal(w.t, protection.AtRisk, w.b.status(".*").Status)
		require.True(w.t, strings.HasPrefix(steadyNote(), "a failover rolls back to the consistent point of 20"))
	})
}
