//go:build integration

package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// Applications have processed 100 inputs on Kafka, but only the first 20 results reach Kagami. They stay stopped
// from the failover until after the return, which removes the other results.
func TestReturnLetsStoppedApplicationsRepeatRemovedWork(t *testing.T) {
	t.Parallel()
	const input, purged, output = "input", "purged", "output"
	fix := newFixtureFor(t, kafka.Start(t, kafka.Options{Properties: settings(patientController)}), NodeOptions{})
	write := func(topic string, count int) {
		for range count {
			require.NoError(t, fix.a.cl.ProduceSync(fix.ctx, &kgo.Record{Topic: topic}).FirstErr())
		}
	}
	fix.createTopic(input, 1, 1)
	fix.createTopic(purged, 1, 1)
	fix.createTopic(output, 2, 1)
	write(input, 100)
	write(purged, 100)
	write(output, 20)
	fix.commitOffset(fix.a, "plain", input, 20)
	fix.commitOffset(fix.a, "purging", purged, 20)
	fix.commitOffset(fix.a, "partial", output, 0)
	fix.createMirror("m")
	fix.start("m", input, purged, output)
	testkit.Await(t, "the mirrored offsets", func() error {
		for _, group := range []string{"plain", "purging", "partial"} {
			if offsets, err := fix.b.Admin.FetchOffsets(fix.ctx, group); len(offsets) == 0 {
				return fmt.Errorf("group %s has no offsets: %w", group, err)
			}
		}
		return nil
	})
	fix.failOver("m", input, purged, output)

	write(output, 80)
	fix.commitOffset(fix.a, "plain", input, 100)
	fix.commitOffset(fix.a, "purging", purged, 90)
	fix.deleteRecords(purged, 0, 90)
	fix.commitOffset(fix.a, "newcomer", input, 60)
	require.NoError(t, fix.a.Admin.CommitAllOffsets(fix.ctx, "partial",
		kadm.OffsetsList{{Topic: output, Partition: 1, At: 1, LeaderEpoch: -1}}.Offsets()))

	requireNamed := func(report messages.TargetReport) {
		require.Regexp(t, `(?m)only the target knows.*: newcomer$`, strings.Join(report.Notes, "\n"))
	}
	requireNamed(fix.runJSON(0, "m", "reverse --dry-run"))
	logs := fix.snapshotLogs(fix.b, input, purged, output)
	fix.startReturn("m", acceptAnyRisk)
	requireNamed(fix.finishReturn("m"))
	fix.requireReturned(logs)
	require.Equal(t, []int64{20, 20, 60}, []int64{
		fix.committedOffset(fix.a, "plain", input), fix.committedOffset(fix.a, "purging", purged),
		fix.committedOffset(fix.a, "newcomer", input),
	})
	partial, err := fix.a.Admin.FetchOffsets(fix.ctx, "partial")
	require.NoError(t, err)
	require.Equal(t, []int64{0, messages.NoOffset}, []int64{partial[output][0].At, partial[output][1].At})
}
