package partition

import (
	"testing"

	"github.com/stretchr/testify/require"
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
