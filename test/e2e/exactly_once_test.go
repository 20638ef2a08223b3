//go:build integration

package e2e

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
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

const estateRepartition = "shop-words-repartition"

var wordCountTopics = []string{estateInput, estateRepartition, "shop-counts-changelog", estateOutput}

// disaster is one run of an exactly-once application whose source is killed. The mirror authenticates
// with SCRAM and has only its ACLs.
type disaster struct {
	*estate
	run int // counts the runs of a scenario, from 0
	rng *rand.Rand
}

// Applications produce every result exactly once, although Apache Kafka is killed at a random moment
// and they continue on Kagami.
//
//	KAGAMI_EXACTLY_ONCE_RUNS    runs by scenario, such as streams=20,lag=5 (one of each but streams)
//	KAGAMI_EXACTLY_ONCE_SEED    the seed of each scenario's first run (random)
//	KAGAMI_EXACTLY_ONCE_LATEST  1 fails over with --latest, so that the checks should fail in some runs
func TestExactlyOnceAcrossFailover(t *testing.T) {
	t.Parallel()
	runDisasters(t, cmp.Or(os.Getenv("KAGAMI_EXACTLY_ONCE_RUNS"), "connect=1,lag=1,pipeline=1,streams39=1"))
}

// This scenario is a test of its own, so that the landing gate can run it without the others.
func TestKafkaStreamsIsExactlyOnceAcrossFailover(t *testing.T) {
	t.Parallel()
	runDisasters(t, "streams=1")
}

// runDisasters runs the scenarios in plan, which has the format of KAGAMI_EXACTLY_ONCE_RUNS.
func runDisasters(t *testing.T, plan string) {
	t.Helper()
	scenarios := map[string]struct {
		source kafka.Version
		check  func(*disaster)
	}{
		"streams":   {kafka.V44, func(d *disaster) { d.checkWordCount(nil) }},
		"streams39": {kafka.V39, func(d *disaster) { d.checkWordCount(nil) }},
		"lag":       {kafka.V44, (*disaster).checkUnevenLag},
		"pipeline":  {kafka.V44, (*disaster).checkPipeline},
		"connect":   {kafka.V44, (*disaster).checkConnectSource},
	}
	all := strings.Join(slices.Sorted(maps.Keys(scenarios)), "=1,") + "=1"
	seed := EnvInt(t, "KAGAMI_EXACTLY_ONCE_SEED", rand.IntN(1_000_000))
	for item := range strings.SplitSeq(plan, ",") {
		name, count, _ := strings.Cut(item, "=")
		runs, err := strconv.Atoi(count)
		require.True(t, err == nil && scenarios[name].check != nil, "%q is not one of %s", item, all)
		for run := range runs {
			t.Run(fmt.Sprint(name, "-", run), func(t *testing.T) {
				t.Logf("repeat with: make exactly-once SEED=%d RUNS=%s=%d", seed, name, run+1)
				scenarios[name].check(&disaster{
					newEstate(t, scenarios[name].source), run, rand.New(rand.NewPCG(uint64(seed), uint64(run))),
				})
			})
		}
	}
}

func (d *disaster) runBetween(least, most time.Duration) {
	d.runFor(least + time.Duration(d.rng.Int64N(int64(most-least))))
}

// awaitProgress waits until the topics have a consistent point that includes some of their transactions.
func (d *disaster) awaitProgress(topics ...string) {
	d.awaitPoint("dr", time.Time{}, topics...)
	d.awaitPoint("dr", time.Now(), topics...)
}

// killSource kills Kafka at a random moment of the mirror's one-second cycle of rounds.
func (d *disaster) killSource() {
	d.runBetween(0, time.Second)
	require.NoError(d.t, d.source.Kill(1))
}

func (d *disaster) failOverAll() {
	d.kagami("failover", "--yes", "--topics", ".*",
		fmt.Sprint("--latest=", EnvInt(d.t, "KAGAMI_EXACTLY_ONCE_LATEST", 0) != 0))
}

// endInput writes the "last-" words to every input partition on Kagami. Applications process records in
// order, so all results are final once those of these words have been committed.
func (d *disaster) endInput() {
	producer := &wordProducer{fix: d.fixture, topic: estateInput, counts: map[string]int64{}}
	require.NoError(d.t, producer.produce(d.dial(d.bootstrap()), "last-"))
}

// requireSameResults requires that both lists have the same items equally often, in any order.
func (d *disaster) requireSameResults(topic string, want, got []string) {
	d.t.Helper()
	surplus := map[string]int{}
	for _, item := range got {
		surplus[item]++
	}
	for _, item := range want {
		surplus[item]--
	}
	maps.DeleteFunc(surplus, func(_ string, n int) bool { return n == 0 })
	if len(surplus) > 0 {
		d.t.Fatalf("%s has %d results, want %d; these are repeated (positive) or missing (negative): %.1000s",
			topic, len(got), len(want), fmt.Sprint(surplus))
	}
	d.t.Logf("%s has each of %d results exactly once", topic, len(want))
}

// checkWordCount requires that Kafka Streams emits the counts 1 to n for a word that occurs n times in
// the input that has survived. disturb, if not nil, runs before the kill.
func (d *disaster) checkWordCount(disturb func(), configs ...string) {
	start := func(bootstrap string) *proc.Process {
		// Without a cache, Streams emits every intermediate count.
		return kafka.WordCount(d.t, append(configs, "bootstrap.servers="+bootstrap, "application.id=shop",
			"processing.guarantee=exactly_once_v2", "statestore.cache.max.bytes=0")...)
	}
	old := start(d.source.Bootstrap())
	stopInput := d.feedWordCount()
	d.awaitProgress(wordCountTopics...)
	if disturb != nil {
		disturb()
	}
	d.killSource()
	require.NoError(d.t, old.Kill())
	stopInput()
	d.failOverAll()
	require.NotEmpty(d.t, d.readAll(estateOutput, kgo.ReadCommitted()), "the failover has discarded all results")

	start(d.bootstrap())
	d.endInput()
	d.awaitCounts(d.bootstrap(), estateOutput, "last-", wordPartitions)
	var want, got []string
	counts := map[string]int{}
	for _, word := range valuesOf(d.readAll(estateInput, kgo.ReadCommitted())) {
		counts[word]++
		want = append(want, fmt.Sprint(word, "=", counts[word]))
	}
	for _, r := range d.readAll(estateOutput, kgo.ReadCommitted()) {
		got = append(got, fmt.Sprintf("%s=%d", r.Key, binary.BigEndian.Uint64(r.Value)))
	}
	d.requireSameResults(estateOutput, want, got)
}

// checkUnevenLag runs the word count while the throttle twice holds back some topics for a few seconds.
// In even runs that is the repartition topic, which Streams meanwhile purges, so that its copy gets gaps.
// In odd runs it is one or two random topics.
func (d *disaster) checkUnevenLag() {
	const rate = "mirror.replication.throttled.rate"
	lagging := []string{estateRepartition}
	configs := []string{"repartition.purge.interval.ms=200"}
	if d.run%2 == 1 {
		lagging = []string{
			wordCountTopics[d.rng.IntN(len(wordCountTopics))], wordCountTopics[d.rng.IntN(len(wordCountTopics))],
		}
		configs = nil
	}
	holdBack := func() {
		d.setBrokerConfig(rate, new("1"))
		d.runBetween(2*time.Second, 4*time.Second)
	}
	d.checkWordCount(func() {
		for _, topic := range lagging {
			d.alterTopic(d.b, topic, map[string]*string{"mirror.replication.throttled.replicas": new("*")})
		}
		holdBack()
		d.setBrokerConfig(rate, nil)
		d.awaitPoint("dr", time.Now(), wordCountTopics...)
		holdBack()
		catchingUp := d.rng.IntN(3) == 0
		if catchingUp {
			d.setBrokerConfig(rate, nil)
		}
		d.t.Logf("%v lag; catching up at the kill: %t", lagging, catchingUp)
	}, configs...)
}

// checkPipeline runs two transactional stages with franz-go, and a producer without transactions that
// writes to the same output topic.
func (d *disaster) checkPipeline() {
	const staged, plainPrefix = "shop-staged", "plain-"
	d.createTopic(staged, wordPartitions, 1)
	stages := []pipelineStage{{estateInput, staged}, {staged, estateOutput}}
	start := func(bootstrap string) (running *sync.WaitGroup, ctx context.Context, stop func()) {
		running = &sync.WaitGroup{}
		ctx, cancel := context.WithCancel(d.ctx)
		for _, s := range stages {
			// A stage restarts after an error, as a supervised application would.
			running.Go(func() { d.t.Log(s, testkit.Poll(ctx, func() error { return s.run(ctx, bootstrap) })) })
		}
		stop = func() { cancel(); running.Wait() }
		d.t.Cleanup(stop)
		return running, ctx, stop
	}
	read := func(topic string, isolation kgo.IsolationLevel, plain bool) []string {
		return slices.DeleteFunc(valuesOf(d.readAll(topic, isolation)), func(v string) bool {
			return strings.HasPrefix(v, plainPrefix) != plain
		})
	}
	stopInput := d.startShop()
	producer := d.dial(d.source.Bootstrap())
	running, ctx, stopOld := start(d.source.Bootstrap())
	running.Go(func() {
		for i, pace := 0, time.Tick(5*time.Millisecond); ctx.Err() == nil; i++ {
			producer.Produce(ctx, &kgo.Record{
				Topic: estateOutput, Partition: int32(i % wordPartitions), Value: fmt.Append(nil, plainPrefix, i),
			}, nil)
			<-pace
		}
	})
	d.awaitProgress(estateInput, staged, estateOutput)
	d.killSource()
	stopOld()
	stopInput()
	copied := read(estateOutput, kgo.ReadUncommitted(), true)
	require.NotEmpty(d.t, copied)
	d.failOverAll()
	require.NotEmpty(d.t, read(estateOutput, kgo.ReadCommitted(), false), "the failover has discarded all results")
	// The mirror may have appended its last response after copied was read.
	survivors := read(estateOutput, kgo.ReadCommitted(), true)
	d.requireSameResults(estateOutput, slices.Compact(slices.Sorted(slices.Values(slices.Concat(copied, survivors)))),
		survivors)

	start(d.bootstrap())
	d.endInput()
	testkit.Eventually(d.t, func() bool {
		return len(slices.DeleteFunc(read(estateOutput, kgo.ReadCommitted(), false),
			func(v string) bool { return !strings.HasPrefix(v, "last-") })) >= 10*wordPartitions
	}, "the pipeline reaches the end of its input")
	for _, s := range stages {
		var want []string
		for _, r := range d.readAll(s.from, kgo.ReadCommitted()) {
			want = append(want, string(s.result(r).Value))
		}
		d.requireSameResults(s.to, want, read(s.to, kgo.ReadCommitted(), false))
	}
}

// pipelineStage consumes one topic and produces to another in transactions.
type pipelineStage struct{ from, to string }

// result returns the output for an input record. Its value identifies that record.
func (s pipelineStage) result(in *kgo.Record) *kgo.Record {
	return &kgo.Record{
		Topic: s.to, Partition: in.Partition, Value: fmt.Appendf(nil, "%s/%d@%d", in.Value, in.Partition, in.Offset),
	}
}

// run processes records until an error occurs or ctx ends.
func (s pipelineStage) run(ctx context.Context, bootstrap string) error {
	// With an instance ID, the next run need not wait until the session of this one has expired.
	session, err := kgo.NewGroupTransactSession(testkit.Options(bootstrap, kgo.WithContext(ctx), kgo.InstanceID(s.to),
		kgo.TransactionalID(s.to), kgo.ConsumerGroup(s.to), kgo.ConsumeTopics(s.from),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	if err != nil {
		return err
	}
	// Only closing the client fails the records that are in flight to a dead broker.
	closeSession := sync.OnceFunc(session.Close)
	defer closeSession()
	defer context.AfterFunc(ctx, closeSession)()
	for {
		fetches := session.PollFetches(ctx)
		if err := errors.Join(fetches.Err(), session.Begin()); err != nil {
			return err
		}
		var results []*kgo.Record
		fetches.EachRecord(func(r *kgo.Record) { results = append(results, s.result(r)) })
		if err := session.ProduceSync(ctx, results...).FirstErr(); err != nil {
			return err
		}
		if _, err := session.End(ctx, kgo.TryCommit); err != nil {
			return err
		}
	}
}

// checkConnectSource requires that a source connector neither repeats nor skips a row.
func (d *disaster) checkConnectSource() {
	const exactlyOnce = "exactly.once.source.support=enabled"
	rowsBelow := func(limit int) (rows []string, end int) {
		for _, value := range valuesOf(d.readAll(estateRows, kgo.ReadCommitted())) {
			row, err := strconv.Atoi(value)
			require.NoError(d.t, err)
			end = max(end, row+1)
			if row < limit {
				rows = append(rows, value)
			}
		}
		return rows, end
	}
	old, url := kafka.ConnectWorker(d.t, d.source.Bootstrap(), nil, exactlyOnce)
	d.createConnectors(url)
	d.awaitProgress(estateRows, "connect-offsets")
	d.killSource()
	require.NoError(d.t, old.Kill())
	d.failOverAll()
	_, survived := rowsBelow(0)
	require.Positive(d.t, survived, "the failover has discarded all rows")

	kafka.ConnectWorker(d.t, d.bootstrap(), nil, exactlyOnce)
	// The connector never ends, so compare only rows that precede a committed one.
	limit := survived + 10
	testkit.AwaitWithin(d.t, testTimeout, "the connector to continue", func() error {
		if _, end := rowsBelow(0); end <= limit {
			return fmt.Errorf("it has written %d rows, of which %d before the failover", end, survived)
		}
		return nil
	})
	var want []string
	for row := range limit {
		want = append(want, strconv.Itoa(row))
	}
	got, _ := rowsBelow(limit)
	d.requireSameResults(estateRows, want, got)
}
