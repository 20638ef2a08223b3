//go:build integration

package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

const (
	bystanderTopic = "bystander"
	// slowCopy is a throttle at which the copy of a faultyReturn takes several minutes.
	slowCopy = 10_000
)

// startFaultTarget starts three brokers, and a producer with acks=all on a topic that no return
// includes. The test fails if the target loses a record that it has acknowledged to that producer.
func startFaultTarget(t *testing.T, properties ...string) *kafka.Cluster {
	t.Helper()
	return startFaultTargetOf(t, kafka.Latest, properties...)
}

func startFaultTargetOf(t *testing.T, version kafka.Version, properties ...string) *kafka.Cluster {
	t.Helper()
	target := kafka.Start(t, kafka.Options{Version: version, Brokers: 3, Properties: settings(append([]string{
		"min.insync.replicas=2", "replica.fetch.max.bytes=16384", "replica.fetch.backoff.ms=200",
		"metadata.log.max.record.bytes.between.snapshots=4096",
	}, properties...)...)})
	ctx, cancel := context.WithCancel(context.Background())
	t.Cleanup(cancel)
	w := &fixture{t: t, ctx: ctx, source: target, a: connectSide(t, "A", target.Bootstrap())}
	w.createTopic(bystanderTopic, 3, 3)
	// A controller that has a snapshot responds to a fetch at offset 0 with the ID of that snapshot.
	testkit.Await(w.t, "a metadata snapshot on every controller", func() error {
		for _, id := range target.IDs() {
			// The pattern is valid.
			files, _ := filepath.Glob(filepath.Join(target.LogDir(id), metadataDir, "*[1-9]*-*.checkpoint"))
			if len(files) == 0 {
				return fmt.Errorf("controller %d has none", id)
			}
		}
		return nil
	})
	load, err := StartLoad(target.Bootstrap(), LoadOptions{
		Topics: []string{bystanderTopic}, Pause: 100 * time.Millisecond, Burst: 1, KeepOffsets: true,
	})
	require.NoError(t, err)
	t.Cleanup(func() {
		require.NoError(t, load.Stop())
		require.Positive(t, load.Acked())
		testkit.Await(w.t, "the acknowledged records of "+bystanderTopic, func() error {
			return w.checkStored(bystanderTopic, load)
		})
	})
	return target
}

// checkStored returns an error unless a topic of the target has exactly the records that load has
// written, at their acknowledged offsets.
func (fix *fixture) checkStored(topic string, load *Load) error {
	var stored int64
	for tp, log := range fix.snapshotLogs(fix.a, topic) {
		for _, record := range log.records[0] {
			offset, _, _ := strings.Cut(record, " ")
			_, rest, _ := strings.Cut(record, "=")
			value, _, _ := strings.Cut(rest, " false")
			stored++
			if !slices.Contains(load.Stored()[value], fmt.Sprint(tp.Partition, ":", offset)) {
				return fmt.Errorf("%s has a record that was not acknowledged at its offset: %s", tp, record)
			}
		}
	}
	if stored != load.Acked() {
		return fmt.Errorf("%d of %d records are stored", stored, load.Acked())
	}
	return nil
}

// faultyReturn is a Kagami cluster that is ready to return two topics. One has an unmirrored
// tail on the target, and the other exists only on Kagami.
type faultyReturn struct {
	*fixture
	name    string // of the mirror and of the topic that the target has
	topics  []string
	guest   int32
	visits  string   // file that lists the fault points that the node has reached
	fifo    string   // fault points that are held wait for this pipe
	restore []string // the settings that the existing topic must have afterwards
	// original holds the target's logs before the return, and want those of Kagami.
	original, want map[messages.TopicPartition]logSnapshot
	divergence     map[int32]Ends
}

// newFaultyReturn uses nodes, or a single node with fault points if nodes is nil.
func newFaultyReturn(t *testing.T, target *kafka.Cluster, nodes *Cluster) *faultyReturn {
	t.Helper()
	name := strings.NewReplacer("/", "-", ".", "-", "_", "-").Replace(t.Name())
	w := &faultyReturn{
		fixture: &fixture{t: t, source: target, nodes: nodes}, name: name, topics: []string{name, name + "-new"},
	}
	w.visits, w.fifo = filepath.Join(t.TempDir(), "visits"), filepath.Join(t.TempDir(), "fifo")
	if nodes == nil {
		program, err := FaultServer()
		require.NoError(t, err)
		w.node = StartNode(t, NodeOptions{Program: program})
		// A killed process cannot report a race with its exit code.
		t.Cleanup(func() { require.NotContains(t, w.node.Process().Log(), "DATA RACE") })
	}
	w.connect(clusterTestTimeout)
	w.createTopic(name, 2, 3, "max.message.bytes=500000", "unclean.leader.election.enable=true")
	w.produceToSource(name, Records{Count: 200})
	w.createMirror(name)
	w.start(name, name)
	w.failOver(name, name)
	testkit.Await(w.t, "the divergence point", func() (err error) {
		w.divergence, err = w.a.TopicEnds(w.ctx, name)
		return err
	})
	w.produceToSource(name, Records{Count: 50, From: 200})
	testkit.CreateTopic(t, w.b.cl, w.topics[1], 1, -1)
	w.write(1500)
	w.original = w.snapshotLogs(w.a, name)
	testkit.Await(w.t, "the target's settings", func() (err error) {
		if w.restore, err = w.settings(); err == nil {
			err = w.checkInSync(name)
		}
		return err
	})
	return w
}

// write produces to both topics on Kagami.
func (w *faultyReturn) write(count int) {
	w.t.Helper()
	for _, topic := range w.topics {
		require.NoError(w.t, Produce(w.ctx, w.bootstrap(), topic, Records{
			Count: count, From: 1000, Size: 400, PerFlush: 20,
		}))
	}
	w.want = w.snapshotLogs(w.b, w.topics...)
}

func (fix *fixture) checkInSync(topic string) error {
	detail, err := fix.a.Topic(fix.ctx, topic)
	for _, p := range detail.Partitions {
		if len(p.ISR) < len(p.Replicas) {
			return fmt.Errorf("%s-%d has replicas %v and ISR %v", topic, p.Partition, p.Replicas, p.ISR)
		}
	}
	return err
}

// settings returns the assignment and configs of the existing topic. It fails while the guest is
// registered. The guests of other tests may be.
func (w *faultyReturn) settings() ([]string, error) {
	lines, err := w.targetSettings(w.name)
	if err != nil {
		return nil, err
	}
	if brokers := lines[len(lines)-1]; w.guest != 0 && strings.Contains(brokers, fmt.Sprint(w.guest)) {
		return nil, errors.New("the guest is among the " + brokers)
	}
	isUnderReplicated := func(l string) bool {
		return strings.HasSuffix(l, "in sync") && !strings.HasSuffix(l, "3 in sync")
	}
	if i := slices.IndexFunc(lines, isUnderReplicated); i >= 0 {
		return nil, errors.New(lines[i])
	}
	return lines[:len(lines)-1], nil
}

func (w *faultyReturn) awaitSettings(want []string) {
	w.t.Helper()
	testkit.Await(w.t, "the target's settings", func() error {
		got, err := w.settings()
		if err == nil && !slices.Equal(want, got) {
			err = fmt.Errorf("got %q, want %q", got, want)
		}
		return err
	})
}

func (w *faultyReturn) send(req messages.TargetRequest) (messages.TargetReport, error) {
	req.Mirror = w.name
	req.Return = req.Reverse == nil
	report, err := w.adm.Target(w.ctx, req)
	if err == nil {
		w.guest = report.Guest.BrokerID
	}
	return report, err
}

// request repeats a request until it succeeds, or until a fault point has killed the node.
func (w *faultyReturn) request(req messages.TargetRequest) {
	w.t.Helper()
	testkit.Await(w.t, string(req.Action), func() error {
		report, err := w.send(req)
		if w.node != nil && !w.node.Process().Running() {
			return nil
		}
		if err == nil && report.Phase == "" { // On a busy machine, a replica may have left the ISR.
			err = fmt.Errorf("refusals %q, risks %q", report.Refusals, report.Risks)
		}
		return err
	})
}

func (w *faultyReturn) begin(throttle int64) {
	w.t.Helper()
	w.request(messages.TargetRequest{
		Action: messages.TargetAdd, Reverse: &messages.ReverseOptions{Topics: w.topics}, Adopt: w.topics,
		TargetOptions: messages.TargetOptions{ThrottleBytes: &throttle}, AcceptRisks: []string{"no-cordon"},
		LockOutWriters: true, // the plan would wait for the writer of the tail to stay silent
	})
}

func (w *faultyReturn) unthrottle() {
	w.t.Helper()
	w.request(messages.TargetRequest{
		Action: messages.TargetAdd, Reverse: &messages.ReverseOptions{Topics: w.topics},
		TargetOptions: messages.TargetOptions{ThrottleBytes: new(int64)},
	})
}

// await waits for a status that satisfies done.
func (w *faultyReturn) await(what string, done func(messages.TargetReport) bool) (report messages.TargetReport) {
	w.t.Helper()
	testkit.Await(w.t, what, func() (err error) {
		if report, err = w.send(messages.TargetRequest{Action: messages.TargetStatus}); err == nil && !done(report) {
			err = fmt.Errorf("phase %s, problem %q, partitions %+v", report.Phase, report.Problem, report.Partitions)
		}
		return err
	})
	return report
}

// awaitPartialCopy waits until all running hosts have truncated their logs and have part of the copy.
func (w *faultyReturn) awaitPartialCopy() messages.TargetReport {
	w.t.Helper()
	return w.await("a partial copy", func(r messages.TargetReport) bool {
		return !slices.ContainsFunc(r.Partitions, func(p messages.TargetProgress) bool {
			return p.Copied < p.Stored.CopyFrom
		}) &&
			slices.ContainsFunc(r.Partitions, func(p messages.TargetProgress) bool {
				return p.Copied > p.Stored.CopyFrom && p.Copied < p.LocalEnd
			})
	})
}

// finish completes the return and checks the result.
func (w *faultyReturn) finish() {
	w.t.Helper()
	w.finishReturn(w.name)
	w.requireFinished()
}

func (w *faultyReturn) requireFinished() {
	w.t.Helper()
	w.awaitSettings(w.restore)
	w.requireReturned(w.want)
	q, err := w.adm.ListQuarantine(w.ctx, w.name)
	require.NoError(w.t, err)
	saved := map[string]bool{}
	for _, e := range q.Entries {
		if e.Reason == messages.RemovalTargetTail {
			require.NoError(w.t, w.adm.ExportQuarantine(w.ctx, e, client.ReadCommitted, func(r *kgo.Record) error {
				saved[string(r.Key)] = true
				return nil
			}))
		}
	}
	require.NotContains(w.t, saved, "key-1000", "a copy of Kagami's record is not part of the tail")
	for i := 200; i < 250; i++ {
		require.Contains(w.t, saved, fmt.Sprint("key-", i), "the quarantined tail")
	}
	for _, topic := range w.topics {
		w.produceToSource(topic, Records{Count: 10})
		require.ErrorIs(w.t, Produce(w.ctx, w.bootstrap(), topic, Records{Count: 1}), kerr.PolicyViolation)
	}
	require.NoError(w.t, AwaitConverged(w.ctx, w.a, w.b, w.name))
}

// restart starts the node again. The node kills itself at the fault point kill, unless that is empty,
// and blocks at the fault points hold until release is called. Both omit the prefix "return.".
func (w *faultyReturn) restart(kill string, hold ...string) {
	w.t.Helper()
	require.NoError(w.t, errors.Join(w.node.Kill9(), os.RemoveAll(w.fifo), syscall.Mkfifo(w.fifo, 0o600),
		os.WriteFile(w.visits, nil, 0o600)))
	w.node.SetEnv("KAGAMI_FAULT_LIST="+w.visits, "KAGAMI_FAULT_POINT=return."+kill,
		"KAGAMI_FAULT_HOLD=return."+strings.Join(hold, ",return.")+"="+w.fifo)
	err := w.node.Start(w.ctx)
	if kill == "" { // Otherwise the node may die before it is ready.
		require.NoError(w.t, err)
	}
}

func (w *faultyReturn) release() {
	w.t.Helper()
	f, err := os.OpenFile(w.fifo, os.O_RDWR, 0)
	require.NoError(w.t, err)
	require.NoError(w.t, errors.Join(os.Remove(w.fifo), f.Close()))
}

func (w *faultyReturn) awaitPoint(point string) {
	w.t.Helper()
	testkit.Await(w.t, "fault point "+point, func() error {
		if visits, err := os.ReadFile(w.visits); err == nil && bytes.Contains(visits, []byte("return."+point+":")) {
			return nil
		}
		ctx, cancel := context.WithTimeout(w.ctx, time.Second)
		defer cancel()
		report, err := w.adm.Target(ctx, messages.TargetRequest{
			Action: messages.TargetStatus, Return: true, Mirror: w.name,
		})
		return fmt.Errorf("phase %s, problem %q, partitions %+v: %w",
			report.Phase, report.Problem, report.Partitions, err)
	})
}

// hostLog returns the segment files of a replica on the target.
func (w *faultyReturn) hostLog(host int32, tp messages.TopicPartition) []byte {
	w.t.Helper()
	log, err := readLog(filepath.Join(w.source.LogDir(int(host)), tp.String()))
	require.NoError(w.t, err)
	return log
}

// checkCopy returns an error unless log has exactly Kagami's batches below end.
func (w *faultyReturn) checkCopy(tp messages.TopicPartition, log []byte, end int64) error {
	want := rawBatches(w.want[tp].batches, Ends{0, end})
	got := rawBatches(log, Ends{0, 1 << 62})
	if len(want) != len(got) {
		return fmt.Errorf("%s has %d batches, but Kagami has %d below offset %d", tp, len(got), len(want), end)
	}
	for i := range want {
		if err := compareCopy(want[i], got[i]); err != nil {
			return fmt.Errorf("%s: %w", tp, err)
		}
	}
	return nil
}

// awaitGuestFenced waits until the target has fenced the dead guest. It requires that each host which then leads has
// its original records or a beginning of Kagami's, and that it rejects writes unless the return has unlocked it.
func (w *faultyReturn) awaitGuestFenced(locked bool) {
	w.t.Helper()
	testkit.Await(w.t, "the hosts to lead", func() error {
		meta, err := w.a.Admin.Metadata(w.ctx, w.topics...)
		if err != nil || slices.Contains(meta.Brokers.NodeIDs(), w.guest) {
			return errors.Join(err, errors.New("the guest is not fenced"))
		}
		for tp := range w.want {
			p, exists := meta.Topics[tp.Topic].Partitions[tp.Partition]
			if !exists || p.Leader < 0 || p.Leader == w.guest {
				return fmt.Errorf("no host leads %s", tp)
			}
			log := w.hostLog(p.Leader, tp)
			if batches, _ := splitBatches(log); len(batches) > 0 && !bytes.Equal(log, w.original[tp].batches) {
				err = errors.Join(err, w.checkCopy(tp, log, batches[len(batches)-1].Last+1))
			}
		}
		return err
	})
	for _, topic := range w.topics {
		if locked {
			require.ErrorIs(w.t, Produce(w.ctx, w.source.Bootstrap(), topic, Records{Count: 1}),
				kerr.MessageTooLarge, topic)
		}
	}
}

// requireAborted waits for the end of an abort, and checks its report against the hosts' files and
// the state of both clusters.
func (w *faultyReturn) requireAborted() messages.TargetReport {
	w.t.Helper()
	report := w.abortReturn(w.name)
	require.Equal(w.t, messages.TargetRemoved, report.Phase)
	locked := map[string]bool{w.topics[1]: report.Step() != messages.ReturnReleasing}
	for _, progress := range report.Partitions {
		p := progress.Stored
		tp := p.TopicPartition()
		locked[p.Topic] = locked[p.Topic] || (p.Touched() && report.Step() != messages.ReturnReleasing)
		if p.Touched() && p.Topic == w.name {
			require.Contains(w.t, p.Holds(),
				fmt.Sprint("its original records below offset ", w.divergence[p.Partition].End))
		}
		for _, host := range p.Replicas {
			testkit.Await(w.t, fmt.Sprintf("%s on broker %d to hold %s", tp, host, p.Holds()), func() error {
				log := w.hostLog(host, tp)
				if p.Touched() {
					return w.checkCopy(tp, log, p.End)
				} else if !bytes.Equal(log, w.original[tp].batches) {
					return errors.New("the log has changed")
				}
				return nil
			})
		}
	}
	want := slices.Clone(w.restore)
	if locked[w.name] {
		want[slices.Index(want, w.name+" max.message.bytes=500000")] = w.name + " max.message.bytes=78"
		want = slices.Sorted(slices.Values(append(want, w.name+" compression.type=gzip")))
	}
	w.awaitSettings(want)
	for _, topic := range w.topics {
		err := Produce(w.ctx, w.source.Bootstrap(), topic, Records{Count: 1})
		if locked[topic] {
			require.ErrorIs(w.t, err, kerr.MessageTooLarge, topic)
		} else {
			require.NoError(w.t, err, topic)
		}
	}
	return report
}

// electMissingLeaders follows the advice of docs/how-to/return.md for partitions without a leader. After an outage of
// all brokers, Kafka fences them in any order, so the guest may be the last to leave the ISR.
func (w *faultyReturn) electMissingLeaders() {
	w.t.Helper()
	testkit.Await(w.t, "the elections", func() error {
		meta, err := w.a.Admin.Metadata(w.ctx, w.topics...)
		if err != nil || slices.Contains(meta.Brokers.NodeIDs(), w.guest) {
			return errors.Join(err, errors.New("the guest is not fenced"))
		}
		for tp := range w.want {
			if meta.Topics[tp.Topic].Partitions[tp.Partition].Leader >= 0 {
				continue
			}
			w.t.Logf("%s needs an unclean election", tp)
			_, err := JavaTool(w.ctx, kafka.LeaderElection, "--bootstrap-server", w.source.Bootstrap(),
				"--election-type", "unclean", "--topic", tp.Topic, "--partition", fmt.Sprint(tp.Partition))
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// cleanUpByHand follows steps 1 and 2 of "Clean up without Kagami" in docs/how-to/return.md.
func (w *faultyReturn) cleanUpByHand(report messages.TargetReport) {
	w.t.Helper()
	run := func(class string, args ...string) {
		testkit.Await(w.t, class, func() error { // The tool may contact a broker whose metadata is behind.
			_, err := JavaTool(w.ctx, class, append(args, "--bootstrap-server", w.source.Bootstrap())...)
			return err
		})
	}
	run(kafka.ClusterTool, "unregister", "--id", fmt.Sprint(w.guest))
	var original []map[string]any
	for _, p := range report.Partitions {
		original = append(original, map[string]any{
			"topic": p.Topic, "partition": p.Partition, "replicas": p.Stored.Replicas,
		})
	}
	assignment, err := json.Marshal(map[string]any{"version": 1, "partitions": original})
	require.NoError(w.t, err)
	run(kafka.ReassignPartitions, "--reassignment-json-file", w.writeMirrorConfig(string(assignment)), "--execute")
	for _, topic := range w.topics {
		testkit.Await(w.t, "the original replicas of "+topic, func() error { return w.checkInSync(topic) })
	}
}

// unlockByHand follows step 3 of the same procedure for the topic that the target already had.
func (w *faultyReturn) unlockByHand() {
	w.t.Helper()
	_, err := JavaTool(w.ctx, kafka.Configs, "--bootstrap-server", w.source.Bootstrap(), "--alter", "--topic", w.name,
		"--delete-config", "max.message.bytes,compression.type,min.insync.replicas,unclean.leader.election.enable,"+
			"retention.ms,retention.bytes,min.compaction.lag.ms,max.compaction.lag.ms")
	require.NoError(w.t, err)
}
