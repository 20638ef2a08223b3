//go:build integration

package e2e

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
)

// Records, configs and group offsets are mirrored from older Kafka releases, and failover works.
// None of these releases has share groups. Releases up to 3.0 cannot fetch by topic id, and 2.1 has
// no topic ids at all.
func TestMirrorFromOldKafkaReleases(t *testing.T) {
	t.Parallel()
	rows := []struct {
		version kafka.Version
		ids     bool
	}{{kafka.V39, true}, {kafka.V30, true}, {kafka.V28, true}, {kafka.V21, false}}
	for _, row := range rows {
		t.Run(string(row.version), func(t *testing.T) {
			w := newFixtureFor(t, kafka.Start(t, kafka.Options{Version: row.version}), NodeOptions{})
			w.createTopic("old", 3, 1, "retention.ms=3600000000")
			opts := []kgo.Opt{kgo.ProducerBatchCompression(kgo.Lz4Compression())}
			require.NoError(t, Produce(w.ctx, w.source.Bootstrap(), "old", Records{Count: 200, Headers: 1}, opts...))
			_, err := ProduceTransactions(w.ctx, w.source.Bootstrap(), "old", 3, false)
			require.NoError(t, err)
			w.createMirror("m")
			w.start("m", "old")
			w.produceToSource("old", Records{Count: 100, From: 200})
			require.NoError(t, AwaitEnds(w.ctx, w.a, w.b, "old"))
			require.NoError(t, Compare(w.ctx, w.a, w.b, "old", row.ids))
			var offsets kadm.Offsets
			offsets.AddOffset("old", 0, 5, -1)
			offsets.AddOffset("old", 1, 0, -1)
			require.NoError(t, w.a.Admin.CommitAllOffsets(w.ctx, "old-group", offsets))
			w.awaitGroupSynced("old-group")
			w.awaitOverrides("old", map[string]string{"retention.ms": "3600000000"})
			require.NoError(t, w.node.Restart(w.ctx))
			w.produceToSource("old", Records{Count: 10, From: 300})
			require.NoError(t, AwaitEnds(w.ctx, w.a, w.b, "old"))
			w.stop("m", "old")
			require.NoError(t, Produce(w.ctx, w.node.Bootstrap(), "old", Records{Count: 10}))
		})
	}
}
