package world

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client/failover"
	"kagami/fsm/protection"
	"kagami/test/memnet"
	"kagami/test/nodetest"
	"kagami/test/sample"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// These tests lead to states that the oracle judges, and add what it cannot know.

var (
	writesTransactions = workload{transactions: true, interval: time.Second}
	copiesExactlyOnce  = workload{plain: true, copier: exactlyOnce, interval: time.Second}
)

func script(t *testing.T, f func(*world)) {
	t.Helper()
	virtual.Run(t, func(t *testing.T) { f(newWorld(t, 1)) })
}

func (m *move) rolledBack() (records int64) {
	for _, t := range m.report.Topics {
		records += t.RolledBack
	}
	return records
}

// failOverLater crashes the source, and fails over all teams once the operator has decided.
func (w *world) failOverLater(to *site, after time.Duration) *move {
	to.source.checkRemovalsHere("")
	m := &move{to: to, teams: w.teams, disaster: to.source.crashFor(untilRepaired)}
	w.wait(after)
	m.failOver(nil)
	return m
}

// addIdleTeamWithPausedAudit returns a team that has a consistent point, and whose audit topic is no longer copied.
func (w *world) addIdleTeamWithPausedAudit() *team {
	red := w.addTeam("red", writesTransactions)
	w.protectAndSettle()
	red.stop()
	w.wait(3 * time.Second)
	red.pause(untilRepaired, red.audit())
	return red
}

func TestRecordsThatLoseTheirMarkerAreCountedAndExported(t *testing.T) {
	script(t, func(w *world) {
		red := w.addIdleTeamWithPausedAudit()
		producer := testkit.Client(w.t, w.a.address, kgo.TransactionalID("large"),
			kgo.RecordPartitioner(kgo.ManualPartitioner()))
		require.NoError(w.t, producer.BeginTransaction())
		records := []*kgo.Record{{Topic: red.audit(), Value: []byte("one")}}
		for i := range 1000 {
			records = append(records, &kgo.Record{Topic: red.input(), Value: fmt.Append(nil, "large", i)})
		}
		require.NoError(w.t, producer.ProduceSync(w.t.Context(), records...).FirstErr())
		require.NoError(w.t, producer.EndTransaction(w.t.Context(), kgo.TryCommit))
		producer.Close()
		w.wait(3 * time.Second)

		refused := w.b.runWithInput("n\n", "failover")
		require.Contains(w.t, refused.err, "A failover would also roll back 1000 copied records.")
		require.Contains(w.t, refused.err, "roll back 1000 copied records and make them writable here?")
		require.Regexp(w.t, `Nothing was changed(.|\n)*ROLLED-BACK(.|\n)*red-in +\d +\S+ +1000 +0 known; writes after`,
			w.b.mustRun("failover --dry-run").out)
		w.checkAccess()
		m := w.failOverLater(w.b, busyTime)
		require.EqualValues(w.t, 1000, m.rolledBack())
		require.Equal(w.t, 1000, strings.Count(w.b.runQuietly("", "quarantine export --topic "+red.input()).out, "\n"))
	})
}

// The second transaction loses its marker too, but is part of the point and is committed again.
func TestExportOmitsTransactionsThatAreCommittedAgain(t *testing.T) {
	script(t, func(w *world) {
		red := w.addIdleTeamWithPausedAudit()
		begin := func(id string, topics ...string) *kgo.Client {
			producer := testkit.Client(w.t, w.a.address, kgo.TransactionalID(id),
				kgo.RecordPartitioner(kgo.ManualPartitioner()))
			require.NoError(w.t, producer.BeginTransaction())
			for _, topic := range topics {
				require.NoError(w.t,
					producer.ProduceSync(w.t.Context(), &kgo.Record{Topic: topic, Value: []byte(id)}).FirstErr())
			}
			return producer
		}
		for _, producer := range []*kgo.Client{begin("undone", red.input(), red.audit()), begin("kept", red.input())} {
			require.NoError(w.t, producer.EndTransaction(w.t.Context(), kgo.TryCommit))
			producer.Close()
			w.wait(2 * time.Second)
		}
		w.a.crashFor(untilRepaired)
		require.Regexp(w.t, `red-in +\d +\S+ +1 +0 known; writes after`, w.b.mustRun("failover --yes").out)
		exported := w.b.mustRun("quarantine export --topic %s", red.input()).out
		require.Contains(w.t, exported, "undone")
		require.NotContains(w.t, exported, "kept")
		require.Contains(w.t, w.b.read(red.input()).readable, "kept")
	})
}

func TestTroubleOfOneTeamLeavesThePointOfAnotherAlone(t *testing.T) {
	t.Parallel()
	for name, trouble := range sample.Rows(map[string]func(*team){
		"recreated changelog for 30 s": func(red *team) {
			red.deleteTopic(red.changelog(), true)
			red.keepBusy(30 * time.Second)
		},
		"recreated changelog for 80 s": func(red *team) {
			red.deleteTopic(red.changelog(), true)
			red.keepBusy(80 * time.Second)
		},
		"paused topic when its transactions are given up": func(red *team) {
			red.pause(untilRepaired, red.changelog())
			red.wait(290 * time.Second)
			red.keepBusy(14 * time.Second)
		},
		"paused topic and a restart": func(red *team) {
			red.pause(untilRepaired, red.changelog())
			red.endFault(red.b.crashFor(0))
			red.keepBusy(2 * settleTime)
		},
	}) {
		t.Run(name, func(t *testing.T) {
			script(t, func(w *world) {
				red := w.addTeam("red", copiesExactlyOnce)
				blue := w.addTeam("blue", copiesExactlyOnce)
				w.protectAndSettle()
				trouble(red)
				m := w.failOverLater(w.b, busyTime)
				require.True(w.t, m.healthy[blue])
				require.True(w.t, m.calledExact(blue))
			})
		})
	}
}

// checkPointOutlives lets a team lose a partition that its standby was behind on, and then fails over after an outage.
func checkPointOutlives(t *testing.T, outage func(*world)) {
	t.Helper()
	script(t, func(w *world) {
		red := w.addTeam("red", copiesExactlyOnce)
		w.protectAndSettle()
		red.pause(untilRepaired, red.changelog())
		w.wait(3 * time.Second)
		red.breakDown(untilRepaired, red.changelog())
		outage(w)
		m := w.failOverLater(w.b, busyTime)
		require.Positive(w.t, m.rolledBack())
		require.True(w.t, m.calledExact(red))
	})
}

func TestPointOutlivesAnHourWithoutAPartition(t *testing.T) {
	sample.Skip(t, "TestPointOutlivesTheReturnOfPartOfTheSource")
	checkPointOutlives(t, func(w *world) { w.wait(time.Hour) })
}

func TestPointOutlivesTheReturnOfPartOfTheSource(t *testing.T) {
	checkPointOutlives(t, func(w *world) {
		w.a.crashFor(80 * time.Second)
		w.wait(3 * time.Minute)
	})
}

func TestPointExpiresWhenItWouldUndoMoreThanAMinute(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", writesTransactions)
		w.protectAndSettle()
		red.pause(untilRepaired, red.audit())
		w.keepBusy(70 * time.Second)
		m := w.failOverLater(w.b, busyTime)
		require.Zero(w.t, m.rolledBack())
		require.Contains(w.t, m.report.Inconsistent, red.input())
	})
}

// After five minutes, offsets and purges no longer wait for the point. The restart shows that the stored point knows.
func TestFailoverRestoresOrNamesWhatHasOvertakenThePoint(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", copiesExactlyOnce)
		blue := w.addTeam("blue", workload{plain: true, copier: atLeastOnce, interval: time.Second})
		w.protectAndSettle()
		red.pause(untilRepaired, red.changelog())
		w.wait(busyTime)
		red.stop()
		red.purge(red.input())
		w.wait(6 * time.Minute)
		require.Equal(w.t, w.a.offsets(red.group(), red.input()), w.b.offsets(red.group(), red.input()))

		m := &move{to: w.b, teams: w.teams, disaster: w.a.crashFor(untilRepaired)}
		w.endFault(w.b.crashFor(0))
		w.wait(busyTime)
		m.failOver(nil)
		require.Positive(w.t, m.rolledBack())
		require.True(w.t, m.calledExact(red))
		aboutGroups := slices.DeleteFunc(slices.Clone(m.report.Warnings), func(f protection.Finding) bool {
			return len(f.Groups) == 0
		})
		ahead, _ := protection.Find(aboutGroups, protection.KindProgressAhead)
		require.Equal(w.t, []string{blue.group()}, ahead.Groups)
		require.Contains(w.t, w.b.mustRun("failover --yes").out, "Warning: group blue-copier", "a repeated command")
		start := w.b.read(red.input()).start
		for p, offset := range w.b.offsets(red.group(), red.input()) {
			require.LessOrEqual(w.t, start[p], offset, "the purge has removed input whose results are rolled back")
		}
	})
}

func TestFailoverNamesWhatAnExactlyOnceApplicationLacks(t *testing.T) {
	t.Parallel()
	for config, named := range sample.Rows(map[string]string{
		"mirror.groups.exclude=red-copier": "group red-copier: committed in transactions, " +
			"but the offsets are not mirrored",
		"mirror.topics.exclude=red-changelog": "topic red-changelog: not mirrored, but used in transactions",
	}) {
		t.Run(config, func(t *testing.T) {
			script(t, func(w *world) {
				w.addTeam("red", copiesExactlyOnce)
				w.addTeam("blue", copiesExactlyOnce)
				w.protect()
				w.b.mustRun("mirror alter --mirror %s --set %s", mirrorName, config)
				w.wait(settleTime)
				require.Contains(w.t, w.b.run("status --topics red-in,red-out").out, named)
				require.NotContains(w.t, w.b.run("status --topics blue-.*").out, named)

				w.a.crashFor(untilRepaired)
				w.endFault(w.b.crashFor(0))
				r := w.b.mustRun("failover --yes")
				require.NotContains(w.t, r.err, "stay exact")
				require.Contains(w.t, r.out, "Warning: "+named)
				require.Contains(w.t, r.out, "red-in, red-out: NOT at a consistent point")
				require.Contains(w.t, r.out, "topics blue-changelog, blue-in, blue-out: at the consistent point")
			})
		})
	}
}

func TestIdleTopicIsAtThePointAfterAnUndoneFailover(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", writesTransactions)
		w.protectAndSettle()
		red.stop()
		w.wait(3 * time.Second)
		w.b.mustRun("failover --yes")
		nodetest.Produce(w.t, w.b.cl, red.audit(), 3)
		w.b.mustRun("mirror start --topics %s --force", red.pattern())
		w.wait(settleTime)
		require.Contains(w.t, w.b.mustRun("failover --yes").out, "topics red-audit, red-in: at the consistent point")
	})
}

// The undo removes the results of what the copier has done on B, and A is lost before its offsets replace B's.
func TestFailoverRightAfterAnUndoWarnsOfLocalOffsets(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", copiesExactlyOnce)
		blue := w.addTeam("blue", writesTransactions)
		w.protectAndSettle()
		(&move{to: w.b, teams: []*team{red}}).failOver(nil)
		w.wait(busyTime)
		blue.pause(untilRepaired, blue.audit()) // which holds the offsets back
		red.undoFailover()
		w.wait(busyTime)
		m := &move{to: w.b, teams: w.teams, disaster: w.a.crashFor(untilRepaired)}
		w.endFault(w.b.crashFor(0))
		m.failOver(nil)
		pending, _ := protection.Find(m.report.Warnings, protection.KindOffsetsPending)
		require.Contains(w.t, pending.Topics, red.input())
	})
}

func TestNoteAboutLocalOffsetsEndsWithTheirSync(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", copiesExactlyOnce)
		w.protectAndSettle()
		(&move{to: w.b, teams: w.teams}).failOver(nil)
		w.wait(busyTime)
		red.undoFailover()
		w.keepBusy(settleTime)
		require.True(w.t, w.loseAndFailOver(w.b).calledExact(red))
	})
}

// A keeps the group's member until its session times out, so it does not copy the group's offsets.
func TestFailoverNamesAGroupWhoseOffsetsAreNotCopied(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", workload{transactions: true, copier: exactlyOnce, interval: time.Second})
		w.protectAndSettle()
		first := w.loseAndFailOver(w.b)
		w.wait(busyTime)
		red.pauseCopier(untilRepaired)
		w.endFault(first.disaster)
		red.failBack()
		w.wait(busyTime)
		live, _ := protection.Find(w.loseAndFailOver(w.a).report.Warnings, protection.KindLiveGroup)
		require.Equal(w.t, []string{red.group()}, live.Groups)
	})
}

func TestWindowOfAChainIncludesTheAgeOfThePoint(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", writesTransactions)
		blue := w.addTeam("blue", copiesExactlyOnce)
		w.addChain()
		w.protectAndSettle()
		red.pause(untilRepaired, red.audit())
		for range 8 {
			w.wait(5 * time.Second)
			w.checkRemovals("")
		}
		status := w.c.look()
		require.Greater(w.t, windowOf(status, red.input()), 38*time.Second)
		require.Less(w.t, windowOf(status, blue.output()), rollbackMax)
		m := w.failOverLater(w.c, busyTime)
		require.Positive(w.t, m.rolledBack())
		require.True(w.t, m.calledExact(blue))
	})
}

func TestChainAndLocalTransactionsBothGetAPoint(t *testing.T) {
	sample.Skip(t, "TestWindowOfAChainIncludesTheAgeOfThePoint")
	script(t, func(w *world) {
		red := w.addTeam("red", copiesExactlyOnce)
		blue := w.addTeam("blue", copiesExactlyOnce)
		w.addChain()
		w.protectAndSettle()
		red.stop()
		w.wait(3 * time.Second)
		(&move{to: w.b, teams: []*team{red}}).failOver(nil)
		w.keepBusy(time.Minute)
		m := w.loseAndFailOver(w.c)
		require.True(w.t, m.calledExact(red))
		require.True(w.t, m.calledExact(blue))
		require.Less(w.t, windowOf(m.status, red.output()), rollbackMax)
	})
}

func TestWindowIncludesTheStoredPointRightAfterARestart(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", writesTransactions)
		w.protectAndSettle()
		red.pause(untilRepaired, red.audit())
		red.awaitProgress(ruleRecovery) // the point stands still from the next transaction on
		w.wait(2 * busyTime)
		m := &move{to: w.b, teams: w.teams, disaster: w.a.crashFor(untilRepaired)}
		w.endFault(w.b.crashFor(0))
		for range 50 {
			window := windowOf(w.b.status(".*"), red.input())
			require.True(w.t, window < 0 || window > 2*busyTime, window)
			time.Sleep(10 * time.Millisecond)
		}
		m.failOver(nil)
	})
}

func TestStatusPromptAndReportShowTheSameTime(t *testing.T) {
	script(t, func(w *world) {
		w.addTeam("red", writesTransactions)
		w.protectAndSettle()
		w.b.impairLink(untilRepaired, memnet.Link{Cut: true})
		w.wait(10 * time.Second)
		at := w.b.status(".*").MissingAfter.Format(time.RFC3339)
		require.NotContains(w.t, w.b.mustRun("status").out, "may be missing", "it is still protected")
		w.wait(30 * time.Second)
		require.Regexp(w.t, "writes after "+at+"|since "+at+", .* writes after that time", w.b.run("status").out)
		r := w.b.mustRun("failover --yes")
		require.Contains(w.t, r.err, "Writes after "+at+" may be missing.")
		require.Contains(w.t, r.out, "known; writes after "+at)
		require.Contains(w.t, w.b.mustRun("audit --mirror %s", mirrorName).out, "accepted after "+at)
	})
}

// The local topic is replaced between two steps of the coordinator, and has fewer partitions afterwards.
func TestPointRecoversFromAReplacedTopic(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", writesTransactions)
		red.addPartition(red.audit())
		red.addPartition(red.audit())
		w.protectAndSettle()
		red.deleteTopic(red.audit(), true)
		w.wait(3 * time.Second)
		w.b.replaceTopics(red.audit())
		w.repairAll()
		w.keepBusy(settleTime + time.Second)
		m := w.loseAndFailOver(w.b)
		require.True(w.t, m.healthy[red])
		require.Contains(w.t, m.report.Consistent, red.audit())
	})
}

// Blue holds the offsets back, so red's group still has the offsets that it committed on B before the undo.
func TestFailoverReplacesLocalOffsetsFromBeforeTheStop(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", copiesExactlyOnce)
		blue := w.addTeam("blue", writesTransactions)
		w.protectAndSettle()
		red.stop()
		(&move{to: w.b, teams: []*team{red}}).failOver(nil)
		w.wait(busyTime)
		blue.pause(untilRepaired, blue.audit())
		red.undoFailover()
		w.keepBusy(settleTime)
		w.loseAndFailOver(w.b)
		require.Empty(w.t, red.maySkip)
		require.Empty(w.t, red.mayRepeat)
	})
}

// A keeps running after a mistaken failover. When B follows it again, the offsets must wait for their results.
func TestOffsetsWaitForTheirResultsAfterAnUndo(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", workload{plain: true, copier: atLeastOnce, interval: time.Second})
		w.addTeam("blue", workload{plain: true, interval: time.Second}) // keeps the offset sync running
		w.protectAndSettle()
		var report failover.Report
		require.NoError(w.t,
			json.Unmarshal([]byte(w.b.mustRun("failover --yes --json --topics %s", red.pattern()).out), &report))
		w.wait(busyTime)
		red.stop()
		w.wait(busyTime)
		before := w.b.offsets(red.group(), red.input())
		input, _ := topicReport(report, red.input())
		for p, jump := range input.Jumps {
			before[p] = min(before[p], jump.From) // the start moves a caught-up group back
		}
		require.NotEqual(w.t, w.a.offsets(red.group(), red.input()), before)

		w.b.mustRun("mirror start --topics %s", red.pattern())
		red.pause(untilRepaired, red.output())
		w.wait(busyTime)
		require.Equal(w.t, before, w.b.offsets(red.group(), red.input()))
	})
}

// The first points wait for the paused topic, and their patience ends after the source is lost.
func TestNoFirstPointAppearsOnceTheSourceIsLost(t *testing.T) {
	script(t, func(w *world) {
		blue := w.addTeam("blue", workload{plain: true, interval: time.Second})
		w.protectAndSettle()
		blue.pause(untilRepaired, blue.input())
		w.addTeam("red", writesTransactions)
		w.wait(8 * time.Second)
		w.b.impairLink(untilRepaired, memnet.Link{Cut: true})
		require.Empty(w.t, w.b.status(".*").Points)
		w.wait(busyTime)
		require.Empty(w.t, w.b.status(".*").Points)
	})
}

// The patience of the first points ends in a step that waits for the lost source, and the failover interrupts that
// step.
func TestNoFirstPointAppearsDuringAFailover(t *testing.T) {
	t.Parallel()
	for i := range sample.Count(6) {
		lostAfter := 10*time.Second + time.Duration(i)*400*time.Millisecond
		t.Run(fmt.Sprint(lostAfter), func(t *testing.T) {
			script(t, func(w *world) {
				blue := w.addTeam("blue", workload{plain: true, interval: time.Second})
				w.protectAndSettle()
				blue.pause(untilRepaired, blue.input())
				w.addTeam("red", writesTransactions)
				w.wait(lostAfter)
				m := &move{to: w.b, teams: w.teams, disaster: w.b.impairLink(untilRepaired, memnet.Link{Cut: true})}
				hadPoint := len(w.b.status(".*").Points) > 0
				m.failOver(nil)
				require.Equal(w.t, hadPoint, len(m.report.Consistent) > 0)
			})
		})
	}
}

// The mirror has seen no transaction of these topics, so each is a set of its own. Their application commits while the
// mirror has no coordinator, and one of the topics then stays behind.
func TestUnseenTransactionIsNotTornAtThePoint(t *testing.T) {
	t.Parallel()
	for after, atThePoint := range sample.Rows(map[time.Duration][]string{
		20 * time.Second: {"red-audit", "red-in"}, 80 * time.Second: {"red-in"},
	}) {
		t.Run(fmt.Sprint(after), func(t *testing.T) {
			script(t, func(w *world) {
				red := w.addTeam("red", writesTransactions)
				w.wait(busyTime)
				red.stop()
				w.protectAndSettle()
				red.pause(untilRepaired, red.audit())
				down := w.b.crashFor(untilRepaired)
				red.start()
				w.wait(busyTime)
				red.stop()
				w.endFault(down)
				w.wait(after)
				require.ElementsMatch(w.t, atThePoint, w.loseAndFailOver(w.b).report.Consistent)
			})
		})
	}
}

// The mirror has seen at most an aborted transaction of the copier, which did not get as far as its offsets. The copier
// then works while the mirror has no coordinator, and the set of its input stays behind.
func TestUnseenApplicationIsNotCalledExact(t *testing.T) {
	t.Parallel()
	for name, aborts := range sample.Rows(map[string]bool{"no transaction": false, "aborted transaction": true}) {
		t.Run(name, func(t *testing.T) {
			script(t, func(w *world) {
				red := w.addTeam("red", workload{transactions: true, copier: exactlyOnce, interval: time.Second})
				w.wait(busyTime)
				red.pauseCopier(untilRepaired)
				w.protectAndSettle()
				if aborts {
					producer := testkit.Client(w.t, w.a.address, kgo.TransactionalID(red.group()))
					require.NoError(w.t, producer.BeginTransaction())
					results := []*kgo.Record{{Topic: red.output()}, {Topic: red.changelog(), Key: []byte("key")}}
					require.NoError(w.t, producer.ProduceSync(w.t.Context(), results...).FirstErr())
					require.NoError(w.t, producer.EndTransaction(w.t.Context(), kgo.TryAbort))
					producer.Close()
					w.wait(busyTime)
				}
				red.pause(untilRepaired, red.audit())
				down := w.b.crashFor(untilRepaired)
				red.restart(func() { red.copierPaused = false })
				w.wait(busyTime)
				red.stop()
				w.endFault(down)
				w.wait(20 * time.Second)
				require.False(w.t, w.loseAndFailOver(w.b).calledExact(red))
			})
		})
	}
}

// The warning reaches an operator who may not see the group, although the mirror itself may not see it either.
func TestDeniedGroupIsNotCalledExact(t *testing.T) {
	sample.Skip(t, "TestFailoverNamesAGroupWhoseOffsetsAreNotCopied")
	script(t, func(w *world) {
		red := w.addTeam("red", copiesExactlyOnce)
		w.a.mustRun("acl add --deny-principal User:mirror-b --operation Describe --group %s", red.group())
		w.protectAndSettle()
		require.Contains(w.t, w.b.run("status").out,
			"group red-copier: committed in transactions, but the offsets are not mirrored")

		w.b.mustRun("acl add --deny-principal User:mirror-c --operation Describe --group %s", red.group())
		login := w.writeFile(
			"security.protocol=SASL_PLAINTEXT",
			"sasl.mechanism=PLAIN",
			`sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required username="mirror-c" password="secret";`,
		)
		restricted := &site{world: w, name: w.b.name, address: w.b.login}
		r := restricted.mustRun("failover --dry-run --command-config %s", login)
		require.NotContains(w.t, r.String(), red.group())
		require.NotContains(w.t, r.err, "stay exact")
		require.Contains(w.t, r.out, "NOT at a consistent point")

		w.a.mustRun("acl remove --yes --deny-principal User:mirror-b --operation Describe --group %s", red.group())
		w.keepBusy(time.Minute)
		require.True(w.t, w.loseAndFailOver(w.b).calledExact(red))
	})
}

// The copier's first transaction connects its input, which has no entry yet, to topics that have one. The source is
// lost before the point can include that.
func TestLastStepDoesNotAdvanceASetWithoutItsInput(t *testing.T) {
	t.Parallel()
	for _, lostAfter := range sample.Values([]time.Duration{200, 500, 800, 1100}) {
		t.Run(fmt.Sprint(lostAfter*time.Millisecond), func(t *testing.T) {
			script(t, func(w *world) {
				red := w.addTeam("red", copiesExactlyOnce)
				w.wait(busyTime)
				red.pauseCopier(settleTime + busyTime)
				w.protectAndSettle()
				w.endFaults(everyFault)
				for results := len(w.a.recordsOf(red.output())); len(w.a.recordsOf(red.output())) == results; {
					time.Sleep(10 * time.Millisecond)
				}
				time.Sleep(lostAfter * time.Millisecond)
				require.True(w.t, w.failOverLater(w.b, busyTime).calledExact(red))
			})
		})
	}
}

func TestFailoverNamesAGroupWhoseFirstOffsetsWait(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", workload{plain: true, interval: time.Second})
		blue := w.addTeam("blue", workload{plain: true, copier: atLeastOnce, interval: time.Second})
		red.createTopic(red.output())
		w.protectAndSettle()
		red.pause(untilRepaired, red.output())
		red.restart(func() { red.copier = atLeastOnce })
		isRisk := func(after time.Duration) bool {
			w.wait(after)
			f, found := protection.Find(w.b.status(".*").Findings, protection.KindFirstOffsets)
			require.True(w.t, found)
			return f.Risk
		}
		require.False(w.t, isRisk(2*busyTime))
		require.True(w.t, isRisk(time.Minute))
		m := w.failOverLater(w.b, busyTime)
		first, _ := protection.Find(m.report.Warnings, protection.KindFirstOffsets)
		require.Equal(w.t, []string{red.group()}, first.Groups, "%s has offsets here", blue.group())
	})
}

// The restored source writes the copier's next commits at offsets of __consumer_offsets that the mirror has already
// read.
//
// The source is Kagami, because virtual time can place the loss between two of the mirror's reads. No test repeats this
// with Apache Kafka.
func TestPointHasTheCommitsThatFollowALossOfInternalRecords(t *testing.T) {
	for name, regrows := range sample.Rows(map[string]bool{
		"the log is still shorter": false, "the log has grown again": true,
	}) {
		t.Run(name, func(t *testing.T) {
			script(t, func(w *world) {
				red := w.addTeam("red", copiesExactlyOnce)
				w.protectAndSettle()
				red.stop()
				w.wait(3 * time.Second)
				pad := func() {
					for range 200 {
						offsets := kadm.OffsetsList{{Topic: red.output(), LeaderEpoch: -1}}.Offsets()
						assert.NoError(w.t, w.a.adm.CommitAllOffsets(w.t.Context(), red.group(), offsets))
					}
				}
				time.AfterFunc(time.Second, pad)
				time.AfterFunc(5*time.Second, func() {
					virtual.Network().SetLink(w.b.name, w.a.name, memnet.Link{Cut: true})
				})
				w.a.restoreAfter(6 * time.Second)
				w.wait(10 * time.Second)
				red.stop()
				if regrows {
					pad()
				}
				virtual.Network().SetLink(w.b.name, w.a.name, memnet.Link{})
				w.repairAll()
				w.wait(time.Minute)

				m := w.failOverLater(w.b, busyTime)
				require.True(w.t, m.calledExact(red))
			})
		})
	}
}

// The copy is longer than the old point again before the coordinator's next step, but has other records at its offsets.
func TestPointIsVoidOnceTheCopyHasFollowedATruncation(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", writesTransactions)
		w.protectAndSettle()
		w.a.restoreAfter(6 * time.Second)
		w.wait(20 * time.Second)
		require.NotEmpty(w.t, w.b.status(".*").Points)
		// The held input keeps the set from getting a new point.
		w.b.mustRun("mirror recover --force --topics %s", red.audit())
		w.wait(2 * time.Second)
		require.Empty(w.t, w.b.status(".*").Points)
	})
}

func TestFailoverDoesNotSplitTheFirstOpenTransaction(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", writesTransactions)
		w.wait(busyTime)
		red.stop()
		w.protectAndSettle()
		producer := testkit.Client(w.t, w.a.address, kgo.TransactionalID("open"))
		require.NoError(w.t, producer.BeginTransaction())
		require.NoError(w.t, producer.ProduceSync(w.t.Context(), &kgo.Record{Topic: red.input()},
			&kgo.Record{Topic: red.audit()}).FirstErr())
		w.wait(2 * time.Second)
		require.Contains(w.t, w.b.run("failover --yes --topics %s", red.input()).err,
			"the selected topics share transactions with others")
	})
}
