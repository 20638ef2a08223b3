package world

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/test/memnet"
	"kagami/test/sample"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// withWindow runs f with a team whose copy has a restore point, and a window of the given length.
func withWindow(t *testing.T, window time.Duration, load workload, f func(red *team)) {
	t.Helper()
	virtual.Run(t, func(t *testing.T) {
		w := newWorld(t, 1, append([]string{
			"offsets.topic.num.partitions=3", "transaction.state.log.num.partitions=3",
			"mirror.state.topic.num.partitions=2",
		}, actsSoon...)...)
		w.window = window
		red := w.addTeam("red", load)
		w.protect()
		w.keepBusy(11 * busyTime) // a full minute begins after the copy has settled
		f(red)
	})
}

// beginMistakesNow returns the move to the newest restore point.
func (t *team) beginMistakesNow() *move {
	at, ok := t.standby.newestPoint()
	require.True(t.t, ok)
	return t.beginMistakes(at)
}

func (s *site) requireRisk(kind protection.Kind) protection.Finding {
	status := s.status(".*")
	require.Equal(s.t, protection.AtRisk, status.Status)
	for _, f := range status.Findings {
		if f.Kind == kind && f.Risk {
			return f
		}
	}
	require.Failf(s.t, "no such risk", "%s is not among %v", kind, status.Findings)
	return protection.Finding{}
}

func TestRewindUndoesMistakesAndFailsBack(t *testing.T) {
	t.Parallel()
	for name, mistake := range sample.Rows(map[string]func(*team){
		"purge":     (*team).emptyTopics,
		"retention": (*team).shortenRetention,
		"reset":     (*team).skipBacklog,
		"deletion":  func(red *team) { red.deleteTopic(red.changelog(), true) },
		"compaction": func(red *team) {
			before := red.a.read(red.changelog())
			red.overwriteKeys()
			red.wait(30 * time.Second)
			for value := range red.a.read(red.changelog()).readable {
				require.NotContains(red.t, before.readable, value, "the source has not compacted")
			}
		},
	}) {
		t.Run(name, func(t *testing.T) {
			withWindow(t, time.Hour, copiesExactlyOnce, func(red *team) {
				m := red.beginMistakesNow()
				mistake(red)
				red.wait(10 * time.Second)
				red.endFault(red.b.crashFor(0))
				m.failOver(nil)
				require.True(red.t, m.calledExact(red))
				require.Positive(red.t, m.rolledBack())
				require.Contains(red.t, red.b.run("failover --yes --at 100h").err, "have been rewound to")

				red.reconnect(red.failBack)
				red.finish()
				for _, topic := range red.coreTopics() {
					copied := red.a.read(topic)
					for _, r := range red.b.read(topic).readable {
						require.True(red.t, copied.has(r), "the failback has left out %s of %s", r, topic)
					}
				}
			})
		})
	}
}

func TestKeptInputIsProcessedAgain(t *testing.T) {
	withWindow(t, time.Hour, copiesExactlyOnce, func(red *team) {
		m := red.beginMistakesNow()
		red.keepBusy(14 * time.Second)
		refused := red.b.run("failover --yes%s --keep %s", m.rewind.options(), red.output())
		require.Contains(red.t, refused.err, "it cannot be kept")
		red.checkAccess()

		red.keepInputs(m.rewind)
		m.failOver(nil)
		input, _ := topicReport(m.report, red.input())
		output, _ := topicReport(m.report, red.output())
		require.Zero(red.t, input.RolledBack)
		require.Positive(red.t, output.RolledBack)
		require.True(red.t, m.calledExact(red))
		red.finish()
	})
}

func TestEarlyRemovalIsARiskUntilItIsWaived(t *testing.T) {
	t.Parallel()
	for name, tc := range sample.Rows(map[string]struct {
		window       time.Duration
		text, advice string
	}{
		"without a window": {0, `the quarantine has [1-9]\d* of the \d+ offsets until `, "kagami quarantine list"},
		"with a window":    {time.Hour, "the rewind window keeps them until ", "kagami failover .* --at .* --dry-run"},
	}) {
		t.Run(name, func(t *testing.T) {
			withWindow(t, tc.window, workload{plain: true, interval: time.Second}, func(red *team) {
				b := red.b
				purge := func() {
					red.purge(red.input())
					red.keepBusy(busyTime)
				}
				purge()
				f := b.requireRisk(protection.KindEarlyRemoval)
				require.Equal(red.t, []string{red.input()}, f.Topics)
				require.Regexp(red.t, tc.text, f.Text)
				require.Regexp(red.t, tc.advice, b.run("status").out)
				b.checkAgreement()

				red.endFault(b.crashFor(0))
				red.wait(11 * time.Minute)
				require.Equal(red.t, f.Event, b.requireRisk(protection.KindEarlyRemoval).Event)
				b.mustRun("waive early-removal:%s", f.Event)
				red.keepBusy(busyTime)
				require.Equal(red.t, protection.Protected, b.look().Status)

				purge()
				b.requireRisk(protection.KindEarlyRemoval)
				b.mustRun("waive early-removal:%s", red.input())
				purge()
				require.Equal(red.t, protection.Protected, b.look().Status)
			})
		})
	}
}

func TestPurgeThatOvertakesTheCopyIsARisk(t *testing.T) {
	t.Parallel()
	for _, window := range sample.Values([]time.Duration{0, time.Hour}) {
		t.Run(window.String(), func(t *testing.T) {
			withWindow(t, window, workload{plain: true, interval: time.Second}, func(red *team) {
				red.pause(5*time.Second, red.input())
				red.wait(4 * time.Second)
				now := red.a.read(red.input())
				red.purgeBelow(now, now.end)
				red.keepBusy(2 * busyTime)
				red.b.requireRisk(protection.KindEarlyRemoval)
			})
		})
	}
}

func TestOffsetJumpDoesNotHideAnEarlyRemoval(t *testing.T) {
	sample.Skip(t, "TestEarlyRemovalIsARiskUntilItIsWaived")
	withWindow(t, 0, workload{plain: true, interval: time.Second}, func(red *team) {
		old := red.a.read(red.input()).end
		red.loseAndFailOver(red.b)
		red.reconnect(red.failBack)
		red.repairAll()
		red.purgeBelow(red.b.read(red.input()), old)
		red.wait(busyTime)
		red.a.requireRisk(protection.KindEarlyRemoval)
	})
}

func TestPurgeWithinABatchBeforeTheFirstCopyIsNoRisk(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", workload{})
		cl := testkit.Client(w.t, w.a.address, kgo.RecordPartitioner(kgo.ManualPartitioner()),
			kgo.ProducerLinger(time.Second))
		require.NoError(w.t, cl.ProduceSync(w.t.Context(), w.newRecords(w.rand, red.input(), "p", 10)...).FirstErr())
		cl.Close()
		red.purgeBelow(w.a.read(red.input()), map[int32]int64{0: 8})
		w.protectAndSettle()
		require.EqualValues(w.t, 8, w.b.read(red.input()).start[0])
		require.Equal(w.t, protection.Protected, w.b.look().Status)
	})
}

func TestOrdinaryRemovalsAreNoRisk(t *testing.T) {
	sample.Skip(t, "TestPurgeWithinABatchBeforeTheFirstCopyIsNoRisk")
	withWindow(t, time.Hour, workload{plain: true, interval: time.Second}, func(red *team) {
		const expiring, routine = "red-expiring", "red-app-repartition"
		red.a.mustRun("topic create %s --config retention.ms=20000 --config segment.ms=1000", expiring)
		red.a.mustRun("topic create %s", routine)
		for range 10 {
			red.a.writePadded(expiring, 0)
			red.a.writePadded(routine, 0)
			red.wait(time.Second)
		}
		red.purge(routine)
		red.notePurge(partitionID{red.a.read(expiring).id, 0}, 10)
		red.wait(90 * time.Second) // an idle log is checked once in twelve intervals
		require.Empty(red.t, red.a.read(expiring).readable)
		require.Equal(red.t, protection.Protected, red.b.look().Status)
		require.Len(red.t, red.b.read(routine).readable, 10, "the window keeps even those")
	})
}

func TestGroupReturnsToItsOffsetsOnTheSource(t *testing.T) {
	withWindow(t, 0, workload{plain: true, copier: atLeastOnce, interval: time.Second}, func(red *team) {
		red.stop()
		red.wait(70 * time.Second)
		before := red.a.offsets(red.group(), red.input())
		at := time.Now().UTC().Format(time.RFC3339)
		red.a.mustRun("group reset %s --topic %s --to earliest --execute", red.group(), red.input())
		red.wait(2 * time.Minute)
		red.endFault(red.b.crashFor(0))

		command := fmt.Sprintf("group reset %s --as-of %s --on-source --source-config %s", red.group(), at,
			red.writeFile("bootstrap.servers="+red.a.address, "security.protocol=PLAINTEXT"))
		red.b.mustRun("%s", command)
		require.NotEqual(red.t, before, red.a.offsets(red.group(), red.input()), "a preview changes nothing")
		red.b.mustRun("%s --execute", command)
		require.Equal(red.t, before, red.a.offsets(red.group(), red.input()))
		require.Contains(red.t, red.b.run("group reset %s --as-of 1h", red.group()).err,
			"is outside the history, which reaches from ")
		require.Contains(red.t, red.b.run("failover --yes --at %s", at).err, "has no rewind window")
	})
}

func TestGapKeepsTheLogIfTheLogStartIsNotFollowed(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", workload{
			plain: true, transactions: true, openFor: 8 * time.Second, interval: time.Second,
		})
		w.protect("mirror.log.start.follow=false")
		w.keepBusy(21 * time.Second)
		before := w.b.read(red.input())
		w.b.impairLink(8*time.Second, memnet.Link{Cut: true})
		w.wait(7 * time.Second)
		now := w.a.read(red.input())
		red.purgeBelow(now, now.end)
		w.keepBusy(42 * time.Second)

		after := w.b.read(red.input())
		require.Contains(w.t, w.b.mustRun("mirror describe --json").out, `"gapTo"`)
		require.Greater(w.t, len(after.readable), len(before.readable))
		for _, r := range before.readable {
			require.True(w.t, after.has(r), "the copy has lost %s", r)
		}
		w.b.look()
	})
}

// The gap is one offset long, so it has no room for the ABORT markers of two open transactions.
func TestShortGapHidesNoLaterTransaction(t *testing.T) {
	withWindow(t, time.Hour, workload{plain: true, interval: time.Second}, func(red *team) {
		ctx := red.t.Context()
		topic := red.input()
		begin := func(producer *kgo.Client, value string) {
			require.NoError(red.t, producer.BeginTransaction())
			require.NoError(red.t,
				producer.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte(value)}).FirstErr())
		}
		red.stop()
		var producers []*kgo.Client
		for _, id := range []string{"first", "second"} {
			producer := testkit.Client(red.t, red.a.address, kgo.TransactionalID(id),
				kgo.RecordPartitioner(kgo.ManualPartitioner()))
			begin(producer, id)
			producers = append(producers, producer)
		}
		red.wait(2 * time.Second)
		red.b.mustRun("mirror pause --topics %s", topic)
		red.wait(time.Second)
		require.NoError(red.t, producers[0].EndTransaction(ctx, kgo.TryCommit))
		red.wait(time.Second)
		now := red.a.read(topic)
		red.purgeBelow(now, map[int32]int64{0: now.end[0]})
		require.NoError(red.t, producers[1].EndTransaction(ctx, kgo.TryCommit))
		begin(producers[0], "later")
		require.NoError(red.t, producers[0].EndTransaction(ctx, kgo.TryCommit))
		red.b.mustRun("mirror resume --topics %s", topic)
		red.wait(3 * time.Second)
		copied := red.b.read(topic)
		require.Less(red.t, copied.start[0], now.end[0], "the window must keep the records before the gap")
		require.Contains(red.t, copied.readable, "later")
	})
}

func TestFailoverWithoutATimeGivesUpTheWindow(t *testing.T) {
	withWindow(t, time.Hour, workload{plain: true, interval: time.Second}, func(red *team) {
		red.purge(red.input())
		red.keepBusy(busyTime)
		source := red.a.read(red.input())
		require.NotEqual(red.t, source.start, red.b.read(red.input()).start)
		require.Contains(red.t, red.b.mustRun("failover --dry-run").err, "to get them back, add --at ")
		red.loseAndFailOver(red.b)
		require.Equal(red.t, source.start, red.b.read(red.input()).start)
		require.Contains(red.t, red.b.run("failover --yes --at 30s").err, "which has ended their window")
	})
}

func TestWindowMovesOnAndEndsForAnExcludedTopic(t *testing.T) {
	sample.Skip(t, "TestWindowShrinksOnAFullDisk")
	withWindow(t, 3*time.Minute, writesTransactions, func(red *team) {
		b := red.b
		old := time.Now().UTC().Format(time.RFC3339)
		red.purge(red.input())
		red.purge(red.audit())
		red.stop()
		b.apply([]string{".*"}, "mirror.rewind.exclude="+red.audit())
		red.wait(15 * time.Second)
		require.Equal(red.t, red.a.read(red.audit()).start, b.read(red.audit()).start)
		require.NotEqual(red.t, red.a.read(red.input()).start, b.read(red.input()).start)
		require.Contains(red.t, b.run("failover --yes --at %s", old).err,
			red.audit()+": the window has not kept its records")

		red.wait(12 * time.Minute) // the command has kept its point for ten
		require.Equal(red.t, red.a.read(red.input()).start, b.read(red.input()).start)
		require.Contains(red.t, b.run("failover --yes --at %s", old).err,
			"is outside the rewind window, which reaches from ")
		b.look()
		red.checkAccess()
	})
}

func TestWindowShrinksOnAFullDisk(t *testing.T) {
	withWindow(t, time.Hour, workload{plain: true, interval: time.Second}, func(red *team) {
		red.wait(3 * time.Minute)
		red.b.fillDisk(20 * time.Second)
		red.wait(time.Minute)
		require.Contains(red.t, red.b.requireRisk(protection.KindRewindShort).Text, "has shrunk")
		red.b.checkAgreement()
	})
}

func TestCheckEstimatesTheSpaceOfTheWindow(t *testing.T) {
	withWindow(t, day, workload{plain: true, interval: time.Second}, func(red *team) {
		const topic = "red-large"
		red.a.mustRun("topic create %s", topic)
		for range 10 {
			red.a.writePadded(topic, 500<<10)
		}
		red.wait(busyTime)
		require.Regexp(red.t, `rewind window of \S+ takes up to 11[78] MiB on each node`, red.b.run("check").out)
	})
}

// The stop bypasses the plan, as if the log had lost its records just after that.
func TestRewindWaitsForALogThatCannotReachItsPoint(t *testing.T) {
	withWindow(t, time.Hour, copiesExactlyOnce, func(red *team) {
		b := red.b
		m := red.beginMistakesNow()
		red.purge(red.input())
		b.apply([]string{".*"}, "mirror.rewind.exclude="+red.input())
		red.keepBusy(2 * busyTime)
		red.kill()
		stop := messages.StopMirrorTopics{
			Mirror: mirrorName, AtMillis: time.Now().UnixMilli(), OffsetJump: true,
			Rewind: &messages.Rewind{At: m.rewind.at.UnixMilli(), Topics: map[string]messages.RewindTopic{}},
		}
		for _, topic := range red.coreTopics() {
			stop.Topics, stop.Rewind.Topics[topic] = append(stop.Topics, messages.MirrorTopic{Name: topic}),
				messages.RewindTopic{}
		}
		require.NoError(red.t, b.node.Components().Controller.Submit(red.t.Context(), messages.Requester{}, stop).Err)
		acceptsWrites := func(name string) bool {
			topic, _ := b.topic(name)
			return b.acceptsWrites(topic, 0)
		}

		refused := b.run("failover --yes%s", m.rewind.options())
		require.Regexp(red.t, `red-in-\d.*no longer has the offsets 0 to .* add --accept-data-loss`, refused.err)
		red.wait(time.Minute)
		require.False(red.t, acceptsWrites(red.output()), "it shares transactions with the input")

		accepted := b.mustRun("failover --yes --accept-data-loss%s", m.rewind.options())
		require.Contains(red.t, accepted.out, "topic red-in: NOT at a consistent point")
		require.Regexp(red.t, `(?m)^red-in .* unknown$`, accepted.out)
		require.True(red.t, acceptsWrites(red.input()) && acceptsWrites(red.output()))
		for _, r := range b.read(red.output()).readable {
			require.False(red.t, r.written.After(m.rewind.at))
		}
	})
}
