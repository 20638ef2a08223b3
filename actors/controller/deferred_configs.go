package controller

import (
	"maps"
	"strings"

	"kagami/internal/config"
	"kagami/persistence/metadata"
)

// applyDeferredConfigsThatFit is the last step of a stop. It leaves the remaining topics without their
// deferred configs once the command is full, because those must never make a failover too large.
func (p *stopPlanner) applyDeferredConfigsThatFit(topics []string) {
	size := recordBytes(p.records)
	for _, topic := range topics {
		before := len(p.records)
		p.applyDeferredConfigs(p.img.Topic(topic))
		if size += recordBytes(p.records[before:]); size > commandBytesMax || len(p.records) > CommandRecordsMax {
			p.records = p.records[:before]
			return
		}
	}
}

// applyDeferredConfigs gives a topic that is being stopped the source's values of the configs in
// [config.Deferred], except those that the topic already has. They are part of the stop's metadata
// batch, so no node accepts a write without them. Values that are the default anyway are left out, to
// keep a stop of many topics small.
func (p *stopPlanner) applyDeferredConfigs(t *metadata.Topic) {
	added := configsAddedByStop(t, p.settings())
	for _, key := range config.Deferred() {
		if value, ok := added[key]; ok {
			p.updateTopicConfig(t.Name, key, value)
		}
	}
}

func configsAddedByStop(t *metadata.Topic, node config.Values) map[string]string {
	added := map[string]string{}
	for _, key := range config.Deferred() {
		value, known := t.Sync.Deferred[key]
		if _, set := t.Configs[key]; set || !known {
			continue
		}
		if def := config.Topic().Lookup(key); value != *def.Default || value != node.String(def.Synonyms[0].Name) {
			added[key] = value
		}
	}
	return added
}

// ConfigsAfterStop returns a new map with the configs of a mirrored topic and the deferred ones that a stop
// would add, given a node's settings.
func ConfigsAfterStop(t *metadata.Topic, node config.Values) map[string]string {
	configs := configsAddedByStop(t, node)
	maps.Copy(configs, t.Configs)
	return configs
}

// deferConfigs undoes applyDeferredConfigs for an existing topic that starts mirroring, so that the next
// stop can set the source's newer values. If the source is never read, that stop restores the
// topic's own.
func deferConfigs(out *draft, t *metadata.Topic) {
	deferred := map[string]string{}
	for _, key := range config.Deferred() {
		if value, ok := t.Configs[key]; ok {
			deferred[key] = strings.TrimSpace(value)
		}
		out.updateTopicConfig(t.Name, key, "")
	}
	out.setConfigSync(t, metadata.ConfigSync{Copied: t.Sync.Copied, Deferred: deferred})
}
