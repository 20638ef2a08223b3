package views

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/persistence/metadata"
)

func (n *fakeNode) Handback(context.Context, string) (messages.HandbackReport, error) {
	if n.handback.ID == "" {
		return n.handback, errors.New("no response")
	}
	return n.handback, nil
}

func TestOverviewShowsHandbackWithFailedPartitionsFirst(t *testing.T) {
	image := newImage(t, 1, 1, 1)
	c, nodes := newCluster(t, image)
	require.Nil(t, query[overview](t, c, "overview", "").Mirrors[0].Handback)

	report := messages.HandbackReport{Handback: messages.Handback{Mirror: "m", ID: "1", Phase: messages.HandbackCopying}}
	records := []metadata.Record{metadata.HandbackRecord("", report.Handback)}
	for i := range int32(60) {
		p := messages.HandbackPartition{TargetPartition: messages.TargetPartition{Topic: "t", Partition: i, Divergence: messages.Divergence{CopyFrom: 10}}}
		records = append(records, metadata.HandbackPartitionRecord("m", "", p))
		report.Partitions = append(report.Partitions, messages.HandbackProgress{HandbackPartition: p, State: messages.PartitionServing, LocalEnd: 20, Copied: 17})
	}
	report.Partitions[55].Waiting = "broker 2"
	report.Partitions[59].State, report.Partitions[59].Error = messages.PartitionFailed, "broken"
	delta, err := image.Apply(100, records)
	require.NoError(t, err)
	nodes[1].image = delta.New
	got := query[overview](t, c, "overview", "").Mirrors[0].Handback
	require.Equal(t, []any{"the progress is unknown: no response", int64(-1), messages.PartitionWaiting}, []any{got.Problem, got.Left, got.Rows[0].State})

	nodes[1].handback = report
	got = query[overview](t, c, "overview", "").Mirrors[0].Handback
	require.Equal(t, []any{"", int64(600), int64(180), 59}, []any{got.Problem, got.Total, got.Left, got.States[messages.PartitionServing]})
	require.Len(t, got.Rows, pageSize)
	require.Equal(t, []string{"broken", "broker 2", ""}, []string{got.Rows[0].Detail, got.Rows[1].Detail, got.Rows[2].Detail})
}
