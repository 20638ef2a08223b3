package history

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"kagami/internal/config"
	"kagami/internal/timefmt"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// hiddenValue is printed instead of the value of a sensitive config. Unknown configs are hidden
// too, because they may be sensitive in a newer version.
const hiddenValue = "(hidden)"

// topicCreated begins the detail of a start that created its topic.
const topicCreated = "topic created"

// displayValue returns the text to print for a config value, hiding secrets.
func displayValue(set *config.Set, name string, value *string) string {
	def := set.Lookup(name)
	switch {
	case value == nil:
		return "(removed)"
	case def == nil || def.Sensitive():
		return hiddenValue
	}
	return *value
}

// metadataReplay replays the metadata log and extracts the events of one mirror.
type metadataReplay struct {
	mirror      string
	image       *metadata.Image
	seenMirrors map[string]struct{} // names of all mirrors that appear in the metadata replayed so far
	frozen      *metadata.Image     // the cluster metadata at the time given with --at; nil until the replay passes that time
}

func newMetadataReplay(mirror string, base *metadata.Image) *metadataReplay {
	r := &metadataReplay{mirror: mirror, image: base, seenMirrors: map[string]struct{}{}}
	for _, m := range base.Mirrors() {
		r.seenMirrors[m.Name] = struct{}{}
	}
	return r
}

func (r *metadataReplay) freeze() { r.frozen = r.image }

// apply replays one batch and returns its events for the mirror.
func (r *metadataReplay) apply(b []byte) ([]Event, error) {
	h, err := batch.ParseHeader(b)
	if err != nil {
		return nil, err
	}
	step, err := r.image.Replay(b)
	if err != nil {
		return nil, err
	}
	r.image = step.Delta.New
	if step.Stale {
		return nil, nil
	}
	template := newEvent("", LogMetadata, r.mirror, h.MaxTimestamp, h.BaseOffset)
	template.By = step.Requester
	var out []Event
	if e, ok := r.mirrorEvent(step, template); ok {
		out = append(out, e)
	}
	out = append(out, r.aclEvents(step, template)...)
	out = append(out, r.settingEvents(step, template)...)
	out = append(out, r.returnEvents(step, template)...)
	out = append(out, r.targetEvents(step, template)...)
	for _, name := range slices.Sorted(maps.Keys(step.Delta.Topics)) {
		out = append(out, r.topicEvents(step, name, template)...)
	}
	return out, nil
}

func (r *metadataReplay) mirrorEvent(step metadata.Step, e Event) (Event, bool) {
	for name := range step.Delta.Mirrors {
		r.seenMirrors[name] = struct{}{}
	}
	if _, touched := step.Delta.Mirrors[r.mirror]; !touched {
		return e, false
	}
	before, now := step.Delta.Old.Mirror(r.mirror), step.Delta.New.Mirror(r.mirror)
	switch {
	case now == nil:
		e.Kind = KindDeleted
		return e, before != nil
	case before == nil:
		e.Kind = KindCreated
	case before.State.Outage == now.State.Outage:
		e.Kind = KindConfigs
	case now.State.Outage.Down():
		e.Kind, e.Error, e.Detail = KindSourceLost, now.State.Outage.Error, "down since "+timefmt.Time(time.UnixMilli(now.State.Outage.Since))
	default:
		e.Kind, e.Detail = KindSourceRegained, "down since "+timefmt.Time(time.UnixMilli(before.State.Outage.Since))
	}
	e.Configs = changedConfigs(step.Records, messages.ResourceClusterMirror, r.mirror, config.Mirror())
	return e, len(e.Configs) > 0 || e.Kind != KindConfigs
}

func changedConfigs(records []metadata.Record, kind messages.ResourceType, name string, set *config.Set) map[string]string {
	out := map[string]string{}
	for _, rec := range records {
		c, ok := rec.(*wire.ConfigRecord)
		if !ok || messages.ResourceType(c.ResourceType) != kind || c.ResourceName != name {
			continue
		}
		if c.Name == messages.MirrorNameConfig || c.Name == config.MirrorConfigsPending {
			continue
		}
		out[c.Name] = displayValue(set, c.Name, c.Value)
	}
	return out
}

// topicEvents returns the events that one metadata batch causes for the named topic. There are
// none unless the topic belongs to the mirror before or after the batch.
func (r *metadataReplay) topicEvents(step metadata.Step, name string, template Event) []Event {
	before, now := step.Delta.Old.Topic(name), step.Delta.New.Topic(name)
	wasMember, isMember := before != nil && before.Mirror == r.mirror, now != nil && now.Mirror == r.mirror
	if !wasMember && !isMember {
		return nil
	}
	template.Topic = name
	recreated := before != nil && now != nil && before.CreatedAt != now.CreatedAt
	var out []Event
	if wasMember && (now == nil || recreated) {
		e := template
		e.Kind, e.Detail = KindTopicDeleted, "id "+before.ID.String()
		out = append(out, e)
		wasMember, before = false, nil
	}
	if now == nil {
		return out
	}
	if kind := requestKind(before, now, wasMember, isMember); kind != "" {
		e := template
		e.Kind = kind
		if kind == KindStop {
			e.stopping, e.retiring = len(now.Partitions), now.Stop.Retired
		}
		if before == nil {
			e.Detail = fmt.Sprintf("%s, id %s, partitions: %d", topicCreated, now.ID, len(now.Partitions))
		}
		if kind == KindStart && now.Start.AfterReturn {
			e.Detail = "after a return"
		} else if kind == KindStart && now.Start.ByReversal() {
			e.Detail = "after a reversal"
		} else if kind == KindStart && now.Start.Forced {
			e.Detail = strings.TrimSpace("--force " + e.Detail)
		}
		out = append(out, e)
	}
	if !wasMember || !isMember {
		return out
	}
	if now.Stop.Retired && !before.Stop.Retired {
		e := template
		e.Kind = KindRetired
		out = append(out, e)
	}
	if set := changedConfigs(step.Records, messages.ResourceTopic, name, config.Topic()); len(set) > 0 {
		e := template
		e.Kind, e.Configs = KindTopicConfigs, set
		out = append(out, e)
	}
	return append(out, leaderEvents(before, now, template)...)
}

// requestKind derives the admin request from a change of the topic's mirror.name. It returns an
// empty Kind if there was no change.
func requestKind(before, now *metadata.Topic, wasMember, isMember bool) Kind {
	if !isMember {
		return KindLeft
	}
	if wasMember && before.Desired == now.Desired {
		return ""
	}
	switch now.Desired {
	case messages.DesiredActive:
		if wasMember && before.Desired == messages.DesiredPaused {
			return KindResume
		}
		return KindStart
	case messages.DesiredPaused:
		return KindPause
	case messages.DesiredStopped:
		return KindStop
	case messages.DesiredNone:
	}
	return KindLeft
}

func leaderEvents(before, now *metadata.Topic, template Event) []Event {
	var out []Event
	if len(now.Partitions) > len(before.Partitions) {
		e := template
		e.Kind, e.Detail = KindPartitionsAdded, fmt.Sprintf("increased to %d from %d", len(now.Partitions), len(before.Partitions))
		out = append(out, e)
	}
	for i, old := range before.Partitions {
		p, ok := now.Partition(int32(i))
		if !ok || p.Leader == old.Leader && p.LeaderEpoch == old.LeaderEpoch {
			continue
		}
		e := template
		e.Kind, e.Partition, e.LeaderEpoch = KindLeader, int32(i), p.LeaderEpoch
		e.Detail = fmt.Sprintf("epoch was %d", old.LeaderEpoch)
		if p.Leader != old.Leader {
			e.From, e.To = fmt.Sprintf("node %d", old.Leader), fmt.Sprintf("node %d", p.Leader)
		}
		out = append(out, e)
	}
	return out
}

func sortByPartition(events []Event) {
	slices.SortStableFunc(events, func(a, b Event) int {
		return cmp.Or(strings.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
}
