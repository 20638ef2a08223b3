//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// shortSession limits how long a restarted guest waits until it may register again.
const shortSession = "broker.session.timeout.ms=3000"

func requireFaultSuite(t *testing.T) {
	t.Helper()
	if os.Getenv("KAGAMI_TARGET_FAULTS") == "" {
		t.Skip("set KAGAMI_TARGET_FAULTS=1, or run make return-faults")
	}
}

// killAround kills the node before and after each of the transitions, in order, and leaves it down.
// trigger makes the first transition happen.
func (w *faultyReturn) killAround(trigger func(), transitions ...string) {
	w.t.Helper()
	var points []string
	for _, name := range transitions {
		points = append(points, name+".before", name+".after")
	}
	for i, point := range points {
		// Hold the later points, so that no other actor passes them while the signal is in flight.
		w.restart(point, points[i:]...)
		if i == 0 {
			trigger()
		}
		w.awaitPoint(point)
		<-w.node.Process().Done()
		require.ErrorContains(w.t, w.node.Process().Err(), "killed")
		w.t.Log("killed at", point)
		w.awaitGuestFenced(point != "unlock.after" && !strings.HasPrefix(point, "restored."))
	}
}

// The subtests are not parallel, because the target would keep running while they wait behind all
// other parallel tests.
func TestReturnSurvivesKillAtEveryTransition(t *testing.T) {
	t.Parallel()
	target := startFaultTarget(t, shortSession)
	t.Run("start", func(t *testing.T) {
		w := newFaultyReturn(t, target, nil)
		w.killAround(func() { w.begin(slowCopy) }, "prepared", "lineage")
		w.restart("")
		w.awaitPartialCopy()
		require.NoError(t, w.node.Kill9())
		w.awaitGuestFenced(true)
		w.restart("")
		w.write(100)
		w.unthrottle()
		w.finish()
	})
	t.Run("finish", func(t *testing.T) {
		w := newFaultyReturn(t, target, nil)
		w.begin(0)
		w.await("the copy to start", func(r messages.TargetReport) bool { return r.Feeds() })
		w.killAround(func() { w.request(messages.TargetRequest{Action: messages.TargetSwitchover}) }, "fence",
			"release", "unlock", "restored")
		w.restart("")
		w.finish()
		for _, p := range w.returnStatus(w.name).Partitions {
			require.Equal(t, p.Stored.End, p.Stored.VerifiedTo,
				"a restart must not repeat the verification while writes are paused")
		}
	})
	t.Run("abort", func(t *testing.T) {
		w := newFaultyReturn(t, target, nil)
		w.begin(slowCopy)
		w.awaitPartialCopy()
		w.killAround(func() { w.request(messages.TargetRequest{Action: messages.TargetRemove}) }, "restored")
		w.restart("")
		w.requireAborted()
		w.write(100)
		w.begin(0)
		w.finish()
	})
}

func TestReturnFaultsGuestNodeIsLost(t *testing.T) {
	requireFaultSuite(t)
	w := newFaultyReturn(t, startFaultTarget(t), StartCluster(t, ClusterOptions{Direct: true}))
	w.begin(slowCopy)
	lost := w.awaitPartialCopy().Node
	require.NoError(t, w.nodes.Node(int(lost)).Kill9())
	w.await("another node to run the guest", func(r messages.TargetReport) bool {
		return r.Node != lost && r.GuestAddress != ""
	})
	w.awaitPartialCopy()
	w.write(100)
	w.unthrottle()
	w.finish()
}

// restartHosts restarts brokers concurrently, because each may need the others for a quorum.
func (w *faultyReturn) restartHosts(ids ...int) {
	w.t.Helper()
	var g errgroup.Group
	for _, id := range ids {
		g.Go(func() error { return w.source.Restart(w.ctx, id) })
	}
	require.NoError(w.t, g.Wait())
	testkit.Await(w.t, "replicas of "+bystanderTopic, func() error { return w.checkInSync(bystanderTopic) })
}

// rollHosts does a rolling restart of the target while the copy is incomplete.
func (w *faultyReturn) rollHosts() {
	w.t.Helper()
	for _, id := range w.source.IDs() {
		w.awaitPartialCopy()
		require.NoError(w.t, w.source.Stop(id))
		require.ErrorContains(w.t, w.source.Process(id).Err(), "exit status 143",
			"broker %d did not complete its controlled shutdown", id)
		w.restartHosts(id)
		w.write(500)
	}
}

// killHost kills the node with the active controller, or else another one, and returns its ID.
func (w *faultyReturn) killHost(activeController bool) int {
	w.t.Helper()
	id, err := w.source.ActiveController(w.ctx)
	require.NoError(w.t, err)
	if !activeController {
		id = id%3 + 1
	}
	require.NoError(w.t, w.source.Kill(id))
	return id
}

// finishUntil requests the finish and waits until the node blocks at a fault point.
func (w *faultyReturn) finishUntil(point string) {
	w.t.Helper()
	w.request(messages.TargetRequest{Action: messages.TargetSwitchover})
	w.awaitPoint(point)
}

func TestReturnFaultsOfHosts(t *testing.T) {
	requireFaultSuite(t)
	target := startFaultTarget(t)
	t.Run("during the copy", func(t *testing.T) {
		w := newFaultyReturn(t, target, nil)
		w.begin(slowCopy)
		for _, activeController := range []bool{false, true} {
			w.awaitPartialCopy()
			w.restartHosts(w.killHost(activeController))
			w.write(500)
		}
		w.rollHosts()
		w.unthrottle()
		w.finish()
	})
	t.Run("broker stays down", func(t *testing.T) {
		w := newFaultyReturn(t, target, nil)
		w.restart("", "lineage.before") // The broker dies with its tail, before it has truncated.
		w.begin(slowCopy)
		w.awaitPoint("lineage.before")
		down := w.killHost(false)
		w.release()
		w.unthrottle()
		w.finishReturn(w.name)
		w.restartHosts(down)
		w.requireFinished()
	})
	for _, point := range []string{"fence.after", "release.before", "release.after", "unlock.before"} {
		t.Run("controller at "+point, func(t *testing.T) {
			w := newFaultyReturn(t, target, nil)
			w.restart("", point)
			w.begin(0)
			w.finishUntil(point)
			down := w.killHost(true)
			w.release()
			w.finishReturn(w.name)
			w.restartHosts(down)
			w.requireFinished()
		})
	}
}

func TestReturnFaultsAbortInEveryState(t *testing.T) {
	requireFaultSuite(t)
	target := startFaultTarget(t)
	for _, row := range []struct {
		point           string
		touched, finish bool
	}{
		{point: "prepared.before"},
		{point: "lineage.before"},
		{point: "fence.before", touched: true, finish: true},
		{point: "fence.after", touched: true, finish: true},
		{point: "release.before", touched: true, finish: true},
		{point: "release.after", touched: true, finish: true},
		{point: "unlock.before", touched: true, finish: true},
	} {
		t.Run(row.point, func(t *testing.T) {
			t.Parallel()
			w := newFaultyReturn(t, target, nil)
			w.restart("", row.point)
			if row.finish {
				w.begin(0)
				w.finishUntil(row.point)
			} else {
				w.begin(slowCopy)
				w.awaitPoint(row.point)
			}
			w.request(messages.TargetRequest{Action: messages.TargetRemove})
			released := row.point == "release.after" || row.point == "unlock.before"
			if !released {
				w.write(100)
			}
			if strings.HasSuffix(row.point, ".before") {
				w.restart("") // A release would let the transition happen.
			} else {
				w.release()
			}
			report := w.requireAborted()
			require.Equal(t, row.touched, slices.ContainsFunc(report.Partitions, func(p messages.TargetProgress) bool {
				return p.Stored.Touched()
			}))
			require.Equal(t, released, report.Step() == messages.ReturnReleasing)
			if released {
				require.ErrorIs(t, Produce(w.ctx, w.bootstrap(), w.name, Records{Count: 1}), kerr.PolicyViolation)
				return
			}
			w.begin(0)
			w.finish()
		})
	}
}

func TestReturnFaultsAbortWhileTargetIsDown(t *testing.T) {
	requireFaultSuite(t)
	target := startFaultTarget(t)
	for _, name := range []string{"target returns", "force"} {
		t.Run(name, func(t *testing.T) {
			w := newFaultyReturn(t, target, nil)
			w.restart("", "fence.after")
			w.begin(0)
			w.finishUntil("fence.after")
			require.ErrorIs(t, Produce(w.ctx, w.bootstrap(), w.name, Records{Count: 1}), kerr.PolicyViolation)
			for _, id := range target.IDs() {
				require.NoError(t, target.Kill(id))
			}
			w.release()
			if name == "force" {
				report := w.abortReturn(w.name, "--force")
				require.True(t, report.Abandoned)
				w.write(100)
				w.restartHosts(target.IDs()...)
				w.electMissingLeaders()
				w.awaitGuestFenced(true)
				perTopic := slices.Repeat([]string{"an earlier guest as a replica|has no leader"}, len(w.topics))
				refused := w.runJSON(1, w.name, "reverse --dry-run", "--topics", strings.Join(w.topics, ","))
				w.requireRefusals(refused, append([]string{"already registered"}, perTopic...)...)
				w.cleanUpByHand(report)
			} else {
				w.request(messages.TargetRequest{Action: messages.TargetRemove})
				w.write(100)
				w.await("a problem in the status", func(r messages.TargetReport) bool {
					return strings.Contains(r.Problem, "cannot reach")
				})
				w.restartHosts(target.IDs()...)
				w.requireAborted()
			}
			w.begin(0)
			w.finish()
		})
	}
}

func TestReturnFaultsKagamiReturnsAfterManualCleanup(t *testing.T) {
	requireFaultSuite(t)
	w := newFaultyReturn(t, startFaultTarget(t), nil)
	w.begin(slowCopy)
	report := w.awaitPartialCopy()
	require.NoError(t, w.node.Kill9())
	w.awaitGuestFenced(true)
	w.cleanUpByHand(report)
	w.unlockByHand()
	write := func() error { return Produce(w.ctx, w.source.Bootstrap(), w.name, Records{Count: 50}) }
	testkit.Await(t, "the unlocked topic", write)
	_, err := w.a.Admin.DeleteTopic(w.ctx, w.topics[1])
	require.NoError(t, err)

	w.restart("")
	w.await("all partitions to fail", func(r messages.TargetReport) bool {
		return !slices.ContainsFunc(r.Partitions, func(p messages.TargetProgress) bool { return !p.Failed })
	})
	require.NoError(t, write(), "the resumed return must not lock the topic")
	report = w.abortReturn(w.name)
	w.awaitSettings(w.restore)
	require.NoError(t, write(), "the abort must not lock the topic")
	require.Contains(t, strings.Join(report.Notes, "\n"), "someone has unlocked")
	for _, p := range report.Partitions {
		require.Contains(t, p.Stored.Holds(),
			map[string]string{w.name: "may differ", w.topics[1]: "does not have the topic"}[p.Topic])
	}
}

func TestReturnFaultsTargetIsInUseBeforeTheCopy(t *testing.T) {
	requireFaultSuite(t)
	w := newFaultyReturn(t, startFaultTarget(t, shortSession), nil)
	w.restart("prepared.before", "prepared.before")
	w.begin(0)
	w.awaitPoint("prepared.before")
	<-w.node.Process().Done()
	w.unlockByHand()
	write := func() error { return Produce(w.ctx, w.source.Bootstrap(), w.name, Records{Count: 50}) }
	testkit.Await(t, "the unlocked topic", write)

	w.restart("")
	report := w.await("a problem or the copy", func(r messages.TargetReport) bool {
		return strings.Contains(r.Problem, "was unlocked") || r.Ready
	})
	require.False(t, report.Ready)
	require.NoError(t, write(), "the resumed return must not lock the topic")
	w.original = w.snapshotLogs(w.a, w.name)
	w.requireAborted()
}

// The target has one listener, so its clients see the guest as a broker. Each client runs repeatedly,
// because Kafka names a random broker as the controller and clients pick random brokers.
func TestReturnFaultsOtherClientsSeeTheGuest(t *testing.T) {
	requireFaultSuite(t)
	w := newFaultyReturn(t, startFaultTarget(t), nil)
	w.guest = w.startReturn(w.name, "--topics", strings.Join(w.topics, ",")).Guest.BrokerID
	var created []string
	for i := range 30 {
		topic := fmt.Sprint("franz-", i)
		ctx, cancel := context.WithTimeout(w.ctx, time.Minute)
		cl := testkit.Client(t, w.source.Bootstrap(), kgo.ConsumerGroup(topic))
		admin := kadm.NewClient(cl)
		brokers, err := admin.ListBrokers(ctx)
		require.NoError(t, err)
		require.Contains(t, brokers.NodeIDs(), w.guest)
		_, err = admin.CreateTopic(ctx, 4, 3, nil, topic)
		require.NoError(t, err)
		altered, err := admin.AlterUserSCRAMs(ctx, nil,
			[]kadm.UpsertSCRAM{{User: topic, Mechanism: kadm.ScramSha256, Iterations: 4096, Password: "secret"}})
		require.NoError(t, errors.Join(err, altered.Error()))
		_, err = admin.ListGroups(ctx)
		require.NoError(t, err)
		w.produceToSource(topic, Records{Count: 1})
		cl.AddConsumeTopics(topic)
		fetches := cl.PollRecords(ctx, 1)
		require.NoError(t, fetches.Err())
		require.Equal(t, 1, fetches.NumRecords())
		cl.Close()
		cancel()
		created = append(created, topic)
	}
	for i := range 10 {
		topic := fmt.Sprint("java-", i)
		_, err := w.source.Tool(w.ctx, kafka.Topics, "--create", "--topic", topic, "--partitions", "4",
			"--replication-factor", "3")
		require.NoError(t, err)
		listed, err := w.source.Tool(w.ctx, kafka.ConsumerGroups, "--list")
		require.NoError(t, err)
		require.Contains(t, listed.Lines(), "franz-0", listed.Stderr)
		_, err = kafka.ToolInput(w.ctx, strings.NewReader("hello\n"), kafka.ConsoleProducer,
			"--bootstrap-server", w.source.Bootstrap(), "--topic", topic)
		require.NoError(t, err)
		consumed, err := w.source.Tool(w.ctx, kafka.ConsoleConsumer, "--topic", topic,
			"--from-beginning", "--max-messages", "1", "--timeout-ms", "60000")
		require.NoError(t, err)
		require.Contains(t, consumed.Lines(), "hello", consumed.Stderr)
		created = append(created, topic)
	}
	details, err := w.a.Admin.ListTopics(w.ctx, append(created, messages.ConsumerOffsetsTopic)...)
	require.NoError(t, err)
	require.NoError(t, details.Error())
	details.EachPartition(func(p kadm.PartitionDetail) { require.NotContains(t, p.Replicas, w.guest, p.Topic) })
	w.finish()
}

// An application that tries to write too early can end its transaction, whoever leads, and works afterwards.
func TestReturnFaultsEarlyTransactions(t *testing.T) {
	requireFaultSuite(t)
	target := startFaultTarget(t)
	t.Run("before the copy", func(t *testing.T) {
		w := newFaultyReturn(t, target, nil)
		w.restart("", "prepared.before")
		w.begin(0)
		w.awaitPoint("prepared.before")
		require.ErrorIs(t, w.transactOnTarget(), kerr.MessageTooLarge)
		w.release()
		w.finishReturn(w.name)
		require.NoError(t, w.transactOnTarget())
	})
	t.Run("after an abort", func(t *testing.T) {
		w := newFaultyReturn(t, target, nil)
		w.begin(slowCopy)
		w.awaitPartialCopy()
		w.requireAborted()
		require.ErrorIs(t, w.transactOnTarget(), kerr.MessageTooLarge)
		w.begin(0)
		w.finishReturn(w.name)
		require.NoError(t, w.transactOnTarget())
	})
	t.Run("just before the end", func(t *testing.T) {
		w := newFaultyReturn(t, target, nil)
		w.restart("", "unlock.before")
		w.begin(0)
		w.finishUntil("unlock.before")
		require.ErrorIs(t, w.transactOnTarget(), kerr.MessageTooLarge)
		w.release()
		w.finishReturn(w.name)
		require.NoError(t, w.transactOnTarget())
	})
}

// transactOnTarget runs one transaction of an application whose transactional ID is the topic's name.
func (w *faultyReturn) transactOnTarget() error {
	ctx, cancel := context.WithTimeout(w.ctx, 20*time.Second)
	defer cancel()
	cl := testkit.Client(w.t, w.source.Bootstrap(), kgo.TransactionalID(w.name), kgo.WithContext(ctx))
	defer cl.Close()
	if err := cl.BeginTransaction(); err != nil {
		return err
	}
	err := cl.ProduceSync(ctx, &kgo.Record{Topic: w.name, Key: []byte("k"), Value: []byte("v")}).FirstErr()
	return errors.Join(err, cl.EndTransaction(ctx, err == nil))
}
