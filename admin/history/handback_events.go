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
		if settings, ok := record.(*wire.HandbackSettingsRecord); ok && settings.MirrorName == r.mirror && before.ID == now.ID && now.Feeds() {
			e := template
			e.Kind, e.standing, e.From, e.To, e.Detail = KindHandback, true, string(now.Phase), string(now.Phase), "new settings for "+now.Target
			out = append(out, e)
		}
		rec, ok := record.(*wire.HandbackRecord)
		if !ok || rec.MirrorName != r.mirror {
			continue
		}
		e := template
		e.Kind, e.Cause, e.standing = KindHandback, rec.Event, now.Standing
		var p messages.HandbackPartition
		if rec.Handback != nil {
			e.From, e.To, e.Detail = string(before.Phase), string(now.Phase), handbackDetail(before.Handback, now.Handback)
		} else if rec.Partition != nil && !now.Standing && json.Unmarshal([]byte(*rec.Partition), &p) == nil {
			old := before.Partitions[p.TopicPartition()]
			e.Topic, e.Partition, e.From, e.To = p.Topic, p.Partition, string(old.State), string(p.State)
			e.Detail = handbackPartitionDetail(old, p)
			if p.State == messages.PartitionFailed {
				e.Error = p.Error
			}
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
	if now.Standing {
		details = append(details, describeStages(before, now)...)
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

// describeStages names the topics of a standing target that have reached another stage.
func describeStages(before, now messages.Handback) (details []string) {
	earlier := metadata.Handback{Handback: before}
	for _, t := range now.Topics {
		if t.Stage != earlier.Topic(t.Name).Stage && t.Stage != messages.TargetFed {
			details = append(details, fmt.Sprintf("topic %s is %s on the target", t.Name, t.Stage))
		}
	}
	return details
}

func handbackPartitionDetail(before, now messages.HandbackPartition) string {
	switch {
	case now.State.Ended() && now.Touched() && now.End == messages.NoOffset:
		return "" // a later record of the abort has the end offset
	case now.State.Ended():
		return "the target holds " + now.Holds()
	case !now.Touched() || before.Touched() && before.State != "":
		return ""
	case now.SaveFrom < now.TargetEnd:
		return fmt.Sprintf("the copy begins at offset %d; the target's offsets %d to %d are in quarantine", now.CopyFrom, now.SaveFrom, now.TargetEnd)
	}
	return fmt.Sprintf("the copy begins at offset %d", now.CopyFrom)
}
