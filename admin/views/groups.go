package views

import (
	"context"
	"sync"
	"time"

	"kagami/messages"
	"kagami/messages/groups"
	"kagami/messages/jumps"
	"kagami/persistence/metadata"
)

// endsTimeout bounds a group coordinator's wait for end offsets. It must stay below nodeTimeout.
const endsTimeout = 2 * time.Second

// Group is a group as its coordinator knows it.
type Group struct {
	Name    string          `json:"group"`
	Type    string          `json:"type"`
	State   string          `json:"state"`
	Members int             `json:"members"`
	Offsets int             `json:"offsets"` // number of partitions with a committed offset
	Node    messages.NodeID `json:"node"`
	// Positions has the committed offsets in the requested topics. A share group has none.
	Positions []groups.Position `json:"-"`
}

type groupRow struct {
	Group
	// Lag is the number of offsets between the group's positions and the ends of the logs on this cluster, without
	// offset jumps. It is -1 if the group has no position, or if a leader did not respond.
	Lag int64 `json:"lag"`
	// Resumed means that a client has committed one of the positions on this cluster since the stop. For a share group,
	// it means that the group has members.
	Resumed bool `json:"resumed"`
}

var groupList = list[groupRow]{
	name: func(g groupRow) (string, int32) { return g.Name, 0 },
	columns: map[string]func(groupRow) sortKey{
		"state":   func(g groupRow) sortKey { return sortKey{Text: g.State} },
		"type":    func(g groupRow) sortKey { return sortKey{Text: g.Type} },
		"members": func(g groupRow) sortKey { return number(g.Members) },
		"offsets": func(g groupRow) sortKey { return number(g.Offsets) },
		"node":    func(g groupRow) sortKey { return number(g.Node) },
		"lag":     func(g groupRow) sortKey { return measured(g.Lag) },
		"resumed": func(g groupRow) sortKey { return number(map[bool]int{true: 1}[g.Resumed]) },
	},
}

// groupRequest requests a page of groups. If Filter.Mirror is set, only offsets in the topics of that mirror's
// failover count, and groups without any are left out.
type groupRequest struct {
	Filter filter
	Order  order
}

type groupPage struct {
	page[groupRow]
	Resumed int `json:"resumed"` // on all pages
}

func (c *Console) localGroups(ctx context.Context, r groupRequest) (out groupPage, _ error) {
	image := c.cfg.Metadata.Image()
	names := map[string]struct{}{}
	topics := image.Topics()
	if r.Filter.Mirror != "" {
		topics = failedOverTopics(image, r.Filter.Mirror)
	}
	stoppedAt := map[string]int64{}
	for _, t := range topics {
		names[t.Name] = struct{}{}
		stoppedAt[t.Name] = t.Stop.At
	}
	all, err := c.cfg.Local.Groups(ctx, r.Filter.matches, names)
	if err != nil {
		return out, err
	}
	ends := c.endOffsets(ctx, image, all)
	pager := groupList.pager(r.Order)
	for _, g := range all {
		share := g.Type == groups.TypeShare
		if r.Filter.Mirror != "" && len(g.Positions) == 0 && !share {
			continue
		}
		row := groupRow{Group: g, Resumed: share && g.Members > 0}
		known := len(g.Positions) > 0
		for _, p := range g.Positions {
			end, ok := ends[messages.TopicPartition{Topic: p.Topic, Partition: p.Partition}]
			row.Lag = row.Lag + max(0, end.Jumps.Distance(p.Offset, end.Offset))
			row.Resumed = row.Resumed || (!p.Mirrored && p.CommitMillis >= stoppedAt[p.Topic])
			known = known && ok
		}
		if !known {
			row.Lag = -1
		}
		pager.add(row)
		if row.Resumed {
			out.Resumed++
		}
	}
	out.page = pager.page()
	return out, nil
}

// endOffsets asks the leaders for the end offsets of the groups' partitions. It leaves out those that it did not get.
func (c *Console) endOffsets(
	ctx context.Context, image *metadata.Image, all []Group,
) map[messages.TopicPartition]logEnd {
	wanted := map[messages.NodeID]positions{}
	for _, g := range all {
		for _, p := range g.Positions {
			if t := image.Topic(p.Topic); t != nil && int(p.Partition) < len(t.Partitions) {
				leader := t.Partitions[p.Partition].Leader
				if wanted[leader] == nil {
					wanted[leader] = positions{}
				}
				wanted[leader].add(p)
			}
		}
	}
	ctx, cancel := context.WithTimeoutCause(ctx, endsTimeout, messages.ErrTimedOut)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	out := map[messages.TopicPartition]logEnd{}
	for leader, lowest := range wanted {
		wg.Go(func() {
			response, _ := send(ctx, c, endsCall, leader, lowest) // an error leaves the lags unknown
			mu.Lock()
			defer mu.Unlock()
			for topic, ends := range response {
				for index, end := range ends {
					out[messages.TopicPartition{Topic: topic, Partition: index}] = end
				}
			}
		})
	}
	wg.Wait()
	return out
}

// topicEnds holds end offsets by topic and partition.
type topicEnds map[string]map[int32]logEnd

type logEnd struct {
	Offset int64
	Jumps  jumps.Set `json:",omitempty"` // those beyond the lowest position, which do not count as lag
}

// positions holds the lowest committed offset by topic and partition.
type positions map[string]map[int32]int64

func (ps positions) add(p groups.Position) {
	if ps[p.Topic] == nil {
		ps[p.Topic] = map[int32]int64{}
	}
	if lowest, ok := ps[p.Topic][p.Partition]; !ok || p.Offset < lowest {
		ps[p.Topic][p.Partition] = p.Offset
	}
}

func (c *Console) localEnds(ctx context.Context, wanted positions) topicEnds {
	searching, cancel := context.WithTimeoutCause(ctx, endsTimeout/4, messages.ErrTimedOut)
	defer cancel()
	out := topicEnds{}
	describe := c.cfg.Local.Partitions()
	for topic, lowest := range wanted {
		out[topic] = map[int32]logEnd{}
		for index, from := range lowest {
			tp := messages.TopicPartition{Topic: topic, Partition: index}
			end, leads := c.cfg.Local.EndOffset(tp)
			if !leads {
				continue
			}
			var found jumps.Set
			if searching.Err() == nil { // a lag that is too high says more than an unknown one
				found = c.cfg.Local.Jumps(tp, from, end)
			}
			p, _ := describe(tp)
			out[topic][index] = logEnd{end, found.With(p.Progress.Jump)}
		}
	}
	return out
}

func (c *Console) groups(ctx context.Context, f filter, sort, after string) (out groupPage, _ error) {
	o, err := groupList.parse(sort, after)
	if err != nil {
		return out, err
	}
	g := gather(ctx, c, groupsCall, c.cfg.Metadata.Image(), groupRequest{f, o})
	var pages []page[groupRow]
	for _, response := range g.responses {
		pages = append(pages, response.page)
		out.Resumed = out.Resumed + response.Resumed
	}
	out.page = groupList.merge(o, pages)
	out.Warnings = g.warnings
	return out, nil
}
