//go:build integration

package kafkacli

import (
	"bytes"
	"context"
	"encoding/binary"
	"hash/crc32"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

var batchOrRecord = regexp.MustCompile(`(?m)^(baseOffset|\|).*$`)

// Dumping __mirror_state over the network gives the same output as dumping its files. The test
// uses Apache Kafka to show that only standard APIs are needed.
func TestDumpOfRunningClusterMatchesDumpOfItsFiles(t *testing.T) {
	c := kafka.Start(t, kafka.Options{})
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	code, out, errs := runDumpLog(t, "--bootstrap-server", c.Bootstrap())
	require.Equal(t, 1, code)
	require.Empty(t, out)
	require.Contains(t, errs, "__mirror_state")

	_, err := c.Tool(ctx, kafka.Topics, "--create", "--topic", "__mirror_state", "--partitions", "3")
	require.NoError(t, err)
	cl := testkit.Client(t, c.Bootstrap(), kgo.DefaultProduceTopic("__mirror_state"),
		kgo.RecordPartitioner(kgo.ManualPartitioner()))
	for i := range 50 {
		key := (&wire.MirrorPartitionStateKey{MirrorName: "m" + strconv.Itoa(i%2)}).AppendTo(nil)
		r := &kgo.Record{
			Partition: int32(i % 2 * 2), Key: key, Value: stateRecord(int8(i%8), 16, 0),
			Headers: []kgo.RecordHeader{{Key: "cause", Value: []byte("test")}},
		}
		require.NoError(t, cl.ProduceSync(ctx, r).FirstErr())
	}

	code, live, errs := runDumpLog(t, "--mirror-state-decoder", "--bootstrap-server", c.Bootstrap())
	require.Zero(t, code, errs)
	require.Contains(t, live, "Dumping __mirror_state-0\nLog starting offset: 0\nbaseOffset: 0 ")
	require.NotContains(t, live, "__mirror_state-1\n", "empty partitions are skipped")
	require.Equal(t, 50, strings.Count(live, "\n| offset: "))

	code, lines, errs := runDumpLog(t, "--format", "json-lines", "--bootstrap-server", c.Bootstrap())
	require.Zero(t, code, errs)
	require.Equal(t, 50, strings.Count(lines, "\n"))

	require.NoError(t, c.Stop(c.IDs()[0]))
	code, files, errs := runDumpLog(t, "--mirror-state-decoder", "--files", c.LogDir(c.IDs()[0]))
	require.Zero(t, code, errs)
	require.Contains(t, files, filepath.Join("__mirror_state-2", segmentName))
	require.Empty(t, cmp.Diff(batchOrRecord.FindAllString(files, -1), batchOrRecord.FindAllString(live, -1)))
}

// startKafkaWithTransactions starts an Apache Kafka broker whose topic "t" has an aborted and a committed
// transaction.
func startKafkaWithTransactions(t *testing.T) *kafka.Cluster {
	t.Helper()
	c := kafka.Start(t, kafka.Options{Properties: map[string]string{
		"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1",
		"transaction.state.log.replication.factor": "1", "transaction.state.log.min.isr": "1",
	}})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err := c.Tool(ctx, kafka.Topics, "--create", "--topic", "t", "--partitions", "1")
	require.NoError(t, err)
	cl := testkit.Client(t, c.Bootstrap(), kgo.TransactionalID("x"), kgo.DefaultProduceTopic("t"),
		kgo.ProducerBatchCompression(kgo.SnappyCompression()))
	defer cl.Close()
	for _, end := range []kgo.TransactionEndTry{kgo.TryAbort, kgo.TryCommit} {
		require.NoError(t, cl.BeginTransaction())
		require.NoError(t,
			cl.ProduceSync(ctx, kgo.StringRecord(strings.Repeat("abc", 100)), kgo.KeyStringRecord("k", "v")).FirstErr())
		require.NoError(t, cl.EndTransaction(ctx, end))
	}
	return c
}

// Our kafka-configs must print the same output as Apache Kafka's.
func TestConfigsToolMatchesApacheKafka(t *testing.T) {
	c := startKafkaWithTransactions(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	id := strconv.Itoa(c.IDs()[0])
	for _, args := range [][]string{
		{
			"--alter", "--entity-type", "topics", "--entity-name", "t",
			"--add-config", "retention.ms=1234567,cleanup.policy=[compact,delete]",
		},
		{"--describe", "--entity-type", "topics", "--entity-name", "t"},
		{"--describe", "--topic", "t", "--all"},
		{"--describe", "--entity-type", "topics"},
		{"--alter", "--entity-type", "topics", "--entity-name", "t", "--delete-config", "retention.ms"},
		{"--describe", "--topic", "t"},
		{"--alter", "--broker", id, "--add-config", "log.cleaner.threads=2"},
		{"--describe", "--broker", id},
		{"--describe", "--broker", id, "--all"},
		{"--alter", "--entity-type", "brokers", "--entity-default", "--add-config", "log.cleaner.threads=1"},
		{"--describe", "--broker-defaults"},
		{"--describe", "--entity-type", "brokers"},
		{
			"--alter", "--entity-type", "clients", "--entity-name", "c",
			"--add-config", "consumer_byte_rate=1024,request_percentage=12.5",
		},
		{"--describe", "--entity-type", "clients", "--entity-name", "c"},
		{"--describe", "--entity-type", "clients"},
		{
			"--alter", "--entity-type", "users", "--entity-name", "u",
			"--add-config", "SCRAM-SHA-512=[iterations=8192,password=u-4711]",
		},
		{"--alter", "--user", "u", "--add-config", "producer_byte_rate=1024"},
		{"--describe", "--user", "u"},
		{"--alter", "--user-defaults", "--add-config", "consumer_byte_rate=2048"},
		{"--describe", "--user-defaults"},
	} {
		t.Run(strings.Join(args, " "), func(t *testing.T) {
			want, err := c.Tool(ctx, kafka.Configs, args...)
			require.NoError(t, err)
			code, out, errs := runConfigs(t, append(args, "--bootstrap-server", c.Bootstrap())...)
			require.Zero(t, code, errs)
			require.Empty(t, cmp.Diff(sortEntities(want.Stdout), sortEntities(out)))
		})
	}
}

// sortEntities sorts the output by entity, because Kafka's tool prints entities in hash order.
func sortEntities(out string) string {
	parts := strings.Split(out, "\nDynamic configs")
	for i := range parts {
		parts[i] = strings.Trim(strings.TrimPrefix(parts[i], "Dynamic configs"), "\n")
	}
	slices.Sort(parts)
	return strings.Join(parts, "\n")
}

// Kagami's kafka-dump-log and Apache Kafka's must print the same output for every kind of file that
// an Apache Kafka broker writes.
func TestDumpLogReadsApacheKafkaFiles(t *testing.T) {
	c := startKafkaWithTransactions(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	require.NoError(t, c.Stop(c.IDs()[0])) // A clean shutdown writes the producer snapshot.
	dir := filepath.Join(c.LogDir(c.IDs()[0]), "t-0")
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	n := 0
	for _, e := range entries {
		switch filepath.Ext(e.Name()) {
		case ".log", ".index", ".timeindex", ".txnindex", ".snapshot":
		default:
			continue
		}
		n++
		t.Run(e.Name(), func(t *testing.T) {
			args := []string{"--files", filepath.Join(dir, e.Name()), "--print-data-log"}
			want, err := kafka.Tool(ctx, kafka.DumpLog, args...)
			require.NoError(t, err)
			code, out, errs := runDumpLog(t, args...)
			require.Zero(t, code, errs)
			require.Empty(t, cmp.Diff(want.Stdout, out))
		})
	}
	require.GreaterOrEqual(t, n, 5)
}

// dataSegment returns a segment with null keys and values, headers, a transactional batch, both
// transaction markers, LogAppendTime and an offset gap.
func dataSegment() []byte {
	records := []batch.Record{
		{
			Timestamp: 1000, Key: []byte("k1"), Value: []byte("v1"),
			Headers: []batch.RecordHeader{{Key: "h1", Value: []byte("x")}, {Key: "h2"}},
		},
		{Timestamp: 2000, Value: []byte("no key")},
		{Timestamp: 1500, Key: []byte("no value")},
	}
	producer := batch.Plain()
	producer.ProducerID = 4000
	producer.ProducerEpoch = 2
	producer.BaseSequence = 7
	producer.Attributes = batch.AttrTransactional
	appendTime := batch.Append(nil, batch.Plain(), records...)
	batch.SetLogAppendTime(appendTime, 12345)
	var b []byte
	for _, part := range []struct {
		base  int64
		bytes []byte
	}{
		{0, batch.Append(nil, batch.Plain(), records...)},
		{3, batch.Append(nil, producer, records...)},
		{6, batch.AbortMarker(4000, 2, 9, 3000)},
		{7, batch.CommitMarker(4001, 0, 0, 3001)},
		{20, appendTime},
	} {
		b = append(b, withOffsetAndEpoch(part.bytes, part.base, 5)...)
	}
	return b
}

// compressedBatch returns a batch whose records are compressed with the given codec.
func compressedBatch(t *testing.T, codec string) []byte {
	t.Helper()
	code := map[string]int8{"gzip": 1, "snappy": 2, "lz4": 3, "zstd": 4}[codec]
	c := map[string]kgo.CompressionCodec{
		"gzip": kgo.GzipCompression(), "snappy": kgo.SnappyCompression(), "lz4": kgo.Lz4Compression(),
		"zstd": kgo.ZstdCompression(),
	}[codec]
	packer, err := kgo.DefaultCompressor(c)
	require.NoError(t, err)
	plain := batch.Append(nil, batch.Plain(), batch.Record{
		Timestamp: 5, Key: []byte("k"), Value: bytes.Repeat([]byte("v"), 300),
	}, batch.Record{Timestamp: 6, Value: []byte("w")})
	payload, _ := packer.Compress(new(bytes.Buffer), plain[batch.HeaderSize:])
	out := append(append([]byte{}, plain[:batch.HeaderSize]...), payload...)
	be := binary.BigEndian
	be.PutUint32(out[8:], uint32(len(out)-batch.Overhead))
	be.PutUint16(out[21:], uint16(code))
	be.PutUint32(out[17:], crc32.Checksum(out[21:], crc32.MakeTable(crc32.Castagnoli)))
	return out
}

func TestDumpLogMatchesApacheKafka(t *testing.T) {
	kafka.Require(t, kafka.Latest)
	dir := t.TempDir()
	data := writeFile(t, filepath.Join(dir, "t-0", segmentName), dataSegment())
	broken := dataSegment()
	broken[70] ^= 1 // Invalidate the CRC of the first batch.
	bad := writeFile(t, filepath.Join(dir, "bad-0", segmentName), broken)
	state := writeFile(t, filepath.Join(dir, "__mirror_state-12", "00000000000000000007.log"), mirrorStateSegment())
	tail := writeFile(t, filepath.Join(dir, "tail-0", segmentName), append(dataSegment(), dataSegment()[:40]...))
	be := binary.BigEndian
	index := writeFile(t, filepath.Join(dir, "t-0", "00000000000000000000.index"),
		be.AppendUint32(be.AppendUint32(nil, 5), 111))
	timeIndex := writeFile(t, filepath.Join(dir, "t-0", "00000000000000000000.timeindex"),
		be.AppendUint32(be.AppendUint64(nil, 2000), 1))
	txn := be.AppendUint16(nil, 0)
	for _, v := range []uint64{4000, 3, 6, 6} {
		txn = be.AppendUint64(txn, v)
	}
	txnIndex := writeFile(t, filepath.Join(dir, "t-0", "00000000000000000000.txnindex"), txn)
	entries := be.AppendUint32(nil, 2)
	for _, e := range []struct{ sequence, open int64 }{{9, 3}, {-1, -1}} {
		entries = be.AppendUint16(be.AppendUint64(entries, 4000), 2)
		entries = be.AppendUint64(be.AppendUint32(entries, uint32(e.sequence)), 5)
		entries = be.AppendUint64(be.AppendUint32(entries, 2), 77)
		entries = be.AppendUint64(be.AppendUint32(entries, 8), uint64(e.open))
	}
	snapshot := be.AppendUint32([]byte{0, 1}, crc32.Checksum(entries, crc32.MakeTable(crc32.Castagnoli)))
	snapshotFile := writeFile(t, filepath.Join(dir, "t-0", "00000000000000000023.snapshot"),
		append(snapshot, entries...))
	empty := writeFile(t, filepath.Join(dir, "t-1", "00000000000000000000.index"), nil)
	emptyTime := writeFile(t, filepath.Join(dir, "t-1", "00000000000000000000.timeindex"), nil)
	writeFile(t, filepath.Join(dir, "t-1", segmentName), nil)
	rows := map[string][]string{
		"producer snapshot":    {"--files", snapshotFile},
		"empty index":          {"--files", empty},
		"empty time index":     {"--files", emptyTime},
		"empty index sanity":   {"--files", empty + "," + emptyTime, "--index-sanity-check"},
		"empty log":            {"--files", filepath.Join(dir, "t-1", segmentName)},
		"shallow":              {"--files", data},
		"two files":            {"--files", data + "," + state},
		"deep":                 {"--files", data, "--deep-iteration"},
		"print data":           {"--files", data, "--print-data-log"},
		"skip record metadata": {"--files", data, "--print-data-log", "--skip-record-metadata"},
		"state as data":        {"--files", state, "--deep-iteration"},
		"bad CRC":              {"--files", bad},
		"partial batch":        {"--files", tail},
		"max bytes":            {"--files", data, "--max-bytes", "300"},
		"unknown file type":    {"--files", writeFile(t, filepath.Join(dir, "t-0", "x.txt"), nil)},
		"offset index":         {"--files", index},
		"index sanity":         {"--files", index, "--index-sanity-check"},
		"verify index":         {"--files", index, "--verify-index-only"},
		"time index":           {"--files", timeIndex},
		"transaction index":    {"--files", txnIndex},
	}
	for _, codec := range []string{"gzip", "snappy", "lz4", "zstd"} {
		rows[codec] = []string{
			"--files", writeFile(t, filepath.Join(dir, codec+"-0", segmentName), compressedBatch(t, codec)),
			"--print-data-log",
		}
	}
	for name, args := range rows {
		t.Run(name, func(t *testing.T) {
			want, err := kafka.Tool(t.Context(), kafka.DumpLog, args...)
			if err != nil {
				t.Logf("Kafka's tool: %v", err)
			}
			code, out, errs := runDumpLog(t, args...)
			require.Zero(t, code, errs)
			require.Empty(t, cmp.Diff(want.Stdout, out))
		})
	}
}
