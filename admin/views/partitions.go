package views

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"kagami/internal/protection"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Partition is what a leader knows about a mirror partition. An unknown offset, epoch or lag is -1.
// Times are Unix milliseconds, or 0 for none.
type Partition struct {
	Protection protection.Partition `json:"-"`
	Bytes      int64                `json:"-"` // bytes mirrored since this node became the leader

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
	LastKnownLag     int64  `json:"lastKnownLag"`
	TruncatedRecords int64  `json:"truncatedRecords"`
	GapFrom          int64  `json:"gapFrom"`
	GapTo            int64  `json:"gapTo"`
	Warning          string `json:"warning"`
}

func unreportedPartition() Partition {
	return Partition{Protection: protection.Unreported(), LeaderEpoch: -1, StartOffset: -1, EndOffset: -1, SourceOffset: -1, LastKnownLag: -1}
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
	return share{c.cfg.Metadata.Image(), func(leader messages.NodeID) bool { return leader == c.cfg.Node }, c.cfg.Local.Partitions()}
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

// partitionRequest requests the page of partitions that follows After.
type partitionRequest struct {
	Filter filter
	Level  protection.Level // protection level to filter by; empty selects all
	After  messages.TopicPartition
}

func (s share) page(r partitionRequest) (out page[partitionRow]) {
	for _, t := range s.image.Topics() {
		if !r.Filter.selects(t) {
			continue
		}
		for i := range t.Partitions {
			tp, leader := messages.TopicPartition{Topic: t.Name, Partition: int32(i)}, t.Partitions[i].Leader
			if !s.covers(leader) {
				continue
			}
			earlier := cmp.Or(strings.Compare(tp.Topic, r.After.Topic), cmp.Compare(tp.Partition, r.After.Partition)) <= 0
			shown := !earlier && len(out.Rows) < pageSize
			var p Partition
			if shown || r.Level != "" {
				p = s.describe(tp)
			}
			if r.Level != "" && p.Protection.Level != r.Level {
				continue
			}
			out.Total++
			if earlier {
				out.Start++
			}
			if shown {
				v := verdict{p.Protection.Level, p.Protection.Reason, p.Protection.Lag, millis(p.Protection.RPO)}
				out.Rows = append(out.Rows, partitionRow{t.Name, tp.Partition, t.Mirror, t.Desired.String(), leader, v, p})
			}
		}
	}
	return out
}

// partitions returns a page of partitions. The cursor has the form "topic/partition".
func (c *Console) partitions(ctx context.Context, f filter, level, after string) (page[partitionRow], error) {
	r := partitionRequest{Filter: f, Level: protection.Level(level)}
	if after != "" {
		topic, number, _ := strings.Cut(after, "/")
		index, err := strconv.ParseInt(number, 10, 32)
		if err != nil {
			return page[partitionRow]{}, fmt.Errorf("%w: after=%q is not of the form topic/partition", messages.ErrInvalidRequest, after)
		}
		r.After = messages.TopicPartition{Topic: topic, Partition: int32(index)}
	}
	image := c.cfg.Metadata.Image()
	g := gather(ctx, c, partitionsCall, image, r)
	return mergePages(append(g.responses, unreportedShare(image, g.nodes).page(r)),
		func(a, b partitionRow) int {
			return cmp.Or(strings.Compare(a.Topic, b.Topic), cmp.Compare(a.Index, b.Index))
		},
		func(p partitionRow) string { return fmt.Sprintf("%s/%d", p.Topic, p.Index) }), nil
}
