//go:build integration

package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

// tripInterval paces the shop. It writes for minutes between two moves, and on a busy machine Kafka Streams would fall
// ever further behind a faster one.
const tripInterval = time.Second

// receipt identifies a record of the shop's input. The words repeat, but not at the same offset and time.
type receipt struct {
	partition      int32
	offset, millis int64
	word           string
}

func receiptOf(r *kgo.Record) receipt {
	return receipt{r.Partition, r.Offset, r.Timestamp.UnixMilli(), string(r.Value)}
}

// receipts is a producer's hook that collects the acknowledged records.
type receipts struct {
	mu  sync.Mutex
	all []receipt
}

func (rs *receipts) OnProduceRecordUnbuffered(r *kgo.Record, err error) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if err == nil {
		rs.all = append(rs.all, receiptOf(r))
	}
}

func (rs *receipts) soFar() []receipt {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	return slices.Clone(rs.all)
}

// estateSite is one of the two Kafka clusters.
type estateSite struct {
	cluster *kafka.Cluster
	side    *Side
	address string // of the applications' listener
}

// estateTrip is an estate whose applications move between the two Kafka clusters, and what they have done so far.
type estateTrip struct {
	*estateWithTarget
	siteA, siteC estateSite

	worker, counter *proc.Process
	stopShop        func()

	moves        int
	acknowledged receipts
	schema       []string        // what Debezium has stored
	rows         []int           // what the sinks of the earlier workers have stored
	audited      map[int32]int64 // the committed offsets of the plain consumer group
}

// startEstateTrip starts the applications on A, and adds C as the target.
func startEstateTrip(t *testing.T, versionOfA kafka.Version) *estateTrip {
	t.Helper()
	e := newEstateWithTarget(t, versionOfA)
	r := &estateTrip{
		estateWithTarget: e, siteA: estateSite{e.source, e.a, e.onA}, siteC: estateSite{e.c, e.onC, e.onB},
		schema: slices.Clone(estateSchema), audited: map[int32]int64{},
	}
	var url string
	r.worker, url = kafka.ConnectWorker(t, e.onA, e.login("connect"))
	r.counter = e.startWordCount(e.onA, "exactly_once_v2")
	kafka.SchemaHistory(t, e.onA, estateHistory, e.login("debezium"), estateSchema...)
	e.createConnectors(url)
	(&wordProducer{fix: e.fixture, topic: estateInput, counts: map[string]int64{}}).awaitFirstCounts(estateOutput)
	r.stopShop = e.startShopWith(r.shop(r.siteA), tripInterval)
	r.auditOn(r.siteA)
	e.awaitSteadyState()
	e.addTarget("--dedicated")
	return r
}

func (r *estateTrip) shop(site estateSite) *kgo.Client {
	return r.dialAsShop(site.address, kgo.WithHooks(&r.acknowledged))
}

func (r *estateTrip) writeWords(site estateSite, prefix string) {
	cl := r.shop(site)
	defer cl.Close()
	producer := &wordProducer{fix: r.fixture, topic: estateInput, counts: map[string]int64{}}
	require.NoError(r.t, producer.produce(cl, prefix))
}

// auditOn lets the plain consumer group read, and returns the first offset that it got in each partition.
func (r *estateTrip) auditOn(site estateSite) map[int32]int64 {
	first := map[int32]int64{}
	for _, record := range r.audit(site.address) {
		if _, ok := first[record.Partition]; !ok {
			first[record.Partition] = record.Offset
		}
		r.audited[record.Partition] = record.Offset + 1
	}
	return first
}

// awaitStandby waits until the mirror is protected, and the standby has the last commit of the plain consumer group.
func (r *estateTrip) awaitStandby(standby estateSite) {
	r.kagami("status", "--wait", "3m")
	testkit.Await(r.t, "the offsets of "+estateGroup+" on the standby", func() error {
		offsets, err := standby.side.Admin.FetchOffsets(r.ctx, estateGroup)
		for partition, want := range r.audited {
			if got := offsets[estateInput][partition].At; got != want {
				return errors.Join(err, fmt.Errorf("partition %d has %d instead of %d", partition, got, want))
			}
		}
		return err
	})
}

func (r *estateTrip) killApplications() {
	require.NoError(r.t, errors.Join(r.counter.Kill(), r.worker.Kill()))
	r.stopShop()
	r.rows = append(r.rows, printedRows(r.worker, "sink stores")...)
}

// continueOn starts the applications on a cluster. It requires that none skips work, and that Kafka Streams repeats
// none.
func (r *estateTrip) continueOn(site estateSite) {
	kagami := r.b
	r.movedTo = site.cluster
	r.b = site.side
	defer func() {
		r.movedTo = nil
		r.b = kagami
	}()
	r.moves++
	r.requireNoOpenTransaction(site)
	r.worker, _ = kafka.ConnectWorker(r.t, site.address, r.login("connect"))
	r.counter = r.startWordCount(site.address, "exactly_once_v2")

	statement := fmt.Sprintf("CREATE TABLE move%d (id INT)", r.moves)
	require.Equal(r.t, r.schema, kafka.SchemaHistory(r.t, site.address, estateHistory, r.login("debezium"), statement))
	r.schema = append(r.schema, statement)

	// Records are processed in order, so all other counts are final once these words have been counted.
	prefix := fmt.Sprint("move-", r.moves, "-")
	r.writeWords(site, prefix)
	require.Equal(r.t, r.values(estateInput),
		r.awaitCounts(site.cluster.Bootstrap(), estateOutput, prefix, wordPartitions))
	r.requireConnectContinues(r.rows, r.worker)

	input := r.input(site)
	committed := maps.Clone(r.audited)
	for partition, first := range r.auditOn(site) {
		next := slices.IndexFunc(input, func(c receipt) bool {
			return c.partition == partition && c.offset >= committed[partition]
		})
		require.Equal(r.t, input[next].offset, first, "the group's position in partition %d", partition)
	}
	r.stopShop = r.startShopWith(r.shop(site), tripInterval)
}

// endPendingOffsets waits until the transactions that committed offsets before a cluster's crash have timed out. Kafka
// often leaves one of them hanging, which the status reports and the operator must abort.
// The test does not check whose transaction that is, because Kagami commits offsets on a target without transactions.
func (r *estateTrip) endPendingOffsets(site estateSite) {
	testkit.Await(r.t, "the end of the transactions in "+messages.ConsumerOffsetsTopic, func() error {
		others, err := abortTransactions(r.ctx, r.t, site.cluster.Bootstrap(), messages.ConsumerOffsetsTopic,
			func(o listedTransaction) bool { return o.State == "Hanging" })
		if others > 0 {
			return fmt.Errorf("%d are open", others)
		}
		return err
	})
}

// requireNoOpenTransaction requires that no transaction hangs on a cluster on which no application runs.
func (r *estateTrip) requireNoOpenTransaction(site estateSite) {
	topics, err := site.side.Admin.ListTopics(r.ctx)
	require.NoError(r.t, err)
	for _, topic := range topics.Names() {
		testkit.Await(r.t, "the end of all transactions", func() error {
			return site.side.checkNoOpenTransaction(r.ctx, topic)
		})
	}
}

// input returns the records that the shop's input has on a cluster. Every partition must end with a data record.
func (r *estateTrip) input(site estateSite) (records []receipt) {
	pending, err := site.side.TopicEnds(r.ctx, estateInput)
	require.NoError(r.t, err)
	cl := r.dial(site.cluster.Bootstrap(), kgo.ConsumeTopics(estateInput))
	defer cl.Close()
	for len(pending) > 0 {
		fetches := cl.PollFetches(r.ctx)
		require.NoError(r.t, fetches.Err())
		for _, record := range fetches.Records() {
			records = append(records, receiptOf(record))
			if record.Offset+1 >= pending[record.Partition].End {
				delete(pending, record.Partition)
			}
		}
	}
	return records
}

// requireNothingLost requires that every record that either cluster has acknowledged is at its offset on the site, or
// in the quarantine.
func (r *estateTrip) requireNothingLost(site estateSite) {
	acknowledged := r.acknowledged.soFar()
	kept := map[receipt]bool{}
	for _, record := range r.input(site) {
		kept[record] = true
	}
	res, err := Run(r.ctx, "kagami", "quarantine", "export", "--topic", estateInput, "-b", r.nodes.Bootstrap())
	require.NoError(r.t, err)
	require.Zero(r.t, res.Code, res.Stderr)
	for line := range strings.Lines(res.Stdout) {
		var record struct {
			Partition int32
			Offset    int64
			Timestamp int64
			Value     string
		}
		require.NoError(r.t, json.Unmarshal([]byte(line), &record), line)
		kept[receipt{record.Partition, record.Offset, record.Timestamp, record.Value}] = true
	}
	require.NotEmpty(r.t, acknowledged)
	require.Empty(r.t, slices.DeleteFunc(acknowledged, func(c receipt) bool { return kept[c] }), "lost records")
}

// goThereAndBack kills A, fails over, reverses the mirror, switches over and reverses it again, as often as there are
// rounds.
func (r *estateTrip) goThereAndBack(rounds int) {
	t := r.t
	w := r.asTarget()
	const leak = "ALLOW LITERAL " + estateOutput
	r.grant(r.a, "leak", literalACLs().Topics(estateOutput).Operations(kadm.OpRead))
	testkit.Eventually(t, func() bool { return slices.Contains(r.aclsOf("leak"), leak) }, "the grant on C")
	settingsOfA := []string{"--target-config", r.admitGuest(r.source, r.a, r.onA)}
	w.awaitOutput("A reversal would be possible", 0, append([]string{"reverse", "--dry-run"}, settingsOfA...)...)
	for range rounds {
		r.awaitStandby(r.siteC)
		require.NoError(t, r.source.Kill(1))
		r.killApplications()
		r.kagami("failover", "--yes")
		r.continueOn(r.siteC)

		require.NoError(t, r.source.Restart(r.ctx, 1))
		r.writeWords(r.siteA, "stray-") // so that A always has records that C lacks
		w.awaitOutput("repeat this command with --accept-risks ", 0,
			append([]string{"reverse", "--dry-run"}, settingsOfA...)...)
		t.Log(w.kagami(0, append([]string{"reverse", "--yes", acceptAnyRisk}, settingsOfA...)...))
		r.endPendingOffsets(r.siteA)
		r.awaitStandby(r.siteA)
		r.requireNothingLost(r.siteC)

		_, err := r.onC.Admin.DeleteACLs(r.ctx,
			literalACLs().Topics(estateOutput).Allow("User:leak").AllowHosts().Operations(kadm.OpAny))
		require.NoError(t, err)
		r.killApplications()
		r.kagami("switchover", "--yes")
		r.continueOn(r.siteA)
		require.NotContains(t, r.aclsOn(r.a, "leak"), leak)

		t.Log(w.kagami(0, "reverse", "--yes", acceptAnyRisk, "--dedicated"))
		settingsOfA = nil
	}
	r.awaitStandby(r.siteC)
	r.requireNothingLost(r.siteA)
	r.runFor(time.Minute) // some risks are raised only after they have lasted
	r.kagami("status")
}

// Kafka Connect, Debezium, an exactly-once Kafka Streams application and plain clients lose their cluster, continue on
// the target, and return. That works a second time too.
func TestEstateGoesThereAndBackTwice(t *testing.T) {
	startEstateTrip(t, kafka.Latest).goThereAndBack(2)
}

func TestEstateReturnsToKafka39(t *testing.T) {
	startEstateTrip(t, kafka.V39).goThereAndBack(1)
}
