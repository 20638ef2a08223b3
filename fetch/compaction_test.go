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
)

func TestMissedCompaction(t *testing.T) {
	recent, old := time.Now().Add(-time.Minute).UnixMilli(), time.Now().Add(-2*time.Hour).UnixMilli()
	gap := shared(5).with(8, 10, 1, "new")
	failedOver := func(at int64) history {
		marker := batch.MirrorPIDReset(1, at, "cluster")
		batch.SetOffsetAndEpoch(marker, 5, 1)
		return append(shared(5), marker).with(8, 10, 1, "new")
	}
	for name, tc := range map[string]struct {
		source   history
		progress messages.Progress
		empty    bool
		heldAt   int64
		warns    bool
	}{
		"batches removed":             {source: gap[2:], progress: messages.Progress{CompleteAt: old}, heldAt: 5},
		"last mirrored batch removed": {source: gap[5:], progress: messages.Progress{CompleteAt: old}, heldAt: 5},
		"records removed from a batch": {
			source: shared(7).batch(stub.Spec{Base: 7, Epoch: 1, LastOffsetDelta: 2, Records: value(1)}), progress: messages.Progress{CompleteAt: old}, heldAt: 7,
		},
		"short pause":        {source: gap, progress: messages.Progress{CompleteAt: recent}},
		"idle topic":         {source: shared(5)[3:], progress: messages.Progress{CompleteAt: old}},
		"new data is intact": {source: shared(10)[5:], progress: messages.Progress{CompleteAt: old}},
		"empty copy":         {source: gap, progress: messages.Progress{CompleteAt: old, CompactionRiskAt: old}, empty: true},
		"quick initial copy": {source: gap, progress: messages.Progress{CopyStartedAt: recent}},
		"slow initial copy":  {source: gap, progress: messages.Progress{CopyStartedAt: old, CompleteAt: old}, warns: true},
		"prompt failback":    {source: failedOver(recent)},
		"late failback":      {source: failedOver(old), heldAt: 6},
	} {
		t.Run(name, func(t *testing.T) {
			c := oneTopic(t, 1, func(st *stub.State, topic *stub.Topic) {
				tc.source.replace(st)
				topic.Configs["delete.retention.ms"] = "3600000"
			})
			s, lag := shared(5).sink(t), fetch.NewLag()
			if tc.empty {
				s = newMemSink()
			}
			s.holds = true
			lag.Update(time.Now(), func(p *messages.Progress) { *p = tc.progress })
			resume := func() { follow(t, c, s, func(a *fetch.Assignment) { anyEpoch(a); a.Lag = lag }) }
			resume()
			if tc.heldAt > 0 {
				requireHold(t, s, messages.HoldMissedCompaction, "delete.retention.ms=3600000")
				require.Equal(t, tc.heldAt, s.State().End)
				resume()
				waitEvent[fetch.FirstSuccess](t, s)
				require.Equal(t, slices.Concat(tc.source...), s.bytes())
			}
			waitEvent[fetch.FirstSuccess](t, s)
			got := lag.Snapshot()
			require.Zero(t, got.Lag)
			require.Zero(t, got.Progress.CopyStartedAt, "the initial copy is over")
			require.Equal(t, tc.warns, got.Progress.CompactionRiskAt > 0)
		})
	}
}
