package views

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/groups"
	"kagami/messages/jumps"
	"kagami/persistence/metadata"
)

func withStops(t *testing.T, image *metadata.Image, stops map[string]messages.TopicStop) *metadata.Image {
	t.Helper()
	var records []metadata.Record
	for topic, stop := range stops {
		records = append(records,
			metadata.ConfigRecord(messages.ResourceTopic, topic, messages.MirrorNameConfig, new("m.stopped")),
			metadata.TopicStopRecord(image.Topic(topic).ID, stop))
	}
	delta, err := image.Apply(image.Offset()+1, records)
	require.NoError(t, err)
	return delta.New
}

func TestFailoverCoversTheStoppedTopicsThatAreNotRetired(t *testing.T) {
	retired := messages.TopicStop{At: 1, Retired: true}
	for want, stops := range map[string]map[string]messages.TopicStop{
		"":                {"t000000": retired},
		"t000001":         {"t000000": retired, "t000001": {At: 5}},
		"t000001,t000002": {"t000000": retired, "t000001": {At: 5, Retired: true}, "t000002": {At: 5, Retired: true}},
	} {
		got := ""
		if row := newFailoverRow(withStops(t, newImage(t, 3, 1, 1), stops), "m", failoverTally{}); row != nil {
			got = row.Pattern
		}
		require.Equal(t, want, got)
	}
}

func TestLossOfAReclaimedTopicIsUnknown(t *testing.T) {
	image := withStops(t, newImage(t, 1, 1, 1), map[string]messages.TopicStop{"t000000": {At: 5, Reclaimed: true}})
	var tally failoverTally
	tally.Loss.Add(messages.Progress{CoveredAt: 4, SeenAt: 4, StoppedAt: 5}, false)
	lost := newFailoverRow(image, "m", tally).Lost
	require.Contains(t, lost[0], "unknown, because 1 topic was taken back")
	require.Contains(t, lost[1], "lost when mirroring stopped: 0 records")
}

func TestFailoverShowsLossAndGroupsOfAllNodesOrSaysUnknown(t *testing.T) {
	c, nodes := newCluster(t, withStops(t, newImage(t, 2, 3, 1), map[string]messages.TopicStop{"t000001": {At: 8000}}))
	nodes[1].groups = []Group{
		{Name: "elsewhere", Positions: []groups.Position{{Topic: "t000000", Offset: 1}}},
		{
			Name: "resumed", Positions: []groups.Position{
				{Topic: "t000001", Offset: 99, CommitMillis: 8001},
				{Topic: "t000001", Partition: 2, Offset: 90, Mirrored: true},
			},
		},
	}
	nodes[2].groups = []Group{{
		Name: "waiting", Positions: []groups.Position{
			{Topic: "t000001", Offset: 70, Mirrored: true, CommitMillis: 8001},
			{Topic: "t000001", Partition: 1, Offset: 1000, CommitMillis: 7999}, {Topic: "t000000", Offset: 5},
		},
	}}
	describeGroups := func() (out []any) {
		p := query[groupPage](t, c, "groups", "mirror=m&sort=-lag")
		require.Equal(t, 1, p.Resumed)
		for _, g := range p.Rows {
			out = append(out, g.Name, int(g.Lag), g.Resumed)
		}
		return out
	}
	require.Equal(t, []any{"waiting", 30, false, "resumed", 11, true}, describeGroups())
	require.Equal(t, &failoverRow{Topics: 1, Pattern: "t000001", TimeMillis: 9000, Written: 30, Lost: []string{
		"6 records known to be missing, and any that the source accepted after 1970-01-01T00:00:04Z (5.0s " +
			"before the stop)",
	}}, query[overview](t, c, "overview", "").Mirrors[0].Failover)

	nodes[3].down = true
	require.Equal(t, []any{"resumed", -1, true, "waiting", 30, false}, describeGroups())
	require.Equal(t, &failoverRow{Topics: 1, Pattern: "t000001", Written: -1, Lost: []string{
		"unknown, because 1 of 3 partitions did not report a completed stop; known to be missing: 4 records",
	}}, query[overview](t, c, "overview", "").Mirrors[0].Failover)
}

func TestGroupLagLeavesOutTheJumpsAheadOfEachGroup(t *testing.T) {
	c, nodes := newCluster(t, newImage(t, 1, 1, 1))
	for _, n := range nodes {
		n.jumps = jumps.Set{{From: 10, To: 40}, {From: 50, To: 90}}
	}
	nodes[2].groups = []Group{
		{Name: "after-one", Positions: []groups.Position{{Topic: "t000000", Offset: 45}}},
		{Name: "before-both", Positions: []groups.Position{{Topic: "t000000", Offset: 5}}},
	}
	rows := query[groupPage](t, c, "groups", "").Rows
	require.Equal(t, []int64{15, 25}, []int64{rows[0].Lag, rows[1].Lag})
}
