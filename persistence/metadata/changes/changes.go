// Package changes says what a batch of the metadata log does to a mirror, for the audit trail. It compares the images
// before and after the batch, and so knows nothing about the command behind it. It hides the values of sensitive and
// unknown configs, and does no I/O.
package changes

import (
	"maps"
	"slices"
	"time"

	"kagami/internal/config"
	"kagami/internal/timefmt"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// valueBytesMax limits a config's value in a change.
const valueBytesMax = 4 << 10

type change = messages.AuditChange

// Batch is a batch of the metadata log with its effect.
type Batch struct {
	step    metadata.Step
	configs map[resource]map[string]string // the new values to show
	topics  map[string][]string            // the sorted names of the changed topics, by mirror
}

type resource struct {
	kind messages.ResourceType
	name string
}

// Of returns the batch of a step.
func Of(step metadata.Step) Batch {
	b := Batch{step: step, configs: map[resource]map[string]string{}, topics: map[string][]string{}}
	names := maps.Collect(maps.All(step.Delta.Topics))
	for _, record := range step.Records {
		switch r := record.(type) {
		case *wire.ConfigRecord:
			b.addConfig(r)
		case *wire.QuarantinedTopicRecord:
			names[r.Name] = struct{}{}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(names)) {
		mirrors := []string{mirrorOf(step.Delta.Old.Topic(name)), mirrorOf(step.Delta.New.Topic(name))}
		for _, mirror := range slices.Compact(mirrors) {
			b.topics[mirror] = append(b.topics[mirror], name)
		}
	}
	delete(b.topics, "")
	return b
}

func mirrorOf(t *metadata.Topic) string {
	if t == nil {
		return ""
	}
	return t.Mirror
}

func (b Batch) addConfig(r *wire.ConfigRecord) {
	if r.Name == messages.MirrorNameConfig || r.Name == config.MirrorConfigsPending {
		return
	}
	key := resource{messages.ResourceType(r.ResourceType), r.ResourceName}
	if b.configs[key] == nil {
		b.configs[key] = map[string]string{}
	}
	switch {
	case r.Value == nil:
		b.configs[key][r.Name] = "(removed)"
	case metadata.IsPublicConfig(key.kind, r.Name):
		b.configs[key][r.Name] = messages.Shorten(*r.Value, valueBytesMax)
	default:
		b.configs[key][r.Name] = metadata.HiddenValue
	}
}

// Mirrors returns the sorted names of the mirrors that the batch may have changed.
func (b Batch) Mirrors() []string {
	d := b.step.Delta
	names := slices.AppendSeq(slices.Collect(maps.Keys(d.Mirrors)), maps.Keys(b.topics))
	changesOwners := slices.ContainsFunc(b.step.Records, func(r metadata.Record) bool {
		_, ok := r.(*wire.SettingOwnersRecord)
		return ok
	})
	if d.ACLs || d.Targets || changesOwners {
		for _, m := range d.New.Mirrors() {
			names = append(names, m.Name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Describe returns the changes of a mirror that the audit trail keeps.
func (b Batch) Describe(mirror string) []messages.AuditChange {
	before := b.step.Delta.Old
	now := b.step.Delta.New
	out := b.ofMirror(mirror)
	out = append(out, b.ofTarget(before.Return(mirror), now.Return(mirror))...)
	out = append(out, b.ofTarget(before.Target(mirror), now.Target(mirror))...)
	out = append(out, ofFeed(before.Target(mirror), now.Target(mirror))...)
	out = append(out, ofFeed(before.Return(mirror), now.Return(mirror))...)
	for _, name := range b.topics[mirror] {
		out = append(out, b.ofTopic(mirror, name)...)
	}
	if b.step.Requester.IsUncleanElection() {
		out = append(out, b.ofLeaders(mirror)...)
	}
	return slices.Concat(out, b.ofACLs(mirror), b.ofSettings(mirror))
}

// Routine returns the other changes, which concern single partitions and are too many to keep.
func (b Batch) Routine(mirror string) []messages.AuditChange {
	if b.step.Requester.IsUncleanElection() {
		return nil
	}
	return append(b.ofReturnedPartitions(mirror), b.ofLeaders(mirror)...)
}

func (b Batch) ofMirror(mirror string) []change {
	before := b.step.Delta.Old.Mirror(mirror)
	now := b.step.Delta.New.Mirror(mirror)
	c := change{Kind: messages.AuditConfigs, Configs: b.configs[resource{messages.ResourceClusterMirror, mirror}]}
	switch {
	case before == now:
		return nil
	case now == nil:
		return []change{{Kind: messages.AuditDeleted}}
	case before == nil:
		c.Kind = messages.AuditCreated
	case before.State.Outage == now.State.Outage:
		if len(c.Configs) == 0 {
			return nil
		}
	case now.State.Outage.Down():
		c.Kind = messages.AuditSourceLost
		c.Error = now.State.Outage.Error
		c.Detail = downSince(now.State.Outage)
	case len(c.Configs) == 0: // otherwise the mirror has another source
		c.Kind = messages.AuditSourceRegained
		c.Detail = downSince(before.State.Outage)
	}
	return []change{c}
}

func downSince(o messages.SourceOutage) string {
	return "down since " + timefmt.Time(time.UnixMilli(o.Since))
}
