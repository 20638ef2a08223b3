//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/messages"
	"kagami/test/testkit"
)

// reversalStep is a step of the way back, named after the fault point at which a node can be held in it.
type reversalStep = string

const (
	afterLock        reversalStep = "target.lock.after"
	afterSwap        reversalStep = "partition.replaceLog.before"
	duringRefill     reversalStep = "partition.refill.after"
	duringQuarantine reversalStep = "guest.keepTail.before"
	beforeTruncation reversalStep = "target.saveTails.after"
	duringCopy       reversalStep = "target.serve.before"
	duringSwitchover reversalStep = "target.unlock.before"
)

var reversalSteps = []reversalStep{
	afterLock, afterSwap, duringRefill, duringQuarantine, beforeTruncation, duringCopy, duringSwitchover,
}

// reversalSeed moves the applications from the Kafka cluster A to C while others still write to A, reverses the mirror
// and switches back. Its number chooses the kind of move, and every second step for a fault, so that six consecutive
// even seeds have a fault in each step after each kind of move. The rest is random, including faults in further steps.
//
// It applies none of the [targetChanges], which need the racks, controllers and users of [startAdministeredTarget].
// Here both clusters take both roles, and one has a single broker.
type reversalSeed struct {
	toC, toA *targetSeed
	number   int
	faulty   []reversalStep
	exact    bool // the move keeps exactly-once results
}

func newReversalSeed(t *testing.T, a, c proxiedTarget, seed int) *reversalSeed {
	t.Helper()
	toC, prefix := prepareSeed(seed)
	s := &reversalSeed{toC: toC, number: seed / 2, exact: true}
	for i, step := range reversalSteps {
		if (s.number+i)%2 == 0 || toC.random.IntN(6) == 0 {
			s.faulty = append(s.faulty, step)
		}
	}
	if toC.random.IntN(3) == 0 {
		a, c = c, a
	}
	t.Logf("A has the brokers %v, and C %v", a.IDs(), c.IDs())
	program, err := FaultServer()
	require.NoError(t, err)
	fix := newClusterFixtureFor(t, a.Cluster,
		StartCluster(t, ClusterOptions{Program: program, Env: func(dir string) []string {
			return []string{"KAGAMI_FAULT_HOLD=" + strings.Join(s.faulty, ",") + "=" + filepath.Join(dir, "*")}
		}}))
	for _, topic := range toC.topics {
		fix.createTopic(topic, 3, int16(len(a.IDs())))
	}
	// A refill appends a MiB at a time.
	require.NoError(t, Produce(fix.ctx, a.Bootstrap(), toC.topics[0], Records{Count: 500, Size: 10_000},
		kgo.WithHooks(toC.acked)))
	fix.createMirror("m")
	toC.c, toC.sourceAddr, toC.fedTarget = c, a.Bootstrap(), fix.addTarget(c.Cluster, prefix)
	s.toA = &targetSeed{
		fedTarget: toC.reversed(), c: a, sourceAddr: c.Bootstrap(), acked: &acknowledgments{}, topics: toC.topics,
		pipeline: toC.pipeline, random: toC.random,
	}
	s.toA.settings = "--target-config=" + fix.writeMirrorConfig("bootstrap.servers="+a.Bootstrap())
	t.Cleanup(func() { toC.deleteTopics(toC.a, s.toA.a) })
	return s
}

func (s *reversalSeed) run() {
	stopOnA := s.moveToC()
	w := s.toA
	stopOnC := w.startApplications()
	for _, step := range s.faulty {
		s.hold(step)
	}
	// The applications still run on A, so the plan can name their open transactions as a risk. Other risks depend on
	// the moment at which a command is repeated after a fault. The seeds therefore do not notice a false risk, which
	// the tests in target_survey_test.go and TestOperatorSeeds do.
	options := []string{"--yes", "--lock-out-writers", acceptAnyRisk, w.settings}
	if w.random.IntN(3) == 0 {
		w.t.Log("reverse without a target, and add one")
		s.command([]string{"reverse", "--yes", "--no-target"}, afterSwap, duringRefill)
		s.command(append([]string{"target", "add"}, options...), afterLock)
	} else {
		w.t.Log("reverse")
		s.command(append([]string{"reverse"}, options...), afterLock, afterSwap, duringRefill)
	}
	stopOnA()
	s.disturbIn(duringQuarantine, beforeTruncation, duringCopy)
	w.awaitProtected()
	stopOnC()
	w.endApplications()
	w.awaitReversed(w.topics...)

	w.t.Log("switch back")
	onC := w.snapshotLogs(w.a, w.topics...)
	s.command([]string{"switchover", "--yes", "--quiet-period", "1s"}, duringSwitchover)
	w.requireNoTrace(w.topics...)
	w.requireUsable(onC, func() {})
	s.requireAcknowledged()
	w.requirePipelineContinues(s.exact)
}

// moveToC makes C writable, and returns once A has later records in every topic. Its producers continue until stop is
// called.
func (s *reversalSeed) moveToC() (stop func()) {
	w := s.toC
	stop = w.startApplications()
	w.runFor(time.Duration(1000+w.random.IntN(2000)) * time.Millisecond)
	switch s.number % 3 {
	case 0:
		w.t.Log("switch over")
		stop()
		w.endApplications()
		w.kagami(0, "switchover", "--yes", "--quiet-period", "1s")
	case 1:
		w.t.Log("fail over")
		w.awaitPoint(w.mirror, time.Time{}, w.pipeline.from, w.pipeline.to) // the first one takes some seconds
		w.kagami(0, "failover", "--yes")
	default:
		w.t.Log("promote")
		s.exact = false
		w.promoteFrozen()
		w.requirePromotionHolds(nil)
		w.kagami(0, "target", "remove", "--yes")
		w.kagami(0, "failover", "--yes")
	}
	stop()
	w.abortOpenTransactions() // the next pipeline would wait for the offsets in its predecessor's
	stop = w.startApplications()
	stop()
	w.removePipelineMember()
	// The transaction is still open when its records are truncated.
	w.beginTransaction(w.sourceAddr, w.topics[1], kgo.WithHooks(w.acked)).Close()
	w.requireNoTrace(w.topics...)
	return w.supervise(w.sourceAddr, w.producers()...)
}

// endApplications leaves the source without open transactions and group members, once the applications have been
// stopped.
func (s *targetSeed) endApplications() {
	s.abortOpenTransactions()
	s.removePipelineMember()
}

// removePipelineMember saves waiting for the session of the stopped pipeline, which is a static member of its group on
// the source.
func (s *targetSeed) removePipelineMember() {
	testkit.Await(s.t, "a group without members", func() error {
		left, err := s.a.Admin.LeaveGroup(s.ctx, kadm.LeaveGroup(s.pipeline.to).InstanceIDs(s.pipeline.to))
		if err == nil && !errors.Is(left.Error(), kerr.UnknownMemberID) {
			err = left.Error()
		}
		return err
	})
}

// command repeats a command until it succeeds, as an operator would, and meanwhile disturbs the given steps.
func (s *reversalSeed) command(args []string, steps ...reversalStep) {
	w := s.toA
	ctx, cancel := context.WithTimeout(w.ctx, 2*testkit.Timeout)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	var err error
	running.Go(func() {
		var last string
		err = testkit.Poll(ctx, func() error {
			res, err := Run(ctx, "kagami", append(args, "--bootstrap-server", w.bootstrap(), "--mirror", w.mirror)...)
			if err != nil || res.Code == 0 {
				return err
			}
			if output := res.Stdout + res.Stderr; output != last {
				w.t.Logf("%s is repeated: %s", args[0], output)
				last = output
			}
			return errors.New(last)
		})
	})
	s.disturbIn(steps...)
	running.Wait()
	require.NoError(w.t, err, args)
}

func (s *reversalSeed) pipe(node int, step reversalStep) string {
	return filepath.Join(s.toA.nodes.Node(node).dir, step)
}

// hold makes every node wait when it reaches a step.
func (s *reversalSeed) hold(step reversalStep) {
	for _, id := range s.toA.nodes.IDs() {
		require.NoError(s.toA.t, syscall.Mkfifo(s.pipe(id, step), 0o600))
	}
}

// awaitHeld returns a node that waits in a step, and a function that lets all nodes pass it from then on.
func (s *reversalSeed) awaitHeld(step reversalStep) (node int, release func()) {
	t := s.toA.t
	ids := s.toA.nodes.IDs()
	var held *os.File
	testkit.Await(t, "a node at "+step, func() (err error) {
		for _, node = range ids {
			if held, err = os.OpenFile(s.pipe(node, step), os.O_WRONLY|syscall.O_NONBLOCK, 0); err == nil {
				break
			}
		}
		return err
	})
	return node, func() {
		for _, id := range ids {
			pipe, err := os.OpenFile(s.pipe(id, step), os.O_RDWR, 0) // it needs no reader
			require.NoError(t, errors.Join(err, os.Remove(s.pipe(id, step)), pipe.Close()))
		}
		require.NoError(t, held.Close())
	}
}

// disturbIn begins faults in those of the steps that are held, and lets the nodes continue for a while before it ends
// them.
func (s *reversalSeed) disturbIn(steps ...reversalStep) {
	w := s.toA
	for _, step := range steps {
		if !slices.Contains(s.faulty, step) {
			continue
		}
		node, release := s.awaitHeld(step)
		w.t.Logf("node %d is at %s", node, step)
		heals := s.disturb(node)
		release()
		for _, heal := range heals {
			w.runFor(time.Duration(w.random.IntN(5000)) * time.Millisecond)
			require.NoError(w.t, heal())
		}
	}
}

// disturb affects the node that is in a step or all nodes, one of the Kafka clusters, or both.
func (s *reversalSeed) disturb(node int) (heals []func() error) {
	w := s.toA
	switch w.random.IntN(6) {
	case 0, 1:
		heals = append(heals, w.killNodes(node))
	case 2:
		heals = append(heals, w.killNodes(w.nodes.IDs()...))
	case 3:
		heals = append(heals, w.disturbNode(node))
	}
	if len(heals) > 0 && w.random.IntN(4) > 0 {
		return heals
	}
	name := "A"
	c := w.c
	if w.random.IntN(3) == 0 {
		name = "C"
		c = s.toC.c
	}
	w.t.Logf("disturb %s", name)
	return append(heals, w.disturbKafka(c))
}

// requireAcknowledged requires that A has C's records at their offsets, and its own there or in the quarantine.
func (s *reversalSeed) requireAcknowledged() {
	w := s.toA
	found := map[placedRecord]bool{}
	for _, topic := range w.topics {
		for _, r := range (&fixture{t: w.t, ctx: w.ctx, b: w.onTarget.a}).readAll(topic, kgo.ReadUncommitted()) {
			found[place(topic, r)] = true
		}
	}
	require.Empty(w.t, w.acked.without(found), "C has acknowledged these records")
	tail := s.toC.acked.without(found)
	require.NotEmpty(w.t, tail, "A must have had records of its own")
	w.t.Logf("C has acknowledged %d records, and A %d, of which %d were truncated",
		len(w.acked.without(nil)), len(s.toC.acked.without(nil)), len(tail))
	testkit.Await(w.t, "the quarantine", func() error {
		q, err := w.adm.ListQuarantine(w.ctx, "")
		if err != nil {
			return err
		}
		for _, e := range q.Entries {
			if e.Reason == messages.RemovalTargetTail { // the other entries have only what Kagami had copied
				err = errors.Join(err,
					w.adm.ExportQuarantine(w.ctx, e, client.ReadUncommitted, func(r *kgo.Record) error {
						found[place(r.Topic, r)] = true
						return nil
					}))
			}
		}
		return err
	})
	require.Empty(w.t, s.toC.acked.without(found), "A has acknowledged these records")
}

// placedRecord is a record at its offset. Its value is abbreviated.
type placedRecord string

func place(topic string, r *kgo.Record) placedRecord {
	return placedRecord(fmt.Sprintf("%s-%d@%d=%.40s", topic, r.Partition, r.Offset, r.Value))
}

// acknowledgments is a hook that collects the records that a cluster has acknowledged.
type acknowledgments struct {
	mu      sync.Mutex
	records []placedRecord
}

func (a *acknowledgments) OnProduceRecordUnbuffered(r *kgo.Record, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if err == nil {
		a.records = append(a.records, place(r.Topic, r))
	}
}

func (a *acknowledgments) without(found map[placedRecord]bool) []placedRecord {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(a.records), func(r placedRecord) bool { return found[r] })
}
