package world

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/testkit"
)

func TestRecordsThatARollbackAppendsAgainDoNotPreventAnUndo(t *testing.T) {
	script(t, func(w *world) {
		red := w.addIdleTeamWithPausedAudit()
		write := func(producer *kgo.Client, topic, value string) {
			require.NoError(w.t,
				producer.ProduceSync(w.t.Context(), &kgo.Record{Topic: topic, Value: []byte(value)}).FirstErr())
		}
		manual := kgo.RecordPartitioner(kgo.ManualPartitioner())
		producer := testkit.Client(w.t, w.a.address, kgo.TransactionalID("undone"), manual)
		require.NoError(w.t, producer.BeginTransaction())
		write(producer, red.input(), "undone")
		write(producer, red.audit(), "undone")
		require.NoError(w.t, producer.EndTransaction(w.t.Context(), kgo.TryCommit))
		w.wait(2 * time.Second)
		write(testkit.Client(w.t, w.a.address, manual), red.input(), "plain")
		w.wait(2 * time.Second)

		w.b.mustRun("failover --yes")
		require.NotContains(w.t, w.b.read(red.input()).readable, "undone")
		require.Contains(w.t, w.b.read(red.input()).readable, "plain")
		w.b.mustRun("failover --undo --yes")
		w.b.mustRun("status --wait 1m")
		w.b.mustRun("verify --mirror m --deep")
	})
}
