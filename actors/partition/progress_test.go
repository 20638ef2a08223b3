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
