package views

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"kagami/messages"
)

// quarantineRow describes one quarantine entry. Several nodes may store a copy of the entry. The
// row shows the most complete copy and lists all of those nodes.
type quarantineRow struct {
	messages.QuarantineEntry
	Nodes []messages.NodeID `json:"nodes"`
}

var quarantineList = list[quarantineRow]{
	name: func(e quarantineRow) (string, int32) {
		return fmt.Sprintf("%s %010d %s", e.Topic, e.Partition, e.ID), 0
	},
	columns: map[string]func(quarantineRow) sortKey{
		"reason": func(e quarantineRow) sortKey { return sortKey{Text: string(e.Reason)} },
		"time":   func(e quarantineRow) sortKey { return number(e.Time.UnixMilli()) },
		"size":   func(e quarantineRow) sortKey { return number(e.Bytes) },
	},
}

// quarantine returns a page of the quarantine, by default with the newest entry first.
func (c *Console) quarantine(ctx context.Context, f filter, sort, after string) (page[quarantineRow], error) {
	o, err := quarantineList.parse(cmp.Or(sort, "-time"), after)
	if err != nil {
		return page[quarantineRow]{}, err
	}
	g := gather(ctx, c, quarantineCall, c.cfg.Metadata.Image(), f)
	rows := map[[2]string]quarantineRow{}
	for i, entries := range g.responses {
		for _, e := range entries {
			// Merge the nodes' copies of an entry by ID and topic. A damaged copy has an empty
			// topic, so it gets a row of its own.
			key := [2]string{e.ID, e.Topic}
			row := rows[key]
			redundant := row.Redundant || e.Redundant
			if row.Nodes == nil || e.Bytes > row.Bytes {
				row.QuarantineEntry = e
			}
			row.Redundant = redundant
			row.Nodes = append(row.Nodes, g.nodes[i])
			rows[key] = row
		}
	}
	p := quarantineList.page(o, slices.Collect(maps.Values(rows)))
	p.Warnings = g.warnings
	return p, nil
}
