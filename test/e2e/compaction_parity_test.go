//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// Given the same input, Kagami's log cleaner keeps the same records and markers as Kafka's.
// Kafka's tools can read the compacted segments and indexes.
func TestCompactionMatchesKafka(t *testing.T) {
	w := newFixture(t, NodeOptions{Properties: map[string]string{"log.cleaner.backoff.ms": "200"}})
	topic := "lifecycle-" + strconv.Itoa(int(time.Now().UnixNano()%1e9))
	for _, side := range []*Side{w.a, w.b} {
		testkit.CreateTopic(t, side.cl, topic, 1, 1, compactionConfigs...)
	}
	a := newCompactionWriter(t, w.source.Bootstrap(), topic)
	b := newCompactionWriter(t, w.node.Bootstrap(), topic)
	require.NoError(t, a.write(w.ctx, 400))
	require.NoError(t, b.write(w.ctx, 400))
	require.Equal(t, a.want, b.want)
	testkit.Await(t, "the last transaction markers", func() error {
		return errors.Join(w.a.checkNoOpenTransaction(w.ctx, topic), w.b.checkNoOpenTransaction(w.ctx, topic))
	})
	end := w.endOffset(w.a, topic, 0)
	require.Equal(t, end, w.endOffset(w.b, topic, 0))

	var ours []survivor
	ctx, cancel := context.WithTimeout(w.ctx, testkit.Timeout)
	defer cancel()
	require.NoError(t, testkit.Poll(ctx, func() error {
		theirs, err := readSurvivors(ctx, w.source.Bootstrap(), topic, end)
		if err == nil {
			ours, err = readSurvivors(ctx, w.node.Bootstrap(), topic, end)
		}
		switch {
		case err != nil:
			return err
		case len(theirs) > int(end)*3/4 || len(ours) > int(end)*3/4:
			return fmt.Errorf("Kafka kept %d of %d records, Kagami %d", len(theirs), end, len(ours))
		case !slices.Equal(withoutOffsets(theirs), withoutOffsets(ours)):
			return fmt.Errorf("Kafka kept %d of %d records, Kagami %d: %s",
				len(theirs), end, len(ours), firstDifference(withoutOffsets(theirs), withoutOffsets(ours)))
		case countDataRecords(theirs) != countDataRecords(ours) || len(theirs) != len(ours):
			return fmt.Errorf("Kafka kept %d markers, Kagami %d",
				len(theirs)-countDataRecords(theirs), len(ours)-countDataRecords(ours))
		}
		return nil
	}))
	t.Logf("both log cleaners kept %d of %d records", len(ours), end)
	committed, err := readSurvivors(w.ctx, w.node.Bootstrap(), topic, end, kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	require.NoError(t, err)
	require.Equal(t, b.want, lastValues(committed))
	checkDump(t, w.ctx, w.node, topic+"-0", 2)

	out, err := JavaTool(w.ctx, kafka.ConsoleConsumer, "--bootstrap-server", w.node.Bootstrap(), "--topic", topic,
		"--partition", "0", "--offset", "0",
		"--max-messages", strconv.Itoa(countDataRecords(committed)), "--isolation-level", "read_committed",
		"--formatter-property", "print.key=true", "--formatter-property", "print.value=false")
	require.NoError(t, err)
	var keys []string
	for _, s := range committed {
		if !s.control {
			keys = append(keys, s.key)
		}
	}
	require.Equal(t, keys, out.Lines())

	// The compacted log must be unchanged after a crash.
	require.NoError(t, w.node.Kill9())
	require.NoError(t, w.node.Start(w.ctx))
	again, err := readSurvivors(w.ctx, w.node.Bootstrap(), topic, end)
	require.NoError(t, err)
	require.Equal(t, ours, again)
}

// withoutOffsets returns the keys and values of the data records, without offsets or transaction
// markers. Offsets cannot be compared, because Kafka writes markers asynchronously.
func withoutOffsets(all []survivor) []survivor {
	var out []survivor
	for _, s := range all {
		if !s.control {
			out = append(out, survivor{key: s.key, value: s.value})
		}
	}
	return out
}

func countDataRecords(all []survivor) (n int) {
	for _, s := range all {
		if !s.control {
			n++
		}
	}
	return n
}

func firstDifference(a, b []survivor) string {
	for i := range min(len(a), len(b)) {
		if a[i] != b[i] {
			return fmt.Sprintf("at %d %s %.20s, and %s %.20s", i, a[i].key, a[i].value, b[i].key, b[i].value)
		}
	}
	return "the lengths differ"
}

// checkDump validates a partition's segments and indexes with kafka-dump-log. The partition must
// have at least minSegments segments.
func checkDump(t *testing.T, ctx context.Context, node *Node, dirName string, minSegments int) {
	t.Helper()
	files, err := node.segmentFiles(dirName)
	require.NoError(t, err)
	require.GreaterOrEqual(t, len(files), minSegments)
	left, err := filepath.Glob(filepath.Join(node.DataDir(), dirName, "*.cleaned"))
	require.NoError(t, err)
	require.Empty(t, left)
	out, err := JavaTool(ctx, kafka.DumpLog, "--deep-iteration", "--files", strings.Join(files, ","))
	require.NoError(t, err)
	require.Contains(t, out.Stdout, "isvalid: true")
	require.NotContains(t, out.Stdout, "isvalid: false")
	require.NotContains(t, out.Stdout+out.Stderr, "ound invalid")
	indexes, err := filepath.Glob(filepath.Join(node.DataDir(), dirName, "*index"))
	require.NoError(t, err)
	indexes = slices.DeleteFunc(indexes, func(f string) bool {
		// Skip the active segment.
		return !slices.Contains(files[:len(files)-1], strings.TrimSuffix(f, filepath.Ext(f))+".log")
	})
	out, err = JavaTool(ctx, kafka.DumpLog, "--deep-iteration", "--index-sanity-check", "--files",
		strings.Join(indexes, ","))
	require.NoError(t, err)
	require.NotContains(t, strings.ToLower(out.Stdout+out.Stderr), "mismatch", out.Stdout+out.Stderr)
}
