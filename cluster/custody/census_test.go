package custody

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
	"kagami/persistence/quarantine"
)

func TestEntryGetsAsManyCopiesAsItsPartitionHasReplicas(t *testing.T) {
	id := messages.NewTopicID()
	applied, err := metadata.EmptyImage().Apply(0, []metadata.Record{
		&wire.TopicRecord{Name: "t", TopicID: id, CreatedAt: -1},
		metadata.PartitionRecord(id, 0, metadata.Partition{Replicas: []messages.NodeID{1, 2, 3}}),
		metadata.ConfigRecord(messages.ResourceTopic, "t", messages.MirrorNameConfig, new("m")),
	})
	require.NoError(t, err)
	image := applied.New
	expiresAt := func(messages.QuarantineEntry) time.Time { return time.Unix(60, 0) }
	const waits = "topic t: 1 quarantine entry may be the only copy of its records, and expires at 1970-01-01T00:01:00Z"
	for name, row := range map[string]struct {
		reason messages.RemovalReason
		nodes  string // from node 1 on: has a copy (c), a redundant one (r) or none (-), or does not respond (?)
		want   []string
	}{
		"complete":           {messages.RemovalTargetTail, "ccc-", []string{waits}},
		"two replaced disks": {messages.RemovalTargetTail, "-c--", []string{waits, "node 1 lacks", "node 3 lacks"}},
		"an unknown reason":  {"new", "cc--", []string{waits, "node 3 lacks"}},
		"a node is down":     {messages.RemovalTargetTail, "cc?-", []string{waits}},
		"a moved replica":    {messages.RemovalTargetTail, "cc-c", []string{waits}},
		"moved and replaced": {messages.RemovalTargetTail, "c--c", []string{waits, "node 2 lacks"}},
		"evictable":          {messages.RemovalReversal, "c---", []string{waits + ", or earlier"}},
		"redundant":          {messages.RemovalReturn, "r--c", nil},
	} {
		inventories := map[messages.NodeID]quarantine.Inventory{}
		for i, state := range row.nodes {
			e := messages.QuarantineEntry{ID: "1", Topic: "t", Reason: row.reason, Redundant: state == 'r'}
			node := messages.NodeID(i + 1)
			switch state {
			case 'c', 'r':
				inventories[node] = quarantine.Inventory{
					Items: []quarantine.Item{{QuarantineEntry: e, Key: image.Topic("t").Key(0)}},
				}
			case '-':
				inventories[node] = quarantine.Inventory{}
			}
		}
		c := census{}.with(inventories)
		found := c.findings(image, "m", expiresAt)
		require.Len(t, found, len(row.want), name)
		for i, want := range row.want {
			require.Contains(t, fmt.Sprint(found[i]), want, name)
		}
		require.Empty(t, c.findings(image, "other", expiresAt), name)
	}
}
