package replica

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDamageToCopyResponseIsDetected(t *testing.T) {
	b, err := encodeChunk(copyChunk{batches: records(0, 1, 0)})
	require.NoError(t, err)
	_, err = parseChunk(1, b)
	require.NoError(t, err)
	for i := range b {
		b[i] ^= 1
		_, err := parseChunk(1, b)
		require.Error(t, err, "byte %d", i)
		b[i] ^= 1
	}
}
