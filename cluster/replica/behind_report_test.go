package replica

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

// If too many replicas are out of sync to list in a heartbeat, all topics are listed
// instead, so that none of them appears to be in sync.
func TestBehindReportFallsBackToAllTopics(t *testing.T) {
	for _, n := range []int{0, 3, behindMax, behindMax + 1, 20_000} {
		var keys, all []messages.PartitionKey
		for i := range 2*n + 10 {
			key := messages.PartitionKey{
				TopicID: messages.TopicID{byte(i), byte(i >> 8), 1}, CreatedAt: int64(i / 7), Partition: int32(i % 50),
			}
			all = append(all, key)
			if i < n {
				keys = append(keys, key)
			}
		}
		b := encodeBehind(slices.Clone(keys))
		require.LessOrEqual(t, len(b), 64<<10)
		got := ExpandBehind(DecodeBehind(b), slices.Values(all))
		set := NewBehindSet(b)
		for _, key := range keys {
			if _, ok := slices.BinarySearchFunc(got, key, compareKeys); !ok || !set.Has(key) {
				t.Fatalf("with %d keys, %s is not reported", n, key)
			}
		}
		if n <= behindMax {
			require.Len(t, got, n)
			require.False(t, set.Has(all[len(all)-1]))
		}
		require.Equal(t, b, encodeBehind(slices.Clone(keys)), "the encoding must be deterministic")
	}
}
