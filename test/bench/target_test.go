//go:build bench

package bench

import (
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/client/failover"
	"kagami/internal/protection"
	"kagami/messages"
	"kagami/test/e2e"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// measureTarget lets three nodes move topics from one Kafka broker to a standing target of three.
func (b *targets) measureTarget(t *testing.T) {
	source := startKafka(t, 1)
	c := kafka.Start(t, kafka.Options{Brokers: 3, ClusterID: kafka.OtherClusterID, Properties: map[string]string{"log.segment.delete.delay.ms": "1000"}})
	standby := connect(t, c.Bootstrap(), 3)
	for _, row := range []struct {
		mib, partitions int
		goal            target
	}{{20, 16, atMost(15)}, {2048, 16, atMost(15)}, {20, 1000, noTarget}} {
		topic := fmt.Sprintf("moved-%d-%d", row.mib, row.partitions)
		t.Run(topic, func(t *testing.T) {
			from := source.createPartitions(b.ctx, t, topic, int32(row.partitions), nil)
			require.NoError(t, ProduceBulk(b.ctx, source.bootstrap, topic, int64(row.mib)<<20))
			var pauses, rates []float64
			for range e2e.EnvInt(t, "KAGAMI_BENCH_RUNS", 5) {
				t.Run("run", func(t *testing.T) {
					copied, paused := b.measureSwitchover(t, source, standby, topic, from)
					pauses, rates = append(pauses, paused.Seconds()), append(rates, float64(row.mib<<20)/1e6/copied.Seconds())
				})
			}
			notes := fmt.Sprintf("median of %.1f; the target was filled at %.0f MB/s", pauses, middle(rates))
			b.add(fmt.Sprintf("Write pause of a switchover of %d MiB in %d partitions to a target, s", row.mib, row.partitions), middle(pauses), row.goal, notes)
		})
	}
}

// measureSwitchover returns how long the target takes to catch up with a complete mirror. It also returns the time from the
// last write on the source to the first on the target, with the default quiet period.
func (b *targets) measureSwitchover(t *testing.T, source, standby *system, topic string, from client.TopicMetadata) (copied, paused time.Duration) {
	t.Helper()
	nodes := startKagami(t, 3, nil)
	nodes.startMirror(b.ctx, t, source.bootstrap, topic, from)
	adm, err := nodes.nodes[0].Admin()
	require.NoError(t, err)
	defer adm.Close()
	all, err := messages.CompilePatterns([]string{".*"})
	require.NoError(t, err)
	awaitProtected := func(withTarget bool) {
		require.NoError(t, testkit.Poll(b.ctx, func() error {
			status, err := adm.Status(b.ctx, "m", all)
			if err == nil && (status[0].Status != protection.Protected || status[0].Target.Fed() != withTarget) {
				err = fmt.Errorf("the mirror is %s: %s", status[0].Status, status[0].Reason)
			}
			return err
		}))
	}
	awaitProtected(false)
	syscall.Sync()
	began := time.Now()
	plan, err := adm.Handback(b.ctx, messages.HandbackRequest{Action: messages.HandbackStart, Mirror: "m", Standing: true, Config: map[string]string{"bootstrap.servers": standby.bootstrap}})
	require.NoError(t, err)
	require.Empty(t, slices.Concat(plan.Refusals, plan.Risks))
	awaitProtected(true)
	copied = time.Since(began)

	require.NoError(t, e2e.Produce(b.ctx, source.bootstrap, topic, e2e.Records{Count: 1}))
	began = time.Now()
	_, err = failover.Switchover(b.ctx, adm, failover.SwitchoverOptions{Options: failover.Options{Topics: []string{".*"}}, Quiet: 5 * time.Second})
	require.NoError(t, err)
	require.NoError(t, e2e.Produce(b.ctx, standby.bootstrap, topic, e2e.Records{Count: 1}))
	paused = time.Since(began)
	_, err = standby.side.Admin.DeleteTopic(b.ctx, topic)
	require.NoError(t, err)
	return copied, paused
}
