package partition

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDamageToProgressTableIsDetected(t *testing.T) {
	want := ProgressTable{{Partition: 1}: {Version: 1, End: 7}}
	b, err := want.Encode()
	require.NoError(t, err)
	for _, valid := range [][]byte{b, append([]byte(progressFormat1), b[len(progressFormat):len(b)-4]...)} {
		got := ProgressTable{}
		require.NoError(t, got.Merge(valid))
		require.Equal(t, want, got)
	}
	for i := range b {
		require.Error(t, ProgressTable{}.Merge(b[:i]))
		b[i] ^= 1
		require.Error(t, ProgressTable{}.Merge(b))
		b[i] ^= 1
	}
}
