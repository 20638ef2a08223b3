package main

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/internal/node"
	"kagami/messages"
)

// commitGroups commits an offset in every partition of topic t, for the named groups and one share
// group.
func commitGroups(ctx context.Context, adm *kadm.Client, names []string, partitions int32, offset int64) error {
	for _, name := range names {
		var all kadm.Offsets
		for p := range partitions {
			all.AddOffset("t", p, offset, -1)
		}
		if err := adm.CommitAllOffsets(ctx, name, all); err != nil {
			return err
		}
	}
	var all kadm.Offsets
	for p := range partitions {
		all.AddOffset("t", p, offset, -1)
	}
	res, err := adm.AlterShareGroupOffsets(ctx, "shares", all)
	return errors.Join(err, res.Error())
}

// clampedOffset returns the offset expected on the destination. Only partition 0 has records, so
// the others are clamped to 0.
func within(partition int32, offset int64) int64 {
	if partition == 0 {
		return offset
	}
	return 0
}

// checkGroupOffsets returns nil if all groups have the expected offset in every partition.
func groupsAt(ctx context.Context, adm *kadm.Client, names []string, partitions int32, offset int64) error {
	for _, name := range names {
		got, err := adm.FetchOffsets(ctx, name)
		if err != nil {
			return err
		}
		for p := range partitions {
			if o, ok := got.Lookup("t", p); !ok || o.At != within(p, offset) || o.Err != nil {
				return fmt.Errorf("group %s is at %v of partition %d, want %d", name, o.At, p, within(p, offset))
			}
		}
	}
	described, err := adm.DescribeShareGroupOffsets(ctx, "shares")
	if err != nil {
		return err
	}
	for p := range partitions {
		if o, ok := described["shares"].Offsets.Lookup("t", p); !ok || o.StartOffset != within(p, offset) {
			return fmt.Errorf("the share group begins at %v of partition %d, want %d", o.StartOffset, p, within(p, offset))
		}
	}
	return nil
}

// Group offsets are synced when partition leaders and the group, share and mirror coordinators are
// on different nodes, and after the mirror coordinator's node stops.
func TestSyncOverNodes(t *testing.T) {
	const partitions = 6
	c, src := mirrored(t, partitions, "mirror.metadata.refresh.interval.ms=1000", "offsets.topic.num.partitions=6", "share.coordinator.state.topic.num.partitions=6")
	_, _, source := connectTo(t, src.kafka())
	var names []string
	for i := range 12 {
		names = append(names, fmt.Sprint("g", i))
	}
	await(t, "commits on the source", func() error { return commitGroups(t.Context(), source, names, partitions, 7) })
	_, _, adm := c.connect(1)
	await(t, "offsets are synced", func() error { return groupsAt(t.Context(), adm, names, partitions, 7) })
	leaders := map[messages.NodeID]bool{}
	for _, topic := range []string{"t", messages.ConsumerOffsetsTopic, messages.ShareGroupStateTopic} {
		for _, p := range c.nodes[1].Store.Image().Topic(topic).Partitions {
			leaders[p.Leader] = true
		}
	}
	require.Len(t, leaders, 3)

	coordinator, _ := node.CoordinatorOf(c.nodes[1].Store.Image(), "m")
	c.stop(coordinator)
	for id := range c.nodes {
		_, _, adm = c.connect(id)
		break
	}
	require.NoError(t, commitGroups(t.Context(), source, names, partitions, 9))
	await(t, "the new coordinator syncs offsets", func() error { return groupsAt(t.Context(), adm, names, partitions, 9) })
}
