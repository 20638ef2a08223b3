package partition

import (
	"context"
	"iter"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
)

// appendLetters mirrors a batch for each letter at the offset of its position. A dot is an offset without a record.
func appendLetters(t *testing.T, sink *replicaSink, letters string, epoch int32) {
	t.Helper()
	for offset, letter := range []byte(letters) {
		if letter == '.' {
			continue
		}
		b := batch.Single(time.Now().UnixMilli(), []byte{letter}, nil)
		batch.SetOffsetAndEpoch(b, int64(offset), epoch)
		_, err := sink.AppendMirror(t.Context(), sink.State().End, b)
		require.NoError(t, err)
	}
}

// readLetters returns the mirrored part of a stopped log in the form that appendLetters takes.
func readLetters(t *testing.T, log persistence.Log) (letters string) {
	t.Helper()
	all, err := persistence.ReadBatches(log, log.LogStart(), refillBytes, log.End())
	require.NoError(t, err)
	for h, b, rest, err := batch.Next(all); err == nil && !h.BeginsJump(); h, b, rest, err = batch.Next(rest) {
		for int64(len(letters)) < h.BaseOffset {
			letters += "."
		}
		for r := range batch.Records(b) {
			letters += string(r.Key)
		}
	}
	return letters
}

// cleanedReplica cannot be truncated without a recopy.
type cleanedReplica struct{ Replica }

func (cleanedReplica) TruncationNeedsRecopy(int64) bool { return true }

// deposedReplica loses its leadership after a number of appends.
type deposedReplica struct {
	Replica
	appends int
}

func (r *deposedReplica) AppendMirrorAt(
	ctx context.Context, generation, base int64, b []byte,
) (persistence.AppendInfo, error) {
	r.appends--
	if r.appends < 0 {
		return persistence.AppendInfo{}, messages.ErrNotLeader
	}
	return r.Replica.AppendMirrorAt(ctx, generation, base, b)
}

// replacedLog is a log with the records abcd that is replaced, copied again in part, and stopped.
type replacedLog struct {
	reason             messages.RemovalReason
	from               int64
	compacted, dropped bool
	sourceStart        int64
	copied, want       string
	incomplete, jumps  bool
}

// fedEpoch is above the local leader epoch.
const fedEpoch = 500

func (l replacedLog) replace(t *testing.T) (*node, *replicaSink) {
	t.Helper()
	n := newNode(t, t.TempDir(), freshImage(t, messages.DesiredActive))
	sink := n.awaitFetching().Sink.(*replicaSink).newSink(&removalGrant{hold: messages.HoldMissedCompaction})
	appendLetters(t, sink, "abcd", 2)
	if l.compacted {
		n.applyRecords(metadata.ConfigRecord(messages.ResourceTopic, "t", config.CleanupPolicy, new("compact")))
		testkit.Eventually(t, sink.isCompacted)
		sink.replica = cleanedReplica{sink.replica}
	}
	remove := sink.Truncate
	if l.reason == messages.RemovalMissedCompaction {
		remove = sink.RestartAt
	}
	_, err := remove(t.Context(), l.from, messages.Removal{Reason: l.reason})
	require.NoError(t, err)
	if l.sourceStart > 0 {
		_, err = sink.RestartAt(t.Context(), l.sourceStart, messages.Removal{Reason: messages.RemovalSourceGap})
		require.NoError(t, err)
	}
	reversed := l.reason == messages.RemovalReversal
	if reversed {
		reversal := &messages.TopicReversal{
			Fed: []messages.TargetPartition{{Lineage: []messages.EpochStart{{Epoch: fedEpoch}}}},
		}
		n.applyRecords(metadata.TopicStartRecord(n.image.Topic("t").ID, metadata.TopicStart{Reversal: reversal}))
		testkit.Eventually(t, func() bool { return sink.topicStart().ByReversal() })
	}
	sink.lag.Update(time.Now(), func(p *messages.Progress) {
		p.CopyStartedAt = 1
		p.Replacement.Reversed = reversed
	})
	appendLetters(t, sink, l.copied, 3)
	if l.dropped {
		require.NoError(t, n.quarantine.Drop("t", n.quarantine.List()[0].ID, messages.Requester{}))
	}
	return n, sink
}

func TestStopRestoresALogThatBecomesRedundant(t *testing.T) {
	const reversal = messages.RemovalReversal
	for name, l := range map[string]replacedLog{
		"nothing copied":        {reason: reversal, want: "abcd"},
		"half copied":           {reason: reversal, copied: "AB", want: "ABcd"},
		"deleted on the source": {reason: reversal, sourceStart: 2, want: "..cd"},
		"compacted":             {reason: reversal, compacted: true, copied: ".B", want: "abcd"},
		"compacted and longer":  {reason: reversal, compacted: true, copied: ".B...X", want: "abcd.X"},
		"dropped": {
			reason: reversal, dropped: true, copied: "A", want: "A", incomplete: true, jumps: true,
		},
		"return": {reason: messages.RemovalReturn, from: 1, copied: ".B", want: "abcd"},
		"missed compaction": {
			reason: messages.RemovalMissedCompaction, compacted: true, copied: "..C.X", want: "abcdX",
		},
		"recopy": {
			reason: messages.RemovalFailback, from: 3, compacted: true, copied: "A", want: "abc",
			incomplete: true, jumps: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			n, _ := l.replace(t)
			before := protection.RecopiedLog
			var after protection.Replacement
			if l.incomplete {
				before = protection.ReplacedLog
				after = protection.ReplacedLog
			}
			health := n.partitions.Get(tp0).Health(time.Now())
			require.Equal(t, []any{before, l.jumps}, []any{health.Replacement, health.MustJump})

			n.stopWith(messages.TopicStop{})
			log := n.replica().Log()
			require.Equal(t, l.want, readLetters(t, log))
			require.Equal(t, after, n.partitions.Get(tp0).Health(time.Now()).Replacement)
			if l.jumps {
				require.EqualValues(t, 10_004, log.End())
			} else {
				require.EqualValues(t, len(l.want), log.End())
				require.Equal(t, l.reason == reversal, log.EpochForOffset(3) == fedEpoch)
			}
		})
	}
}

func TestStopRestoresALogWhoseRemovalWasNotStored(t *testing.T) {
	const missed, failback = messages.RemovalMissedCompaction, messages.RemovalFailback
	for name, row := range map[string]struct {
		replacedLog
		storedEnd int64
	}{
		"nothing copied":  {replacedLog{reason: missed, want: "abcd"}, 4},
		"half copied":     {replacedLog{reason: missed, copied: ".B", want: "abcd"}, 4},
		"overtaken":       {replacedLog{reason: missed, copied: "..C.X", want: "abcdX"}, 4},
		"finished":        {replacedLog{reason: missed, copied: "..C.X", want: "..C.X"}, 5},
		"recopy":          {replacedLog{reason: failback, from: 3, copied: "A", want: "abc"}, 4},
		"finished recopy": {replacedLog{reason: failback, from: 3, copied: "A.C", want: "A.C"}, 3},
	} {
		t.Run(name, func(t *testing.T) {
			row.compacted = true
			n, sink := row.replace(t)
			removedAt := n.quarantine.List()[0].Time
			sink.lag.Update(removedAt, func(p *messages.Progress) { *p = messages.Progress{End: row.storedEnd} })
			sink.restoreProgress(messages.PartitionState{
				State:  messages.StateMirroring,
				Forced: messages.ForcedRecovery{Hold: messages.HoldMissedCompaction},
			})
			n.stopWith(messages.TopicStop{})
			require.Equal(t, row.want, readLetters(t, n.replica().Log()))
		})
	}
}

// upgradedReplica has the quarantine entries of a build that did not store LostFrom.
type upgradedReplica struct{ Replica }

func (r upgradedReplica) Quarantined(
	from int64, match func(messages.QuarantineEntry) bool,
) (messages.QuarantineEntry, iter.Seq2[[]byte, error]) {
	entry, batches := r.Replica.Quarantined(from, match)
	entry.LostFrom = 0
	return entry, batches
}

func TestRecopyWithoutLostFromIsRestoredOnlyUpToAStoredEnd(t *testing.T) {
	for name, row := range map[string]struct {
		replacedLog
		stored messages.Replacement
	}{
		"finished": {replacedLog: replacedLog{reason: messages.RemovalFailback, copied: "A.C", want: "A.C"}},
		"unfinished": {
			replacedLog{reason: messages.RemovalFailback, want: "abc"}, messages.Replacement{End: 3, HeldEnd: 4},
		},
		"return": {
			replacedLog{reason: messages.RemovalReturn, want: "abcd"},
			messages.Replacement{Start: 3, End: 4, HeldEnd: 4},
		},
	} {
		t.Run(name, func(t *testing.T) {
			row.compacted = true
			row.from = 3
			n, sink := row.replace(t)
			sink.replica = upgradedReplica{sink.replica}
			removedAt := n.quarantine.List()[0].Time
			sink.lag.Update(removedAt, func(p *messages.Progress) { *p = messages.Progress{Replacement: row.stored} })
			sink.restoreProgress(messages.PartitionState{State: messages.StateLogTruncation})
			n.stopWith(messages.TopicStop{})
			require.Equal(t, row.want, readLetters(t, n.replica().Log()))
		})
	}
}

func TestInterruptedRestorationContinues(t *testing.T) {
	for appends := range 2 {
		n, sink := replacedLog{reason: messages.RemovalReversal, compacted: true, copied: ".B...X"}.replace(t)
		sink.replica = &deposedReplica{Replica: sink.replica, appends: appends}
		_, err := sink.restoreReplaced(t.Context(), sink.State().End)
		require.ErrorIs(t, err, messages.ErrNotLeader)
		n.stopWith(messages.TopicStop{})
		require.Equal(t, "abcd.X", readLetters(t, n.replica().Log()))
	}
}

func TestRestorationAbortsTheTransactionsThatAreOpenAtAGap(t *testing.T) {
	n := newNode(t, t.TempDir(), freshImage(t, messages.DesiredActive))
	sink := n.awaitFetching().Sink.(*replicaSink)
	_, err := sink.RestartAt(t.Context(), 5, messages.Removal{Reason: messages.RemovalSourceGap})
	require.NoError(t, err)
	appendLetters(t, sink, ".....f", 0)
	_, err = sink.Truncate(t.Context(), 0, messages.Removal{Reason: messages.RemovalReversal})
	require.NoError(t, err)
	_, err = sink.AppendMirror(t.Context(), sink.State().End, producedBatch(batch.AttrTransactional))
	require.NoError(t, err)

	end, err := sink.restoreReplaced(t.Context(), 1)
	require.NoError(t, err)
	require.EqualValues(t, 6, end)
	require.Empty(t, n.replica().Log().OpenTransactions())
}
