package history

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"kagami/internal/plural"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// targetEvents returns the change that one metadata batch makes to the mirror's target, if any. template supplies the event's
// time, offset and requester.
func (r *metadataReplay) targetEvents(step metadata.Step, template Event) []Event {
	before, now := step.Delta.Old.Target(r.mirror), step.Delta.New.Target(r.mirror)
	if now == nil || now == before {
		return nil
	}
	e := template
	e.Kind, e.To = KindTarget, string(now.Phase)
	if before != nil && before.ID == now.ID {
		e.From = string(before.Phase)
	}
	e.Detail = strings.Join(describeTarget(step, before, now), "; ")
	if e.From == e.To && e.Detail == "" {
		return nil
	}
	return []Event{e}
}

// describeTarget returns the changes of a standing target or a return, apart from its phase. before may be nil.
func describeTarget(step metadata.Step, before, now *metadata.Target) (details []string) {
	if before == nil || before.ID != now.ID {
		before = &metadata.Target{}
		details = append(details, fmt.Sprintf("id %s, target %s (cluster %s), guest broker %d", now.ID, now.Address, now.ClusterID, now.Guest.BrokerID))
		details = append(details, describeAdoption(now.Adopted)...)
	} else if now.Feeds() && slices.ContainsFunc(step.Records, func(record metadata.Record) bool {
		settings, ok := record.(*wire.TargetSettingsRecord)
		return ok && settings.MirrorName == now.Mirror
	}) {
		details = append(details, "new settings for "+now.Address)
	}
	byStage := map[messages.TargetStage][]string{}
	for _, t := range now.Topics {
		if t.Stage != before.Named(t.Name).Stage && t.Stage != messages.TargetFed {
			byStage[t.Stage] = append(byStage[t.Stage], t.Name)
		}
	}
	for _, stage := range slices.Sorted(maps.Keys(byStage)) {
		names := byStage[stage]
		subject := fmt.Sprintf(plural.Word(len(names), "topic %s is", "topics %s are"), messages.ShortList(names))
		details = append(details, fmt.Sprintf("%s %s on the target", subject, stage))
	}
	if now.ThrottleBytes != before.ThrottleBytes {
		details = append(details, fmt.Sprintf("throttle %d bytes/s", now.ThrottleBytes))
	}
	if now.Dedicated != before.Dedicated {
		details = append(details, fmt.Sprintf("dedicated %t", now.Dedicated))
	}
	return append(details, now.Notes[min(len(before.Notes), len(now.Notes)):]...)
}

func describeAdoption(topics []messages.AdoptedTopic) []string {
	var names []string
	for _, t := range topics {
		names = append(names, t.Name)
	}
	if len(names) == 0 {
		return nil
	}
	return []string{"adopts and locks " + messages.ShortList(names)}
}
