package scripted

import (
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/test/e2e"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// cleanerBackoff is the default of log.cleaner.backoff.ms. Tests sleep through it, because polling
// a whole log for that long is costly.
const cleanerBackoff = 15 * time.Second

// compactionProperties returns node properties for eager compaction of small segments.
func compactionProperties(more ...string) []string {
	return append([]string{
		"log.cleaner.min.cleanable.ratio=0.01", "log.segment.bytes=4000", "mirror.state.topic.num.partitions=1",
	}, more...)
}

// stateRecords returns two maps keyed by offset in __mirror_state: the timestamp of each record,
// and whether a later record supersedes it.
func (fix *fixture) stateRecords() (times map[int64]time.Time, superseded map[int64]bool) {
	fix.t.Helper()
	times = map[int64]time.Time{}
	superseded = map[int64]bool{}
	last := map[string]int64{}
	for b := fix.logBytes(messages.MirrorStateTopic, 0); len(b) > 0; {
		_, raw, rest, err := batch.Next(b)
		require.NoError(fix.t, err)
		for r, err := range batch.Records(raw) {
			require.NoError(fix.t, err)
			kind, err := wire.MirrorStateType(r.Key)
			if err == nil && kind == wire.RecordTypeRestorePoint { // it is not part of the audit trail
				continue
			}
			times[r.Offset] = time.UnixMilli(r.Timestamp)
			about := string(r.Key)
			if err == nil && kind == wire.RecordTypePartitionState && r.Value != nil {
				v := wire.NewPtrMirrorPartitionStateValue()
				require.NoError(fix.t, v.ReadFrom(r.Value))
				about += fmt.Sprint(" ", v.TopicName, v.Partition)
			}
			if before, ok := last[about]; ok {
				superseded[before] = true
			}
			last[about] = r.Offset
		}
		b = rest
	}
	return times, superseded
}

// All partition states of a mirror share one key in __mirror_state, yet compaction must keep the
// latest state and last mirror epoch of each partition.
func TestCompactionKeepsEveryPartitionState(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		const partitions = 100
		w := newFixture(t, compactionProperties("mirror.state.audit.retention.ms=0")...)
		topic := w.createSourceTopic("t", partitions, func(tp *stub.Topic) {
			for _, p := range tp.Partitions {
				p.Epoch = 5
				p.Fill(2)
			}
		})
		w.mirrorAndAwait(topic)
		w.stop(topic)
		time.Sleep(cleanerBackoff)
		testkit.Await(t, "compaction of the state records", func() error {
			// Each partition has four state records before compaction. Wait until at most two per
			// partition are left.
			if times, _ := w.stateRecords(); len(times) > 2*partitions {
				return fmt.Errorf("%d records are left", len(times))
			}
			return nil
		})
		known := func() {
			t.Helper()
			w.awaitState("STOPPED", topic)
			ps, err := e2e.Partitions(w.ctx, w.adm, w.mirror)
			require.NoError(t, err)
			require.Len(t, ps, partitions)
			for _, p := range ps {
				require.Equal(t, "STOPPED", p.State)
				require.Equal(t, int32(5), p.LastMirrorEpoch, "partition %d", p.Partition)
			}
		}
		known()
		w.restart()
		known()
		w.killAndRestart()
		known()
	})
}

// Compaction removes superseded state records only after mirror.state.audit.retention.ms.
func TestCompactionHonorsAuditRetention(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		const audit = time.Minute
		w := newFixture(t,
			compactionProperties(fmt.Sprint("mirror.state.audit.retention.ms=", audit.Milliseconds()))...)
		topic := w.createSourceTopic("t", 20, nil)
		w.createMirror()
		w.start(topic)
		first, _ := w.stateRecords()
		require.NotEmpty(t, first)
		seen := map[int64]time.Time{}
		for range 15 { // one and a half retention periods
			w.pause(topic)
			w.resume(topic)
			time.Sleep(audit / 10)
			now, _ := w.stateRecords()
			read := time.Now()
			for offset, at := range seen {
				if _, ok := now[offset]; !ok {
					require.Greater(t, read.Sub(at), audit, "the record at %d is gone after %s", offset, read.Sub(at))
				}
			}
			maps.Copy(seen, now)
		}
		left, _ := w.stateRecords()
		gone := 0
		for offset := range first {
			if _, ok := left[offset]; !ok {
				gone++
			}
		}
		// Require only half of the records to be gone, because the rest may be in the active
		// segment, which is not compacted.
		require.Greater(t, gone, len(first)/2, "of the first %d records", len(first))
	})
}

// Local compaction runs on mirror topics and preserves the offsets and values of the remaining
// records.
func TestMirrorTopicsAreCompactedLocally(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t, compactionProperties("log.cleanup.policy=compact")...)
		const n = 400
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) {
			for i := range n {
				b := batch.Single(time.Now().UnixMilli(), fmt.Appendf(nil, "key %d", i%5),
					fmt.Appendf(nil, "value %d", i))
				batch.SetOffsetAndEpoch(b, int64(i), 0)
				tp.Partitions[0].Put(b)
			}
		})
		w.createMirror()
		w.start(topic)
		w.awaitEnd(topic, 0, n)
		var rs []int64
		time.Sleep(cleanerBackoff)
		testkit.Await(t, "compaction", func() error {
			rs = nil
			for _, h := range parseHeaders(t, w.logBytes(topic, 0)) {
				for r, err := range batch.Records(h.raw) {
					require.NoError(t, err)
					require.Equal(t, fmt.Sprintf("value %d", r.Offset), string(r.Value))
					rs = append(rs, r.Offset)
				}
			}
			if len(rs) > n/2 {
				return fmt.Errorf("%d records are left", len(rs))
			}
			return nil
		})
		require.Equal(t, int64(n), w.endOffset(topic, 0))
		require.Equal(t, []int64{395, 396, 397, 398, 399}, rs[len(rs)-5:])
		require.Equal(t, int64(0), w.logStart(topic, 0))
		w.killAndRestart()
		w.awaitState("MIRRORING", topic)
		require.Equal(t, int64(n), w.endOffset(topic, 0))
		w.updateSource(topic, 0, func(p *stub.Partition) { p.Fill(3) })
		w.awaitEnd(topic, 0, n+3)
	})
}

func TestSlowInitialCopyLeavesLastingWarning(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) {
			tp.Configs["delete.retention.ms"] = "0"
			tp.Partitions[0].Fill(5)
			// The source reports end offset 10 but serves only five records, so the initial copy cannot finish.
			tp.Partitions[0].EndAt = 10
		})
		w.createMirror()
		w.start(topic)
		w.awaitEnd(topic, 0, 5)
		w.restart()
		w.updateSource(topic, 0, func(p *stub.Partition) {
			p.Put(stub.Build(stub.Spec{Base: 9, Records: make([]stub.Record, 1)}))
		})
		w.awaitEnd(topic, 0, 10)
		w.restart()
		w.awaitState("MIRRORING", topic)
		stdout, stderr := w.node.tool("kafka-cluster-mirrors", "--describe", "--json")
		require.Contains(t, stdout, `"compactionRisk":true`)
		require.Contains(t, stderr, "the initial copy took longer")
	})
}
