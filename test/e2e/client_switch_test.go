//go:build integration

package e2e

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/kafka/proxy"
	"kagami/test/testkit"
)

const switchHead = switchHeading + `
<!-- Generated. Run: KAGAMI_CLIENTS_WRITE=1 make client-switch -->

Each client runs against Apache Kafka 4.4 through one bootstrap address. The test withholds Kafka's Produce responses
until their records are copied, kills Kafka, fails over, and points that address at Kagami, as a DNS change would. The
brokers of the two clusters have different addresses. After an error, the application aborts its transaction, if any,
and retries with the same client instance.

- **continues**: Within two minutes, a producer writes or commits new records. A consumer reads and commits new records,
  and neither skips a record nor repeats one below its mirrored offset.
- **restart**: The client did not recover in that time. Create a new instance.
- **duplicates**: Records that are in the log twice, because the producer has retried them on Kagami. Only an idempotent
  producer can avoid them. kcat and sarama run with idempotence, which is not their default. kafkajs and
  segmentio/kafka-go run without it. The latter writes a duplicate only if its few retries outlast the failover. An
  application that itself sends a failed record again can write one with any client.

Transactional IDs are not mirrored, so a transactional producer gets INVALID_PRODUCER_ID_MAPPING, which most clients
treat as fatal. kcat's consumer keeps reading, but does not reconnect to its group coordinator and cannot commit.

| Client | Version | Settings | Producer | Transactional producer | Consumer, classic | Consumer, KIP-848 |
| --- | --- | --- | --- | --- | --- | --- |
`

// switchRoles lists the columns of the table: the roles in test/clients/golang/job.go, and the
// feature that each one needs.
var switchRoles = []struct{ name, feature string }{
	{"producer", featProduce}, {"transactional", featTransact}, {"classic", featGroup}, {"consumer", featConsumer},
}

// switchSettings lists, by client version, settings that are tested in addition to the defaults.
var switchSettings = map[string][]string{
	string(kafka.V39): {"metadata.recovery.strategy=rebootstrap"},
}

// switchInput is the number of input records before the failover, and again after it. The
// failover writes a MIRROR_PID_RESET marker between them.
const switchInput = 10

// switchedClient is one row of the table.
type switchedClient struct {
	matrixClient
	setting, topic string
	roles          []string
	process        *membership
	results        map[string]error // by role
}

func allClients(t *testing.T) []matrixClient {
	t.Helper()
	kafka.RequireProgram(t, "kcat")
	return slices.Concat(javaClients(t, ""), kcatClients(t, ""), nodeClients(t, t.TempDir()), goClients(t, t.TempDir()))
}

func TestRunningClientsSwitchToKagami(t *testing.T) {
	if os.Getenv("KAGAMI_CLIENT_SWITCH") == "" {
		t.Skip("set KAGAMI_CLIENT_SWITCH=1, or run make client-switch")
	}
	clients := allClients(t)
	source := kafka.Start(t, kafka.Options{Properties: settings("broker.session.timeout.ms=60000")})
	w := newFixtureFor(t, source,
		NodeOptions{Properties: settings("offsets.topic.num.partitions=5", "transaction.state.log.num.partitions=5")})
	w.connect(3 * testTimeout)
	broker := newWithholdingProxy(t, source.Bootstrap())
	address, err := proxy.NewFaulty(proxy.AnyPort, broker.Addr())
	require.NoError(t, err)
	t.Cleanup(address.Close)
	var rows []*switchedClient
	var topics []string
	for _, c := range clients {
		for i, setting := range append([]string{""}, switchSettings[c.version]...) {
			row := &switchedClient{
				matrixClient: c, setting: setting, topic: fmt.Sprint(sanitizedName(c), "-", i),
				results: map[string]error{},
			}
			topics = append(topics, row.start(w, address.Addr())...)
			rows = append(rows, row)
		}
	}
	w.createMirror("m")
	w.start("m", topics...)
	for _, row := range rows {
		for _, role := range row.roles {
			testkit.Await(t, row.topic+" "+role, func() error { return row.checkProgress(w, role, 0, switchInput) })
		}
	}

	broker.withhold.Store(true)
	w.runFor(5 * time.Second) // every producer writes twice a second
	require.NoError(t, source.Kill(1))
	broker.Close()
	w.runMirrorsTool("--stop", "--mirror", "m", "--topics", strings.Join(topics, ","))
	w.awaitState("m", "STOPPED", topics...)
	ends := map[string]int64{}
	for _, topic := range topics {
		ends[topic] = w.endOffset(w.b, topic, 0)
	}
	for _, row := range rows {
		writeSwitchInput(w, w.b, row.topic)
	}
	address.SetTarget(w.node.Bootstrap())
	for deadline := time.Now().Add(testkit.Timeout); time.Now().Before(deadline); w.runFor(5 * time.Second) {
		for _, row := range rows {
			for _, role := range row.roles {
				if err, checked := row.results[role]; err != nil || !checked {
					row.results[role] = row.checkProgress(w, role, ends[row.topic+"-"+role], 2*switchInput+1)
				}
			}
		}
	}
	table := switchHead
	for _, row := range rows {
		table += row.finish(w)
	}
	checkClientsSection(t, 2, table+enginesSection)
}

// start creates the client's topics on the source, starts its roles and returns the topics.
func (c *switchedClient) start(w *fixture, bootstrap string) []string {
	topics := []string{c.topic, c.topic + "-producer", c.topic + "-transactional"}
	for _, topic := range topics {
		w.createTopic(topic, 1, 1)
	}
	writeSwitchInput(w, w.a, c.topic)
	c.process = c.members(w.t, append([]string{
		"bootstrap=" + bootstrap, "name=" + c.topic, "topic=" + c.topic, "roles=true",
	}, strings.Fields(c.setting)...)...)
	for _, role := range switchRoles {
		if _, lacks := c.lacks[role.feature]; !lacks {
			c.roles = append(c.roles, role.name)
			require.NoError(w.t, c.process.join(role.name))
		}
	}
	return topics
}

func writeSwitchInput(w *fixture, side *Side, topic string) {
	for range switchInput {
		require.NoError(w.t, side.cl.ProduceSync(w.ctx, &kgo.Record{Topic: topic, Value: []byte("v")}).FirstErr())
	}
}

// checkProgress checks on Kagami that a producer has a committed record at or above the offset
// produced, or that a consumer has committed the offset consumed.
func (c *switchedClient) checkProgress(w *fixture, role string, produced, consumed int64) error {
	id := c.topic + "-" + role
	if role == "classic" || role == "consumer" {
		offsets, err := w.b.Admin.FetchOffsets(w.ctx, id)
		if o, _ := offsets.Lookup(c.topic, 0); err == nil && o.At != consumed {
			return fmt.Errorf("the committed offset is %d", o.At)
		}
		return err
	}
	ctx, cancel := context.WithTimeout(w.ctx, jobTimeout)
	defer cancel()
	res, err := kafka.Kcat(ctx, nil, "-C", "-b", w.node.Bootstrap(), "-t", id, "-o", fmt.Sprint(produced), "-c", "1",
		"-e", "-q", "-f", `%o\n`, "-X", "fetch.wait.max.ms=10")
	if err == nil && len(res.Lines()) == 0 {
		return errors.New("no committed record")
	}
	return err
}

// finish stops the client, checks what its consumers have read and returns its table row.
func (c *switchedClient) finish(w *fixture) string {
	t := w.t
	exit := c.process.close()
	t.Logf("%s %s: %v, exit: %v\n%s", c.topic, c.setting, c.results, exit,
		strings.Join(slices.Compact(slices.Sorted(strings.Lines(c.process.stderr))), ""))
	records, _, err := c.process.recordsAfter(0)
	require.NoError(t, err)
	next := map[string]int64{}
	for _, r := range records {
		// Offsets from switchInput onwards are redelivered if a commit fails. Most clients skip the marker.
		if r.offset != next[r.member] &&
			(r.offset < switchInput || r.offset > max(next[r.member], switchInput+1) || next[r.member] < switchInput) {
			t.Errorf("%s skipped or repeated records: %v", c.topic, records)
		}
		next[r.member] = r.offset + 1
	}
	cells := []string{c.name, c.version, "defaults"}
	if c.setting != "" {
		cells[2] = "`" + c.setting + "`"
	}
	for _, role := range switchRoles {
		switch err, ran := c.results[role.name]; {
		case !ran:
			cells = append(cells, "not offered")
		case err != nil:
			cells = append(cells, "restart")
		case role.name == "producer" && c.lacks[featIdempotent] != "":
			// The count depends on how long the failover takes, and a 0 would read like a promise.
			cells = append(cells, "continues, duplicates possible")
		case role.name == "producer":
			cells = append(cells, fmt.Sprint("continues, duplicates: ", c.countDuplicates(w)))
		default:
			cells = append(cells, "continues")
		}
	}
	return "| " + strings.Join(cells, " | ") + " |\n"
}

// countDuplicates returns how many of the producer's records on Kagami repeat an earlier one.
func (c *switchedClient) countDuplicates(w *fixture) int {
	ctx, cancel := context.WithTimeout(w.ctx, jobTimeout)
	defer cancel()
	res, err := kafka.Kcat(ctx, nil, "-C", "-b", w.node.Bootstrap(), "-t", c.topic+"-producer", "-o", "beginning",
		"-e", "-q", "-X", "fetch.wait.max.ms=10")
	require.NoError(w.t, err)
	values := res.Lines()
	return len(values) - len(slices.Compact(slices.Sorted(slices.Values(values))))
}

// withholdingProxy takes the place of a broker, and can withhold its Produce responses.
type withholdingProxy struct {
	*proxy.Server
	withhold atomic.Bool
	release  func()
}

func newWithholdingProxy(t *testing.T, broker string) *withholdingProxy {
	t.Helper()
	server, err := proxy.Listen(proxy.AnyPort)
	require.NoError(t, err)
	open, release := context.WithCancel(t.Context())
	p := &withholdingProxy{Server: server, release: release}
	t.Cleanup(p.Close)
	// Every response that names a broker has its host, followed by its port.
	host, _, _ := strings.Cut(broker, ":")
	endpoint := func(address string) []byte {
		port, err := strconv.ParseUint(address[strings.LastIndex(address, ":")+1:], 10, 16)
		require.NoError(t, err)
		return binary.BigEndian.AppendUint32([]byte(host), uint32(port))
	}
	direct := endpoint(broker)
	proxied := endpoint(p.Addr())
	p.ServeKafka(broker, func(req proxy.RequestHeader, response []byte) []byte {
		if req.Key == produceKey && p.withhold.Load() {
			<-open.Done()
			return nil
		}
		return bytes.ReplaceAll(response, direct, proxied)
	})
	return p
}

// Close drops the withheld responses and stops the proxy.
func (p *withholdingProxy) Close() {
	p.release()
	p.Server.Close()
}
