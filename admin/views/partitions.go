package views

import (
	"context"
	"slices"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Partition is what a leader knows about a mirror partition. An unknown offset, epoch or lag is -1.
// Times are Unix milliseconds, or 0 for none.
type Partition struct {
	Protection protection.Partition `json:"-"`
	Here       protection.Partition `json:"-"` // the protection of the copy on this cluster, whatever a target has
	Bytes      int64                `json:"-"` // bytes mirrored since this node became the leader
	Progress   messages.Progress    `json:"-"` // set only if the partition is STOPPED

	State            string `json:"state"`
	SinceMillis      int64  `json:"sinceMs"`
	Error            string `json:"error"`
	NeedsForce       bool   `json:"needsForce"` // recovering requires --force, because it removes records
	Attempt          int16  `json:"attempt"`
	NextRetryMillis  int64  `json:"nextRetryMs"`
	LeaderEpoch      int32  `json:"leaderEpoch"`
	StartOffset      int64  `json:"startOffset"`
	EndOffset        int64  `json:"endOffset"`
	SourceOffset     int64  `json:"sourceOffset"`
	Size             int64  `json:"size"` // bytes of the leader's log
	LastKnownLag     int64  `json:"lastKnownLag"`
	TruncatedRecords int64  `json:"truncatedRecords"`
	GapFrom          int64  `json:"gapFrom"`
	GapTo            int64  `json:"gapTo"`
	Warning          string `json:"warning"`
}

func unreportedPartition() Partition {
	return Partition{
		Protection:   protection.Unreported(),
		LeaderEpoch:  -1,
		StartOffset:  -1,
		EndOffset:    -1,
		SourceOffset: -1,
		Size:         -1,
		LastKnownLag: -1,
	}
}

// verdict is the protection level of a partition, topic or mirror, with the reason for that level.
type verdict struct {
	Level     protection.Level `json:"level"`
	Reason    string           `json:"reason"`
	Lag       int64            `json:"lag"`
	RPOMillis int64            `json:"rpoMs"`
}

type partitionRow struct {
	Topic   string          `json:"topic"`
	Index   int32           `json:"partition"`
	Mirror  string          `json:"mirror"`
	Desired string          `json:"desired"`
	Leader  messages.NodeID `json:"leader"`
	verdict
	Partition
}

// share is a subset of the mirror partitions, selected by their leader. Each node reports on the
// partitions that it leads. The node that runs the query also reports on the partitions whose
// leader did not respond.
type share struct {
	image  *metadata.Image
	covers func(leader messages.NodeID) bool
	lookup func(messages.TopicPartition) (Partition, bool)
}

func (c *Console) localShare() share {
	return share{
		c.cfg.Metadata.Image(), func(leader messages.NodeID) bool { return leader == c.cfg.Node },
		c.cfg.Local.Partitions(),
	}
}

// unreportedShare selects the partitions whose leader is not among the nodes that responded.
func unreportedShare(image *metadata.Image, responded []messages.NodeID) share {
	return share{
		image, func(leader messages.NodeID) bool { return !slices.Contains(responded, leader) },
		func(messages.TopicPartition) (Partition, bool) { return Partition{}, false },
	}
}

func (s share) describe(tp messages.TopicPartition) Partition {
	if p, ok := s.lookup(tp); ok {
		return p
	}
	return unreportedPartition()
}

var partitionList = list[partitionRow]{
	name: func(p partitionRow) (string, int32) { return p.Topic, p.Index },
	columns: map[string]func(partitionRow) sortKey{
		"status": func(p partitionRow) sortKey { return severity(p.Level) },
		"state":  func(p partitionRow) sortKey { return sortKey{Text: p.State} },
		"mirror": func(p partitionRow) sortKey { return sortKey{Text: p.Mirror} },
		"leader": func(p partitionRow) sortKey { return number(p.Leader) },
		"source": func(p partitionRow) sortKey { return number(p.SourceOffset) },
		"end":    func(p partitionRow) sortKey { return number(p.EndOffset) },
		"size":   func(p partitionRow) sortKey { return number(p.Size) },
		"lag":    func(p partitionRow) sortKey { return measured(p.Lag) },
		"rpo":    func(p partitionRow) sortKey { return measured(p.RPOMillis) },
	},
}

// partitionRequest requests a page of partitions.
type partitionRequest struct {
	Filter filter
	Level  protection.Level // protection level to filter by; empty selects all
	Order  order
}

func (s share) fill(row *partitionRow) {
	p := s.describe(messages.TopicPartition{Topic: row.Topic, Partition: row.Index})
	row.Partition = p
	row.verdict = verdict{
		p.Protection.Level, p.Protection.Reason, p.Protection.Lag, millis(p.Protection.RPO),
	}
}

func (s share) page(r partitionRequest) page[partitionRow] {
	pager := partitionList.pager(r.Order)
	namesSuffice := r.Level == "" && r.Order.Column == byName
	for _, t := range s.image.Topics() {
		if !r.Filter.selects(t) {
			continue
		}
		for i := range t.Partitions {
			row := partitionRow{
				Topic:   t.Name,
				Index:   int32(i),
				Mirror:  t.Mirror,
				Desired: t.Desired.String(),
				Leader:  t.Partitions[i].Leader,
			}
			if !s.covers(row.Leader) {
				continue
			}
			if !namesSuffice {
				s.fill(&row)
			}
			if r.Level == "" || row.Level == r.Level {
				pager.add(row)
			}
		}
	}
	out := pager.page()
	for i := 0; namesSuffice && i < len(out.Rows); i++ {
		s.fill(&out.Rows[i])
	}
	return out
}

func (c *Console) partitions(ctx context.Context, f filter, level, sort, after string) (page[partitionRow], error) {
	o, err := partitionList.parse(sort, after)
	if err != nil {
		return page[partitionRow]{}, err
	}
	r := partitionRequest{f, protection.Level(level), o}
	image := c.cfg.Metadata.Image()
	g := gather(ctx, c, partitionsCall, image, r)
	return partitionList.merge(o, append(g.responses, unreportedShare(image, g.nodes).page(r))), nil
}
