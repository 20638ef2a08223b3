//go:build bench

package bench

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/e2e"
	"kagami/test/testkit"
)

// compareFailovers times kagami failover on three nodes, from the moment at which the source is killed. If there is
// a baseline, the two programs take turns.
func (b *targets) compareFailovers(t *testing.T) {
	baseline := os.Getenv("KAGAMI_BENCH_BASELINE")
	for _, n := range envInts(t, "KAGAMI_BENCH_FAILOVER", "1000,10000") {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			source := newFailoverSource(b.ctx, t, n)
			name := fmt.Sprintf("Failover of %d partitions on three nodes", n)
			var seconds, baselineSeconds, cpu, written, retries []float64
			for range e2e.EnvInt(t, "KAGAMI_BENCH_RUNS", 5) {
				run, retried := b.measureFailover(t, source, "")
				seconds = append(seconds, run.Time.Seconds())
				cpu = append(cpu, run.CPU.Seconds())
				written = append(written, float64(run.Written>>20))
				retries = append(retries, float64(retried))
				if baseline != "" {
					run, _ = b.measureFailover(t, source, baseline)
					baselineSeconds = append(baselineSeconds, run.Time.Seconds())
				}
			}
			b.add(name+", s", middle(seconds), noTarget,
				fmt.Sprintf("median of %.1f; %.1f CPU s; %.0f MiB written", seconds, middle(cpu), middle(written)))
			b.add(name+": retried steps", slices.Max(retries), atMost(0), "the most in a run")
			if baseline != "" {
				b.add(name+" relative to the baseline", middle(seconds)/middle(baselineSeconds), noTarget,
					fmt.Sprintf("its runs: %.1f", baselineSeconds))
			}
		})
	}
}

// measureFailover starts three nodes of the program, or of this version if that is empty. It lets them copy the records
// of default producers, and fails over.
func (b *targets) measureFailover(t *testing.T, source *failoverSource, program string) (run Run, retries int) {
	t.Helper()
	current, err := e2e.Program("kagami")
	require.NoError(t, err)
	t.Run("run", func(t *testing.T) {
		nodes := e2e.StartCluster(t, e2e.ClusterOptions{
			Program: program, Properties: clusterProperties(nil), Direct: true, DefaultTimers: true,
		})
		c := startMirroringOn(b.ctx, t, source, nodes)
		source.produceToAll(b.ctx, t)
		c.awaitCaughtUp(b.ctx, t)
		dest := (&system{}).measuring(c.runningNodes())
		began := time.Now()
		stop := profileNodes(t, fmt.Sprint("failover-", source.n), dest.nodes)
		revive := source.disrupt(b.ctx, t, SourceKilled)
		run = dest.measure(t, func() int64 {
			out, err := exec.CommandContext(b.ctx, cmp.Or(program, current), "failover",
				"--yes", "--bootstrap-server", nodes.Bootstrap()).CombinedOutput()
			require.NoError(t, err, "%s", out)
			return 0
		})
		stop()
		if program == "" { // the logs are flushed now, which must not disturb the applications
			require.NoError(t, pause(b.ctx, time.Duration(source.n)*2*time.Millisecond))
		}
		retries = countRetries(t, dest.nodes, began)
		t.Logf("%s: %.1f s, %.1f CPU s, %d MiB written, %d retried steps",
			cmp.Or(program, current), run.Time.Seconds(), run.CPU.Seconds(), run.Written>>20, retries)
		for i, n := range dest.nodes {
			saveLog(t, n, fmt.Sprintf("failover-%d-%d", source.n, i+1))
			require.NoError(t, n.Kill9())
		}
		revive()
	})
	return run, retries
}

var retryMessage = regexp.MustCompile(
	`(?m)^(\S+)\t.*(partition operation failed|request to the mirror coordinator failed|this node stops leading).*`)

// countRetries counts the log messages since the given time that report a retry or its usual cause. It logs the first.
func countRetries(t *testing.T, nodes []*e2e.Node, since time.Time) (count int) {
	t.Helper()
	for _, n := range nodes {
		for _, match := range retryMessage.FindAllStringSubmatch(n.Process().Log(), -1) {
			at, err := time.Parse("2006-01-02T15:04:05.000Z0700", match[1])
			require.NoError(t, err)
			if at.Before(since) {
				continue
			}
			count++
			if count == 1 {
				t.Logf("retried %s after the kill: %s", formatSeconds(at.Sub(since)), match[0])
			}
		}
	}
	return count
}

// produceToAll writes a record to each partition with an idempotent producer.
func (s *failoverSource) produceToAll(ctx context.Context, t *testing.T) {
	t.Helper()
	cl := testkit.Client(t, s.node.Bootstrap(), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	records := make([]*kgo.Record, s.n)
	record := keyedRecords(recordBytes)
	for i := range records {
		records[i] = record(i)
		records[i].Topic, records[i].Partition = s.topics[i/failoverPerTopic], int32(i%failoverPerTopic)
	}
	require.NoError(t, cl.ProduceSync(ctx, records...).FirstErr())
}
