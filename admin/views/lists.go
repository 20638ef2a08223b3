package views

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"kagami/messages"
)

// Group is a group as its coordinator knows it.
type Group struct {
	Name    string          `json:"group"`
	Type    string          `json:"type"`
	State   string          `json:"state"`
	Members int             `json:"members"`
	Offsets int             `json:"offsets"` // number of partitions with a committed offset
	Node    messages.NodeID `json:"node"`
}

// groupRequest requests the page of groups that follows the group named After.
type groupRequest struct {
	Filter filter
	After  string
}

func compareGroups(a, b Group) int { return strings.Compare(a.Name, b.Name) }

func (c *Console) localGroups(ctx context.Context, r groupRequest) (page[Group], error) {
	all, err := c.cfg.Local.Groups(ctx)
	all = slices.DeleteFunc(all, func(g Group) bool { return !r.Filter.matches(g.Name) })
	slices.SortFunc(all, compareGroups)
	start, found := slices.BinarySearchFunc(all, Group{Name: r.After}, compareGroups)
	if found && r.After != "" {
		start++
	}
	return pageAt(all, start, func(g Group) Group { return g }), err
}

func (c *Console) groups(ctx context.Context, f filter, after string) page[Group] {
	g := gather(ctx, c, groupsCall, c.cfg.Metadata.Image(), groupRequest{f, after})
	p := mergePages(g.responses, compareGroups, func(g Group) string { return g.Name })
	p.Warnings = g.warnings
	return p
}

// quarantineRow describes one quarantine entry. Several nodes may store a copy of the entry. The
// row shows the most complete copy and lists all of those nodes.
type quarantineRow struct {
	messages.QuarantineEntry
	Nodes []messages.NodeID `json:"nodes"`
}

// quarantine returns a page of the quarantine, newest entry first.
func (c *Console) quarantine(ctx context.Context, f filter, after string) (page[quarantineRow], error) {
	start, err := parseOffset(after)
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
			if row.Nodes == nil || e.Bytes > row.Bytes {
				row.QuarantineEntry = e
			}
			row.Nodes = append(row.Nodes, g.nodes[i])
			rows[key] = row
		}
	}
	sorted := slices.SortedFunc(maps.Values(rows), func(a, b quarantineRow) int { return cmp.Or(b.Time.Compare(a.Time), strings.Compare(a.ID, b.ID)) })
	p := pageAt(sorted, start, func(r quarantineRow) quarantineRow { return r })
	p.Warnings = g.warnings
	return p, nil
}
