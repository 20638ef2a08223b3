package history

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// returnEvents returns the changes that one metadata batch makes to the mirror's return and to its partitions.
// template supplies each event's time, offset and requester.
func (r *metadataReplay) returnEvents(step metadata.Step, template Event) (out []Event) {
	before, now := step.Delta.Old.Return(r.mirror), step.Delta.New.Return(r.mirror)
	if now == nil || now == before {
		return nil
	}
	template.Kind = KindReturn
	e := template
	details := describeTarget(step, before, now)
	if before == nil || before.ID != now.ID {
		before = &metadata.Target{Target: messages.Target{Return: &messages.Return{}}}
	}
	for _, name := range slices.Sorted(maps.Keys(now.Return.Decisions)) {
		if side := now.Return.Decisions[name]; side != before.Return.Decisions[name] {
			details = append(details, fmt.Sprintf("--keep-%s %s", side, name))
		}
	}
	e.From, e.To = returnState(before), returnState(now)
	e.Detail = strings.Join(details, "; ")
	for _, record := range step.Records {
		// The image does not keep the phases that earlier builds have stored.
		var stored struct{ Phase string }
		old, ok := record.(*wire.HandbackRecord)
		if ok && old.Handback != nil && json.Unmarshal([]byte(*old.Handback), &stored) == nil {
			e.From, e.To = "", stored.Phase
			e.Cause = old.Event
		}
	}
	if e.From != e.To || e.Detail != "" {
		out = append(out, e)
	}
	for _, tp := range slices.SortedFunc(maps.Keys(now.Partitions), messages.TopicPartition.Compare) {
		e := template
		e.Topic, e.Partition = tp.Topic, tp.Partition
		if e.Detail = describeReturned(before, now, tp); e.Detail != "" {
			out = append(out, e)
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
