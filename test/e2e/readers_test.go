//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
)

// kcatFormat prints a record's partition, offset, timestamp, key, headers and value, with
// lengths.
const kcatFormat = `%p %o %T %K %k %S %h %s\n`

// readWithKcat consumes an entire topic and returns one line per record, sorted.
func (w *fixture) readWithKcat(bootstrap, topic, isolation string) []string {
	w.t.Helper()
	res, err := kafka.Kcat(w.ctx, nil, "-C", "-b", bootstrap, "-t", topic, "-o", "beginning", "-e", "-q",
		"-f", kcatFormat, "-X", "isolation.level="+isolation, "-X", "check.crcs=true")
	require.NoError(w.t, err)
	lines := res.Lines()
	slices.Sort(lines)
	return lines
}

// readWithConsoleConsumer reads count records of a partition with the Java console consumer.
func (w *fixture) readWithConsoleConsumer(bootstrap, topic string, partition int32, isolation string, count int) []string {
	w.t.Helper()
	if count == 0 {
		return nil
	}
	res, err := JavaTool(w.ctx, kafka.ConsoleConsumer, "--bootstrap-server", bootstrap,
		"--topic", topic, "--partition", fmt.Sprint(partition), "--offset", "earliest", "--max-messages", fmt.Sprint(count), "--timeout-ms", "20000",
		"--isolation-level", isolation,
		"--formatter-property", "print.offset=true", "--formatter-property", "print.timestamp=true", "--formatter-property", "print.key=true",
		"--formatter-property", "print.headers=true", "--formatter-property", "print.partition=true")
	require.NoError(w.t, err)
	require.Len(w.t, res.Lines(), count, "%s", res.Stderr)
	return res.Lines()
}

// readWithKgo consumes an entire topic with franz-go and returns one line per record, by
// partition.
func (w *fixture) readWithKgo(bootstrap, topic string, isolation kgo.IsolationLevel) map[int32][]string {
	w.t.Helper()
	side, err := NewSide("reader", bootstrap)
	require.NoError(w.t, err)
	defer side.Close()
	ends, err := side.TopicEnds(w.ctx, topic)
	require.NoError(w.t, err)
	stable, err := side.Admin.ListCommittedOffsets(w.ctx, topic)
	require.NoError(w.t, err)
	cl, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(bootstrap, ",")...), kgo.ConsumeTopics(topic),
		kgo.FetchIsolationLevel(isolation), kgo.KeepControlRecords(), kgo.FetchMaxWait(200*time.Millisecond),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	require.NoError(w.t, err)
	defer cl.Close()
	left := map[int32]int64{} // target offset of each unfinished partition
	for p, e := range ends {
		until := e.End
		if lso, _ := stable.Lookup(topic, p); isolation == kgo.ReadCommitted() {
			until = lso.Offset
		}
		if until > e.Start {
			left[p] = until
		}
	}
	out := map[int32][]string{}
	// A read_committed consumer receives nothing for aborted records at the end of a log, so a
	// long poll without records also ends the loop.
	for len(left) > 0 {
		quiet, cancel := context.WithTimeout(w.ctx, 20*time.Second)
		fetches := cl.PollFetches(quiet)
		cancel()
		if errors.Is(fetches.Err0(), context.DeadlineExceeded) {
			break
		}
		require.NoError(w.t, fetches.Err())
		fetches.EachRecord(func(r *kgo.Record) {
			if !r.Attrs.IsControl() {
				out[r.Partition] = append(out[r.Partition], fmt.Sprintf("%d %d %q %d %x %v", r.Offset, r.Timestamp.UnixMilli(), r.Key, len(r.Value), r.Value[:min(len(r.Value), 20)], r.Headers))
			}
			if r.Offset+1 >= left[r.Partition] {
				delete(left, r.Partition)
			}
		})
	}
	return out
}

// checkConsumersAgree checks that franz-go, kcat and optionally the Java console consumer read the
// same records from both clusters.
func (w *fixture) checkConsumersAgree(topic string, java bool, isolations ...string) {
	w.t.Helper()
	for _, isolation := range isolations {
		level := kgo.ReadUncommitted()
		if isolation == "read_committed" {
			level = kgo.ReadCommitted()
		}
		ga, gb := w.readWithKgo(w.source.Bootstrap(), topic, level), w.readWithKgo(w.node.Bootstrap(), topic, level)
		w.checkSame("kgo "+isolation, ga, gb)
		ka, kb := w.readWithKcat(w.source.Bootstrap(), topic, isolation), w.readWithKcat(w.node.Bootstrap(), topic, isolation)
		w.checkSame("kcat "+isolation, ka, kb)
		if total := len(slices.Concat(slices.Collect(maps.Values(ga))...)); total != len(ka) {
			w.t.Errorf("%s: kgo sees %d records, kcat %d", isolation, total, len(ka))
		}
		if java {
			w.checkSame("console "+isolation, w.readWithConsoleConsumer(w.source.Bootstrap(), topic, 0, isolation, len(ga[0])), w.readWithConsoleConsumer(w.node.Bootstrap(), topic, 0, isolation, len(ga[0])))
		}
	}
}

// checkSame fails the test with a shortened diff if a and b differ.
func (w *fixture) checkSame(what string, a, b any) {
	w.t.Helper()
	if diff := cmp.Diff(a, b); diff != "" {
		w.t.Errorf("%s reads differently from A (-) and B (+):\n%.3000s", what, diff)
	}
}

// checkOffsetsAgree checks that kafka-get-offsets prints the same for both clusters.
func (w *fixture) checkOffsetsAgree(topics string) {
	w.t.Helper()
	for _, at := range []string{"earliest", "latest", "max-timestamp", fmt.Sprint(loadStart.UnixMilli() + 7)} {
		args := []string{"--topic-partitions", topics, "--time", at}
		a, err := JavaTool(w.ctx, kafka.GetOffsets, append(args, "--bootstrap-server", w.source.Bootstrap())...)
		require.NoError(w.t, err)
		b, err := w.node.JavaTool(w.ctx, kafka.GetOffsets, args...)
		require.NoError(w.t, err)
		la, lb := a.Lines(), b.Lines()
		require.NotEmpty(w.t, la)
		if at == "max-timestamp" {
			// Kafka also considers records below the log start offset in undeleted segments. The
			// mirror never received those.
			below := func(line string) bool { return strings.HasPrefix(line, "mx-all-deleted:") }
			la, lb = slices.DeleteFunc(la, below), slices.DeleteFunc(lb, below)
		}
		slices.Sort(la)
		slices.Sort(lb)
		w.checkSame("kafka-get-offsets --time "+at, la, lb)
	}
}

// partitionFiles returns the sorted files of a partition directory that have the given
// extension.
func partitionFiles(t require.TestingT, dataDir, dirName, ext string) []string {
	var files []string
	err := filepath.WalkDir(dataDir, func(path string, d os.DirEntry, err error) error {
		if err == nil && !d.IsDir() && filepath.Base(filepath.Dir(path)) == dirName && filepath.Ext(path) == ext {
			files = append(files, path)
		}
		return err
	})
	require.NoError(t, err)
	slices.Sort(files)
	return files
}

// positionField matches the only field in a batch dump that depends on segment boundaries.
var positionField = regexp.MustCompile(` position: \d+`)

// dumpBatches returns the batch and record lines that kafka-dump-log prints for the files.
func (w *fixture) dumpBatches(files []string) []string {
	w.t.Helper()
	require.NotEmpty(w.t, files)
	res, err := JavaTool(w.ctx, kafka.DumpLog, "--deep-iteration", "--files", strings.Join(files, ","))
	require.NoError(w.t, err)
	var lines []string
	for _, line := range res.Lines() {
		if strings.HasPrefix(line, "baseOffset:") || strings.HasPrefix(line, "| offset:") {
			lines = append(lines, positionField.ReplaceAllString(line, ""))
		}
		if strings.Contains(line, "isvalid: false") {
			w.t.Errorf("kafka-dump-log: %s", line)
		}
	}
	return lines
}

// checkDumpMatchesSource checks with kafka-dump-log that a partition has valid indexes and the same
// batches as on the source. The node must be stopped.
func (w *fixture) checkDumpMatchesSource(topic string, partition int32) {
	w.t.Helper()
	dirName := fmt.Sprintf("%s-%d", topic, partition)
	detail, err := w.a.Topic(w.ctx, topic)
	require.NoError(w.t, err)
	leader := int(detail.Partitions[partition].Leader)
	theirs := w.dumpBatches(partitionFiles(w.t, w.source.LogDir(leader), dirName, ".log"))
	ours := w.dumpBatches(partitionFiles(w.t, w.node.DataDir(), dirName, ".log"))
	// The source's first segment may still contain batches below the log start offset.
	if extra := len(theirs) - len(ours); extra > 0 {
		theirs = theirs[extra:]
	}
	w.checkSame("kafka-dump-log "+dirName, theirs, ours)
	w.checkIndexesAndSnapshots(dirName)
}

// needsIndex reports whether a segment is large enough to require index entries.
func (w *fixture) needsIndex(file string) bool {
	w.t.Helper()
	const sparse = 4096 // index.interval.bytes
	b, err := os.ReadFile(file)
	require.NoError(w.t, err)
	batches, err := splitBatches(b)
	require.NoError(w.t, err)
	return len(batches) > 4 && len(b)-batches[len(batches)-1].Size > 4*sparse
}

// checkIndexesAndSnapshots validates a partition's indexes and producer snapshots with kafka-dump-log.
func (w *fixture) checkIndexesAndSnapshots(dirName string) {
	w.t.Helper()
	for _, ext := range []string{".index", ".timeindex"} {
		files := partitionFiles(w.t, w.node.DataDir(), dirName, ext)
		for _, log := range partitionFiles(w.t, w.node.DataDir(), dirName, ".log") {
			if !slices.Contains(files, strings.TrimSuffix(log, ".log")+ext) && w.needsIndex(log) {
				w.t.Errorf("%s has no %s", log, ext)
			}
		}
		if len(files) == 0 {
			continue // Small segments need no index.
		}
		list := strings.Join(files, ",")
		res, err := JavaTool(w.ctx, kafka.DumpLog, "--index-sanity-check", "--files", list)
		require.NoError(w.t, err)
		require.Equal(w.t, len(files), strings.Count(res.Stdout, "passed sanity check")+strings.Count(res.Stdout, "is empty"), "%s", res.Stdout)
		for _, file := range files {
			if strings.Contains(res.Stdout, file+" is empty") && w.needsIndex(strings.TrimSuffix(file, ext)+".log") {
				w.t.Errorf("%s is empty", file)
			}
		}
		// Skip large segments, because the tool rereads the log for every time index entry.
		files = slices.DeleteFunc(files, func(file string) bool {
			st, err := os.Stat(strings.TrimSuffix(file, ext) + ".log")
			return ext == ".timeindex" && err == nil && st.Size() > 4<<20
		})
		if len(files) == 0 {
			continue
		}
		res, err = JavaTool(w.ctx, kafka.DumpLog, "--verify-index-only", "--files", strings.Join(files, ","))
		require.NoError(w.t, err)
		for _, bad := range []string{"Mismatches in", "Non-consecutive", "Found timestamp mismatch", "Found out of order"} {
			require.NotContains(w.t, res.Stdout, bad)
		}
	}
	for _, ext := range []string{".txnindex", ".snapshot"} {
		if files := partitionFiles(w.t, w.node.DataDir(), dirName, ext); len(files) > 0 {
			_, err := JavaTool(w.ctx, kafka.DumpLog, "--files", strings.Join(files, ","))
			require.NoError(w.t, err)
		}
	}
}

type offsetValue struct {
	offset int64
	value  string
}

// readValues consumes an offset range of a partition.
func (w *fixture) readValues(bootstrap, topic string, partition int32, ends Ends) []offsetValue {
	w.t.Helper()
	if ends.Start >= ends.End {
		return nil
	}
	cl, err := kgo.NewClient(kgo.SeedBrokers(bootstrap), kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: {partition: kgo.NewOffset().At(ends.Start)}}))
	require.NoError(w.t, err)
	defer cl.Close()
	var out []offsetValue
	for len(out) == 0 || out[len(out)-1].offset+1 < ends.End {
		fetches := cl.PollFetches(w.ctx)
		require.NoError(w.t, fetches.Err())
		fetches.EachRecord(func(r *kgo.Record) { out = append(out, offsetValue{r.Offset, string(r.Value)}) })
	}
	return out
}
