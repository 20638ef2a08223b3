//go:build soak

package soak

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/client"
	"kagami/test/e2e"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

const mirrorName = "soak"

// Every partition has three replicas. The cluster starts with as many nodes, and grows to nodesMax.
const replicas, nodesMax = 3, 6

// errFinished ends a run in which no check has failed.
var errFinished = errors.New("finished")

// soak is the state of a run.
type soak struct {
	t    *testing.T
	ctx  context.Context
	fail context.CancelCauseFunc // ends the run from any goroutine; the first cause is reported

	duration time.Duration
	timeout  time.Duration // bounds each wait; meant to detect hangs, not to check performance
	seed     int
	rateMiB  int  // MiB per second, summed over the workloads
	cpuOnly  bool // CPU overload replaces all faults
	dir      string
	output   io.Writer
	began    time.Time

	kafka               *kafka.Cluster
	nodes               *e2e.Cluster
	source, destination *e2e.Side
	admin               *client.Client
	mirrored            *workload
	workloads           []*workload

	killed      sync.Map     // processes whose exit is expected
	exitAllowed sync.Map     // by process, the time until which it may exit by itself
	exited      sync.Map     // processes that have done so, and whose nodes need a restart
	longLived   atomic.Int64 // id of the node that is currently exempt from kills, or 0
	monitoring  sync.WaitGroup
	usage       usage // only the monitor goroutine accesses this field until it exits

	// Only the test's goroutine uses the remaining fields.
	placement   kadm.TopicDetails // where the replicas are
	members     []int             // ids of the nodes that have joined the cluster
	random      *rand.Rand
	faults      []fault // the faults of one round
	faulty      []int   // ids of the nodes that have a fault now
	round       []int   // indexes into faults that are still to be injected; reshuffled when empty
	history     []string
	faultCounts map[string]int
	recoveries  []time.Duration
	stalls      map[string][]time.Duration // by partial fault, the times until all partitions made progress
	roles       *e2e.RoleWatch             // nil unless cpuOnly is set
	warning     string                     // repeated in the summary
}

// TestSoak runs the soak test that the package comment describes. It is configured by the
// KAGAMI_SOAK_* variables that `make soak` sets.
func TestSoak(t *testing.T) {
	s := newSoak(t)
	s.startClusters()
	defer s.report()
	if !s.cpuOnly {
		s.chooseFaults()
	}
	s.startNodes(s.members...)
	s.startWorkloads()
	s.monitoring.Go(s.monitor)
	s.awaitHealthy(s.began)
	if s.cpuOnly {
		s.runOverload()
	} else {
		s.runFaults()
	}
	s.failOver()
	s.fail(errFinished)
}

// runFaults injects faults for the whole run, and adds and drains nodes towards its end.
func (s *soak) runFaults() {
	after := func(percent time.Duration) func() bool {
		return func() bool { return time.Since(s.began) >= s.duration/100*percent }
	}
	s.injectFaults(0, after(15))
	// A restart would hide a resource leak. So for most of the run, one node is never killed,
	// although it is still paused and isolated.
	spared := 1 + s.random.IntN(3)
	s.event("node %d is exempt from kills", spared)
	s.longLived.Store(int64(spared))
	s.injectFaults(spared, after(75))
	s.longLived.Store(0)
	s.addNodes()
	s.injectFaults(0, after(85))
	s.drainNode(spared)
	// If a slow machine has not reached 90% of the planned data volume in time, extend the run by
	// up to 25%.
	volume := 0.9 * float64(s.rateMiB<<20) * s.duration.Seconds()
	s.injectFaults(0, func() bool { return (after(100)() && s.comparedTotal() >= volume) || after(125)() })
	s.drain()
	if s.comparedTotal() < volume {
		s.event("WARNING: the run did not sustain %d MiB/s", s.rateMiB)
	}
}

func newSoak(t *testing.T) *soak {
	t.Helper()
	s := &soak{
		t: t, began: time.Now(), faultCounts: map[string]int{}, stalls: map[string][]time.Duration{},
		seed: e2e.EnvInt(t, "KAGAMI_SOAK_SEED", rand.IntN(1_000_000)), rateMiB: e2e.EnvInt(t, "KAGAMI_SOAK_RATE", 16),
	}
	s.ctx, s.fail = context.WithCancelCause(t.Context())
	s.random = rand.New(rand.NewPCG(uint64(s.seed), 0))
	var err error
	s.duration, err = time.ParseDuration(cmp.Or(os.Getenv("KAGAMI_SOAK_DURATION"), "60m"))
	require.NoError(t, err)
	require.Positive(t, s.rateMiB)
	mode := cmp.Or(os.Getenv("KAGAMI_SOAK_FAULTS"), "all")
	require.Contains(t, []string{"all", "cpu"}, mode, "FAULTS")
	s.cpuOnly = mode == "cpu"
	s.timeout = min(max(s.duration/2, 90*time.Second), 5*time.Minute)
	s.dir, err = os.MkdirTemp("", "kagami-soak-") //nolint:usetesting // the logs must outlive the test
	require.NoError(t, err)
	log, err := os.Create(filepath.Join(s.dir, "soak.log"))
	require.NoError(t, err)
	t.Cleanup(func() { log.Close() })
	s.output = io.MultiWriter(log, os.Stdout)
	s.print("%s, in %s", s.command(), s.dir)
	return s
}

func (s *soak) command() string {
	command := fmt.Sprintf("make soak DURATION=%s SEED=%d RATE=%d", s.duration, s.seed, s.rateMiB)
	if s.cpuOnly {
		command += " FAULTS=cpu"
	}
	return command
}

// startClusters starts the source and prepares the nodes and clients.
func (s *soak) startClusters() {
	t := s.t
	t.Cleanup(func() { require.NoError(t, e2e.RemovePrograms()) })
	var err error
	s.nodes, err = e2e.PrepareCluster(e2e.ClusterOptions{Nodes: nodesMax, Dir: s.dir, DefaultTimers: true})
	require.NoError(t, err)
	s.members = s.nodes.IDs()[:replicas]
	for _, id := range s.members {
		require.NoError(t, s.nodes.Join(id, s.members...))
	}
	dir := filepath.Join(s.dir, "kafka")
	require.NoError(t, os.Mkdir(dir, 0o755))
	// Enable the optimizing JIT compiler, which package test/kafka disables to speed up short
	// tests. The long session timeout keeps the only broker from being fenced on a loaded machine.
	ctx, cancel := context.WithTimeout(s.ctx, 15*time.Minute)
	defer cancel()
	s.kafka, err = kafka.New(ctx, kafka.Options{
		Dir: dir, HeapMB: 768, JVMFlags: []string{"-XX:TieredStopAtLevel=4"},
		Properties: map[string]string{"broker.session.timeout.ms": "300000", "log.cleaner.backoff.ms": "15000"},
	})
	require.NoError(t, err)
	s.source, err = e2e.NewSide("source", s.kafka.Bootstrap())
	require.NoError(t, err)
	t.Cleanup(s.source.Close)
	s.destination, err = s.nodes.Side()
	require.NoError(t, err)
	t.Cleanup(s.destination.Close)
	s.admin, err = s.nodes.Admin()
	require.NoError(t, err)
	t.Cleanup(s.admin.Close)
}

// startWorkloads creates the topics and the mirror, and starts the clients. To limit disk usage,
// the topic that is written directly to the nodes gets only a tenth of the data, because the nodes
// enforce its retention only every five minutes. The mirrored topic needs no such limit, because it
// continuously follows the source's log start offset.
func (s *soak) startWorkloads() {
	rate := float64(s.rateMiB << 20)
	s.mirrored = &workload{
		topic: "mirrored", rate: rate * 0.9, retention: 320 << 20, partitions: make([]partition, 8),
		sourceDir: s.kafka.LogDir(1),
	}
	local := &workload{topic: "local", rate: rate * 0.1, retention: 96 << 20, partitions: make([]partition, 4)}
	from := s.addWorkload(s.mirrored)
	s.addWorkload(local)
	s.must(s.admin.CreateClusterMirror(s.ctx, mirrorName,
		map[string]*string{"bootstrap.servers": new(s.kafka.Bootstrap())}))
	res, err := s.admin.StartMirrorTopics(s.ctx, mirrorName, []string{s.mirrored.topic},
		client.StartOptions{TopicMetadata: map[string]client.TopicMetadata{s.mirrored.topic: from}})
	s.must(errors.Join(err, res.Err()))
	s.retry("the mirror to start", s.checkMirrorState)
	s.retry("three in-sync replicas", s.checkInSync)
	s.began = time.Now()
	s.mirrored.startProducers(s.kafka.Bootstrap())
	local.startProducers(s.nodes.Bootstrap())
	for _, w := range s.workloads {
		go w.consume()
	}
}

// addWorkload initializes the remaining fields of w, adds w to the run and creates its topic. It
// returns the topic's id and partition count.
func (s *soak) addWorkload(w *workload) client.TopicMetadata {
	w.soak, w.ledger, w.values = s, newLedger(), make([]byte, 4<<20)
	rand.NewChaCha8([32]byte{byte(len(s.workloads))}).Read(w.values)
	s.workloads = append(s.workloads, w)
	// Lower retention.bytes for a short run, so that retention still deletes some segments.
	count := int32(len(w.partitions))
	w.retention = min(w.retention, max(32<<20, int64(w.rate*s.duration.Seconds())/int64(count)/4))
	s.retry("all nodes to register", func() error {
		brokers, err := s.destination.Admin.ListBrokers(s.ctx)
		if err == nil && len(brokers) < len(s.members) {
			err = fmt.Errorf("only nodes %v are live", brokers.NodeIDs())
		}
		return err
	})
	created, err := w.origin().Admin.CreateTopic(s.ctx, count, -1, map[string]*string{
		"retention.bytes": new(fmt.Sprint(w.retention)), "segment.bytes": new(fmt.Sprint(min(32<<20, w.retention/3))),
	}, w.topic)
	s.must(err)
	s.must(testkit.AwaitTopic(s.ctx, w.origin().Client(), w.topic, count))
	return client.TopicMetadata{ID: [16]byte(created.ID), Partitions: count}
}

// failOver kills the source while a transaction is open, stops the mirror and moves the producers
// to the nodes. The consumer keeps running, and must get past the open transaction without seeing
// that transaction's records.
func (s *soak) failOver() {
	w := s.mirrored
	p := w.newProducer(0, s.kafka.Bootstrap())
	cl := p.connect()
	defer cl.Close()
	s.must(cl.BeginTransaction())
	s.must(p.send(cl, &write{}))
	s.retry("the open transaction to be mirrored", func() error {
		ends, err := s.destination.TopicEnds(s.ctx, w.topic)
		for i, e := range ends {
			if e.End < w.partitions[i].produced.Load() {
				return fmt.Errorf("partition %d ends at %d", i, e.End)
			}
		}
		return err
	})
	s.event("kill the source and fail over")
	s.must(s.kafka.Kill(1))
	w.sourceDir = ""
	began := time.Now()
	res, err := s.admin.StopMirrorTopics(s.ctx, mirrorName, []string{w.topic})
	s.must(errors.Join(err, res.Err()))
	s.retry("the mirror to stop", s.checkMirrorState)
	s.event("  all partitions were STOPPED after %.1f s", time.Since(began).Seconds())
	for _, w := range s.workloads {
		w.startProducers(s.nodes.Bootstrap())
	}
	s.awaitHealthy(began)
	s.drain()
}

// report stops all processes and prints the summary. It keeps the logs, and after a failure also the data.
func (s *soak) report() {
	s.fail(errors.New("the test ended early"))
	healErr := s.nodes.HealDisks() // The monitor may be waiting for a disk.
	s.monitoring.Wait()
	s.print("summary of %s", s.command())
	if s.warning != "" {
		s.print("%s", s.warning)
	}
	for _, w := range s.workloads {
		s.print("topic %s: %.2f GiB equal on all copies; %d records checked; "+
			"%d commits, %d aborts, %d writes interrupted by errors",
			w.topic, float64(w.comparedBytes.Load())/(1<<30), w.records.Load(), w.commits.Load(), w.aborts.Load(),
			w.interrupted.Load())
	}
	if n := len(s.recoveries); n > 0 {
		slices.Sort(s.recoveries)
		s.print("faults by kind and number of nodes: %v", s.faultCounts)
		s.print("%d recoveries: median %.1f s, longest %.1f s",
			n, s.recoveries[n/2].Seconds(), s.recoveries[n-1].Seconds())
	}
	for _, f := range partialFaults {
		if stalls := s.stalls[f.name]; len(stalls) > 0 {
			s.print("%s: progress after %v", f.name, stalls)
		}
	}
	for _, id := range s.members {
		s.print("node %d has %d MiB in quarantine",
			id, diskUsage(filepath.Join(s.nodes.Node(id).DataDir(), "quarantine"))>>20)
	}
	err := errors.Join(healErr, s.reportUsage(), s.reportRoles())
	if cause := context.Cause(s.ctx); !errors.Is(cause, errFinished) {
		err = errors.Join(cause, err)
	}
	if err != nil {
		s.dumpNodes()
		s.keepData()
	}
	if err = errors.Join(err, s.nodes.Close(), s.kafka.Close()); err != nil {
		s.print("FAILED: %v\nLatest faults:\n%sThe full history, the logs and the data are in %s",
			err, strings.Join(s.history, ""), s.dir)
		s.t.Fail()
		return
	}
	s.print("PASSED with %.1f GiB; the logs are in %s", s.comparedTotal()/(1<<30), s.dir)
	require.NoError(s.t, os.RemoveAll(s.kafka.LogDir(1)))
	for _, id := range s.nodes.IDs() {
		require.NoError(s.t, os.RemoveAll(s.nodes.Node(id).DataDir()))
	}
}

// dumpNodes saves the status of the running nodes, and makes them exit with a stack dump in their logs.
func (s *soak) dumpNodes() {
	for _, id := range s.nodes.Running() {
		ctx, cancel := context.WithTimeout(s.t.Context(), 10*time.Second)
		for _, path := range []string{"/metrics", "/api/journal", "/api/partitions"} {
			if body, err := s.nodes.Node(id).Get(ctx, path); err == nil {
				os.WriteFile(filepath.Join(s.dir, fmt.Sprintf("%s-%d.txt", filepath.Base(path), id)), body, 0o644)
			}
		}
		cancel()
	}
	for _, id := range s.nodes.Running() {
		s.nodes.Node(id).Process().Signal(syscall.SIGQUIT)
		s.nodes.Continue(id)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	for _, id := range s.nodes.Running() {
		select {
		case <-s.nodes.Node(id).Process().Done():
		case <-ctx.Done():
		}
	}
}

func (s *soak) comparedTotal() (bytes float64) {
	for _, w := range s.workloads {
		bytes += float64(w.comparedBytes.Load())
	}
	return bytes
}

func (s *soak) print(format string, args ...any) string {
	line := fmt.Sprintf("%s %8s %s\n",
		time.Now().Format(time.DateTime), time.Since(s.began).Round(time.Second), fmt.Sprintf(format, args...))
	io.WriteString(s.output, line)
	return line
}

// event prints a line and adds it to the history that is repeated after a failure.
func (s *soak) event(format string, args ...any) {
	const kept = 30
	s.history = append(s.history[max(0, len(s.history)-kept):], s.print(format, args...))
}

// sleep waits for d, and returns false if the run has ended.
func (s *soak) sleep(d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-s.ctx.Done():
	}
	return s.ctx.Err() == nil
}

// wait is like sleep but stops the test if the run has ended. Only the test's goroutine may call it.
func (s *soak) wait(d time.Duration) {
	s.sleep(d)
	s.must(nil)
}

// must stops the test if err is not nil or another goroutine has reported a failure.
func (s *soak) must(err error) {
	if err != nil {
		s.fail(err)
	}
	if s.ctx.Err() != nil {
		s.t.FailNow()
	}
}
