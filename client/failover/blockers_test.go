package failover

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/internal/protection"
)

func TestSlowReadDoesNotCountAsQuiet(t *testing.T) {
	t.Parallel()
	var watch activity
	start, ends := time.Unix(1000, 0), offsets{{Topic: "t"}: 1}
	watch.observe(sourceState{readAt: start, ends: ends}, start, 5*time.Second)
	watch.observe(sourceState{readAt: start.Add(time.Second), ends: ends}, start.Add(time.Minute), 5*time.Second)
	require.Equal(t, time.Second, watch.quietFor)
}

func TestISRWaiverDoesNotExcuseDamage(t *testing.T) {
	t.Parallel()
	for _, damaged := range []bool{false, true} {
		var p client.DescribedPartition
		p.Topic, p.Protection = "t", protection.Partition{Level: protection.AtRisk, Damaged: damaged}
		require.Equal(t, damaged, isBehind(client.MirrorStatus{Details: []client.DescribedPartition{p}}, map[string]bool{"t": true}))
	}
}
