package failover

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/internal/protection"
	"kagami/messages"
)

func TestReportNamesTheTopicsWhoseGroupsWereNotMoved(t *testing.T) {
	moved, unmoved := &messages.StopRecord{}, &messages.StopRecord{GroupsUnmoved: true}
	r := newReport(client.MirrorStatus{Details: []client.DescribedPartition{
		{Topic: "a", Stop: moved}, {Topic: "b", Stop: unmoved}, {Topic: "b", Partition: 1, Stop: moved}, {Topic: "b", Partition: 2, Stop: unmoved},
	}}, nil)
	require.Equal(t, []string{"b"}, r.GroupsUnmoved)
}

func TestReportLeavesOutPromotedTopics(t *testing.T) {
	m := client.MirrorStatus{
		Topics:  []client.TopicStatus{{Name: "a"}, {Name: "b"}},
		Details: []client.DescribedPartition{{Topic: "a"}, {Topic: "b"}},
	}
	m.Target = &protection.Target{Promoted: []string{"b", "unselected"}}
	promoted := (&operation{}).findPromoted(m)
	require.Equal(t, []string{"b"}, promoted)
	require.Len(t, newReport(without(m, promoted), nil).Topics, 1)
	require.Empty(t, (&operation{Options: Options{ToKagami: true}}).findPromoted(m))
}
