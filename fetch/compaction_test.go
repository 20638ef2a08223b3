package fetch_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fetch"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

func TestPartitionFailsIfItMayHaveMissedTombstones(t *testing.T) {
	recent := time.Now().Add(-time.Minute).UnixMilli()
	old := time.Now().Add(-2 * time.Hour).UnixMilli()
	gap := sharedHistory(5).with(8, 10, 1, "new")
	failedOver := func(at int64) history {
		marker := batch.MirrorPIDReset(1, at, "cluster")
		batch.SetOffsetAndEpoch(marker, 5, 1)
		return append(sharedHistory(5), marker).with(8, 10, 1, "new")
	}
	for name, tc := range map[string]struct {
		source   history
		progress messages.Progress
		empty    bool
		heldAt   int64
		warns    bool
		forever  bool // the source never removes tombstones
	}{
		"batches removed":             {source: gap[2:], progress: messages.Progress{CompleteAt: old}, heldAt: 5},
		"last mirrored batch removed": {source: gap[5:], progress: messages.Progress{CompleteAt: old}, heldAt: 5},
		"records removed from a batch": {
			source: sharedHistory(7).withBatch(stub.Spec{
				Base: 7, Epoch: 1, LastOffsetDelta: 2, Records: recordOfSize(1),
			}), progress: messages.Progress{CompleteAt: old}, heldAt: 7,
		},
		"short pause":         {source: gap, progress: messages.Progress{CompleteAt: recent}},
		"tombstones are kept": {source: gap, progress: messages.Progress{CompleteAt: old}, forever: true},
		"idle topic":          {source: sharedHistory(5)[3:], progress: messages.Progress{CompleteAt: old}},
		"new data is intact":  {source: sharedHistory(10)[5:], progress: messages.Progress{CompleteAt: old}},
		"empty copy": {
			source: gap, progress: messages.Progress{CompleteAt: old, CompactionRiskAt: old}, empty: true,
		},
		"quick initial copy": {source: gap, progress: messages.Progress{CopyStartedAt: recent}},
		"slow initial copy": {
			source: gap, progress: messages.Progress{CopyStartedAt: old, CompleteAt: old}, warns: true,
		},
		"prompt failback": {source: failedOver(recent)},
		"late failback":   {source: failedOver(old), heldAt: 6},
	} {
		t.Run(name, func(t *testing.T) {
			var sourceTopic *stub.Topic
			c := startStubWithTopic(t, 1, func(st *stub.State, topic *stub.Topic) {
				sourceTopic = topic
				tc.source.replaceSourceLog(st)
				topic.Configs["delete.retention.ms"] = "3600000"
				if tc.forever {
					topic.Configs["delete.retention.ms"] = "-1"
				}
			})
			s := sharedHistory(5).toSink(t)
			lag := fetch.NewLag()
			if tc.empty {
				s = newMemSink()
			}
			s.refuseRemoval = true
			lag.Update(time.Now(), func(p *messages.Progress) { *p = tc.progress })
			resume := func() { startMirroring(t, c, s, func(a *fetch.Assignment) { anyEpoch(a); a.Lag = lag }) }
			resume()
			if tc.heldAt > 0 {
				requireHold(t, s, messages.HoldMissedCompaction, "delete.retention.ms=3600000")
				require.Equal(t, tc.heldAt, s.State().End)
				// A longer retention comes too late for the tombstones that the source has removed.
				c.Update(func(*stub.State) { sourceTopic.Configs["delete.retention.ms"] = "-1" })
				resume()
				waitEvent[fetch.FirstSuccess](t, s)
				require.Equal(t, slices.Concat(tc.source...), s.bytes())
			}
			waitEvent[fetch.FirstSuccess](t, s)
			got := lag.Snapshot()
			require.Zero(t, got.Lag)
			require.Zero(t, got.Progress.MissedRetentionMillis)
			require.Zero(t, got.Progress.CopyStartedAt, "the initial copy is over")
			require.Equal(t, tc.warns, got.Progress.CompactionRiskAt > 0)
		})
	}
}

// The source log has offset gaps between batches, a batch whose last records were compacted away,
// and an empty final batch.
func TestCompactionGapsArePreserved(t *testing.T) {
	c := startStubWithTopic(t, 1, func(_ *stub.State, topic *stub.Topic) {
		topic.Partitions[0].Put(
			stub.Build(stub.Spec{Base: 0, Records: recordOfSize(3)}),
			stub.Build(stub.Spec{Base: 2, Records: recordOfSize(3)}),
			stub.Build(stub.Spec{
				Base: 4, LastOffsetDelta: 3,
				Records: []stub.Record{{Value: []byte("a")}, {OffsetDelta: 1, Value: []byte("b")}},
			}),
			stub.Build(stub.Spec{
				Base: 8, LastOffsetDelta: 4, Payload: []byte{}, Producer: true, ProducerID: 7, BaseSequence: 12,
			}),
		)
	})
	s := newMemSink()
	_, lag := startMirroring(t, c, s, nil)
	s.waitEnd(t, 13)
	require.Equal(t, sourceBytes(c, 0), s.bytes())
	testkit.Eventually(t, func() bool { return lag.Snapshot().Lag == 0 })
	c.Update(func(st *stub.State) { st.Topics["t"].Partitions[0].Fill(1) })
	s.waitEnd(t, 14)
	require.Equal(t, sourceBytes(c, 0), s.bytes())
	require.Equal(t, int64(13), s.batches[len(s.batches)-1].h.BaseOffset)
}
