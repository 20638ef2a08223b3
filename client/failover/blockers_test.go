package failover

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/fsm/protection"
	"kagami/messages"
)

func TestSlowReadDoesNotCountAsQuiet(t *testing.T) {
	t.Parallel()
	var watch activity
	start := time.Unix(1000, 0)
	ends := offsets{{Topic: "t"}: 1}
	watch.observe(sourceState{readAt: start, ends: ends}, start, 5*time.Second)
	watch.observe(sourceState{readAt: start.Add(time.Second), ends: ends}, start.Add(time.Minute), 5*time.Second)
	require.Equal(t, time.Second, watch.quietFor)
}

func TestISRWaiverDoesNotExcuseDamage(t *testing.T) {
	t.Parallel()
	for _, damaged := range []bool{false, true} {
		var p client.DescribedPartition
		p.Topic = "t"
		p.Protection = protection.Partition{Level: protection.AtRisk, Damaged: damaged}
		require.Equal(t, damaged,
			isBehind(client.MirrorStatus{Details: []client.DescribedPartition{p}}, map[string]bool{"t": true}))
	}
}

func TestRiskOfANewerNodeBlocksASwitchoverToATarget(t *testing.T) {
	t.Parallel()
	m := client.MirrorStatus{Findings: []protection.Finding{
		{Kind: "kind-of-the-future", Risk: true, Text: "unknown risk"},
		{Kind: "kind-of-the-future", Text: "unknown note"},
		{Kind: protection.KindTargetUsers, Risk: true, Text: "risk of the target"},
		{Kind: protection.KindGroupsStreams, Risk: true, Text: "another risk"},
	}}
	m.Target = &protection.Target{Phase: messages.TargetFeeding}
	require.Equal(t, []string{"unknown risk", "risk of the target"}, standbyBlockers(m))
}
