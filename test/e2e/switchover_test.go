//go:build integration

package e2e

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

// wordPartitions is the partition count of the topics that a wordProducer writes to.
const wordPartitions = 3

// wordProducer writes words to a topic. counts holds the number of acknowledged writes of each
// word.
type wordProducer struct {
	fix    *fixture
	topic  string
	counts map[string]int64
}

// produce writes ten different words to every partition.
func (p *wordProducer) produce(cl *kgo.Client, prefix string) error {
	var records []*kgo.Record
	for i := range 10 * wordPartitions {
		word := fmt.Sprint(prefix, i/wordPartitions)
		records = append(records, &kgo.Record{
			Topic: p.topic, Partition: int32(i % wordPartitions), Key: fmt.Append(nil, i), Value: []byte(word),
		})
		p.counts[word]++
	}
	return cl.ProduceSync(p.fix.ctx, records...).FirstErr()
}

// awaitFirstCounts writes each word once per partition to the source, and waits for the counts. Steady input must not
// begin earlier. It would pile up while Kafka Streams starts, and on a busy machine the application's second stage
// would wait for minutes behind that backlog.
func (p *wordProducer) awaitFirstCounts(output string) {
	require.NoError(p.fix.t, p.produce(p.fix.dial(p.fix.source.Bootstrap()), "word-"))
	p.fix.awaitCounts(p.fix.source.Bootstrap(), output, "word-", wordPartitions)
}

// start keeps producing to the source until stop is called.
func (p *wordProducer) start() (stop func()) {
	cl := p.fix.dial(p.fix.source.Bootstrap())
	stopping := make(chan struct{})
	result := make(chan error, 1)
	go func() {
		var err error
		for pace := time.Tick(50 * time.Millisecond); err == nil; {
			select {
			case <-pace:
				err = p.produce(cl, "word-")
			case <-stopping:
				result <- nil
				return
			}
		}
		result <- err
	}()
	stop = sync.OnceFunc(func() { close(stopping); require.NoError(p.fix.t, <-result) })
	p.fix.t.Cleanup(stop)
	return stop
}

func (fix *fixture) dial(bootstrap string, opts ...kgo.Opt) *kgo.Client {
	fix.t.Helper()
	return testkit.Client(fix.t, bootstrap, append(opts, kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
}

// startSwitchover runs kagami switchover in the background.
func (fix *fixture) startSwitchover(args ...string) *proc.Process {
	fix.t.Helper()
	path, err := Program("kagami")
	require.NoError(fix.t, err)
	args = append([]string{"switchover", "--yes", "-b", fix.bootstrap()}, args...)
	p, err := proc.Start(proc.Spec{
		Name: "switchover", Path: path, Args: args, Log: filepath.Join(fix.t.TempDir(), "output"),
	})
	require.NoError(fix.t, err)
	fix.t.Cleanup(func() { require.NoError(fix.t, p.Kill()) })
	return p
}

// awaitBlocker waits until the running `kagami switchover` process prints "Waiting: " followed by
// blocker. It fails the test if the process exits first.
func (fix *fixture) awaitBlocker(switchover *proc.Process, blocker string) {
	fix.t.Helper()
	testkit.Await(fix.t, blocker, func() error {
		require.True(fix.t, switchover.Running(), "the switchover did not wait:\n%s", switchover.Log())
		if out := switchover.Log(); !strings.Contains(out, "Waiting: "+blocker) {
			return errors.New(out)
		}
		return nil
	})
}

func (fix *fixture) awaitSwitchover(switchover *proc.Process) {
	fix.t.Helper()
	select {
	case <-switchover.Done():
	case <-fix.ctx.Done():
		fix.t.Fatalf("the switchover did not end:\n%s", switchover.Log())
	}
	require.NoError(fix.t, switchover.Err(), switchover.Log())
	fix.t.Log(switchover.Log())
}

// awaitCounts reads the word count application's output topic with read_committed, until ten words
// that start with prefix have each been counted at least count times. It returns the latest count
// of every word.
func (fix *fixture) awaitCounts(bootstrap, topic, prefix string, count int64) map[string]int64 {
	fix.t.Helper()
	cl := fix.dial(bootstrap, kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.FetchMaxWait(100*time.Millisecond))
	defer cl.Close()
	ctx, cancel := context.WithTimeout(fix.ctx, testkit.Timeout)
	defer cancel()
	counts := map[string]int64{}
	reached := map[string]bool{}
	for len(reached) < 10 {
		fetches := cl.PollFetches(ctx)
		require.NoError(fix.t, fetches.Err(), "counts so far: %v", counts)
		for _, r := range fetches.Records() {
			word := string(r.Key)
			if counts[word] = int64(binary.BigEndian.Uint64(r.Value)); strings.HasPrefix(word, prefix) &&
				counts[word] >= count {
				reached[word] = true
			}
		}
	}
	return counts
}

// A Kafka Streams application that moves from Kafka to Kagami in a switchover counts every word
// exactly once. The test kills the application on Kafka, which usually leaves a transaction open on
// its repartition topic, changelog, output topic and group offsets.
func TestSwitchoverKeepsKafkaStreamsCountsExact(t *testing.T) {
	t.Parallel()
	const app, input, output = "wordcount", "wordcount-input", "wordcount-output"
	w := newFixture(t, NodeOptions{})
	w.createTopic(input, wordPartitions, 1)
	w.createTopic(output, wordPartitions, 1)
	w.createMirror("m", "mirror.groups.include="+app)
	// The pattern also matches the application's repartition and changelog topics. They do not
	// exist yet, so the mirror must discover them later.
	w.runMirrorsTool("--start", "--mirror", "m", "--topics", app+"-.*")
	startApp := func(bootstrap string) *proc.Process {
		return kafka.WordCount(t, "bootstrap.servers="+bootstrap, "application.id="+app,
			"processing.guarantee=exactly_once_v2",
			"session.timeout.ms=6000", "heartbeat.interval.ms=1000", "repartition.purge.interval.ms=500")
	}
	producer := &wordProducer{fix: w, topic: input, counts: map[string]int64{}}
	onKafka := startApp(w.source.Bootstrap())
	producer.awaitFirstCounts(output)
	stopProducer := producer.start()
	w.awaitCounts(w.source.Bootstrap(), output, "word-", 100)

	switchover := w.startSwitchover()
	w.awaitBlocker(switchover, "group "+app+" has members on the source")
	require.NoError(t, onKafka.Kill())
	w.awaitBlocker(switchover, "a producer is writing to topic "+input)
	stopProducer()
	w.awaitSwitchover(switchover)
	require.Contains(t, switchover.Log(), "4 topics of mirror m are writable")
	committed, err := w.b.Admin.FetchOffsets(w.ctx, app)
	require.NoError(t, err)
	require.Less(t, committed[input][0].At, w.endOffset(w.b, input, 0), "some input must be unprocessed")

	startApp(w.bootstrap())
	cl := w.dial(w.bootstrap())
	require.NoError(t, producer.produce(cl, "word-"))
	// Write the "last-" words to every partition after all other words. Records are processed in
	// order, so all other counts are final once the "last-" words have been counted.
	require.NoError(t, producer.produce(cl, "last-"))
	require.Equal(t, producer.counts, w.awaitCounts(w.bootstrap(), output, "last-", wordPartitions))
}

// Kagami warns about an application that uses group.protocol=streams on Kafka. Restarted with the
// classic protocol after a failover, the application counts every word exactly once.
func TestStreamsGroupContinuesWithClassicProtocol(t *testing.T) {
	t.Parallel()
	const app, input, output = "kip1071", "kip1071-input", "kip1071-output"
	w := newFixture(t, NodeOptions{})
	w.createTopic(input, wordPartitions, 1)
	w.createTopic(output, wordPartitions, 1)
	w.createMirror("m", "mirror.groups.include="+app)
	w.runMirrorsTool("--start", "--mirror", "m", "--topics", app+"-.*")
	startApp := func(bootstrap, protocol string) *proc.Process {
		return kafka.WordCount(t, "bootstrap.servers="+bootstrap, "application.id="+app,
			"processing.guarantee=exactly_once_v2", "group.protocol="+protocol)
	}
	producer := &wordProducer{fix: w, topic: input, counts: map[string]int64{}}
	onKafka := startApp(w.source.Bootstrap(), "streams")
	producer.awaitFirstCounts(output)
	stopProducer := producer.start()
	w.awaitCounts(w.source.Bootstrap(), output, "word-", 100)
	for _, command := range []string{"check", "status"} {
		testkit.Await(t, "a warning from kagami "+command, func() error {
			res, err := Run(w.ctx, "kagami", command, "--mirror", "m", "-b", w.bootstrap())
			if !strings.Contains(res.Stdout, "group.protocol=streams") {
				return errors.Join(err, errors.New(res.Stdout+res.Stderr))
			}
			return nil
		})
	}

	require.NoError(t, onKafka.Kill())
	stopProducer()
	require.NoError(t, producer.produce(w.dial(w.source.Bootstrap()), "unprocessed-"))
	// The counts are exact only if the copy has all of the last committed transaction.
	testkit.Await(t, "the last commit to be mirrored", func() error {
		committing, listErr := w.a.Admin.ListTransactions(w.ctx, nil, []string{"PrepareCommit"})
		want, sourceErr := w.a.Admin.FetchOffsets(w.ctx, app)
		got, err := w.b.Admin.FetchOffsets(w.ctx, app)
		belongsToApp := func(id string) bool { return strings.HasPrefix(id, app) }
		if slices.ContainsFunc(committing.TransactionalIDs(), belongsToApp) ||
			!reflect.DeepEqual(want.KOffsets(), got.KOffsets()) {
			err = errors.Join(err, fmt.Errorf("committing %v, offsets %v, want %v", committing, got, want))
		}
		return errors.Join(listErr, sourceErr, err)
	})
	w.failOver("m", input, output, app+"-words-repartition", app+"-counts-changelog")

	startApp(w.bootstrap(), "classic")
	require.NoError(t, producer.produce(w.dial(w.bootstrap()), "last-"))
	require.Equal(t, producer.counts, w.awaitCounts(w.bootstrap(), output, "last-", wordPartitions))
}

func TestSwitchoverFromKafkaWaitsForItsClients(t *testing.T) {
	t.Parallel()
	const topic, group = "switched", "switched-group"
	w := newFixture(t, NodeOptions{})
	created, err := Run(w.ctx, "kagami", "topic", "create", topic, "-p", fmt.Sprint(wordPartitions),
		"-b", w.source.Bootstrap())
	require.NoError(t, err)
	require.Zero(t, created.Code, created.Stderr)
	require.NoError(t, testkit.AwaitTopic(w.ctx, w.a.cl, topic, wordPartitions))
	w.createMirror("m", "mirror.groups.include="+group)
	w.start("m", topic)
	fail := func(args ...string) string {
		res, err := Run(w.ctx, "kagami", append([]string{"switchover", "--yes", "-b", w.bootstrap()}, args...)...)
		require.NoError(t, err)
		require.Equal(t, 1, res.Code, "%s%s", res.Stdout, res.Stderr)
		return res.Stderr
	}
	require.Contains(t, fail("--reverse"), "--reverse needs a Kagami source")

	stopProducer := (&wordProducer{fix: w, topic: topic, counts: map[string]int64{}}).start()
	// Retry until the switchover's timeout error names the topic. The switchover must read the
	// source's end offsets twice to notice the producer, and on a busy machine it can time out
	// before the second read.
	testkit.Await(t, "a timeout that names the topic", func() error {
		out := fail("--timeout=2s", "--quiet-period=1999ms")
		if !strings.Contains(out,
			"the mirror keeps running. Still waiting for:\n  a producer is writing to topic "+topic) {
			return errors.New(out)
		}
		return nil
	})
	stopProducer()
	w.produceToSource(topic, Records{Count: 10})
	// The new records must still be mirrored, because a failed switchover does not stop the mirror.
	w.awaitEqual(topic)

	member := w.dial(w.source.Bootstrap(), kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic), kgo.DisableAutoCommit(),
		kgo.ServerSideBalancer(), kgo.Balancers(kgo.CooperativeStickyBalancer()))
	testkit.Await(t, "the member to join", func() error { return member.PollFetches(w.ctx).Err() })
	listed, err := w.a.Admin.ListGroups(w.ctx)
	require.NoError(t, err)
	require.Equal(t, "consumer", listed[group].GroupType, "the member must use the KIP-848 protocol")
	switchover := w.startSwitchover("--quiet-period=500ms")
	w.awaitBlocker(switchover, "group "+group+" has members on the source")
	require.NoError(t, member.CommitUncommittedOffsets(w.ctx))
	member.Close()
	w.awaitSwitchover(switchover)
	want, err := w.a.Admin.FetchOffsets(w.ctx, group)
	require.NoError(t, err)
	got, err := w.b.Admin.FetchOffsets(w.ctx, group)
	require.NoError(t, err)
	require.NotEmpty(t, want)
	require.Equal(t, want.KOffsets(), got.KOffsets())
}
