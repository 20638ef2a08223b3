package controller

import (
	"encoding/json"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestOutcomeRoundTrip(t *testing.T) {
	sent := messages.Outcome{Err: fmt.Errorf("%w: topic t", messages.ErrTopicExists), Offset: 9, Items: []messages.Item{
		{Name: "a", TopicID: messages.TopicID{1}, Partitions: 2, Replication: 3},
		{Name: "b", Err: fmt.Errorf("x: %w: %w", messages.ErrTimedOut, messages.ErrStorage)},
		{Partition: 4, FirstProducerID: 5, Count: 6, Err: errors.New("plain")},
	}}
	b, err := json.Marshal(encodeOutcome(sent))
	require.NoError(t, err)
	var received outcome
	require.NoError(t, json.Unmarshal(b, &received))
	got := decodeOutcome(received, nil)
	require.ErrorIs(t, got.Err, messages.ErrTopicExists)
	require.EqualError(t, got.Err, sent.Err.Error())
	require.EqualValues(t, 9, got.Offset)
	require.Equal(t, sent.Items[0], got.Items[0])
	require.ErrorIs(t, got.Items[1].Err, messages.ErrTimedOut)
	require.ErrorIs(t, got.Items[1].Err, messages.ErrStorage)
	require.NotErrorIs(t, got.Items[1].Err, messages.ErrTopicExists)
	require.EqualError(t, got.Items[2].Err, "plain")
	require.EqualValues(t, 6, got.Items[2].Count)
}
