package partition

import (
	"encoding/binary"
	"hash/crc32"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestDamageToProgressTableIsDetected(t *testing.T) {
	want := ProgressTable{{Partition: 1}: {Version: 1, End: 7}}
	b, err := want.Encode()
	require.NoError(t, err)
	got := ProgressTable{}
	require.NoError(t, got.Merge(b))
	require.Equal(t, want, got)
	for i := range b {
		require.Error(t, ProgressTable{}.Merge(b[:i]))
		b[i] ^= 1
		require.Error(t, ProgressTable{}.Merge(b))
		b[i] ^= 1
	}
}

func TestProgressTableOfThePreviousFormatIsRead(t *testing.T) {
	want := ProgressTable{}
	got := ProgressTable{}
	b := []byte(previousProgressFormat)
	for partition := range int32(2) {
		row := progressRow{
			messages.PartitionKey{Partition: partition}, messages.Progress{Version: 1, Gap: messages.OffsetJump{To: 7}},
		}
		want[row.Key] = row.Progress
		encoded, err := binary.Append(b, binary.BigEndian, row)
		require.NoError(t, err)
		b = encoded[:len(encoded)-binary.Size(row.Progress.Replacement)]
	}
	require.NoError(t, got.Merge(binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b))))
	require.Equal(t, want, got)
}

func TestPartsOfALargeProgressTableFitIntoBusMessages(t *testing.T) {
	const partitions, sampled = 100_000, 1000
	want := ProgressTable{}
	for i := range int32(sampled) {
		key := messages.PartitionKey{TopicID: messages.TopicID{3: byte(i / 100)}, Partition: i % 100}
		want[key] = messages.Progress{Version: 1, End: int64(i)}
	}
	var m Manager
	m.progress.Store(&want)
	got := ProgressTable{}
	for _, part := range ProgressParts(partitions) {
		encoded, err := m.CurrentProgress(part).Encode()
		require.NoError(t, err)
		require.Less(t, len(encoded)*partitions/sampled, 5<<20)
		require.NoError(t, got.Merge(encoded))
	}
	require.Equal(t, want, got)
	require.Equal(t, want, m.CurrentProgress(ProgressPart{}), "an earlier build asks for no part")
}
