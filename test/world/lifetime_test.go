package world

import (
	"cmp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/fsm/protection"
	"kagami/test/sample"
	"kagami/test/virtual"
)

// This file has the ways in which a topic's life ends while the rest of the mirror goes on.

// letTopicGoAndMove ends the life of a new topic, after which a switchover or a failover must move the others.
func (t *team) letTopicGoAndMove() {
	t.repairAll()
	topic := t.addExtraTopic()
	t.wait(t.between(4*time.Second, 8*time.Second))
	ways := []func(string){t.recreate, func(topic string) { t.deleteRoutinely(topic, true) }}
	if !t.home.hasMirror { // which would discover a writable copy
		ways = append(ways, t.deleteAndRetire, t.moveEarlyAndDelete, func(topic string) {
			t.deleteRoutinely(topic, false)
		})
	}
	pick(t.world, ways...)(topic)
	t.repairAll()
	m := t.complete(&move{})
	if t.chance(30) {
		m.loseSourceRandomly()
		m.failOver(nil)
		return
	}
	t.wait(settleTime)
	m.switchOver(!t.home.isLikeKafka() && t.chance(50))
}

func (t *team) deleteAndRetire(topic string) {
	t.deleteTopic(topic, false)
	t.wait(3 * time.Second)
	t.standby.retire(topic)
}

// moveEarlyAndDelete is the first stage of a migration, whose topic is then removed from the source.
func (t *team) moveEarlyAndDelete(topic string) {
	t.restart(func() {
		t.standby.retired[topic] = t.standby.run("switchover --yes --timeout 30s --topics %s", topic).ok()
	})
	t.deleteTopic(topic, false)
}

// recreate requires a warning for as long as the new topic is not mirrored, and no hold on the others.
func (t *team) recreate(topic string) {
	s := t.standby
	t.deleteTopic(topic, true)
	t.wait(t.between(8*time.Second, 20*time.Second))
	t.checked(ruleAccident)
	m := s.look()
	_, warned := protection.Find(m.Findings, protection.KindRecreated)
	if held, _ := protection.Find(m.Findings, protection.KindProgressHeld); !warned || held.Names(topic) {
		t.violate(violation{rule: ruleAccident, site: s, team: t, topic: topic},
			"the recreated %s is not reported, or holds progress back: %v", topic, m.Findings)
	}
}

// deleteRoutinely requires that the mirror removes the copy of an ephemeral topic by itself.
func (t *team) deleteRoutinely(topic string, recreate bool) {
	s := t.standby
	const alter = "kafka-configs --alter --entity-type cluster-mirrors --entity-name " + mirrorName
	s.mustRun("%s --add-config mirror.topics.ephemeral=%s", alter, topic)
	s.checkRemovalsHere(topic)
	old, _ := s.topic(topic)
	t.deleteTopic(topic, recreate)
	t.wait(4 * time.Second)
	t.checked(ruleAccident)
	if now, exists := s.topic(topic); exists != recreate || now.ID == old.ID {
		t.violate(violation{rule: ruleAccident, site: s, team: t, topic: topic},
			"the copy of the ephemeral %s has not followed its source", topic)
	}
	s.checkQuarantined(topic)
	s.mustRun("%s --delete-config mirror.topics.ephemeral", alter)
}

// withExtraTopic returns a protected team, and a topic with records that its applications can do without.
func withExtraTopic(t *testing.T) (red *team, topic string) {
	t.Helper()
	w := newWorld(t, 1)
	red = w.addTeam("red", workload{plain: true, copier: atLeastOnce, interval: time.Second})
	topic = red.addExtraTopic()
	w.protectAndSettle()
	return red, topic
}

func TestSwitchoverMovesWhatIsLeft(t *testing.T) {
	for name, end := range sample.Rows(map[string]func(*team, string){
		"retired": (*team).deleteAndRetire,
		"moved":   (*team).moveEarlyAndDelete,
		"retired with a loss": func(red *team, topic string) {
			red.b.mustRun("failover --yes --topics %s", topic)
			red.wait(busyTime)
			red.b.retire(topic)
		},
	}) {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				red, topic := withExtraTopic(t)
				end(red, topic)
				red.stop()
				red.wait(3 * time.Second)
				require.Equal(t, protection.Protected, red.b.status(".*").Status)
				for range 2 {
					r := red.b.mustRun("switchover --yes --timeout 30s --json")
					require.Contains(t, r.out, red.input())
					require.NotContains(t, r.out, topic)
				}
			})
		})
	}
}

func TestFailoverReportLeavesOutRetiredTopics(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		red, topic := withExtraTopic(t)
		red.deleteAndRetire(topic)
		red.wait(time.Minute)
		m := red.loseAndFailOver(red.b)
		_, reported := topicReport(m.report, topic)
		require.False(t, reported)
		require.Less(t, time.Since(m.report.CheckpointsSafeBefore), time.Minute,
			"the retired topic's stop does not count")
	})
}

func TestRecreatedTopicHoldsNothingBackAndKeepsItsRecords(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		red, topic := withExtraTopic(t)
		b := red.b
		red.recreate(topic)
		red.stop()
		red.wait(5 * time.Second)
		require.Equal(t, red.a.offsets(red.group(), red.input()), b.offsets(red.group(), red.input()))
		require.Contains(t, b.mustRun("failover --dry-run").out, "may skip work")
		require.Contains(t, b.status(".*").Situation.Next.Command, "--quarantine --topics "+topic)
		red.requireNoSwitchover("nothing was changed", "--quarantine --topics")

		b.replaceTopics(topic)
		b.crashFor(time.Second)
		red.wait(settleTime)
		require.Contains(t, b.mustRun("quarantine list --topic %s", topic).out, "topic-retired")
		require.Equal(t, protection.Protected, b.look().Status)
		require.Equal(t, red.a.read(topic).end, b.read(topic).end)
	})
}

func TestFailedOverCopyOfARecreatedTopicIsNotQuarantined(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		red, topic := withExtraTopic(t)
		red.recreate(topic)
		red.stop()
		report := red.b.mustRun("failover --yes").out
		require.Contains(t, report, "may skip work")
		require.NotContains(t, report, "--quarantine")
		require.False(t, red.b.run("retire --yes --quarantine --topics %s", topic).ok())
	})
}

func TestSwitchoverOutlastsATopicThatIsDeletedAtTheStop(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		red, topic := withExtraTopic(t)
		red.stop()
		done := make(chan result)
		go func() { done <- red.b.run("switchover --yes --timeout 30s") }()
		for red.b.status(".*").Topics[0].Status != protection.FailedOver {
			time.Sleep(100 * time.Millisecond)
		}
		red.a.deleteTopic(topic)
		r := <-done
		require.True(t, r.ok(), "%s", r)
		require.Contains(t, r.err, "left alone")
		require.Equal(t, protection.FailedOver, red.b.status(".*").Status)
	})
}

func TestRetiredCopyInUseIsNotQuarantined(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		red, topic := withExtraTopic(t)
		red.deleteAndRetire(topic)
		red.wait(time.Second)
		require.True(t, red.b.writePadded(topic, 0))
		red.createTopic(topic)
		red.wait(3 * time.Second)
		require.Equal(t, protection.AtRisk, red.b.status(".*").Status)
		require.Contains(t, red.b.run("retire --yes --quarantine --topics .*").err, "clients have written")
		red.b.retire(topic)
		require.Equal(t, protection.Protected, red.b.status(".*").Status)
	})
}

func TestEphemeralTopicsComeAndGoWhileTheMirrorIsProtected(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		red, topic := withExtraTopic(t)
		b := red.b
		paused := red.addExtraTopic()
		stopped := red.addExtraTopic()
		red.protect("mirror.topics.ephemeral=red-extra.*")
		red.wait(settleTime)
		red.stop()
		b.checkRemovalsHere(topic)
		red.a.deleteTopic(topic)
		for range 40 {
			time.Sleep(100 * time.Millisecond)
			require.Equal(t, protection.Protected, b.status(".*").Status)
		}
		require.NotContains(t, namesOf(b.topics("")), topic)
		b.checkQuarantined(topic)
		red.createTopic(topic)
		red.a.writePadded(topic, 0)
		red.wait(5 * time.Second)
		require.Len(t, b.read(topic).readable, 1)
		require.Contains(t, b.mustRun("quarantine list --topic %s", topic).out, "topic-deleted")

		b.mustRun("mirror pause --topics %s", paused)
		b.mustRun("failover --yes --topics %s", stopped)
		red.a.deleteTopic(paused)
		red.a.deleteTopic(stopped)
		red.wait(syncTime)
		require.Subset(t, namesOf(b.topics("")), []string{paused, stopped})
	})
}

func TestSwitchoverNamesThePausedTopicThatHoldsItsOffsets(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newWorld(t, 1)
		red := w.addTeam("red", workload{plain: true, copier: atLeastOnce, interval: time.Second})
		blue := w.addTeam("blue", workload{plain: true, interval: time.Second})
		green := w.addTeam("green", workload{plain: true, interval: time.Second})
		w.protectAndSettle()
		w.b.mustRun("mirror pause --topics %s", blue.input())
		w.wait(busyTime)
		red.stop()
		began := time.Now()
		red.requireNoSwitchover("nothing was changed", "blue-in-", "PAUSED")
		require.Less(t, time.Since(began), time.Second)
		green.stop()
		w.b.mustRun("switchover --yes --timeout 20s --topics %s", green.pattern()) // it has no group that would wait
	})
}

func TestSwitchoverAcceptsAGroupBelowTheLogStartOfTheSource(t *testing.T) {
	for name, configs := range sample.Rows(map[string][]string{
		"followed":        nil,
		"not followed":    {"mirror.log.start.follow=false"},
		"local retention": {"mirror.topic.properties.exclude=retention.ms,segment.ms"},
	}) {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				w := newEmptyWorld(t, 1)
				w.addSites(false, nil, []string{
					"log.retention.ms=5000", "log.roll.ms=3000", "log.retention.check.interval.ms=1000",
				})
				red := w.addTeam("red", workload{plain: true, interval: time.Second / 2})
				require.NoError(t, w.a.adm.CommitAllOffsets(t.Context(), "abandoned",
					kadm.OffsetsList{{Topic: red.input(), At: 1, LeaderEpoch: -1}}.Offsets()))
				w.protect(configs...)
				w.wait(busyTime)
				red.purge(red.input())
				w.wait(settleTime)
				red.stop()
				w.b.run("waive early-removal") // it is no risk if the copy does not follow
				require.Equal(t, name == "local retention", w.b.run("waive records-missing").ok())
				require.Equal(t, protection.Protected, w.b.status(".*").Status)
				require.False(t, slices.Contains([]int64{0, 1}, w.a.read(red.input()).start[0]))
				w.b.mustRun("switchover --yes --timeout 20s")
			})
		})
	}
}

func TestFailbackIsAtRiskWhileAGroupNeedsWhatWasPurgedHere(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newWorld(t, 1)
		red := w.addTeam("red", workload{plain: true, interval: time.Second / 2})
		w.protectAndSettle()
		require.True(t, (&move{to: w.b, teams: w.teams}).switchOver(false))
		red.stop()
		var purged kadm.Offsets
		purged.AddOffset(red.input(), 0, 5, -1)
		_, err := w.a.adm.AlterTopicConfigs(t.Context(),
			[]kadm.AlterConfig{{Op: kadm.DeleteConfig, Name: "mirror.write.fence"}}, red.input())
		require.NoError(t, err)
		deleted, err := w.a.adm.DeleteRecords(t.Context(), purged)
		require.NoError(t, cmp.Or(err, deleted.Error()))
		w.a.createMirror()
		w.a.mustRun("mirror start --topics %s", red.input())
		// The first offset is read before a fetch has told where the source's log starts.
		for _, offset := range []int64{2, 5, 2} {
			want := map[int64]protection.Level{2: protection.AtRisk, 5: protection.Protected}[offset]
			require.NoError(t, w.b.adm.CommitAllOffsets(t.Context(), "slow",
				kadm.OffsetsList{{Topic: red.input(), At: offset, LeaderEpoch: -1}}.Offsets()))
			w.wait(10 * time.Second)
			w.a.run("waive records-missing") // whether or not a group needs them
			require.Equal(t, want, w.a.status(".*").Status)
			require.Equal(t, want == protection.AtRisk,
				strings.Contains(w.a.mustRun("failover --dry-run --json").out, "below-start"))
		}
	})
}

func TestAuditHasNoDoubtAboutAnEphemeralTopic(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", workload{})
		w.protect("mirror.topics.ephemeral=" + red.input())
		w.wait(3 * time.Second)
		w.a.deleteTopic(red.input())
		w.wait(settleTime)
		audit := w.b.mustRun("audit").out
		require.Contains(w.t, audit, "topic deleted")
		require.NotContains(w.t, audit, "not exact")
	})
}

func TestOnlyCopyOfARemovedTopicIsStillNamedAfterAFailover(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", workload{})
		const topic = "red-gone"
		red.createTopic(topic)
		w.a.write(topic, "v", 1)
		w.protect()
		w.wait(3 * time.Second)
		w.a.deleteTopic(topic)
		w.wait(5 * time.Second)
		w.b.mustRun("retire --yes --quarantine --topics %s", topic)
		w.b.mustRun("failover --yes")
		w.wait(2 * time.Second)
		note, _ := protection.Find(w.b.status(".*").Findings, protection.KindQuarantined)
		require.Equal(w.t, []string{topic}, note.Topics)
	})
}
