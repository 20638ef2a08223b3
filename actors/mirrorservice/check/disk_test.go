package check

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

func TestDiskMustHoldTheSelectedTopics(t *testing.T) {
	sizes := map[messages.TopicPartition]int64{
		{Topic: "t"}: 600, {Topic: "t", Partition: 1}: 400, {Topic: "unselected"}: 1 << 40,
	}
	for free, want := range map[int64]messages.CheckStatus{
		999: messages.CheckFailed, 1100: messages.CheckWarning, 2000: messages.CheckOK,
	} {
		c := checker{node: Node{Image: metadata.EmptyImage(), Settings: config.BrokerValues(nil, nil), FreeBytes: free}}
		c.compareWithFreeSpace(c.bytesToCopy(func(topic string) bool { return topic == "t" }, sizes), tieredTopics{})
		require.Equal(t, want, c.findings[0].Status, "%d bytes are free", free)
	}
}
