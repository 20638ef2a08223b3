package checkpoint

import (
	"encoding/hex"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/persistence"
)

// These constants hold a hex-encoded checkpoint record. format.go describes its layout.
const (
	goldenHead = "010203"
	goldenBody = "0102030405060708090a0b0c0d0e0f10" + "0000000000000011" +
		"00000012" + "00000013" + "00000014" + "00000000" +
		"0000000000000015" + "0000000000000016" + "0000000000000017" + "0000000000000018" + "0000000000000019" +
		"000000000000001a"
	goldenTruncations = "000000000000001b" + "000000000000001c" + "000000000000001d" + "000000000000001e" +
		"000000000000001f"
	goldenCheckpoint = "1ea63437" + goldenHead + "01" + goldenBody + goldenTruncations + "0000000000000020"
)

func TestCheckpointEncodingIsStable(t *testing.T) {
	want := Record{
		Key: messages.PartitionKey{
			TopicID:   messages.TopicID{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16},
			CreatedAt: 0x11, Partition: 0x12,
		},
		State: journal.State{
			Mode: messages.ModeSealed, Epoch: 0x13, Node: 0x14, Sequence: 0x15, Generation: 0x16, LogStart: 0x17,
			LogEnd: 0x18, ModeOffset: 0x19, TruncatedAt: 0x20,
		},
		Replicated: true,
		Pending:    journal.OpTruncate, PendingOffset: 0x1a,
		Truncations: Truncations{
			Mirror: 0x1f, Truncation: persistence.Truncation{Records: 0x1b, Bytes: 0x1c, From: 0x1d, To: 0x1e},
		},
	}
	b := appendRecord(nil, kindPut, want)
	require.Equal(t, goldenCheckpoint, hex.EncodeToString(b))
	kind, got, ok := parseRecord(b)
	require.True(t, ok)
	require.Equal(t, byte(kindPut), kind)
	if d := cmp.Diff(want, got); d != "" {
		t.Fatalf("(-want +got):\n%s", d)
	}
	require.Equal(t, "4b4147414d494350"+"00000003"+"00000000", hex.EncodeToString(header()))
	for flags, r := range map[byte]Record{1: {Replicated: true}, 2: {Behind: true}, 4: {MustCopy: true}} {
		b := appendRecord(nil, kindPut, r)
		require.Equal(t, flags, b[7])
		_, got, _ := parseRecord(b)
		require.Equal(t, r, got)
	}
}

// FuzzCheckpoints checks that decoding never panics, that its output is bounded by the input size,
// and that records round-trip.
func FuzzCheckpoints(f *testing.F) {
	golden, err := hex.DecodeString(goldenCheckpoint)
	require.NoError(f, err)
	f.Add(append(header(), golden...))
	f.Add(append(append(header(), golden...), golden[:50]...))
	f.Add([]byte(magic))
	f.Fuzz(func(t *testing.T, b []byte) {
		live, records, damaged, err := replay(b)
		if err != nil {
			return
		}
		if len(live)*recordSize > len(b) || damaged > records+1 {
			t.Fatalf("%d bytes gave %d partitions, %d of %d records damaged", len(b), len(live), damaged, records)
		}
		out := header()
		for _, cp := range live {
			out = appendRecord(out, kindPut, cp)
		}
		again, _, bad, err := replay(out)
		if d := cmp.Diff(live, again); err != nil || bad > 0 || d != "" {
			t.Fatalf("read again: %v, %d damaged (-want +got):\n%s", err, bad, d)
		}
	})
}

func TestDamagedCheckpointHoldsBackJournalPosition(t *testing.T) {
	b := appendRecord(header(), kindPut, positionRecord(0, journal.ShardRecord{Sequence: 5}))
	b = appendRecord(b, kindPut, Record{Replicated: true})
	b[len(b)-1] ^= 1
	b = appendRecord(b, kindPut, positionRecord(0, journal.ShardRecord{Sequence: 9}))
	live, _, _, err := replay(b)
	require.NoError(t, err)
	require.EqualValues(t, 5, live[journal.ShardKey(0)].Position().Sequence)
}
