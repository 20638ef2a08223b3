package fetch

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
)

func TestAppendDoesNotEndInsideAnOffsetJump(t *testing.T) {
	record, jump := batch.Single(1, nil, nil), batch.OffsetJump(1, 500, 0, 1, "source")
	for name, tc := range map[string]struct {
		response    []byte
		from, until int64
	}{
		"the marker is cut off": {slices.Concat(record, jump[:len(jump)-1]), 0, 1},
		"the next response":     {jump, 1, 500},
	} {
		require.Equal(t, tc.until, Scan(messages.TopicPartition{}, tc.response, tc.from, frameBytesMax).Next, name)
		ahead, _, _ := nextFetchPosition(tc.response, tc.from, frameBytesMax)
		require.Equal(t, tc.until, ahead, name)
	}
}

func TestOnlyTheHoleOfAnOffsetJumpIsNoCompaction(t *testing.T) {
	jump := batch.OffsetJump(10, 500, 0, 1, "source")
	marker := jump[batch.HeaderSize:]
	require.Equal(t, jump, uncompactedPrefix(jump, 10))
	require.Equal(t, marker, uncompactedPrefix(marker, 11))
	require.Empty(t, uncompactedPrefix(jump, 9))
	require.Empty(t, uncompactedPrefix(marker, 9))
}
