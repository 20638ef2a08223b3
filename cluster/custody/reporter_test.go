package custody

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/persistence/quarantine"
)

func noticeOf(id string, fate messages.EntryFate) quarantine.Notice {
	return quarantine.Notice{RemovedRecords: messages.RemovedRecords{ID: id, Fate: fate}}
}

func TestEntryEndsWithItsLastCopy(t *testing.T) {
	held := quarantine.Item{QuarantineEntry: messages.QuarantineEntry{ID: "held", Redundant: true}}
	c := census{inventories: map[messages.NodeID]quarantine.Inventory{2: {Items: []quarantine.Item{held}}}}
	notices := []quarantine.Notice{
		noticeOf("held", messages.EntryEvicted), noticeOf("held", messages.EntryExpired),
		noticeOf("held", ""), noticeOf("held", messages.EntryDropped), noticeOf("last", messages.EntryEvicted),
	}
	due, outlived := c.splitOutlived(notices)
	require.Equal(t, notices[:2], outlived)
	require.Equal(t, notices[2:], due)
}

func TestNoticesShareEventsOfLimitedSize(t *testing.T) {
	notices := slices.Repeat([]quarantine.Notice{noticeOf("a", "")}, noticesInEvent+2)
	var sizes []int
	for _, group := range groupNotices(append(notices, noticeOf("a", messages.EntryDropped))) {
		sizes = append(sizes, len(group))
	}
	require.Equal(t, []int{noticesInEvent, 2, 1}, sizes)
}
