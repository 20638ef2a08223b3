package changes

import (
	"fmt"
	"maps"
	"slices"

	"kagami/messages"
	"kagami/persistence/metadata"
)

func (b Batch) ofReturnedPartitions(mirror string) (out []change) {
	before := b.step.Delta.Old.Return(mirror)
	now := b.step.Delta.New.Return(mirror)
	if now == nil || now == before {
		return nil
	}
	before = earlier(before, now)
	for _, tp := range slices.SortedFunc(maps.Keys(now.Partitions), messages.TopicPartition.Compare) {
		if detail := describeReturned(before, now, tp); detail != "" {
			out = append(out, change{
				Kind:      messages.AuditReturn,
				Topic:     tp.Topic,
				Partition: &tp.Partition,
				Detail:    detail,
			})
		}
	}
	return out
}

func returnState(t *metadata.Target) string {
	if t.Feeds() {
		return string(t.Step())
	}
	return string(t.Phase)
}

func describeReturned(before, now *metadata.Target, tp messages.TopicPartition) string {
	isFinal := func(t *metadata.Target) bool { return t.Return.Left || t.Partitions[tp].HasEnd }
	switch p := now.Partitions[tp]; {
	case isFinal(now) && !isFinal(before):
		return "the target holds " + p.Holds()
	case !p.Touched() || before.Partitions[tp].Touched():
		return ""
	case p.SaveFrom < p.TargetEnd:
		return fmt.Sprintf("the copy begins at offset %d; the target's offsets %d to %d are in quarantine",
			p.CopyFrom, p.SaveFrom, p.TargetEnd)
	default:
		return fmt.Sprintf("the copy begins at offset %d", p.CopyFrom)
	}
}
