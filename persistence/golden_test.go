package persistence

import (
	"encoding/hex"
	"fmt"
	"math"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

// TestDiskFormatsMatchGoldenBytes guards the on-disk formats against accidental changes. The manifest
// and the clean shutdown file are specific to Kagami; the other formats are Kafka's.
func TestDiskFormatsMatchGoldenBytes(t *testing.T) {
	hexOf := func(b []byte) string { return hex.EncodeToString(b) }
	id := messages.TopicID{
		0x75, 0x98, 0xd2, 0x4e, 0x6f, 0x8b, 0x45, 0x4a, 0x93, 0x1c, 0x88, 0x67, 0x9c, 0x4c, 0xab, 0x37,
	}
	var prod producerState
	p := prod.getOrCreate(7)
	p.ProducerEpoch = 2
	p.CoordinatorEpoch = 3
	p.LastTimestamp = 0x0102030405
	p.TxnFirstOffset = 40
	p.Batches = []ProducerBatch{{
		FirstSequence: 5, LastSequence: 9, FirstOffset: 41, LastOffset: 45, Timestamp: 0x0102030405,
	}}
	prod.getOrCreate(8)
	m := manifest{
		key: messages.PartitionKey{TopicID: id, CreatedAt: 9}, logStart: 10, recoveryPoint: 11, indexCheckpoint: 12,
		cleanedTo: 13, purgedTo: 14, cleaningTo: 15,
		active: segmentRecord{1, 2, 3, digest{true, 4, 5, 6}, true, 7, 8}, unfinished: cleanup{cleanupSwap, 16, 17},
	}
	int64s := func(values ...int64) (out string) {
		for _, v := range values {
			out += fmt.Sprintf("%016x", v)
		}
		return out
	}
	summary := &logSummary{
		Info{
			messages.TopicPartition{Topic: "t", Partition: 1},
			messages.PartitionKey{TopicID: id, CreatedAt: 2, Partition: 1},
		}, 3, 4, 5, 6, 7, 8, 9, 3, []EpochEntry{{6, 4}},
	}
	require.Equal(t, summary, decodeSummary(summary.encode()))
	for _, c := range []struct{ name, got, want string }{
		{"segment name", segmentName(12, logSuffix), "00000000000000000012.log"},
		{"longest segment name", segmentName(math.MaxInt64, timeSuffix), "09223372036854775807.timeindex"},
		{"offset index entry", hexOf(appendOffsetEntry(nil, 100, offsetEntry{102, 77})), "000000020000004d"},
		{
			"time index entry", hexOf(appendTimeEntry(nil, 100, timeEntry{0x0102030405, 103})),
			"000000010203040500000003",
		},
		{
			"transaction index entry",
			hexOf(appendTxnEntry(nil, AbortedTxn{
				ProducerID: 7, FirstOffset: 40, LastOffset: 46, LastStableOffset: 47,
			})),
			"0000" + "0000000000000007" + "0000000000000028" + "000000000000002e" + "000000000000002f",
		},
		{
			"producer snapshot", hexOf(prod.encode()),
			"0001" + "8dddeb84" + "00000002" +
				"0000000000000007" + "0002" + "00000009" + "000000000000002d" + "00000004" + "0000000102030405" +
				"00000003" + "0000000000000028" +
				"0000000000000008" + "ffff" + "ffffffff" + "ffffffffffffffff" + "00000000" + "ffffffffffffffff" +
				"ffffffff" + "ffffffffffffffff",
		},
		{"epochs", string(encodeEpochs([]EpochEntry{{0, 0}, {5, 120}})), "0\n2\n0 0\n5 120\n"},
		{"partition metadata", string(encodePartitionMetadata(id)), "version: 0\ntopic_id: dZjSTm-LRUqTHIhnnEyrNw\n"},
		{
			"manifest headers", hexOf((&manifestFile{6, 1024, 72, 5, 0}).encodeHeaders(&m)),
			strings.Repeat("4b474c4d"+hexOf(id[:])+int64s(6, 1024, 72, 5, 9, 10, 11, 12, 13, 14, 15, 2, 16, 17)+
				int64s(1, 2, 3, 3, 4, 5, 6, 7, 8)+strings.Repeat("00", 304)+"2cb11631", 2),
		},
		{
			"clean shutdown", hexOf(encodeSummaries([][]byte{summary.encode()})),
			"4b4743530001" + "00000001" + "1e" + "0174" + hexOf(id[:]) + "02" + "0406080a0c0e101206" +
				"0c08" + "4c128afb",
		},
	} {
		t.Run(c.name, func(t *testing.T) { require.Equal(t, c.want, c.got) })
	}
}

func TestNewerFileVersionsAreRejected(t *testing.T) {
	_, err := decodeEpochs("f", []byte("1\n0\n"))
	require.ErrorIs(t, err, ErrCorrupt)
	snap := (&producerState{}).encode()
	snap[1] = 2
	_, err = decodeProducers("f", snap)
	require.ErrorIs(t, err, ErrCorrupt)
	entry := appendTxnEntry(nil, AbortedTxn{ProducerID: 1, FirstOffset: 2, LastOffset: 3, LastStableOffset: 4})
	entry[1] = 1
	_, err = decodeTxnEntry(entry)
	require.ErrorIs(t, err, ErrCorrupt)
	require.True(t, decodePartitionMetadata([]byte("version: 1\ntopic_id: dZjSTm-LRUqTHIhnnEyrNw\n")).IsZero())
	require.Nil(t, decodeSummaries(nil))
}

func TestSequenceBeforeWrapsAround(t *testing.T) {
	require.Equal(t, int32(math.MaxInt32-1), sequenceBefore(1, 3))
	require.Equal(t, int32(2), sequenceBefore(5, 3))
}

func TestLogDirNamesParseAndFitFileNameLimit(t *testing.T) {
	long := strings.Repeat("n", 249)
	for _, tp := range []messages.TopicPartition{
		{Topic: "a-0", Partition: 1}, {Topic: "a.b_c", Partition: 2147483647}, {Topic: long, Partition: 99999},
		{Topic: long, Partition: 100000},
	} {
		name := logDirName(tp)
		require.LessOrEqual(t, len(name), 255)
		got, ok := parseLogDirName(name)
		require.True(t, ok)
		require.Equal(t, !isShortened(got.Topic), got == tp)
		require.LessOrEqual(t, len(scratchName(name, deleteSuffix)), 255)
		require.True(t, isScratchName(scratchName(name, deleteSuffix)))
		require.False(t, isScratchName(name))
	}
	for _, bad := range []string{"a", "-1", "a-", "a-01", "a-x", "a-2147483648", "a b-0"} {
		_, ok := parseLogDirName(bad)
		require.False(t, ok, bad)
	}
	require.Equal(t, "/x/00000000000000000003.log", (&cachedFile{dir: "/x", base: 3, suffix: logSuffix}).path())
	require.Equal(t, "x", filepath.Base("/x"))
}
