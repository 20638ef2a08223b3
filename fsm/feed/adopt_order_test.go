package feed

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/test/sample"
)

// earlierCopy is what the target had when it was locked. Its group had consumed all of input.
type earlierCopy struct {
	values       map[messages.TopicPartition][]string
	offsetAtMove int64
	isReplaced   bool // a sync cycle has committed the group's offset
}

func (e earlierCopy) offset() int64 { return int64(len(e.values[input])) }

func (s *simulation) sourceSeenAt() time.Time { return cmp.Or(s.sourceLostAt, s.now) }

func (s *simulation) isCopied(name string) bool { return !s.sourceSeenAt().Before(s.copiedAt[name]) }

// hasEarlierCopy reports whether the status names the target's earlier copy as the usable one.
func (s *simulation) hasEarlierCopy() bool {
	return !s.isReturn() && !s.stored.CaughtUp && slices.ContainsFunc(s.stored.Topics, s.stored.IsAdopting)
}

// checkEarlierCopy checks that the earlier copy is whole while either cluster says so, and that the group moves back
// before any log changes.
func (s *simulation) checkEarlierCopy() {
	if s.isReturn() || s.earlier.values == nil || s.earlier.isReplaced {
		return
	}
	var hasChanged bool
	for tp, values := range s.earlier.values {
		differs := func(l *replicaLog) bool { return l.end() != int64(len(values)) }
		hasChanged = hasChanged ||
			(hasWriteLock(s.kafka.topics[tp.Topic]) && slices.ContainsFunc(s.kafka.inSync(tp), differs))
	}
	isClaimed := s.hasEarlierCopy() || slices.ContainsFunc(s.topics, func(t LocalTopic) bool {
		return s.kafka.originals[t.Name].Unchanged
	})
	if isClaimed && (hasChanged || s.kafka.offsets[input] != s.earlier.offset()) {
		s.failf("the earlier copy has changed while it counts as usable")
	}
	mustMoveBack := !s.hasMembers && !s.groupIsUnknown && s.topic(input.Topic).Mirrored &&
		s.stored.Adopted[0].HandedOver
	if hasChanged && mustMoveBack && s.kafka.offsets[input] > s.earlier.offsetAtMove {
		s.failf("a log has changed while the group is ahead of its offset at the move")
	}
}

// followAdvice does what the status says once the source is lost, and requires that the applications can run.
func (s *simulation) followAdvice() {
	if s.hasEarlierCopy() {
		require.NoError(s.t, s.store(messages.ChangeTarget{Phase: messages.TargetRemoving}))
		s.await("removed", func() bool { return s.stored.Phase == messages.TargetRemoved })
		for _, t := range s.stored.Adopted {
			require.True(s.t, s.kafka.originals[t.Name].Unchanged)
			s.kafka.unlock(t.Name)
			require.Equal(s.t, t.Retention, s.kafka.topics[t.Name].Configs)
		}
	} else {
		s.stop(input.Topic)
		s.stop(progress.Topic)
		s.await("finished", func() bool { return s.stored.Phase == messages.TargetFinished })
		require.Equal(s.t, s.topic(input.Topic).Configs, s.kafka.topics[input.Topic].Configs)
	}
	s.await("writable", func() bool { return s.produce(input) })
}

func TestSourceCanBeLostInEveryStepOfAReversal(t *testing.T) {
	t.Parallel()
	for seed := range uint64(max(1, simulationSeeds()/10)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			outcomes := map[bool]bool{}
			for steps, settled := 0, false; !settled; steps += sample.Stride() {
				s := newSimulation(t, seed)
				s.workFor(5)
				s.reverse()
				s.run(time.Duration(steps) * tick)
				settled = s.isSettled()
				s.sourceLostAt = s.now
				if s.rand.IntN(3) == 0 {
					s.crash()
					s.restart()
				}
				s.run(time.Duration(s.rand.IntN(2)) * time.Second)
				outcomes[s.hasEarlierCopy()] = true
				s.followAdvice()
			}
			require.Len(t, outcomes, 2)
		})
	}
}

func asPlanned(*messages.AdoptedTopic) {}

func TestTopicThatHoldsBackAnAdoptionIsNamedAndCanBeLeftOut(t *testing.T) {
	s := reversed(t, asPlanned)
	s.copiedAt[input.Topic] = s.now.Add(time.Hour)
	s.withoutPoint = []string{input.Topic, progress.Topic}
	s.changeTopic(progress.Topic, func(t *LocalTopic) { t.OffsetsPending = true })
	s.run(30 * time.Second)
	require.Len(t, s.decision.Status.Findings, 1)
	f := s.decision.Status.Findings[0]
	require.Equal(t, []string{input.Topic}, f.Topics)
	require.Regexp(t, "offsets in it: app. .* share them: progress.", f.Fix)

	s.topics = s.topics[1:]
	s.changeTopic(progress.Topic, func(t *LocalTopic) { t.OffsetsPending = false })
	s.run(pointPatience - time.Second)
	require.True(t, s.hasEarlierCopy(), "the other topic has no consistent point yet")
	s.settle()
	require.Equal(t, s.earlier.values[input], s.kafka.inSync(input)[0].values())
}

func TestCopyIsNotUsableUntilItsOffsetsFitItsRecords(t *testing.T) {
	at := func(seconds int) time.Time { return began.Add(time.Duration(seconds) * time.Second) }
	for name, row := range map[string]struct {
		incompleteAt, recordsAt, offsetsAt time.Time
		usable                             bool
	}{
		"both have followed":             {at(10), at(12), at(11), true},
		"offsets from the first copy":    {at(10), at(12), at(9), false},
		"offsets ahead of the records":   {time.Time{}, at(5), at(11), false},
		"a standby whose source is gone": {time.Time{}, at(5), time.Time{}, true},
	} {
		c := catchUp{incompleteAt: row.incompleteAt, syncs: Syncs{OffsetsAt: row.offsetsAt}}
		logs := map[messages.TopicPartition]Log{input: {LocalLog: LocalLog{CompleteAt: row.recordsAt.UnixMilli()}}}
		local := LocalTopic{PlannedTopic: messages.PlannedTopic{Name: input.Topic, Partitions: 1}}
		require.Equal(t, row.usable, !c.isUnusable(topic{LocalTopic: local}, &Logs{Of: logs}), name)
	}
}

func TestUsableCopyIsStoredWhileTheTargetIsDown(t *testing.T) {
	s := reversed(t, asPlanned)
	s.cutOff = true
	s.await("caught up", func() bool { return s.decision.Status.Remaining.Partitions == len(s.logs) })
	require.False(t, s.hasEarlierCopy())
	s.settle()
	require.Zero(t, s.decision.Status.Remaining)
}

func TestNothingChangesUntilTheTargetIsToldThatItIsIncomplete(t *testing.T) {
	s := reversed(t, asPlanned)
	clear(s.copiedAt)
	s.rejectsOriginals = true
	s.awaitRisk(protection.KindTargetStalled)
	require.True(t, s.stored.CaughtUp)
	require.Empty(t, s.stored.Partitions)
	s.settle()
}

func TestOfflinePartitionHoldsBackTruncationsButNotAFailover(t *testing.T) {
	s := reversed(t, asPlanned)
	offline := s.kafka.partitions[input]
	offline.Replicas = []int32{1}
	offline.ISR = []int32{1}
	s.kafka.partitions[input] = offline
	s.kafka.setFenced(1, true)
	s.awaitRisk(protection.KindTargetStalled)
	s.run(time.Minute)
	require.Empty(t, s.stored.Partitions)
	s.stop(input.Topic)
	s.stop(progress.Topic)
	s.await("adopted", func() bool { return len(s.stored.Partitions[progress].Lineage) > 0 })
}

func TestGroupWithMembersHoldsBackNoRecordsAndMovesBackLater(t *testing.T) {
	s := reversed(t, asPlanned)
	s.changeTopic(input.Topic, func(t *LocalTopic) { t.OffsetsAtMove = nil })
	s.hasMembers = true
	s.slowDown(results, hostIDs...)
	require.Equal(t, []string{group}, s.awaitRisk(protection.KindTargetGroups).Groups)
	s.await("copied", func() bool { return s.hasLocalLog(input) })
	s.hasMembers = false
	s.earlier.isReplaced = true
	s.await("at the log start", func() bool { return s.kafka.offsets[input] == 0 })
	s.settle()
}

func TestOffsetsThatOnlyTheTargetHasAreReported(t *testing.T) {
	for _, handedOver := range []bool{true, false} {
		s := reversed(t, func(a *messages.AdoptedTopic) { a.HandedOver = handedOver })
		require.NotEmpty(t, s.tail)
		s.groupIsUnknown = true
		s.await("protected", func() bool { return s.decision.Status.Checked && !s.decision.Status.CycleAt.IsZero() })
		f, _ := protection.Find(s.decision.Status.Findings, protection.KindTargetOwnOffsets)
		require.Equal(t, []string{group}, f.Groups)
		require.Equal(t, !handedOver, f.Risk)
		delete(s.kafka.offsets, input)
		s.await("resolved", func() bool { return len(s.decision.Status.Findings) == 0 })
	}
}

func TestRetentionThatKeepsLessComesLast(t *testing.T) {
	s := reversed(t, asPlanned)
	s.changeTopic(input.Topic, func(t *LocalTopic) {
		t.Configs = map[string]string{"cleanup.policy": "delete", "retention.ms": "1"}
	})
	s.slowDown(results, hostIDs...)
	s.await("the new policy", func() bool { return s.kafka.topics[input.Topic].Configs["cleanup.policy"] == "delete" })
	s.run(10 * time.Second)
	require.True(t, messages.HasRetentionHold(s.kafka.topics[input.Topic].Configs))
	s.heal()
	s.await("the new retention", func() bool { return s.kafka.topics[input.Topic].Configs["retention.ms"] == "1" })
	require.Equal(t, s.topic(input.Topic).Configs, messages.RetentionOf(s.kafka.topics[input.Topic].Configs))
}

func TestRecordsWaitOnlyForAConfigThatKeepsMore(t *testing.T) {
	for retention, waits := range map[string]bool{"-1": true, "3600000": false} {
		s := fed(t)
		s.rejectsConfigs = true
		s.changeTopic(input.Topic, func(t *LocalTopic) { t.Configs = map[string]string{"retention.ms": retention} })
		s.work()
		s.awaitRisk(protection.KindTargetStalled)
		require.Equal(t, waits, !s.hasLocalLog(input), retention)
		s.settle()
	}
}
