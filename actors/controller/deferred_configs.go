package controller

import (
	"strings"

	"kagami/internal/config"
	"kagami/persistence/metadata"
)

// applyDeferredConfigsThatFit is the last step of a stop. It leaves the remaining topics without their
// deferred configs once the command is full, because those must never make a failover too large.
func (p *plan) applyDeferredConfigsThatFit(topics []string) {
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
func (p *plan) applyDeferredConfigs(t *metadata.Topic) {
	for _, key := range config.Deferred() {
		value, known := t.Sync.Deferred[key]
		if _, set := t.Configs[key]; set || !known {
			continue
		}
		if def := config.Topic().Lookup(key); value != *def.Default || value != p.settings().String(def.Synonyms[0].Name) {
			p.updateTopicConfig(t.Name, key, value)
		}
	}
}

// deferConfigs undoes applyDeferredConfigs for an existing topic that starts mirroring, so that the next
// stop can set the source's newer values. If the source is never read, that stop restores the
// topic's own.
func (p *plan) deferConfigs(t *metadata.Topic) {
	deferred := map[string]string{}
	for _, key := range config.Deferred() {
		if value, ok := t.Configs[key]; ok {
			deferred[key] = strings.TrimSpace(value)
		}
		p.updateTopicConfig(t.Name, key, "")
	}
	p.setConfigSync(t, metadata.ConfigSync{Copied: t.Sync.Copied, Deferred: deferred})
}
