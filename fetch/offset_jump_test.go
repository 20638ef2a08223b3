package fetch

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
)

func TestAppendDoesNotEndInsideAnOffsetJump(t *testing.T) {
	record := batch.Single(1, nil, nil)
	jump := batch.OffsetJump(1, 500, 0, 1, "source")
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

// A topic that is deleted and mirrored again repeats its leader epochs, so two jumps can differ in their offsets alone.
func TestBatchInTheHoleOfTheOtherLogIsADifference(t *testing.T) {
	marker := func(from, to int64) []byte { return batch.OffsetJump(from, to, 1000, 1, "source")[batch.HeaderSize:] }
	record := func(offset int64) []byte { return batch.Emptied(batch.Header{BaseOffset: offset, Magic: 2}) }
	for name, tc := range map[string]struct {
		ours, theirs []byte
		differs      bool
	}{
		"ours is in their hole":   {record(50), marker(10, 500), true},
		"theirs is in our hole":   {marker(10, 500), record(50), true},
		"ours is before the hole": {record(10), marker(10, 500), false},
		"theirs is before ours":   {marker(10, 500), record(10), false},
		"both have the same jump": {marker(10, 500), marker(10, 500), false},
		"the jumps end elsewhere": {marker(10, 400), marker(20, 500), true},
		"a gap is not a hole":     {record(50), record(500), false},
	} {
		require.Equal(t, tc.differs, compareBatches(tc.ours, tc.theirs, 1000).differsAt >= 0, name)
	}
}
