package failover

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/messages"
)

func TestReportNamesTheTopicsWhoseGroupsWereNotMoved(t *testing.T) {
	moved, unmoved := &messages.StopRecord{}, &messages.StopRecord{GroupsUnmoved: true}
	r := newReport(client.MirrorStatus{Details: []client.DescribedPartition{
		{Topic: "a", Stop: moved}, {Topic: "b", Stop: unmoved}, {Topic: "b", Partition: 1, Stop: moved}, {Topic: "b", Partition: 2, Stop: unmoved},
	}}, nil)
	require.Equal(t, []string{"b"}, r.GroupsUnmoved)
}
