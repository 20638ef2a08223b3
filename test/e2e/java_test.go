//go:build integration

package e2e

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// settings converts key=value pairs to a map.
func settings(pairs ...string) map[string]string {
	m := map[string]string{}
	for _, pair := range pairs {
		k, v, _ := strings.Cut(pair, "=")
		m[k] = v
	}
	return m
}

// startJavaJobs runs Java client jobs for the duration of the test.
func (fix *fixture) startJavaJobs(jobs ...kafka.JavaJob) *kafka.Java {
	fix.t.Helper()
	kafka.RequireJava(fix.t)
	j, err := kafka.StartJava(fix.ctx, fix.t.TempDir(), jobs...)
	require.NoError(fix.t, err)
	fix.t.Cleanup(func() {
		if fix.t.Failed() {
			fix.t.Logf("--- java clients:\n%s", j.Tail(15))
		}
		require.NoError(fix.t, j.Kill())
	})
	return j
}

// awaitEvents waits until a job has reported count events of a kind, and returns all such
// events.
func (fix *fixture) awaitEvents(j *kafka.Java, job, kind string, count int) []kafka.JavaEvent {
	fix.t.Helper()
	ctx, cancel := context.WithTimeout(fix.ctx, testkit.Timeout)
	defer cancel()
	events, err := j.Await(ctx, job, kind, count)
	require.NoError(fix.t, err)
	return events
}

// awaitProducer waits until a producer job completes without errors and returns its
// acknowledgements.
func (fix *fixture) awaitProducer(j *kafka.Java, job string) []kafka.JavaEvent {
	fix.t.Helper()
	done := fix.awaitEvents(j, job, "done", 1)
	require.Zero(fix.t, done[0].Int(1), "job %s: failed writes: %v", job, j.Events(job, "failed"))
	return j.Events(job, "acked")
}

// awaitConsumed waits until a single-partition consumer job reaches offset and returns the
// records it consumed.
func (fix *fixture) awaitConsumed(j *kafka.Java, job string, offset int64) []offsetValue {
	fix.t.Helper()
	var got []offsetValue
	testkit.Await(fix.t, "the consumed records", func() error {
		if broken := j.Events(job, "error"); len(broken) > 0 {
			return errors.New(strings.Join(broken[0].Fields, " "))
		}
		got = nil
		for _, e := range j.Events(job, "record") {
			got = append(got, offsetValue{e.Int(2), e.Fields[0]})
		}
		if len(got) == 0 || got[len(got)-1].offset < offset {
			return fmt.Errorf("job %s has read %d records, not the one at %d", job, len(got), offset)
		}
		return nil
	})
	return got
}

// requireRecords compares two record lists and reports only the first difference.
func (fix *fixture) requireRecords(what string, want, got []offsetValue) {
	fix.t.Helper()
	for i := range min(len(want), len(got)) {
		require.Equal(fix.t, want[i], got[i], "%s, record %d of %d (want %d)", what, i, len(got), len(want))
	}
	require.Len(fix.t, got, len(want), "%s", what)
}

// checkConsumerStable fails the test if a Java consumer's log shows a metadata refresh loop,
// metadata with a stale leader epoch, or more than maxResets offset resets and truncations after
// startup.
func (fix *fixture) checkConsumerStable(j *kafka.Java, job string, partitions, maxResets int) {
	fix.t.Helper()
	lines := j.ClientLog(job, metadataRefreshLog)
	fix.t.Logf("job %s has refreshed its metadata %d times", job, len(lines))
	require.LessOrEqual(fix.t, len(lines), metadataRefreshesMax, "job %s refreshes its metadata in a loop", job)
	require.Empty(fix.t, j.ClientLog(job, staleEpochLog))
	lines = j.ClientLog(job, offsetResetLog)
	// Besides maxResets, allow the one offset reset per partition that a consumer logs at startup.
	require.LessOrEqual(fix.t, len(lines), partitions+maxResets, "job %s: %v", job, lines)
}

// producedBatch holds the batch header fields that matter for producer state.
type producedBatch struct {
	base, pid     int64
	pidEpoch      int16
	sequence      int32
	records       int32
	leaderEpoch   int32
	control       bool
	transactional bool
}

// Byte positions and attribute bits of the batch header's producer fields.
const (
	posProducerID    = 43
	posProducerEpoch = 51
	posBaseSequence  = 53
	attrTransaction  = 0x10
	attrControl      = 0x20
)

// producedBatches fetches a partition's batch headers from the given offset to the log end.
func (fix *fixture) producedBatches(side *Side, topic string, partition int32, from int64) []producedBatch {
	fix.t.Helper()
	detail, err := side.Topic(fix.ctx, topic)
	require.NoError(fix.t, err)
	end := fix.endOffset(side, topic, partition)
	var out []producedBatch
	for from < end {
		raw, err := side.fetch(fix.ctx, detail, partition, detail.Partitions[partition].Leader, from)
		require.NoError(fix.t, err)
		batches, err := splitBatches(raw)
		require.NoError(fix.t, err)
		require.NotEmpty(fix.t, batches, "%s-%d at %d", topic, partition, from)
		for _, b := range batches {
			header := raw[:b.Size]
			raw = raw[b.Size:]
			out = append(out, producedBatch{
				base: b.Base, leaderEpoch: b.Epoch,
				pid:      int64(binary.BigEndian.Uint64(header[posProducerID:])),
				pidEpoch: int16(binary.BigEndian.Uint16(header[posProducerEpoch:])),
				sequence: int32(binary.BigEndian.Uint32(header[posBaseSequence:])), records: b.Count,
				control: b.Attributes&attrControl != 0, transactional: b.Attributes&attrTransaction != 0,
			})
			from = b.Last + 1
		}
	}
	return out
}

// pidResetOffset returns the offset of a destination partition's first control record. In a log
// without transactions, that is the MIRROR_PID_RESET that a failover appends after the last
// mirrored record. The result is 0 if there is none, as for a partition that was empty at the failover.
func (fix *fixture) pidResetOffset(topic string, partition int32) int64 {
	fix.t.Helper()
	for _, b := range fix.producedBatches(fix.b, topic, partition, 0) {
		if b.control {
			return b.base
		}
	}
	return 0
}

func TestJavaHarnessReportsEventsAndFailuresPerJob(t *testing.T) {
	t.Parallel()
	kafka.RequireJava(t)
	source := sharedKafka(t)
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	w := &fixture{t: t, ctx: ctx, source: source}
	var err error
	w.a, err = NewSide("A", source.Bootstrap())
	require.NoError(t, err)
	defer w.a.Close()
	w.createTopic("harness", 1, 1)
	j := w.startJavaJobs(
		kafka.JavaJob{
			Kind: kafka.JavaProduce, Name: "p", Bootstrap: source.Bootstrap(), Topic: "harness",
			Settings: settings("count=3", "prefix=v"),
		},
		kafka.JavaJob{
			Kind: kafka.JavaConsume, Name: "c", Bootstrap: source.Bootstrap(), Topic: "harness",
			Settings: settings("count=3"),
		},
		kafka.JavaJob{
			Kind: kafka.JavaConsume, Name: "broken", Bootstrap: source.Bootstrap(), Topic: "harness",
			Settings: settings("assign=0:99"), Client: settings("auto.offset.reset=none"),
		},
	)
	require.Len(t, w.awaitProducer(j, "p"), 3)
	require.Equal(t, []offsetValue{{0, "v-0"}, {1, "v-1"}, {2, "v-2"}}, w.awaitConsumed(j, "c", 2))
	_, err = j.Await(ctx, "broken", "record", 1)
	require.ErrorContains(t, err, "job broken failed")
	require.NotEmpty(t, j.ClientLog("c", metadataRefreshLog), "refreshes of metadata are counted")
	<-j.Done()
	require.Error(t, j.Err(), "a failed job must fail the JVM")
}

// metadataRefreshesMax is the most metadata refreshes that a healthy consumer needs in one
// test. A refresh loop does ten per second.
const metadataRefreshesMax = 25

// Patterns for the log lines that a stuck Java consumer repeats.
const (
	metadataRefreshLog = `Updated cluster metadata updateVersion`
	staleEpochLog      = `Got metadata for an older epoch`
	offsetResetLog     = `Resetting offset for|Truncation detected|out of range`
)
