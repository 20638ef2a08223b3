//go:build integration

package e2e

import (
	"context"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/kafka/proc"
	"kagami/test/kafka/proxy"
	"kagami/test/testkit"
)

// enginesSection ends docs/reference/clients.md, which make client-switch checks.
const enginesSection = `
## Flink and Spark

The tests of ` + "`make flink-spark`" +
	` move jobs from Apache Kafka to three Kagami nodes, and require these results. They use
Flink 2.2.1 with Kafka connector 5.0.0, and Spark 3.5.10. The exactly-once job has three sink tasks. It runs on Kafka
4.4 and 3.9, and on 4.4 also with the transaction naming strategy POOLING. The
[failover runbook](../how-to/failover.md#flink-and-spark) has the steps.

| Job | Restored from | Result |
| --- | --- | --- |
| Flink source | A checkpoint beyond the copy, before or after the producers start | Reads each new record once |
| Spark with ` + "`failOnDataLoss=true`" + `, with and without ` + "`maxOffsetsPerTrigger`" +
	` | The same | Reads each new record once |
| Flink, exactly-once | A savepoint, after a switchover | Starts, and is exact |
| Flink, exactly-once | The last checkpoint before the time that the failover prints | Starts, and has a result for all input that was copied. Results can be repeated. |
| Flink, exactly-once | A checkpoint whose output is not in the copy | Fails with ` + "`InvalidPidMappingException`" +
	`. An earlier one starts. |
| Flink, exactly-once | A later checkpoint without any output | Starts, although earlier output is missing |
`

// engineRun is an Apache Kafka source, three Kagami nodes with default timers, and Flink or Spark.
type engineRun struct {
	*disaster
	engine *kafka.Engine
	link   *proxy.Faulty // carries only the mirror's connections to the source
	state  string        // has a directory of checkpoints for each job
}

func newEngineRun(t *testing.T, version kafka.Version, engine func(testing.TB) *kafka.Engine) *engineRun {
	t.Helper()
	if os.Getenv("KAGAMI_FLINK_SPARK") == "" {
		t.Skip("set KAGAMI_FLINK_SPARK=1, or run make flink-spark")
	}
	r := &engineRun{state: t.TempDir(), engine: engine(t)}
	ports, err := proc.Ports(1)
	require.NoError(t, err)
	r.link, err = proxy.NewFaulty(proxy.AnyPort, proc.Addr(ports[0]))
	require.NoError(t, err)
	t.Cleanup(r.link.Close)
	const flinkTimeout = "transaction.max.timeout.ms=3600000" // Flink's default transaction.timeout.ms
	source := kafka.Start(t, kafka.Options{
		Version: version, Listeners: []string{"MIRROR://" + proc.Addr(ports[0])},
		Advertised: map[string]string{"MIRROR": r.link.Addr()},
		Properties: settings(flinkTimeout, "broker.session.timeout.ms=60000",
			"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,MIRROR:PLAINTEXT"),
	})
	nodes := StartCluster(t, ClusterOptions{Properties: settings(flinkTimeout), Direct: true, DefaultTimers: true})
	r.disaster = &disaster{estate: &estate{fixture: newClusterFixtureFor(t, source, nodes)}}
	return r
}

// mirror creates topics on the source and starts to mirror them.
func (r *engineRun) mirror(partitions int32, topics ...string) {
	for _, topic := range topics {
		r.createTopic(topic, partitions, 1)
	}
	r.runMirrorsTool("--create", "--mirror", "dr",
		"--mirror-config", r.writeMirrorConfig("bootstrap.servers="+r.link.Addr()))
	r.start("dr", topics...)
}

// write produces count numbered values, spread over the partitions, and returns them.
func (r *engineRun) write(bootstrap, topic, prefix string, count, partitions int) (values []string) {
	r.t.Helper()
	var records []*kgo.Record
	for i := range count {
		values = append(values, fmt.Sprint(prefix, i))
		records = append(records, &kgo.Record{Topic: topic, Partition: int32(i % partitions), Value: []byte(values[i])})
	}
	cl := r.dial(bootstrap)
	defer cl.Close()
	require.NoError(r.t, cl.ProduceSync(r.ctx, records...).FirstErr())
	return values
}

func (r *engineRun) do(command, job string, settings ...string) string {
	r.t.Helper()
	result, err := r.engine.Do(r.ctx, command, job, settings...)
	require.NoError(r.t, err)
	return result
}

func (r *engineRun) startJob(job, bootstrap string, settings ...string) error {
	_, err := r.engine.Do(r.ctx, "start", job, append(settings, "bootstrap="+bootstrap, "state="+r.state+"/"+job)...)
	return err
}

// awaitRead waits until a job has read the given values, and returns all that it has read.
func (r *engineRun) awaitRead(job string, values ...string) (read []string, err error) {
	ctx, cancel := context.WithTimeout(r.ctx, testkit.Timeout)
	defer cancel()
	for slices.ContainsFunc(values, func(v string) bool { return !slices.Contains(read, v) }) {
		events, err := r.engine.Await(ctx, job, "record", len(read)+1)
		if err != nil {
			return read, err
		}
		for _, e := range events[len(read):] {
			read = append(read, e.Fields[0])
		}
	}
	return read, nil
}

func (r *engineRun) requireRead(job string, values ...string) {
	r.t.Helper()
	_, err := r.awaitRead(job, values...)
	require.NoError(r.t, err)
}

func TestFlinkReadsEveryNewRecordAfterFailover(t *testing.T) {
	newEngineRun(t, kafka.Latest, kafka.Flink).checkReaders([]checkpointedReader{
		{name: "after-producers"},
		{name: "before-producers", early: true},
	})
}

func TestSparkReadsEveryNewRecordAfterFailover(t *testing.T) {
	const limit = "maxOffsetsPerTrigger=1000"
	newEngineRun(t, kafka.Latest, kafka.Spark).checkReaders([]checkpointedReader{
		{name: "after-producers"},
		{name: "before-producers", early: true},
		{name: "limited-after-producers", setting: limit},
		{name: "limited-before-producers", setting: limit, early: true},
	})
}

// checkpointedReader is a job that reads the topic of the same name and keeps its offsets in checkpoints.
type checkpointedReader struct {
	name, setting string
	early         bool // the job is restored before the producers have written to the destination
}

// checkReaders lets each job read 1,200 records on the source, of which 1,000 are copied before the source is
// killed. Restored on the destination, it must read exactly the 500 records that are written there.
func (r *engineRun) checkReaders(readers []checkpointedReader) {
	var topics []string
	for _, reader := range readers {
		topics = append(topics, reader.name)
	}
	r.mirror(1, topics...)
	for _, reader := range readers {
		copied := r.write(r.source.Bootstrap(), reader.name, "copied-", 1000, 1)
		require.NoError(r.t, r.startJob(reader.name, r.source.Bootstrap(), "input="+reader.name, reader.setting))
		r.requireRead(reader.name, copied...)
	}
	r.awaitEqual(topics...)
	r.link.Set(proxy.Reset)
	checkpoints := map[string]string{}
	for _, topic := range topics {
		r.requireRead(topic, r.write(r.source.Bootstrap(), topic, "lost-", 200, 1)...)
		checkpoints[topic] = r.do("checkpoint", topic)
		r.do("cancel", topic)
	}
	require.NoError(r.t, r.source.Kill(1))
	r.kagami("failover", "--yes")
	for _, reader := range readers {
		require.Len(r.t, r.readAll(reader.name, kgo.ReadCommitted()), 1000)
		if err := r.checkRestoredReader(reader, checkpoints[reader.name]); err != nil {
			r.t.Errorf("%s: %v", reader.name, err)
		}
	}
}

func (r *engineRun) checkRestoredReader(reader checkpointedReader, checkpoint string) error {
	job := reader.name + "-restored"
	began := time.Now()
	var want []string
	if !reader.early {
		want = r.write(r.bootstrap(), reader.name, "new-", 500, 1)
	}
	if err := r.startJob(job, r.bootstrap(), "input="+reader.name, "restore="+checkpoint, reader.setting); err != nil {
		return err
	}
	if reader.early {
		// Spark takes this checkpoint at the end of the log. Flink gives no sign of its first fetch.
		if _, err := r.engine.Do(r.ctx, "checkpoint", job); err != nil {
			return err
		}
		r.runFor(5 * time.Second)
		want = r.write(r.bootstrap(), reader.name, "new-", 500, 1)
	}
	got, err := r.awaitRead(job, want[len(want)-1])
	if err != nil {
		return err
	}
	r.do("cancel", job)
	if !slices.Equal(want, got) {
		return fmt.Errorf("read %d records from %s on, want the %d new ones", len(got), got[0], len(want))
	}
	r.t.Logf("%s has read the %d new records after %s", reader.name, len(got), time.Since(began).Round(time.Second))
	return nil
}
