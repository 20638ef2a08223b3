package replica

import (
	"encoding/hex"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/persistence"
)

// These constants hold a hex-encoded checkpoint record for each file version. checkpoint_format.go
// describes their layout.
const (
	goldenHead = "010203"
	goldenBody = "0102030405060708090a0b0c0d0e0f10" + "0000000000000011" +
		"00000012" + "00000013" + "00000014" + "00000000" +
		"0000000000000015" + "0000000000000016" + "0000000000000017" + "0000000000000018" + "0000000000000019" + "000000000000001a"
	goldenCheckpoint1 = "b342d8c4" + goldenHead + "00" + goldenBody
	goldenTruncations = "000000000000001b" + "000000000000001c" + "000000000000001d" + "000000000000001e" + "000000000000001f"
	goldenCheckpoint2 = "c2f01b25" + goldenHead + "00" + goldenBody + goldenTruncations
	goldenCheckpoint  = "1ea63437" + goldenHead + "01" + goldenBody + goldenTruncations + "0000000000000020"
)

func TestCheckpointEncodingIsStable(t *testing.T) {
	want := Checkpoint{
		Key: messages.PartitionKey{TopicID: messages.TopicID{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16}, CreatedAt: 0x11, Partition: 0x12},
		State: journal.State{
			Mode: messages.ModeSealed, Epoch: 0x13, Node: 0x14, Sequence: 0x15, Generation: 0x16, LogStart: 0x17, LogEnd: 0x18, ModeOffset: 0x19, TruncatedAt: 0x20,
		},
		Replicated: true,
		Pending:    journal.OpTruncate, PendingOffset: 0x1a,
		Truncations: TruncationCount{Mirror: 0x1f, Truncation: persistence.Truncation{Records: 0x1b, Bytes: 0x1c, From: 0x1d, To: 0x1e}},
	}
	b := appendCheckpointRecord(nil, checkpointPut, want)
	require.Equal(t, goldenCheckpoint, hex.EncodeToString(b))
	kind, got, ok := parseCheckpointRecord(b)
	require.True(t, ok)
	require.Equal(t, byte(checkpointPut), kind)
	if d := cmp.Diff(want, got); d != "" {
		t.Fatalf("(-want +got):\n%s", d)
	}
	require.Equal(t, "4b4147414d494350"+"00000003"+"00000000", hex.EncodeToString(checkpointHeader()))
}

// Files of older versions are readable and are upgraded on open.
func TestOlderCheckpointFilesAreUpgraded(t *testing.T) {
	t.Run("1", func(t *testing.T) { testOlderVersion(t, "00000001", goldenCheckpoint1, TruncationCount{}) })
	t.Run("2", func(t *testing.T) {
		testOlderVersion(t, "00000002", goldenCheckpoint2, TruncationCount{Mirror: 0x1f, Truncation: persistence.Truncation{Records: 0x1b, Bytes: 0x1c, From: 0x1d, To: 0x1e}})
	})
}

func testOlderVersion(t *testing.T, version, record string, truncations TruncationCount) {
	t.Helper()
	dataDir := t.TempDir()
	path := filepath.Join(dataDir, CheckpointFileName)
	old, err := hex.DecodeString("4b4147414d494350" + version + "00000000" + record + record)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path, old, 0o600))
	for range 2 {
		c := openCheckpoints(t, dataDir)
		cp, ok := c.Take(messages.PartitionKey{TopicID: messages.TopicID{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16}, CreatedAt: 0x11, Partition: 0x12})
		require.True(t, ok)
		require.Equal(t, int64(0x1a), cp.PendingOffset)
		require.Equal(t, truncations, cp.Truncations)
		require.False(t, cp.Replicated)
		require.Zero(t, cp.State.TruncatedAt)
		require.NoError(t, c.Close())
		b, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Len(t, b, checkpointHeaderSize+checkpointRecordSize)
	}
}

// FuzzCheckpoints checks that decoding never panics, that its output is bounded by the input size,
// and that records round-trip.
func FuzzCheckpoints(f *testing.F) {
	golden, err := hex.DecodeString(goldenCheckpoint)
	require.NoError(f, err)
	old, err := hex.DecodeString("4b4147414d494350" + "00000001" + "00000000" + goldenCheckpoint1)
	require.NoError(f, err)
	f.Add(old)
	f.Add(append(checkpointHeader(), golden...))
	f.Add(append(append(checkpointHeader(), golden...), golden[:50]...))
	f.Add([]byte(checkpointMagic))
	f.Fuzz(func(t *testing.T, b []byte) {
		live, records, damaged, err := replayCheckpoints(b)
		if err != nil {
			return
		}
		if len(live)*checkpointRecordSize1 > len(b) || damaged > records+1 {
			t.Fatalf("%d bytes gave %d partitions, %d of %d records damaged", len(b), len(live), damaged, records)
		}
		out := checkpointHeader()
		for _, cp := range live {
			out = appendCheckpointRecord(out, checkpointPut, cp)
		}
		again, _, bad, err := replayCheckpoints(out)
		if d := cmp.Diff(live, again); err != nil || bad > 0 || d != "" {
			t.Fatalf("read again: %v, %d damaged (-want +got):\n%s", err, bad, d)
		}
	})
}

func TestDamagedCheckpointHoldsBackJournalPosition(t *testing.T) {
	b := appendCheckpointRecord(checkpointHeader(), checkpointPut, shardCheckpoint(0, journal.ShardRecord{Sequence: 5}))
	b = appendCheckpointRecord(b, checkpointPut, Checkpoint{Replicated: true})
	b[len(b)-1] ^= 1
	b = appendCheckpointRecord(b, checkpointPut, shardCheckpoint(0, journal.ShardRecord{Sequence: 9}))
	live, _, _, err := replayCheckpoints(b)
	require.NoError(t, err)
	require.EqualValues(t, 5, shardRecord(live[shardKey(0)]).Sequence)
}

func TestDamageToCopyResponseIsDetected(t *testing.T) {
	b := appendChunk(shardKey(0), copyChunk{batches: records(0, 1, 0)})
	_, err := parseChunk(1, b)
	require.NoError(t, err)
	for i := range b {
		b[i] ^= 1
		_, err := parseChunk(1, b)
		require.Error(t, err, "byte %d", i)
		b[i] ^= 1
	}
}
