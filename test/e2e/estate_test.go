//go:build integration

package e2e

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"kagami/test/kafka"
	"kagami/test/kafka/pki"
	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

// Each application of the estate has a SCRAM user, and may use only what starts with that user's name.
const (
	estateRows    = "connect-rows"
	estateHistory = "debezium-history"
	estateInput   = "shop-input"
	estateOutput  = "shop-output"
	estateGroup   = "shop-audit"
	estateQuota   = 1 << 20 // the producer_byte_rate of user shop
)

var estateSchema = []string{"CREATE TABLE a (id INT)", "CREATE TABLE b (id INT)", "ALTER TABLE a ADD name TEXT"}

// estate is an Apache Kafka cluster with SCRAM, ACLs and applications, and three Kagami nodes. The
// fixture's clients are anonymous super users on a second listener.
type estate struct {
	*fixture
	onA, onB     string // the SASL listeners
	mirrorConfig string
	ca           *pki.Authority // nil unless the SASL listeners use TLS
	caFile       string
}

// login returns the client configs of a user.
func (e *estate) login(user string) map[string]string {
	configs := map[string]string{
		"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-512",
		"sasl.jaas.config": fmt.Sprintf(
			`org.apache.kafka.common.security.scram.ScramLoginModule required username="%s" password="%[1]s-secret";`,
			user),
	}
	if e.ca != nil {
		configs["security.protocol"] = "SASL_SSL"
		configs["ssl.truststore.type"] = "PEM"
		configs["ssl.truststore.location"] = e.caFile
	}
	return configs
}

var estateSecurity = map[string]string{
	"sasl.enabled.mechanisms": "SCRAM-SHA-512", "super.users": "User:ANONYMOUS",
	"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
}

const scramListener = "org.apache.kafka.common.security.scram.ScramLoginModule required;"

func newEstate(t *testing.T, version kafka.Version) *estate {
	t.Helper()
	ports, err := proc.Ports(4)
	require.NoError(t, err)
	listener := func(id int) []string { return []string{"SASL_PLAINTEXT://" + proc.Addr(ports[id])} }
	ofKafka := maps.Clone(estateSecurity)
	ofKafka["listener.name.sasl_plaintext.scram-sha-512.sasl.jaas.config"] = scramListener
	ofKafka["broker.session.timeout.ms"] = "60000" // The JVMs that start next to the broker must not get it fenced.
	source := kafka.Start(t, kafka.Options{Version: version, Listeners: listener(0), Properties: ofKafka})
	nodes := StartCluster(t, ClusterOptions{
		Listeners: listener, Properties: estateSecurity, Direct: true, DefaultTimers: true,
	})
	e := &estate{fixture: newClusterFixtureFor(t, source, nodes), onA: proc.Addr(ports[0]), onB: proc.Addr(ports[1])}
	e.populate("mirror.users.import=true")
	return e
}

func (e *estate) createUser(side *Side, user string) {
	altered, err := side.Admin.AlterUserSCRAMs(e.ctx, nil,
		[]kadm.UpsertSCRAM{{User: user, Mechanism: kadm.ScramSha512, Iterations: 4096, Password: user + "-secret"}})
	require.NoError(e.t, errors.Join(err, altered.Error()))
}

func (e *estate) grant(side *Side, user string, acls *kadm.ACLBuilder) {
	results, err := side.Admin.CreateACLs(e.ctx, acls.Allow("User:"+user).AllowHosts("*"))
	require.NoError(e.t, err)
	for _, r := range results {
		require.NoError(e.t, r.Err)
	}
}

func literalACLs() *kadm.ACLBuilder {
	return kadm.NewACLs().ResourcePatternType(kadm.ACLPatternLiteral)
}

// populate creates the users, ACLs and topics on the source, and mirrors it with further configs.
func (e *estate) populate(configs ...string) {
	for _, user := range []string{"mirror", "connect", "debezium", "shop"} {
		e.createUser(e.a, user)
		e.grant(e.a, user,
			kadm.NewACLs().Topics(user).Groups(user).TransactionalIDs(user).ResourcePatternType(
				kadm.ACLPatternPrefixed).Operations(kadm.OpAll))
	}
	e.grant(e.a, "mirror", literalACLs().Topics("*").Operations(kadm.OpRead, kadm.OpDescribeConfigs))
	e.grant(e.a, "mirror", literalACLs().Groups("*").Operations(kadm.OpDescribe, kadm.OpDescribeConfigs))
	e.grant(e.a, "mirror", literalACLs().Clusters().Operations(kadm.OpDescribe, kadm.OpDescribeConfigs,
		kadm.OpClusterAction))
	_, err := e.a.Admin.AlterClientQuotas(e.ctx, []kadm.AlterClientQuotaEntry{{
		Entity: kadm.ClientQuotaEntity{{Type: "user", Name: new("shop")}},
		Ops:    []kadm.AlterClientQuotaOp{{Key: "producer_byte_rate", Value: estateQuota}},
	}})
	require.NoError(e.t, err)
	// The broker applies metadata in order, so it knows the users and ACLs once it knows these topics.
	e.createTopic(estateHistory, 1, 1, "retention.ms=-1")
	for _, topic := range []string{estateRows, estateInput, estateOutput} {
		e.createTopic(topic, wordPartitions, 1)
	}

	e.mirrorConfig = e.writeMirrorConfig(slices.Concat(propertyLines(e.login("mirror")), configs,
		[]string{"bootstrap.servers=" + e.onA})...)
	e.runMirrorsTool("--create", "--mirror", "dr", "--mirror-config", e.mirrorConfig)
	e.runMirrorsTool("--start", "--mirror", "dr", "--topics", ".*", "--mirror-config", e.mirrorConfig)
}

// kagami runs a command against the destination, requires success and returns its output.
func (e *estate) kagami(args ...string) string {
	e.t.Helper()
	res, err := Run(e.ctx, "kagami", append(args, "--mirror", "dr", "-b", e.nodes.Bootstrap())...)
	require.NoError(e.t, err)
	require.Zero(e.t, res.Code, "%v: %s%s", args, res.Stdout, res.Stderr)
	e.t.Log(res.Stdout)
	return res.Stdout
}

func (e *estate) dialAsShop(bootstrap string, opts ...kgo.Opt) *kgo.Client {
	if e.ca != nil {
		roots := x509.NewCertPool()
		roots.AddCert(e.ca.Cert)
		opts = append(opts, kgo.DialTLSConfig(&tls.Config{RootCAs: roots}))
	}
	return e.dial(bootstrap,
		append(opts, kgo.SASL(scram.Auth{User: "shop", Pass: "shop-secret"}.AsSha512Mechanism()))...)
}

func (e *estate) startWordCount(bootstrap, guarantee string) *proc.Process {
	return kafka.WordCount(e.t,
		append(propertyLines(e.login("shop")), "bootstrap.servers="+bootstrap, "application.id=shop",
			"processing.guarantee="+guarantee, "commit.interval.ms=100", "repartition.purge.interval.ms=500",
			"session.timeout.ms=6000", "heartbeat.interval.ms=1000")...)
}

// startShop writes words to the source until stop is called. It ignores errors, because the source may die.
func (e *estate) startShop() (stop func()) {
	return e.startShopWith(e.dialAsShop(e.onA), 50*time.Millisecond)
}

func (e *estate) startShopWith(cl *kgo.Client, interval time.Duration) (stop func()) {
	var running sync.WaitGroup
	ctx, cancel := context.WithCancel(e.ctx)
	running.Go(func() {
		producer := &wordProducer{fix: e.fixture, topic: estateInput, counts: map[string]int64{}}
		for pace := time.Tick(interval); ctx.Err() == nil; <-pace {
			_ = producer.produce(cl, "word-")
		}
	})
	stop = func() { cancel(); cl.Close(); running.Wait() }
	e.t.Cleanup(stop)
	return stop
}

// feedWordCount is like startShop, but first waits until the word count works.
func (e *estate) feedWordCount() (stop func()) {
	(&wordProducer{fix: e.fixture, topic: estateInput, counts: map[string]int64{}}).awaitFirstCounts(estateOutput)
	return e.startShop()
}

// audit reads some input as a plain consumer group, commits, and returns the records.
func (e *estate) audit(bootstrap string) []*kgo.Record {
	cl := e.dialAsShop(bootstrap, kgo.ConsumerGroup(estateGroup), kgo.ConsumeTopics(estateInput),
		kgo.DisableAutoCommit())
	defer cl.Close()
	fetches := cl.PollFetches(e.ctx)
	require.NoError(e.t, fetches.Err())
	require.NoError(e.t, cl.CommitUncommittedOffsets(e.ctx))
	return fetches.Records()
}

func (e *estate) createConnectors(url string) {
	for name, config := range map[string]string{
		"source": `{"connector.class": "Rows$Source", "topic": "` + estateRows + `"}`,
		"sink":   `{"connector.class": "Rows$Sink", "topics": "` + estateRows + `"}`,
	} {
		testkit.AwaitWithin(e.t, testTimeout, "connector "+name, func() error {
			req, err := http.NewRequestWithContext(e.ctx, http.MethodPut, url+"/connectors/"+name+"/config",
				strings.NewReader(config))
			require.NoError(e.t, err)
			req.Header.Set("Content-Type", "application/json")
			resp, err := http.DefaultClient.Do(req)
			if err != nil {
				return err
			}
			if err := resp.Body.Close(); err != nil || resp.StatusCode >= http.StatusMultipleChoices {
				return errors.Join(err, errors.New(resp.Status))
			}
			return nil
		})
	}
}

// printedRows returns the row numbers that follow prefix in a worker's output.
func printedRows(worker *proc.Process, prefix string) (rows []int) {
	for _, match := range regexp.MustCompile(prefix+` (\d+)\n`).FindAllStringSubmatch(worker.Log(), -1) {
		row, _ := strconv.Atoi(match[1])
		rows = append(rows, row)
	}
	return rows
}

// values counts how often each value occurs in a topic on the destination.
func (e *estate) values(topic string) map[string]int64 {
	counts := map[string]int64{}
	for partition, bounds := range e.allEnds([]string{topic})[topic] {
		for _, r := range e.readValues(e.bootstrap(), topic, partition, bounds) {
			counts[r.value]++
		}
	}
	return counts
}

// requireConnectContinues requires that a new worker on the destination finds both connectors, and that
// neither skips a row. earlier has the rows that the sinks of the workers before it have stored.
func (e *estate) requireConnectContinues(earlier []int, worker *proc.Process) {
	last := slices.Max(earlier) + 100
	testkit.AwaitWithin(e.t, testTimeout, "the sink to store every row", func() error {
		if len(printedRows(worker, "source resumes at")) == 0 {
			return errors.New("the source connector has not started")
		}
		stored := map[int]bool{}
		for _, row := range slices.Concat(earlier, printedRows(worker, "sink stores")) {
			stored[row] = true
		}
		for row := range last {
			if !stored[row] {
				return fmt.Errorf("row %d is missing", row)
			}
		}
		return nil
	})
	require.Positive(e.t, printedRows(worker, "source resumes at")[0], "the source connector lost its offset")
	require.NotContains(e.t, printedRows(worker, "sink stores"), 0, "the sink connector lost its offsets")
	// values needs every partition to end with a data record, not with the failover's marker.
	producer := &wordProducer{fix: e.fixture, topic: estateRows, counts: map[string]int64{}}
	require.NoError(e.t, producer.produce(e.dial(e.bootstrap()), "last-"))
	inTopic := e.values(estateRows)
	for row := range last {
		require.NotZero(e.t, inTopic[strconv.Itoa(row)], "row %d is not in the topic", row)
	}
}

// Kafka Connect, Debezium, Kafka Streams and plain clients continue on Kagami with their own logins, and
// skip no work. Only the mirror is set up on Kagami.
func TestEstateMovesToKagami(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"switchover", "failover"} {
		t.Run(how, func(t *testing.T) {
			guarantee := map[string]string{"switchover": "exactly_once_v2", "failover": "at_least_once"}[how]
			newEstate(t, kafka.Latest).move(how, guarantee, func() {}, func() {})
		})
	}
}

// move runs the applications on the source, and continues them on the destination after a switchover or failover. It
// calls prepare while they run on the source, and moved before they start again.
func (e *estate) move(how, guarantee string, prepare, moved func()) {
	old, url := kafka.ConnectWorker(e.t, e.onA, e.login("connect"))
	counter := e.startWordCount(e.onA, guarantee)
	kafka.SchemaHistory(e.t, e.onA, estateHistory, e.login("debezium"), estateSchema...)
	e.createConnectors(url)
	stopShop := e.feedWordCount()
	e.awaitCounts(e.source.Bootstrap(), estateOutput, "word-", 100)
	audited := e.audit(e.onA)
	e.awaitSteadyState()
	prepare()
	e.kagami("status", "--wait", "2m")

	if how == "switchover" {
		stopShop()
		require.NoError(e.t, errors.Join(counter.Kill(), old.Kill()))
		e.kagami("switchover", "--yes") // with the stored credentials
	} else {
		require.NoError(e.t, errors.Join(e.source.Kill(1), counter.Kill(), old.Kill()))
		stopShop()
		e.kagami("failover", "--yes")
	}
	moved()

	worker, _ := kafka.ConnectWorker(e.t, e.onB, e.login("connect"))
	e.startWordCount(e.onB, guarantee)
	require.Equal(e.t, estateSchema, kafka.SchemaHistory(e.t, e.onB, estateHistory, e.login("debezium")))
	e.requireShopContinues(audited, guarantee == "exactly_once_v2")
	e.requireConnectContinues(printedRows(old, "sink stores"), worker)
}

// awaitSteadyState waits until the destination has some progress of every application. Without that, an
// application would rightly start from the beginning there.
func (e *estate) awaitSteadyState() {
	testkit.Await(e.t, "the applications' progress on the destination", func() error {
		for _, group := range []string{"shop", estateGroup} {
			if offsets, err := e.b.Admin.FetchOffsets(e.ctx, group); len(offsets) == 0 {
				return errors.Join(err, errors.New("group "+group+" has no offsets"))
			}
		}
		offsets, err := e.b.Admin.FetchOffsets(e.ctx, "connect-sink")
		for partition := range int32(wordPartitions) {
			if offsets[estateRows][partition].At <= 0 {
				return errors.Join(err, errors.New("the sink connector lacks offsets"))
			}
		}
		ends, err := e.b.TopicEnds(e.ctx, "connect-offsets")
		for _, bounds := range ends {
			if bounds.End > 0 {
				return nil
			}
		}
		return errors.Join(err, errors.New("the source connector has no offset"))
	})
	// The default refresh interval of 30 s applies to the quota and the users.
	testkit.Await(e.t, "the quota on the destination", func() error {
		quotas, err := e.b.Admin.DescribeClientQuotas(e.ctx, false, nil)
		if len(quotas) != 1 || quotas[0].Values[0].Value != estateQuota {
			return errors.Join(err, fmt.Errorf("quotas are %v", quotas))
		}
		return nil
	})
}

// requireShopContinues checks the plain clients and Kafka Streams on the destination. audited is what the
// consumer group read on the source. Unless exact is set, Streams may count a word again.
func (e *estate) requireShopContinues(audited []*kgo.Record, exact bool) {
	// Records are processed in order, so all other counts are final once these words have been counted.
	producer := &wordProducer{fix: e.fixture, topic: estateInput, counts: map[string]int64{}}
	require.NoError(e.t, producer.produce(e.dialAsShop(e.onB), "last-"))
	want := e.values(estateInput)
	got := e.awaitCounts(e.bootstrap(), estateOutput, "last-", wordPartitions)
	if exact {
		require.Equal(e.t, want, got)
	}
	for word, count := range want {
		require.GreaterOrEqual(e.t, got[word], count, "occurrences of %s were skipped", word)
	}

	next := map[int32]int64{}
	for _, r := range audited {
		next[r.Partition] = r.Offset + 1
	}
	first := e.audit(e.onB)[0]
	require.Equal(e.t, next[first.Partition], first.Offset, "the group's position in partition %d", first.Partition)
}
