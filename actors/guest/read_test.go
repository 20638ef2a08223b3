package guest

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

func TestEmptyBatchOfAnOffsetJumpIsServedOnlyWithItsMarker(t *testing.T) {
	m, err := persistence.Open(t.Context(), t.TempDir(), persistence.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, m.Close()) })
	info := persistence.Info{
		TopicPartition: messages.TopicPartition{Topic: "t"}, Key: messages.PartitionKey{TopicID: messages.TopicID{1}},
	}
	log, err := m.Create(t.Context(), info, persistence.Config{})
	require.NoError(t, err)
	jump := batch.OffsetJump(0, 500, 0, 1, "source")
	empty := jump[:batch.HeaderSize:batch.HeaderSize]

	_, err = log.Append(empty, persistence.AppendOptions{})
	require.NoError(t, err)
	_, err = completeJump(log, empty)
	require.ErrorContains(t, err, "has not been mirrored yet")

	_, err = log.Append(jump[len(empty):], persistence.AppendOptions{})
	require.NoError(t, err)
	for _, read := range [][]byte{empty, jump} {
		served, err := completeJump(log, read)
		require.NoError(t, err)
		require.Equal(t, jump, served)
	}
}
