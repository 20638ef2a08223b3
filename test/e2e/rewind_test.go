//go:build integration

package e2e

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/internal/timefmt"
	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

const estateChangelog = "shop-counts-changelog"

// rewindEstate is a secured estate whose nodes wait at a named pipe once a rewind has committed its group offsets.
type rewindEstate struct {
	*estateWithTarget
	pipe string
}

func (e *rewindEstate) startCount(step int) *proc.Process {
	// Without a cache, Streams emits every intermediate count.
	return kafka.WordCount(e.t, append(propertyLines(e.login("shop")), "bootstrap.servers="+e.onA,
		"application.id=shop", fmt.Sprint("count.step=", step),
		"processing.guarantee=exactly_once_v2", "statestore.cache.max.bytes=0", "session.timeout.ms=6000",
		"heartbeat.interval.ms=1000")...)
}

// awaitRestorePoint returns the time of a restore point in which the topics of the mirror dr are complete until now.
func (fix *fixture) awaitRestorePoint(topics ...string) (at string) {
	now := time.Now().UnixMilli()
	testkit.AwaitWithin(fix.t, 3*time.Minute, "a restore point", func() error {
		plan, err := fix.adm.PlanRewind(fix.ctx, messages.RewindRequest{
			Action: messages.RewindPreview, Mirror: "dr", Topics: topics,
		})
		at = timefmt.Time(time.UnixMilli(plan.At))
		if err == nil && (len(plan.Refusals)+len(plan.Warnings) > 0 ||
			slices.ContainsFunc(plan.Topics, func(t messages.RewindTopic) bool { return t.CompleteAt < now })) {
			return fmt.Errorf("the newest is %+v", plan)
		}
		return err
	})
	return at
}

// on returns a fixture whose destination is another cluster, for reading that.
func (e *rewindEstate) on(bootstrap string) *fixture {
	return &fixture{t: e.t, ctx: e.ctx, b: connectSide(e.t, bootstrap, bootstrap)}
}

// checkCounts fails unless the counts of each word in the output rise by one.
func (e *rewindEstate) checkCounts(bootstrap string) (counts map[string]uint64, _ error) {
	counts = map[string]uint64{}
	for _, r := range e.on(bootstrap).readAll(estateOutput, kgo.ReadCommitted()) {
		word := string(r.Key)
		count := binary.BigEndian.Uint64(r.Value)
		if count != counts[word]+1 {
			return nil, fmt.Errorf("the count of %s goes from %d to %d", word, counts[word], count)
		}
		counts[word] = count
	}
	if len(counts) == 0 {
		return nil, errors.New("there are no counts")
	}
	return counts, nil
}

// corrupt runs a version that adds 100 for each word, until A has compacted all correct counts away. It returns a
// restore point with wrong counts.
func (e *rewindEstate) corrupt() (at string) {
	good := map[int32]int64{}
	for _, r := range e.on(e.source.Bootstrap()).readAll(estateChangelog, kgo.ReadCommitted()) {
		good[r.Partition] = r.Offset
	}
	e.alterTopic(e.a, estateChangelog, map[string]*string{
		"segment.ms": new("1000"), "min.cleanable.dirty.ratio": new("0.01"),
	})
	bad := e.startCount(100)
	onA := e.on(e.source.Bootstrap())
	testkit.AwaitWithin(e.t, 3*time.Minute, "the compaction of the changelog on A", func() error {
		e.runFor(time.Second)
		for _, r := range onA.readAll(estateChangelog, kgo.ReadCommitted()) {
			if r.Offset <= good[r.Partition] && string(r.Key[:5]) == "word-" {
				return fmt.Errorf("it still has offset %d of partition %d", r.Offset, r.Partition)
			}
		}
		return nil
	})
	at = e.awaitRestorePoint(wordCountTopics...)
	require.NoError(e.t, bad.Kill())
	return at
}

// killCoordinator kills the node that waits in the middle of a rewind, and returns its ID.
func (e *rewindEstate) killCoordinator() (id int, _ error) {
	var held *os.File
	err := testkit.Poll(e.ctx, func() (err error) {
		for _, id = range e.nodes.IDs() {
			if held, err = os.OpenFile(filepath.Join(e.nodes.Node(id).dir, e.pipe),
				os.O_WRONLY|syscall.O_NONBLOCK, 0); err == nil {
				break
			}
		}
		return err
	})
	if err != nil {
		return 0, err
	}
	for _, other := range e.nodes.IDs() {
		err = errors.Join(err, os.Remove(filepath.Join(e.nodes.Node(other).dir, e.pipe)))
	}
	return id, errors.Join(err, e.nodes.Node(id).Kill9(), held.Close())
}

// The test runs every "sh" block of the page, with Kafka Streams on a secured Apache Kafka.
func TestRewindRunbookRunsAsWritten(t *testing.T) {
	const page = "how-to/rewind.md"
	program, err := FaultServer()
	require.NoError(t, err)
	e := &rewindEstate{pipe: "rewind.offsets.after"}
	e.estateWithTarget, _ = newSecuredEstate(t, kafka.V44, ClusterOptions{Program: program,
		Env: func(dir string) []string {
			return []string{"KAGAMI_FAULT_HOLD=" + e.pipe + "=" + filepath.Join(dir, "*")}
		}})
	for _, id := range e.nodes.IDs() {
		require.NoError(t, syscall.Mkfifo(filepath.Join(e.nodes.Node(id).dir, e.pipe), 0o600))
	}
	sh := shell{replace: []string{
		"b:9094", e.nodes.Bootstrap(), "--to a:9092", "--to " + e.onA,
		"a:9092", e.source.Bootstrap(), "a.properties", e.admitGuest(e.source, e.a, e.onA),
		"a-admin.properties", e.writeMirrorConfig(propertyLines(e.login("shop"))...),
	}}
	e.kagami("mirror", "alter", "--set", "mirror.users.import=true", "--set", "mirror.users.exclude=guest")
	sh.run(e.fixture, readSteps(t, page, "Set the window"))

	good := e.startCount(1)
	stopInput := e.feedWordCount()
	e.commitOffset(e.a, estateGroup, estateInput, 1)
	e.awaitPoint("dr", time.Now(), wordCountTopics...)
	goodAt := e.awaitRestorePoint(wordCountTopics...)
	require.NoError(t, good.Kill())
	e.commitOffset(e.a, estateGroup, estateInput, 0)
	badAt := e.corrupt()
	stopInput()
	input := valuesOf(e.on(e.source.Bootstrap()).readAll(estateInput, kgo.ReadCommitted()))
	require.NoError(t, AwaitEnds(e.ctx, e.a, e.b, estateInput))

	var killed int
	sh.replace = append(sh.replace, "14:05", goodAt, "14:20", badAt)
	sh.programs = map[string]func([]string) (string, error){
		"check_counts": func(args []string) (string, error) {
			_, err := e.checkCounts(args[0])
			return "", err
		},
		"kill_coordinator": func([]string) (_ string, err error) {
			killed, err = e.killCoordinator()
			return fmt.Sprint("Killed node ", killed), err
		},
		"restart_coordinator": func([]string) (string, error) { return "", e.nodes.Node(killed).Start(e.ctx) },
	}
	group := readSteps(t, page, "Return a group")
	rewind := readSteps(t, page, "Rewind the topics")
	group[0].output = "shop-input 0 0 1"
	sh.run(e.fixture, slices.Concat(
		group, []step{
			{
				commands: "export -f check_counts\nprintf '#!/bin/bash\\ncheck_counts $KAGAMI_BOOTSTRAP_SERVER || " +
					"exit 1' > check-counts.sh\nchmod +x check-counts.sh",
			},
		},
		rewind[:2], []step{{commands: "kill_coordinator &"}}, rewind[2:4],
		[]step{{commands: "wait $!\nrestart_coordinator"}}, rewind[4:],
	))

	e.startCount(1)
	require.NoError(t, (&wordProducer{fix: e.fixture, topic: estateInput, counts: map[string]int64{}}).produce(
		e.dialAsShop(e.onA), "last-"))
	e.awaitCounts(e.source.Bootstrap(), estateOutput, "last-", wordPartitions)
	counts, err := e.checkCounts(e.source.Bootstrap())
	require.NoError(t, err)
	want := map[string]uint64{}
	kept := valuesOf(e.on(e.source.Bootstrap()).readAll(estateInput, kgo.ReadCommitted()))
	for _, word := range kept {
		want[word]++
	}
	require.Len(t, kept, len(input)+10*wordPartitions)
	require.Equal(t, want, counts)

	e.runFor(time.Minute)
	status := e.kagami("status")
	require.Contains(t, status, "the rewind window reaches back to")
	require.NotContains(t, status, "the last drill")
	e.kagami("verify")
}

// writeSegments writes records with six keys to the source. Every tenth is large and the next a tombstone, so that
// 100 of them fill several segments of 1 MiB.
func (fix *fixture) writeSegments(topic string, count int) {
	cl := testkit.Client(fix.t, fix.source.Bootstrap(), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.ProducerLinger(0))
	for i := range count {
		r := &kgo.Record{Topic: topic, Key: fmt.Append(nil, "k", i%6), Value: []byte("v")}
		switch i % 10 {
		case 0:
			r.Value = make([]byte, 600<<10)
		case 1:
			r.Value = nil
		}
		require.NoError(fix.t, cl.ProduceSync(fix.ctx, r).FirstErr())
	}
}

func TestRewindReturnsRecordsFromBeforeTheWindow(t *testing.T) {
	fix := newClusterFixture(t,
		ClusterOptions{Properties: settings("log.cleaner.backoff.ms=200", "log.retention.check.interval.ms=200")})
	const lagging = "cleanup.policy=compact min.compaction.lag.ms=864000000"
	mistakes := map[string]struct{ before, key, value string }{
		"old-compact": {"", "cleanup.policy", "compact"},
		"old-delete":  {lagging + " retention.ms=1000", "cleanup.policy", "delete"},
		"old-min-lag": {lagging + " delete.retention.ms=0", "min.compaction.lag.ms", "0"},
		"old-max-lag": {"cleanup.policy=compact min.cleanable.dirty.ratio=1", "max.compaction.lag.ms", "1000"},
		"old-time":    {"", "retention.ms", "1000"},
		"old-bytes":   {"", "retention.bytes", "1"},
	}
	topics := slices.Sorted(maps.Keys(mistakes))
	kagami := func(args ...string) {
		res, err := Run(fix.ctx, "kagami", append(args, "--mirror", "dr", "-b", fix.bootstrap())...)
		require.NoError(t, err)
		require.Zero(t, res.Code, "%v: %s%s", args, res.Stdout, res.Stderr)
	}
	awaitConfig := func(topic, key, want string) {
		testkit.Eventually(t, func() bool {
			value, _ := fix.topicConfig(fix.b, topic, key)
			return value == want
		})
	}
	for topic, m := range mistakes {
		fix.createTopic(topic, 1, 1, strings.Fields(m.before+" segment.bytes=1048576")...)
	}
	fix.createMirror("dr")
	fix.start("dr", topics...)
	fix.awaitState("dr", "MIRRORING", topics...)
	for _, topic := range topics {
		awaitConfig(topic, "segment.bytes", "1048576")
		fix.writeSegments(topic, 100)
	}
	fix.awaitEqual(topics...)
	kagami("mirror", "alter", "--set", "mirror.rewind.ms=86400000")
	at := fix.awaitRestorePoint(topics...)

	for topic, m := range mistakes {
		fix.writeSegments(topic, 1)
		fix.awaitEqual(topic)
		fix.alterTopic(fix.a, topic, map[string]*string{m.key: &m.value})
	}
	for topic, m := range mistakes {
		awaitConfig(topic, m.key, m.value)
	}
	onA := &fixture{t: t, ctx: fix.ctx, b: fix.a}
	testkit.Eventually(t, func() bool { return len(onA.readAll("old-compact", kgo.ReadCommitted())) < 10 })
	for _, id := range fix.nodes.IDs() {
		require.NoError(t, fix.nodes.Node(id).Restart(fix.ctx))
		fix.awaitISR(topics, fix.nodes.IDs()...)
	}
	fix.awaitRestorePoint(topics...)

	kagami("failover", "--yes", "--at", at)
	fix.runFor(3 * time.Second) // retention and compaction run many times
	for _, topic := range topics {
		require.Equal(t, 100, len(fix.readAll(topic, kgo.ReadCommitted())), topic)
	}
	fix.awaitReplicas(3, topics...)
}
