package cost

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

// story has a move of topic t, and the command that follows it.
type story struct {
	*Ledger
	move, next Account
}

// newStory stops at offset 100, with a lag of 5. The rollback has removed some records and appended others again.
func newStory(rolledBack, appendedAgain int64) *story {
	s := &story{Ledger: NewLedger()}
	s.Stop(&s.move, "t")
	end := 100 + rolledBack + appendedAgain
	if end > 100 {
		s.report(&s.move, messages.RemovalRollback, "", 100, end)
	}
	progress := messages.Progress{SeenAt: 1, SourceOffset: end + 5, End: 100, CopiedEnd: end, RolledBack: rolledBack}
	s.Stopped(messages.TopicPartition{Topic: "t"}, progress)
	return s
}

// report lets three replicas report a removal in which every offset is a record.
func (s *story) report(a *Account, reason messages.RemovalReason, cluster string, from, to int64) {
	r := messages.RemovedRecords{
		ID: fmt.Sprint(reason, cluster, from, to), Reason: reason, Cluster: cluster, Topic: "t",
		StartOffset: from, EndOffset: to, Records: to - from,
	}
	for range 3 {
		if !s.Repeat(a, r) {
			s.Remove(a, r)
		}
	}
}

func (s *story) reverse(from, to int64) {
	s.report(&s.next, messages.RemovalTargetTail, "A", from, to)
	s.Compare(&s.next, "t", "A")
}

func (s *story) costs() []Cost { return []Cost{*s.move.Total(), *s.next.Total()} }

func TestLossIsABoundUntilTheSourceIsCompared(t *testing.T) {
	s := newStory(0, 0)
	require.Equal(t, &Cost{Records: 5}, s.move.Total())
	s.Compare(&s.next, "t", "A")
	s.report(&Account{}, messages.RemovalTargetTail, "A", 100, 110) // written after an aborted return
	require.Equal(t, &Cost{Exact: true}, s.move.Total())
}

func TestRecordThatBothClustersRemoveCountsOnce(t *testing.T) {
	for name, row := range map[string]struct {
		rolledBack, appendedAgain, tailFrom int64
		want                                []Cost
	}{
		"no rollback":                 {0, 0, 100, []Cost{{37, true, 0}, {37, true, 37}}},
		"rolled back":                 {23, 0, 100, []Cost{{37, true, 0}, {37, true, 37}}},
		"appended again":              {23, 4, 100, []Cost{{33, true, 0}, {33, true, 33}}},
		"the source has deleted them": {23, 0, 130, []Cost{{30, true, 0}, {7, true, 7}}},
		"it has deleted some":         {23, 0, 110, []Cost{{27, false, 0}, {27, true, 27}}},
	} {
		s := newStory(row.rolledBack, row.appendedAgain)
		s.reverse(row.tailFrom, 137)
		require.Equal(t, row.want, s.costs(), name)
	}
}

func TestTailThatGrewBeforeItsRemovalCountsOnce(t *testing.T) {
	s := newStory(0, 0)
	s.report(&s.next, messages.RemovalTargetTail, "A", 100, 130)
	s.reverse(100, 137)
	require.Equal(t, []Cost{{37, true, 0}, {37, true, 37}}, s.costs())
}

func TestWritesAfterASwitchoverAreTheCostOfTheReversal(t *testing.T) {
	s := newStory(0, 0)
	s.Settle("t", Lossless)
	s.reverse(100, 137)
	require.Equal(t, []Cost{{0, true, 0}, {37, true, 0}}, s.costs())
}

func TestUndoCostsNothing(t *testing.T) {
	s := newStory(23, 4)
	s.Settle("t", Undone)
	s.report(&s.next, messages.RemovalLocalRecords, "", 1000, 1004)
	s.report(&s.next, messages.RemovalTargetTail, "C", 1000, 1004)
	require.Equal(t, []Cost{{0, true, 0}, {0, true, 0}}, s.costs())
}

func TestPromotionCostsWhatTheTargetLacked(t *testing.T) {
	s := &story{Ledger: NewLedger()}
	s.Promote(&s.move, "t")
	s.Stop(&s.next, "t")
	s.report(&s.next, messages.RemovalFailback, "", 100, 120)
	require.Equal(t, &Cost{Records: 20}, s.move.Total())
	s.reverse(100, 137)
	require.Equal(t, []Cost{{37, true, 0}, {37, true, 37}}, s.costs())
}

func TestComparisonDoesNotSettleAFailoverThatOvertookIt(t *testing.T) {
	s := newStory(0, 0)
	s.Start("t")
	s.Adopt(&s.next, "t")
	var second Account
	s.Stop(&second, "t")
	s.reverse(100, 137)
	require.Equal(t, &Cost{Records: 37, Exact: true}, s.move.Total())
	require.Equal(t, &Cost{}, second.Total())
}

func TestReplacedTopicRepeatsItsDeletedCopy(t *testing.T) {
	s := newStory(0, 0)
	var deletion Account
	s.Forget("t")
	s.report(&deletion, messages.RemovalDeleteTopic, "", 0, 110)
	s.Start("t")
	replace := func(a *Account) *Cost {
		s.Remove(a, messages.RemovedRecords{
			Reason: messages.RemovalTargetTail, Cluster: "A", Topic: "t", Namesake: true, EndOffset: 105, Records: 105,
		})
		return a.Total()
	}
	require.Equal(t, &Cost{105, true, 100}, replace(&Account{}))
	require.Equal(t, &Cost{115, true, 0}, replace(&deletion), "one command does both")
	s.Stop(&Account{}, "t")
	require.Equal(t, &Cost{105, true, 0}, replace(&Account{}), "a later topic")
}

func TestTailOfAnAbortedReversalCountsForTheOneThatRemovesIt(t *testing.T) {
	for _, end := range []int64{137, 140} {
		s := newStory(0, 0)
		var aborted Account
		s.report(&aborted, messages.RemovalTargetTail, "A", 100, 137)
		aborted.Spare(messages.TopicPartition{Topic: "t"})
		s.reverse(100, end)
		require.Equal(t, &Cost{Exact: true}, aborted.Total())
		require.Equal(t, []Cost{{end - 100, true, 0}, {end - 100, true, end - 100}}, s.costs())
	}
}

func TestUndoAfterAnAbortedReversalCostsNothing(t *testing.T) {
	s := newStory(0, 0)
	s.reverse(100, 137)
	s.next.Spare(messages.TopicPartition{Topic: "t", Partition: -1})
	require.Equal(t, []Cost{{37, true, 0}, {0, true, 0}}, s.costs())
	s.Settle("t", Undone)
	require.Equal(t, []Cost{{0, true, 0}, {0, true, 0}}, s.costs())
}

func TestLateReportOfAShorterTailLowersNoCount(t *testing.T) {
	s := newStory(0, 0)
	s.reverse(100, 137)
	s.report(&s.next, messages.RemovalTargetTail, "A", 100, 130)
	require.Equal(t, []Cost{{37, true, 0}, {37, true, 37}}, s.costs())
}

func TestLossStaysABoundIfTheSourceHasDeletedRecordsThatWereNeverCopied(t *testing.T) {
	for logStart, want := range map[int64]Cost{123: {37, true, 0}, 130: {30, false, 0}} {
		s := newStory(23, 0)
		s.Purged(&s.next, messages.TopicPartition{Topic: "t"}, logStart)
		s.reverse(logStart, 137)
		require.Equal(t, want, *s.move.Total())
	}
}

func TestLossStaysABoundIfTheSourceHasLostItsLastRecords(t *testing.T) {
	s := newStory(0, 0)
	s.Shortened(&s.next, messages.TopicPartition{Topic: "t"})
	s.Compare(&s.next, "t", "A")
	require.Equal(t, &Cost{}, s.move.Total())
}

func TestLossStaysABoundIfTheRollbackCouldNotBeCounted(t *testing.T) {
	s := newStory(-1, 0)
	s.reverse(100, 137)
	require.False(t, s.move.Total().Exact)
}
