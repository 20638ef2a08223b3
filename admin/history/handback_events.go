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

// handbackEvents returns the changes that one metadata batch makes to the mirror's handback and to
// its partitions. template supplies each event's time, offset and requester.
func (r *metadataReplay) handbackEvents(step metadata.Step, template Event) []Event {
	before, now := step.Delta.Old.Handback(r.mirror), step.Delta.New.Handback(r.mirror)
	if now == nil || now == before {
		return nil
	}
	if before == nil || before.ID != now.ID {
		before = &metadata.Handback{}
	}
	var out []Event
	for _, record := range step.Records {
		rec, ok := record.(*wire.HandbackRecord)
		if !ok || rec.MirrorName != r.mirror {
			continue
		}
		e := template
		e.Kind, e.Cause = KindHandback, rec.Event
		var p messages.HandbackPartition
		if rec.Handback != nil {
			e.From, e.To, e.Detail = string(before.Phase), string(now.Phase), handbackDetail(before.Handback, now.Handback)
		} else if rec.Partition != nil && json.Unmarshal([]byte(*rec.Partition), &p) == nil {
			e.Topic, e.Partition, e.Detail = p.Topic, p.Partition, handbackPartitionDetail(before.Partitions[p.TopicPartition()], p, now.Phase)
		}
		if e.From != e.To || e.Detail != "" {
			out = append(out, e)
		}
	}
	return out
}

func handbackDetail(before, now messages.Handback) string {
	var details []string
	if before.ID == "" {
		details = append(details, fmt.Sprintf("id %s, target %s (cluster %s), guest broker %d", now.ID, now.Target, now.TargetClusterID, now.Guest.BrokerID))
	}
	if now.ThrottleBytes != before.ThrottleBytes {
		details = append(details, fmt.Sprintf("throttle %d bytes/s", now.ThrottleBytes))
	}
	for _, name := range slices.Sorted(maps.Keys(now.Decisions)) {
		if side := now.Decisions[name]; side != before.Decisions[name] {
			details = append(details, fmt.Sprintf("--keep-%s %s", side, name))
		}
	}
	return strings.Join(append(details, now.Notes[min(len(before.Notes), len(now.Notes)):]...), "; ")
}

func handbackPartitionDetail(before, now messages.HandbackPartition, phase messages.HandbackPhase) string {
	switch {
	case phase == messages.HandbackReleasing, phase == messages.HandbackAborted:
		return "the target holds " + now.Holds()
	case !now.Touched() || before.Touched():
		return ""
	case now.SaveFrom < now.TargetEnd:
		return fmt.Sprintf("the copy begins at offset %d; the target's offsets %d to %d are in quarantine", now.CopyFrom, now.SaveFrom, now.TargetEnd)
	}
	return fmt.Sprintf("the copy begins at offset %d", now.CopyFrom)
}
