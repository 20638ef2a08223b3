//go:build integration

package e2e

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

const (
	highOffset int64 = 1e12
	loadPause        = 20 * time.Millisecond
	// Partition 0 of the plain topic has commonRecords on both clusters, then tailRecords only on Kafka.
	commonRecords, tailRecords = 200, 90
	// appOffset is where a group stops on Kagami. Kafka has another record at that offset.
	appOffset    = commonRecords + 50
	noCompaction = "86400000" // a min.compaction.lag.ms that outlasts the test
)

// roundTrip mirrors topics of every kind from Kafka, lets both clusters diverge after a failover, and
// hands the topics back. The names of its topics and groups begin with the mirror's name.
type roundTrip struct {
	*fixture
	mirror string
	// These topics exist on Kafka first. grown gets another partition on Kagami, and live is written
	// to during the whole return.
	plain, compacted, txn, high, grown, live string
	// created exists only on Kagami, with one replica per partition.
	created string
	// unaffected exists only on Kafka.
	unaffected string

	awaitRestored func()
	producer      int64 // an ID that Kafka has issued and that a producer on Kagami has used
	load          *Load
}

func newRoundTrip(fix *fixture, mirror string) *roundTrip {
	return &roundTrip{
		fixture: fix, mirror: mirror, plain: mirror + "-plain", compacted: mirror + "-compacted", txn: mirror + "-txn",
		high: mirror + "-high", grown: mirror + "-grown", live: mirror + "-live", created: mirror + "-created",
		unaffected: mirror + "-unaffected",
	}
}

func (w *roundTrip) mirrored() []string {
	return []string{w.plain, w.compacted, w.txn, w.high, w.grown, w.live}
}

func (w *roundTrip) all() []string { return append(w.mirrored(), w.created) }

func (w *roundTrip) nodeCount() int { return len(strings.Split(w.bootstrap(), ",")) }

// write produces to partition 0 of a topic.
func (w *roundTrip) write(side *Side, topic string, records Records, opts ...kgo.Opt) {
	w.t.Helper()
	bootstrap := w.bootstrap()
	if side == w.a {
		bootstrap = w.source.Bootstrap()
		opts = w.sourceOptions(opts...)
	}
	require.NoError(w.t,
		Produce(w.ctx, bootstrap, topic, records, append(opts, kgo.RecordPartitioner(kgo.ManualPartitioner()))...))
}

// put writes one record to the compacted topic. An empty value makes it a tombstone.
func (w *roundTrip) put(side *Side, key, value string) {
	w.t.Helper()
	r := &kgo.Record{Topic: w.compacted, Key: []byte(key)}
	if value != "" {
		r.Value = []byte(value)
	}
	require.NoError(w.t, side.cl.ProduceSync(w.ctx, r).FirstErr())
}

// compactOnKafka lets Kafka's cleaner run until it has removed a record.
func (w *roundTrip) compactOnKafka(record string) {
	w.t.Helper()
	setLag := func(lag string) {
		_, err := w.a.Admin.AlterTopicConfigs(w.ctx,
			[]kadm.AlterConfig{{Name: "min.compaction.lag.ms", Value: &lag}}, w.compacted)
		require.NoError(w.t, err)
	}
	setLag("0")
	testkit.Await(w.t, "compaction", func() error {
		w.put(w.a, "filler", "rolls the segment")
		if w.hasCompactedRecord(w.a, record) {
			return errors.New("the record still exists")
		}
		return nil
	})
	setLag(noCompaction)
}

func (w *roundTrip) hasCompactedRecord(side *Side, record string) bool {
	log := w.snapshotLogs(side, w.compacted)[messages.TopicPartition{Topic: w.compacted}]
	return slices.ContainsFunc(log.records[0], func(r string) bool { return strings.Contains(r, " "+record+" ") })
}

// diverge mirrors the topics, fails over, and then writes different records to the two clusters.
func (w *roundTrip) diverge() {
	t := w.t
	replicas := int16(len(w.source.IDs()))
	minISR := fmt.Sprint("min.insync.replicas=", min(2, replicas))
	w.createTopic(w.plain, 2, replicas, minISR, "max.message.bytes=2000000", "unclean.leader.election.enable=true")
	w.createTopic(w.compacted, 1, replicas, minISR, "cleanup.policy=compact", "segment.ms=1",
		"min.cleanable.dirty.ratio=0", "min.compaction.lag.ms="+noCompaction)
	w.createTopic(w.txn, 1, replicas, minISR)
	w.createTopic(w.grown, 1, replicas)
	w.createTopic(w.live, 2, replicas, minISR)
	w.createTopicAtHighOffset(w.high, replicas)
	w.write(w.a, w.plain, Records{Count: commonRecords, Headers: 2, NullKeys: true, NullValues: true})
	w.write(w.a, w.high, Records{Count: 50})
	for _, record := range []string{"gap=1", "kept=1", "gap=2", "deleted=1"} {
		key, value, _ := strings.Cut(record, "=")
		w.put(w.a, key, value)
	}
	w.compactOnKafka("gap=1")
	_, err := ProduceTransactions(w.ctx, w.source.Bootstrap(), w.txn, 2, false, w.sourceOptions()...)
	require.NoError(t, err)
	openAtFailover := w.beginTransaction(w.source.Bootstrap(), w.txn, w.sourceOptions()...)
	w.commitOffset(w.a, w.mirror+"-app", w.plain, 20)
	w.createMirror(w.mirror)
	w.start(w.mirror, w.mirrored()...)
	w.failOver(w.mirror, w.mirrored()...)

	require.NoError(t, openAtFailover.EndTransaction(w.ctx, kgo.TryCommit))
	testkit.Await(w.t, "the COMMIT marker", func() error { return w.a.checkNoOpenTransaction(w.ctx, w.txn) })
	for i, broker := range []int{2, 3, 1} { // With several brokers, the tail spans several leader epochs.
		require.NoError(t, w.source.ElectLeader(w.ctx, w.plain, 0, min(broker, int(replicas))))
		w.write(w.a, w.plain, Records{Count: tailRecords / 3, From: commonRecords + i*tailRecords/3})
	}
	w.write(w.a, w.high, Records{Count: 20, From: 50})
	w.put(w.a, "kept", "only-in-the-tail")
	w.compactOnKafka("kept=1")
	w.commitOffset(w.a, w.mirror+"-in-tail", w.plain, commonRecords+tailRecords-1)
	w.commitOffset(w.a, w.mirror+"-before-tail", w.plain, commonRecords-7)
	// Once all brokers know this topic, they also have the configs above.
	w.createTopic(w.unaffected, 1, replicas, minISR)
	w.awaitRestored = w.rememberTargetSettings(w.plain, w.compacted, w.txn, w.high, w.live)
	w.writeToKagami()
}

func (w *roundTrip) writeToKagami() {
	t := w.t
	codecs := []kgo.CompressionCodec{
		kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(),
		kgo.ZstdCompression(),
	}
	for i, codec := range codecs {
		w.write(w.b, w.plain, Records{Count: 100, From: 1000 + 100*i, Headers: 1}, kgo.ProducerBatchCompression(codec))
	}
	w.commitOffset(w.b, w.mirror+"-app", w.plain, appOffset)
	w.write(w.b, w.high, Records{Count: 10, From: 1000})
	w.put(w.b, "deleted", "")
	_, err := ProduceTransactions(w.ctx, w.bootstrap(), w.txn, 2, false)
	require.NoError(t, err)
	added, err := w.b.Admin.CreatePartitions(w.ctx, 1, w.grown)
	require.NoError(t, errors.Join(err, added.Error()))
	w.createLocalTopic(w.created, 3, 1)
	for _, topic := range []string{w.grown, w.created} {
		require.NoError(t, Produce(w.ctx, w.bootstrap(), topic, Records{Count: 200}))
	}
	w.producer = w.newProducerID()
	w.produceFirstBatch(w.b, w.created, w.producer)
	// A topic that Kafka has keeps its producer IDs. Kagami issues none that Kafka could.
	w.produceFirstBatch(w.b, w.high, w.newProducerIDOf(w.b))
}

// beginWayBack starts a throttled return while a producer writes to Kagami.
func (w *roundTrip) beginWayBack(args ...string) messages.TargetReport {
	var err error
	w.load, err = StartLoad(w.bootstrap(), LoadOptions{
		Topics: []string{w.live}, Pause: loadPause, Burst: 1, KeepOffsets: true,
	})
	require.NoError(w.t, err)
	w.t.Cleanup(func() { _ = w.load.Stop() })
	report := w.startReturn(w.mirror,
		append(args, w.targetConfig(), "--throttle", "300KiB", "--topics", strings.Join(w.all(), ","))...)
	require.EqualValues(w.t, 300<<10, report.ThrottleBytes)
	limit, _ := w.topicConfig(w.a, w.plain, "max.message.bytes")
	require.Equal(w.t, "78", limit, "Kafka's topic must be locked")
	// Clients of other topics must keep working. Each sends its first requests to random brokers, which
	// include the guest.
	for range 10 {
		w.write(w.a, w.unaffected, Records{Count: 1})
	}
	return report
}

// endWayBack finishes the return while a transaction is open on Kagami, and checks the result.
func (w *roundTrip) endWayBack() {
	t := w.t
	open := w.beginTransaction(w.bootstrap(), w.txn)
	logs := w.snapshotLogs(w.b, w.all()...)
	timestamps := w.lookUpTimestamps(w.b)
	w.switchOverAtOnce(w.mirror)
	report := w.finishReturn(w.mirror)
	require.Equal(t, messages.TargetFinished, report.Phase)
	require.Error(t, w.load.Stop(), "Kagami must reject writes after the return")
	require.Error(t, open.EndTransaction(w.ctx, kgo.TryCommit))

	w.awaitRestored()
	w.requireReturned(logs, w.live, w.txn)
	require.Equal(t, timestamps, w.lookUpTimestamps(w.a))
	require.True(t, w.hasCompactedRecord(w.a, "kept=1"))
	txn := messages.TopicPartition{Topic: w.txn}
	aborted := w.snapshotLogs(w.a, w.txn)[txn]
	require.Equal(t, []int64{logs[txn].End + 1, logs[txn].End + 1}, []int64{aborted.End, aborted.stable},
		"only an ABORT marker follows")
	require.Equal(t, logs[txn].records, aborted.records)
	w.checkAcknowledged()
	w.checkGroups()

	for _, topic := range []string{w.high, w.created} {
		require.Equal(t, logs[messages.TopicPartition{Topic: topic}].End, w.produceFirstBatch(w.a, topic, w.producer),
			"offset of a new producer's batch in %s", topic)
	}
	_, err := ProduceTransactions(w.ctx, w.source.Bootstrap(), w.txn, 1, false, w.sourceOptions()...)
	require.NoError(t, err)
	w.awaitMirroring()
	w.checkQuarantine()
}

func (w *roundTrip) awaitMirroring() {
	w.t.Helper()
	w.awaitState(w.mirror, "MIRRORING", w.all()...)
	w.write(w.a, w.plain, Records{Count: 10, From: 5000})
	require.NoError(w.t, AwaitConverged(w.ctx, w.a, w.b, w.mirrored()...))
}

// lookUpTimestamps returns the offsets that a cluster finds for timestamps before, in and after the tail.
func (w *roundTrip) lookUpTimestamps(side *Side) (found []string) {
	for _, index := range []time.Duration{0, 60, commonRecords + 10, 1005, 1333, 9000} {
		listed, err := side.Admin.ListOffsetsAfterMilli(w.ctx, loadStart.Add(index*time.Millisecond).UnixMilli(),
			w.plain, w.high, w.created)
		require.NoError(w.t, errors.Join(err, listed.Error()))
		listed.Each(func(o kadm.ListedOffset) {
			found = append(found, fmt.Sprintf("%s-%d record %d: offset %d at %d",
				o.Topic, o.Partition, index, o.Offset, o.Timestamp))
		})
	}
	slices.Sort(found)
	return found
}

// checkAcknowledged requires that Kafka has every record that Kagami acknowledged, at the same offset.
func (w *roundTrip) checkAcknowledged() {
	stored := map[string][]string{}
	for tp, log := range w.snapshotLogs(w.a, w.live) {
		for _, r := range log.records[0] {
			offset, _, _ := strings.Cut(r, " ")
			_, value, _ := strings.Cut(r, "=")
			value, _, _ = strings.Cut(value, " false ")
			stored[value] = append(stored[value], fmt.Sprintf("%d:%s", tp.Partition, offset))
		}
	}
	require.NotEmpty(w.t, w.load.Stored())
	for value, acked := range w.load.Stored() {
		require.Equal(w.t, acked, stored[value], "partition and offset of %.20q", value)
	}
}

func (w *roundTrip) checkGroups() {
	require.EqualValues(w.t, commonRecords-7, w.committedOffset(w.a, w.mirror+"-before-tail", w.plain))
	// The failover wrote a marker at the offset where the tail began, so Kagami's records follow that.
	first := map[string]int64{w.mirror + "-app": appOffset, w.mirror + "-in-tail": commonRecords + 1}
	var jobs []kafka.JavaJob
	for group := range first {
		configs := settings("group.id="+group, "auto.offset.reset=latest")
		if s := w.source.Security(); s != nil {
			configs = settings(append(propertyLines(configs), propertyLines(s.ClientProperties(s.Broker))...)...)
		}
		jobs = append(jobs, kafka.JavaJob{
			Kind: kafka.JavaGroup, Name: group, Bootstrap: w.source.Bootstrap(), Topic: w.plain,
			Settings: settings("count=1"), Client: configs,
		})
	}
	consumers := w.startJavaJobs(jobs...)
	for group, offset := range first {
		record := w.awaitEvents(consumers, group, "record", 1)[0]
		require.Equal(w.t, offset, record.Int(2), "first offset of group %s", group)
		require.Contains(w.t, record.Fields[0], fmt.Sprintf("value-%d_", 1000+offset-commonRecords-1))
		w.awaitEvents(consumers, group, "done", 1)
	}
}

// checkQuarantine restores the tail of the plain topic. It also requires that Kagami has kept the
// common records when it resumed mirroring.
func (w *roundTrip) checkQuarantine() {
	t := w.t
	q, err := w.adm.ListQuarantine(w.ctx, w.plain)
	require.NoError(t, err)
	byReason := map[messages.RemovalReason]client.QuarantineEntry{}
	for _, e := range q.Entries {
		if e.Partition == 0 {
			require.EqualValues(t, commonRecords, e.StartOffset, "%+v", e)
			byReason[e.Reason] = e
		}
	}
	require.Contains(t, byReason, messages.RemovalReturn)
	tail := byReason[messages.RemovalTargetTail]
	require.Len(t, tail.Nodes, w.nodeCount())
	restored := w.mirror + "-restored"
	w.createLocalTopic(restored, 1, -1)
	out := w.runQuarantineTool(w.bootstrap(), 0, "restore", "--id", tail.ID, "--to-topic", restored).Stdout
	require.Contains(t, out, fmt.Sprintf("Restored %d records", tailRecords))
	for i, r := range w.committedContent(w.bootstrap(), restored, tailRecords) {
		require.Equal(t, fmt.Sprint("key-", commonRecords+i), string(r.Key))
	}
}

// repeat fails over and hands back a second time. The logs now have remapped producer IDs.
func (w *roundTrip) repeat(args ...string) {
	w.failOver(w.mirror, w.all()...)
	divergence := w.endOffset(w.a, w.plain, 0)
	w.write(w.a, w.plain, Records{Count: 30, From: 6000})
	w.write(w.b, w.plain, Records{Count: 20, From: 7000})
	_, err := ProduceTransactions(w.ctx, w.bootstrap(), w.txn, 1, false)
	require.NoError(w.t, err)
	report := w.startReturn(w.mirror, append(args, w.targetConfig())...)
	at := slices.IndexFunc(report.Partitions, func(p messages.TargetProgress) bool { return p.Topic == w.plain })
	require.Equal(w.t, divergence, report.Partitions[at].Stored.CopyFrom, "only the difference is copied")
	logs := w.snapshotLogs(w.b, w.mirrored()...)
	w.finishReturn(w.mirror)
	w.awaitRestored()
	w.requireReturned(logs)
	w.awaitMirroring()
}

// createTopicAtHighOffset creates a source topic whose log starts at highOffset. A broker adopts the
// segment that it finds in a new partition's directory.
func (fix *fixture) createTopicAtHighOffset(topic string, replicas int16) {
	fix.t.Helper()
	for _, id := range fix.source.IDs() {
		dir := filepath.Join(fix.source.LogDir(id), topic+"-0")
		require.NoError(fix.t, os.Mkdir(dir, 0o755))
		require.NoError(fix.t, os.WriteFile(filepath.Join(dir, fmt.Sprintf("%020d.log", highOffset)), nil, 0o644))
	}
	fix.createTopic(topic, 1, replicas)
	require.Equal(fix.t, highOffset, fix.endOffset(fix.a, topic, 0))
}

// beginTransaction writes records in a transaction and leaves it open.
func (fix *fixture) beginTransaction(bootstrap, topic string, opts ...kgo.Opt) *kgo.Client {
	fix.t.Helper()
	cl, err := newProducer(bootstrap,
		append(opts, kgo.TransactionalID(topic+"-open"), kgo.TransactionTimeout(10*time.Minute))...)
	require.NoError(fix.t, err)
	fix.t.Cleanup(cl.Close)
	require.NoError(fix.t, cl.BeginTransaction())
	require.NoError(fix.t, produce(fix.ctx, cl, topic, Records{Count: 5, From: 500}))
	return cl
}

// newProducerID returns a producer ID that the source has just issued.
func (fix *fixture) newProducerID() int64 {
	fix.t.Helper()
	return fix.newProducerIDOf(fix.a)
}

func (fix *fixture) newProducerIDOf(side *Side) (id int64) {
	fix.t.Helper()
	testkit.Await(fix.t, "a producer ID", func() error {
		resp, err := kmsg.NewPtrInitProducerIDRequest().RequestWith(fix.ctx, side.cl)
		if err != nil {
			return err
		}
		id = resp.ProducerID
		return kerr.ErrorForCode(resp.ErrorCode)
	})
	return id
}

// produceFirstBatch sends a producer's first batch to partition 0 and returns the acknowledged offset.
// A broker that already has a first batch of that producer ID drops it and returns the old offset.
func (fix *fixture) produceFirstBatch(side *Side, topic string, producer int64) (offset int64) {
	fix.t.Helper()
	record := kmsg.Record{Value: []byte("first batch on " + side.Name)}
	record.Length = int32(len(record.AppendTo(nil)) - 1)
	now := time.Now().UnixMilli()
	batch := (&kmsg.RecordBatch{
		Magic: 2, FirstTimestamp: now, MaxTimestamp: now, ProducerID: producer, NumRecords: 1,
		Records: record.AppendTo(nil),
	}).AppendTo(nil)
	binary.BigEndian.PutUint32(batch[posLength:], uint32(len(batch)-batchOverhead))
	binary.BigEndian.PutUint32(batch[posCRC:], crc32.Checksum(batch[posAttributes:], crc32.MakeTable(crc32.Castagnoli)))
	testkit.Await(fix.t, "a batch in "+topic, func() error {
		detail, err := side.Topic(fix.ctx, topic)
		if err != nil {
			return err
		}
		req := kmsg.NewPtrProduceRequest()
		req.Topics = []kmsg.ProduceRequestTopic{{
			Topic: topic, TopicID: detail.ID, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: batch}},
		}}
		resp, err := req.RequestWith(fix.ctx, side.cl.Broker(int(detail.Partitions[0].Leader)))
		if err != nil {
			return err
		}
		offset = resp.Topics[0].Partitions[0].BaseOffset
		return kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
	})
	return offset
}
