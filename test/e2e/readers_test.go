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
	"kagami/test/testkit"
)

// kcatFormat prints a record's partition, offset, timestamp, key, headers and value, with
// lengths.
const kcatFormat = `%p %o %T %K %k %S %h %s\n`

// readWithKcat consumes an entire topic and returns one line per record, sorted.
func (fix *fixture) readWithKcat(bootstrap, topic, isolation string) []string {
	fix.t.Helper()
	res, err := kafka.Kcat(fix.ctx, nil, "-C", "-b", bootstrap, "-t", topic, "-o", "beginning", "-e", "-q",
		"-f", kcatFormat, "-X", "isolation.level="+isolation, "-X", "check.crcs=true")
	require.NoError(fix.t, err)
	lines := res.Lines()
	slices.Sort(lines)
	return lines
}

// readWithConsoleConsumer reads count records of a partition with the Java console consumer.
func (fix *fixture) readWithConsoleConsumer(
	bootstrap, topic string, partition int32, isolation string, count int,
) []string {
	fix.t.Helper()
	if count == 0 {
		return nil
	}
	res, err := JavaTool(fix.ctx, kafka.ConsoleConsumer, "--bootstrap-server", bootstrap,
		"--topic", topic, "--partition", fmt.Sprint(partition), "--offset", "earliest",
		"--max-messages", fmt.Sprint(count), "--timeout-ms", "120000",
		"--isolation-level", isolation,
		"--formatter-property", "print.offset=true", "--formatter-property", "print.timestamp=true",
		"--formatter-property", "print.key=true",
		"--formatter-property", "print.headers=true", "--formatter-property", "print.partition=true")
	require.NoError(fix.t, err)
	require.Len(fix.t, res.Lines(), count, "%s", res.Stderr)
	return res.Lines()
}

// readWithKgo consumes an entire topic with franz-go and returns one line per record, by
// partition.
func (fix *fixture) readWithKgo(bootstrap, topic string, isolation kgo.IsolationLevel) map[int32][]string {
	fix.t.Helper()
	side, err := NewSide("reader", bootstrap)
	require.NoError(fix.t, err)
	defer side.Close()
	ends, err := side.TopicEnds(fix.ctx, topic)
	require.NoError(fix.t, err)
	stable, err := side.Admin.ListCommittedOffsets(fix.ctx, topic)
	require.NoError(fix.t, err)
	cl := testkit.Client(fix.t, bootstrap, kgo.ConsumeTopics(topic),
		kgo.FetchIsolationLevel(isolation), kgo.KeepControlRecords(), kgo.FetchMaxWait(200*time.Millisecond),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	defer cl.Close()
	left := map[int32]int64{} // offset up to which each unfinished partition must be read
	for p, e := range ends {
		until := e.End
		lso, _ := stable.Lookup(topic, p)
		if isolation == kgo.ReadCommitted() {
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
		quiet, cancel := context.WithTimeout(fix.ctx, 20*time.Second)
		fetches := cl.PollFetches(quiet)
		cancel()
		if errors.Is(fetches.Err0(), context.DeadlineExceeded) {
			break
		}
		require.NoError(fix.t, fetches.Err())
		fetches.EachRecord(func(r *kgo.Record) {
			if !r.Attrs.IsControl() {
				out[r.Partition] = append(out[r.Partition], fmt.Sprintf("%d %d %q %d %x %v",
					r.Offset, r.Timestamp.UnixMilli(), r.Key, len(r.Value), r.Value[:min(len(r.Value), 20)], r.Headers))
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
func (fix *fixture) checkConsumersAgree(topic string, java bool, isolations ...string) {
	fix.t.Helper()
	for _, isolation := range isolations {
		level := kgo.ReadUncommitted()
		if isolation == "read_committed" {
			level = kgo.ReadCommitted()
		}
		ga := fix.readWithKgo(fix.source.Bootstrap(), topic, level)
		gb := fix.readWithKgo(fix.node.Bootstrap(), topic, level)
		fix.checkSame("kgo "+isolation, ga, gb)
		ka := fix.readWithKcat(fix.source.Bootstrap(), topic, isolation)
		kb := fix.readWithKcat(fix.node.Bootstrap(), topic, isolation)
		fix.checkSame("kcat "+isolation, ka, kb)
		if total := len(slices.Concat(slices.Collect(maps.Values(ga))...)); total != len(ka) {
			fix.t.Errorf("%s: kgo sees %d records, kcat %d", isolation, total, len(ka))
		}
		if java {
			fix.checkSame("console "+isolation, fix.readWithConsoleConsumer(fix.source.Bootstrap(), topic, 0, isolation,
				len(ga[0])), fix.readWithConsoleConsumer(fix.node.Bootstrap(), topic, 0, isolation, len(ga[0])))
		}
	}
}

// checkSame fails the test with a shortened diff if a and b differ.
func (fix *fixture) checkSame(what string, a, b any) {
	fix.t.Helper()
	if diff := cmp.Diff(a, b); diff != "" {
		fix.t.Errorf("%s reads differently from A (-) and B (+):\n%.3000s", what, diff)
	}
}

// checkOffsetsAgree checks that kafka-get-offsets prints the same offsets for both clusters.
func (fix *fixture) checkOffsetsAgree(topics string) {
	fix.t.Helper()
	for _, at := range []string{"earliest", "latest", "max-timestamp", fmt.Sprint(loadStart.UnixMilli() + 7)} {
		args := []string{"--topic-partitions", topics, "--time", at}
		a, err := JavaTool(fix.ctx, kafka.GetOffsets, append(args, "--bootstrap-server", fix.source.Bootstrap())...)
		require.NoError(fix.t, err)
		b, err := fix.node.JavaTool(fix.ctx, kafka.GetOffsets, args...)
		require.NoError(fix.t, err)
		la := a.Lines()
		lb := b.Lines()
		require.NotEmpty(fix.t, la)
		if at == "max-timestamp" {
			// Skip the topic whose records were all deleted. Kafka's max-timestamp lookup still
			// finds records below the log start offset while their segment exists, but the mirror
			// never received them.
			below := func(line string) bool { return strings.HasPrefix(line, "mx-all-deleted:") }
			la = slices.DeleteFunc(la, below)
			lb = slices.DeleteFunc(lb, below)
		}
		slices.Sort(la)
		slices.Sort(lb)
		fix.checkSame("kafka-get-offsets --time "+at, la, lb)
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
func (fix *fixture) dumpBatches(files []string) []string {
	fix.t.Helper()
	require.NotEmpty(fix.t, files)
	res, err := JavaTool(fix.ctx, kafka.DumpLog, "--deep-iteration", "--files", strings.Join(files, ","))
	require.NoError(fix.t, err)
	var lines []string
	for _, line := range res.Lines() {
		if strings.HasPrefix(line, "baseOffset:") || strings.HasPrefix(line, "| offset:") {
			lines = append(lines, positionField.ReplaceAllString(line, ""))
		}
		if strings.Contains(line, "isvalid: false") {
			fix.t.Errorf("kafka-dump-log: %s", line)
		}
	}
	return lines
}

// checkDumpMatchesSource checks with kafka-dump-log that a partition has valid indexes and the same
// batches as on the source. The node must be stopped.
func (fix *fixture) checkDumpMatchesSource(topic string, partition int32) {
	fix.t.Helper()
	dirName := fmt.Sprintf("%s-%d", topic, partition)
	detail, err := fix.a.Topic(fix.ctx, topic)
	require.NoError(fix.t, err)
	leader := int(detail.Partitions[partition].Leader)
	theirs := fix.dumpBatches(partitionFiles(fix.t, fix.source.LogDir(leader), dirName, ".log"))
	ours := fix.dumpBatches(partitionFiles(fix.t, fix.node.DataDir(), dirName, ".log"))
	// Drop the source's extra leading lines. Its first segment may still contain batches below the
	// log start offset, which were never mirrored.
	if extra := len(theirs) - len(ours); extra > 0 {
		theirs = theirs[extra:]
	}
	fix.checkSame("kafka-dump-log "+dirName, theirs, ours)
	fix.checkIndexesAndSnapshots(dirName)
}

// needsIndex reports whether a segment is large enough to require index entries.
func (fix *fixture) needsIndex(file string) bool {
	fix.t.Helper()
	const sparse = 4096 // the default of index.interval.bytes: log bytes between two index entries
	b, err := os.ReadFile(file)
	require.NoError(fix.t, err)
	batches, err := splitBatches(b)
	require.NoError(fix.t, err)
	return len(batches) > 4 && len(b)-batches[len(batches)-1].Size > 4*sparse
}

// checkIndexesAndSnapshots validates a partition's indexes and producer snapshots with kafka-dump-log.
func (fix *fixture) checkIndexesAndSnapshots(dirName string) {
	fix.t.Helper()
	for _, ext := range []string{".index", ".timeindex"} {
		files := partitionFiles(fix.t, fix.node.DataDir(), dirName, ext)
		for _, log := range partitionFiles(fix.t, fix.node.DataDir(), dirName, ".log") {
			if !slices.Contains(files, strings.TrimSuffix(log, ".log")+ext) && fix.needsIndex(log) {
				fix.t.Errorf("%s has no %s", log, ext)
			}
		}
		if len(files) == 0 {
			continue // Skip the check, because all segments are too small to need index entries.
		}
		list := strings.Join(files, ",")
		res, err := JavaTool(fix.ctx, kafka.DumpLog, "--index-sanity-check", "--files", list)
		require.NoError(fix.t, err)
		require.Equal(fix.t, len(files),
			strings.Count(res.Stdout, "passed sanity check")+strings.Count(res.Stdout, "is empty"), "%s", res.Stdout)
		for _, file := range files {
			if strings.Contains(res.Stdout, file+" is empty") && fix.needsIndex(strings.TrimSuffix(file, ext)+".log") {
				fix.t.Errorf("%s is empty", file)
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
		res, err = JavaTool(fix.ctx, kafka.DumpLog, "--verify-index-only", "--files", strings.Join(files, ","))
		require.NoError(fix.t, err)
		for _, bad := range []string{
			"Mismatches in", "Non-consecutive", "Found timestamp mismatch", "Found out of order",
		} {
			require.NotContains(fix.t, res.Stdout, bad)
		}
	}
	for _, ext := range []string{".txnindex", ".snapshot"} {
		if files := partitionFiles(fix.t, fix.node.DataDir(), dirName, ext); len(files) > 0 {
			_, err := JavaTool(fix.ctx, kafka.DumpLog, "--files", strings.Join(files, ","))
			require.NoError(fix.t, err)
		}
	}
}

type offsetValue struct {
	offset int64
	value  string
}

// readValues consumes an offset range of a partition.
func (fix *fixture) readValues(bootstrap, topic string, partition int32, ends Ends) []offsetValue {
	fix.t.Helper()
	if ends.Start >= ends.End {
		return nil
	}
	cl := testkit.Client(fix.t, bootstrap,
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: {partition: kgo.NewOffset().At(ends.Start)}}))
	defer cl.Close()
	var out []offsetValue
	for len(out) == 0 || out[len(out)-1].offset+1 < ends.End {
		fetches := cl.PollFetches(fix.ctx)
		require.NoError(fix.t, fetches.Err())
		fetches.EachRecord(func(r *kgo.Record) { out = append(out, offsetValue{r.Offset, string(r.Value)}) })
	}
	return out
}
