package cli

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/sample"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// processor is an exactly-once application. For each record of "t" it writes one to "out" and one to "state".
type processor struct {
	t       *testing.T
	session *kgo.GroupTransactSession
}

// startProcessor mirrors the application's topics from a to b, and returns once they have a consistent point
// with two processed records.
func startProcessor(t *testing.T, a, b *site, stateConfigs map[string]*string) processor {
	t.Helper()
	nodetest.CreateTopic(t, a.cl, "out", 1, 0, nil)
	nodetest.CreateTopic(t, a.cl, "state", 1, 0, stateConfigs)
	b.mustRunTool("--start --topics out,state")
	session, err := kgo.NewGroupTransactSession(testkit.Options(a.address,
		kgo.TransactionalID("app"), kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t"),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()))...)
	require.NoError(t, err)
	t.Cleanup(session.Close)
	p := processor{t, session}
	p.process(1)
	b.awaitPoint("out", "state")
	p.process(1)
	b.awaitPoint("out", "state", "t")
	return p
}

// process handles records in one transaction each.
func (p processor) process(records int) {
	p.t.Helper()
	for range records {
		require.NoError(p.t, p.session.PollRecords(p.t.Context(), 1).Err())
		require.NoError(p.t, p.session.Begin())
		results := []*kgo.Record{
			{Topic: "out", Value: []byte("x")}, {Topic: "state", Key: []byte("k"), Value: []byte("x")},
		}
		require.NoError(p.t, p.session.ProduceSync(p.t.Context(), results...).FirstErr())
		committed, err := p.session.End(p.t.Context(), kgo.TryCommit)
		require.True(p.t, committed, err)
	}
}

// awaitPoint waits until the topics share a consistent point that is later than the call.
func (s *site) awaitPoint(topics ...string) {
	s.t.Helper()
	called := time.Now()
	all, _ := messages.CompilePatterns([]string{".*"})
	testkit.Await(s.t, fmt.Sprint("a consistent point of ", topics), func() error {
		status, err := s.mirrors.Status(s.t.Context(), "m", all)
		if err != nil {
			return err
		}
		for _, topic := range topics {
			isNewer := func(p protection.Point) bool { return slices.Contains(p.Topics, topic) && p.At.After(called) }
			if !slices.ContainsFunc(status[0].Points, isNewer) {
				return fmt.Errorf("the findings are %v", status[0].Findings)
			}
		}
		return nil
	})
}

func (s *site) awaitEnd(topic string, end int64) {
	s.t.Helper()
	testkit.Await(s.t, fmt.Sprint(topic, " ends at ", end), func() error {
		if got := nodetest.EndOffset(s.t, s.adm, topic); got != end {
			return fmt.Errorf("it ends at %d", got)
		}
		return nil
	})
}

// processed returns the committed records of "out" and "state", and how many records of "t" the application has left.
func (s *site) processed() [3]int {
	s.t.Helper()
	return [3]int{s.countRecords("out", ""), s.countRecords("state", ""), s.countRecords("t", "--group g")}
}

// The last three transactions reach "out" but not "state". The coordinator restarts after the source is gone, so
// only the stored point can serve.
func TestFailoverRollsBackToTheConsistentPoint(t *testing.T) {
	t.Parallel()
	for command, rollsBack := range sample.Rows(map[string]bool{
		"failover --yes": true, "failover --yes --latest": false, "--stop": false, "--stop --consistent": true,
	}) {
		t.Run(command, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				a, b := mirroredSites(t)
				p := startProcessor(t, a, b, nil)
				b.pauseAndWait("state")
				p.process(3)
				b.awaitEnd("out", 10)
				p.session.Close()
				nodetest.Stop(t, a.node)
				nodetest.Stop(t, b.node)
				b.start()
				b.awaitStatus(exitFailed, "topics out, state, t: a failover rolls back to the consistent point of 20")
				b.kagami(exitFailed, "", "failover --yes --topics out,t", "share transactions", "\n  state")

				if strings.HasPrefix(command, "--") {
					b.mustRunTool(command + " --wait --topics .*")
				} else {
					out := b.kagami(exitOK, "", command, "without --latest: The consistent point",
						"with --latest:    All copied records",
						"a checkpoint from before 20")
					require.Equal(t, rollsBack,
						strings.Contains(out, "topics out, state, t: at the consistent point"), out)
				}
				if !rollsBack {
					require.Equal(t, 5, b.countRecords("out", ""))
					return
				}
				require.Equal(t, [3]int{2, 2, 18}, b.processed())
				b.requireAudit("topics out, state, t: the failover rolls back to the point of")
				b.kagami(exitOK, "", "audit --mirror m", "partitions rolled back to the consistent point of",
					"\n    topics out, state, t: the failover rolls back")
				require.Contains(t, adminPage(t, b.node, "/api/console/overview"),
					"partitions rolled back to the consistent point of")
				b.kagami(exitOK, "", "quarantine list", "rollback")

				// As after a drill, the rollback is no reason to need --force.
				a.start()
				b.mustRunTool("--start --topics out,state,t")
				b.awaitPoint("out", "state")
				// The restarted coordinator may have repeated the last marker.
				b.awaitEnd("out", nodetest.EndOffset(t, a.adm, "out"))
				require.Equal(t, 5, b.countRecords("out", ""))
			})
		})
	}
}

func TestGroupWithMembersHereSpoilsTheWholeSet(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		startProcessor(t, a, b, nil)
		member := testkit.Client(t, b.address, kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t"), kgo.DisableAutoCommit())
		require.NoError(t, member.PollFetches(t.Context()).Err())
		b.awaitStatus(exitFailed, "is at risk: group g: there are members on this cluster and on the source")
		b.kagami(exitOK, "", "failover --yes", "group g: there are members on this cluster",
			"topics out, state, t: NOT at a consistent point")
	})
}

// The source purges input that has not been copied, so the copy of "t" restarts at a gap. The point cannot pass
// the gap, because "state" lacks the results.
func TestRollbackRestoresTheInputBeforeAGap(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		failOverBeforeAGap(a, b, func() {})
	})
}

func failOverBeforeAGap(a, b *site, beforeFailover func()) {
	t := a.t
	t.Helper()
	p := startProcessor(t, a, b, nil)
	b.pauseAndWait("state,t")
	testkit.Eventually(t, func() bool { return strings.Count(b.mustRunTool("--describe"), "PAUSED") == 3 })
	nodetest.Produce(t, a.cl, "t", 5)
	p.process(22)
	a.deleteRecordsBelow(24)
	b.mustRunTool("--resume --topics t")
	b.awaitEnd("t", 25)
	b.awaitStatus(exitFailed, "topic state: partition 0 holds back the consistent point")

	beforeFailover()
	b.kagami(exitOK, "", "failover --yes")
	require.Equal(t, [3]int{2, 2, 18 + 1}, b.processed(), "the record after the gap is appended again")
}

// Compaction must not replace the value at the point with one that is rolled back.
func TestCompactionStaysBelowTheConsistentPoint(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		nodetest.Stop(t, b.node)
		b.options = []string{"log.cleaner.backoff.ms=20"}
		b.start()
		p := startProcessor(t, a, b, map[string]*string{
			"cleanup.policy": new("compact"), "segment.ms": new("1"), "min.cleanable.dirty.ratio": new("0"),
			"min.compaction.lag.ms": new("0"),
		})
		b.pauseAndWait("out")
		p.process(3)
		b.awaitEnd("state", 10)
		testkit.Await(t, "the compaction of the first value", func() error {
			if out := b.kagami(exitOK, "", "topic consume state"); strings.Count(out, "\n") > 4 {
				return errors.New(out)
			}
			return nil
		})
		b.awaitStatus(exitFailed, "topic out: partition 0 holds back the consistent point")

		b.kagami(exitOK, "", "failover --yes")
		require.Equal(t, [3]int{2, 1, 18}, b.processed())
	})
}

func TestStatusAndCheckNameTheMissingACLOfTheConsistentPoint(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		a.denyOperation(messages.ACLResourceType(kmsg.ACLResourceTypeTopic), messages.TransactionStateTopic,
			kmsg.ACLOperationRead)
		producer := testkit.Client(t, a.address, kgo.TransactionalID("app"))
		require.NoError(t, producer.BeginTransaction())
		require.NoError(t, producer.ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr())
		require.NoError(t, producer.EndTransaction(t.Context(), kgo.TryCommit))

		b.awaitStatus(exitOK, "topic t: no consistent point, so a failover keeps all copied records and exactly-once "+
			"applications may repeat work; READ is missing on the source's __transaction_state")
		_, out := b.tryKagami("", "check --mirror m")
		require.Contains(t, out, "--operation Read --topic '__transaction_state'")
		b.kagami(exitOK, "", "failover --yes", "no consistent point", "topic t: NOT at a consistent point")
		require.Equal(t, 21, b.countRecords("t", ""))
	})
}

// The records of a progress topic are copied late on purpose, so their transactions always trail the group offsets.
func TestTransactionsWithAProgressTopicGetAConsistentPoint(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		nodetest.CreateTopic(t, a.cl, "connect-offsets", 1, 0, nil)
		b.mustRunTool("--start --topics connect-offsets")
		connector := testkit.Client(t, a.address, kgo.TransactionalID("connector"))
		testkit.Eventually(t, func() bool {
			require.NoError(t, connector.BeginTransaction())
			require.NoError(t, connector.ProduceSync(t.Context(), &kgo.Record{Topic: "t"},
				&kgo.Record{Topic: "connect-offsets"}).FirstErr())
			require.NoError(t, connector.EndTransaction(t.Context(), kgo.TryCommit))
			_, out := b.tryKagami("", "status")
			return strings.Contains(out, "topics connect-offsets, t: a failover rolls back to the consistent point")
		})
		b.kagami(exitOK, "", "failover --yes")
		require.Equal(t, b.countRecords("t", "")-20, b.countRecords("connect-offsets", ""))
	})
}
