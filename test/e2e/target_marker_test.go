//go:build integration

package e2e

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/messages/batch"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// Kafka knows neither the type of MIRROR_PID_RESET nor the version of its key.
func TestKafkaCleansAndRecoversLogsWithTheMarker(t *testing.T) {
	for _, version := range []kafka.Version{kafka.V39, kafka.V44} {
		t.Run(string(version), func(t *testing.T) {
			const copied = 20
			prefix := "marked-" + string(version[0]) // the tests share the source
			jumped, compacted := prefix+"-jump", prefix+"-compact"
			fix := newFixture(t, NodeOptions{})
			fix.createTopic(jumped, 1, 1)
			fix.createTopic(compacted, 1, 1, "cleanup.policy=compact")
			fix.produceToSource(jumped, Records{Count: copied})
			source := fix.dial(fix.source.Bootstrap())
			for range copied {
				require.NoError(t, source.ProduceSync(fix.ctx, &kgo.Record{Topic: compacted, Key: []byte("k"),
					Value: []byte("old")}).FirstErr())
			}
			fix.createMirror("m")
			c := kafka.Start(t, kafka.Options{
				Version: version, ClusterID: kafka.OtherClusterID,
				Properties: settings("log.cleaner.enable=true", "log.cleaner.backoff.ms=200"),
			})
			w := fix.addTarget(c, prefix, acceptAnyRisk)
			w.kagami(0, "failover", "--yes")
			for _, topic := range []string{jumped, compacted} {
				log, err := readLog(filepath.Join(c.LogDir(1), topic+"-0"))
				require.NoError(t, err)
				batches := rawBatches(log, Ends{0, 1 << 62})
				marker, err := batch.ParseControl(batches[len(batches)-1])
				require.NoError(t, err)
				require.Equal(t, batch.ControlMirrorPIDReset, marker.Type)
			}

			// The broker recovers the segments with the markers, because it has not flushed them.
			require.NoError(t, c.Kill(1))
			require.NoError(t, c.Restart(fix.ctx, 1))
			_, err := w.write(jumped)
			require.NoError(t, err)
			onC := &fixture{t: t, ctx: fix.ctx, b: w.onTarget.a}
			require.Len(t, onC.readAll(jumped, kgo.ReadCommitted()), copied+1)

			w.alterTopic(w.onTarget.a, compacted, map[string]*string{
				"segment.ms": new("100"), "min.cleanable.dirty.ratio": new("0.01"),
			})
			testkit.Await(t, "the compaction of the segment with the marker", func() error {
				_, err := w.write(compacted)
				fix.runFor(200 * time.Millisecond)
				if slices.Contains(valuesOf(onC.readAll(compacted, kgo.ReadCommitted())), "old") {
					return fmt.Errorf("the old records remain, and the last write returned %w", err)
				}
				return err
			})

			complaint := regexp.MustCompile(`(?i).*(control record|InvalidRecord|CorruptRecord|uncleanable).*`)
			require.Empty(t, complaint.FindAllString(c.Process(1).Log(), 10))
		})
	}
}
