package rebalance

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestDrainProtectsTheLastCompleteCopyOfAQuarantineEntry(t *testing.T) {
	t.Parallel()
	entry := func(id string, reason messages.RemovalReason, start, end int64) []quarantineEntry {
		return []quarantineEntry{{EntryID: id, Reason: string(reason), StartOffset: start, EndOffset: end}}
	}
	tail := entry("a", messages.RemovalFailback, 10, 20)
	unreadable := entry("a", messages.QuarantineDamaged, 0, 0)
	for name, row := range map[string]struct {
		own, remaining []quarantineEntry
		want           bool
	}{
		"only copy":               {tail, entry("b", messages.RemovalFailback, 10, 20), true},
		"complete copy remains":   {tail, tail, false},
		"copy lacks the start":    {tail, entry("a", messages.RemovalFailback, 11, 20), true},
		"copy lacks the end":      {tail, entry("a", messages.RemovalFailback, 10, 19), true},
		"copy is damaged":         {tail, unreadable, true},
		"damaged, copy remains":   {unreadable, tail, false},
		"damaged on both":         {unreadable, unreadable, true},
		"entry can be evicted":    {entry("a", messages.RemovalSourceDeleted, 10, 20), nil, false},
		"entry has only a marker": {entry("a", messages.RemovalStopMarkers, 10, 11), nil, false},
	} {
		require.Equal(t, row.want, len(lastCopies(row.own, row.remaining)) > 0, name)
	}
}
