package world

import (
	"cmp"
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/internal/wakeup"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// requireNoSwitchover stops the team's applications, and requires that a switchover to B fails with the given texts.
func (t *team) requireNoSwitchover(texts ...string) {
	t.stop()
	r := t.b.run("switchover --yes --timeout 20s --topics %s", t.pattern())
	require.False(t.t, r.ok(), "%s", r)
	for _, text := range texts {
		require.Contains(t.t, r.err, text)
	}
}

// addTeamBelowStart adds a team whose copier is down with a backlog, and protects only the records after that.
func (w *world) addTeamBelowStart() *team {
	red := w.addTeam("red", workload{plain: true, copier: atLeastOnce, interval: time.Second})
	w.wait(6 * time.Second)
	red.pauseCopier(untilRepaired)
	w.wait(5 * time.Second)
	w.protectFrom("latest")
	w.wait(5 * time.Second)
	return red
}

func TestSwitchoverRefusesUntilGroupHasPassedTheStartPosition(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newWorld(t, 1)
		blue := w.addTeam("blue", workload{plain: true, copier: atLeastOnce, interval: time.Second})
		red := w.addTeamBelowStart()
		red.requireNoSwitchover("nothing was changed", "group red-copier would skip records", "mirror.groups.exclude")
		require.True(t, (&move{to: w.b, teams: []*team{blue}}).switchOver(false), "the group does not use these topics")

		red.start()
		w.endFaults(everyFault)
		w.wait(busyTime)
		require.True(t, (&move{to: w.b, teams: []*team{red}}).switchOver(false))
	})
}

func TestSwitchoverIgnoresExcludedGroupBelowTheStartPosition(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newWorld(t, 1)
		red := w.addTeamBelowStart()
		red.stop()
		w.protect("mirror.start.position=latest", "mirror.groups.exclude="+red.group())
		w.b.mustRun("switchover --yes")
	})
}

func TestSwitchoverRefusesSkippedTopic(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newWorld(t, 1)
		red := w.addTeam("red", workload{plain: true, interval: time.Second})
		w.protectAndSettle()
		red.createTopic("red-extra1")
		w.wait(5 * time.Second)
		w.b.mustRun("switchover --yes --topics red-extra.*")
		red.createTopic("red-extra2")
		w.wait(35 * time.Second)
		red.requireNoSwitchover("nothing was changed", "topic red-extra2: not mirrored", "kagami retire")
		w.b.mustRun("retire --yes --topics red-extra2")
		w.b.mustRun("switchover --yes --topics %s", red.pattern())
	})
}

// joinOn gives the team's group a member on s, which commits the given offsets and nothing else.
func (t *team) joinOn(s *site, offsets map[int32]int64) (leave func()) {
	assigned := make(chan struct{}, 1)
	cl := testkit.Client(t.t, s.address, kgo.ConsumerGroup(t.group()), kgo.ConsumeTopics(t.input()),
		kgo.DisableAutoCommit(),
		kgo.OnPartitionsAssigned(func(context.Context, *kgo.Client, map[string][]int32) { wakeup.Send(assigned) }))
	<-assigned
	for partition, offset := range offsets {
		require.NoError(t.t, cl.CommitRecords(t.t.Context(), &kgo.Record{
			Topic: t.input(), Partition: partition, Offset: offset - 1, LeaderEpoch: -1,
		}))
	}
	return cl.Close
}

func TestSwitchoverWaitsForStaleOffsetBelowTheLogStart(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newWorld(t, 1)
		red := w.addTeam("red", workload{plain: true, copier: atLeastOnce, interval: time.Second})
		w.protectAndSettle()
		leave := red.joinOn(w.b, nil)
		w.wait(busyTime)
		red.stop()
		red.purge(red.input())
		w.wait(5 * time.Second)
		red.requireNoSwitchover("the offsets of group red-copier have not been copied")
		leave()
		require.True(t, (&move{to: w.b, teams: w.teams}).switchOver(false))
	})
}

func TestSwitchoverWaitsForOffsetThatOnlyTheDestinationHas(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newWorld(t, 1)
		red := w.addTeam("red", workload{plain: true, copier: atLeastOnce, interval: time.Second})
		w.protectAndSettle()
		red.stop()
		added, err := w.a.adm.UpdatePartitions(t.Context(), 3, red.input())
		require.NoError(t, cmp.Or(err, added.Error()))
		w.wait(busyTime)
		leave := red.joinOn(w.b, map[int32]int64{2: 1})
		red.requireNoSwitchover("the offsets of group red-copier have not been copied")
		leave()
		require.True(t, (&move{to: w.b, teams: w.teams}).switchOver(false))
	})
}

func TestSwitchoverMirrorsBackATopicThatWasOnceRetired(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newWorld(t, 1)
		red := w.addTeam("red", workload{plain: true, interval: time.Second})
		w.protectAndSettle()
		w.a.createMirror()
		w.a.mustRun("kafka-configs --alter --entity-type cluster-mirrors --entity-name %s --add-config "+
			"mirror.topics.exclude=%s", mirrorName, red.input())
		require.True(t, (&move{to: w.b, teams: w.teams}).switchOver(true))
		w.finish()
	})
}

func TestFailoverWarnsOfOffsetsThatAMemberKeptSinceTheFailback(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newWorld(t, 1)
		red := w.addTeam("red", workload{plain: true, copier: atLeastOnce, interval: time.Second})
		w.protectAndSettle()
		require.True(t, (&move{to: w.b, teams: w.teams}).switchOver(false))
		leave := red.joinOn(w.a, nil)
		red.failBack()
		w.wait(busyTime)
		w.a.mustRun("mirror pause --topics %s", red.input())
		w.wait(busyTime)
		leave()
		require.Contains(t, w.a.mustRun("failover --yes --json").out, "offsets-pending")
	})
}
