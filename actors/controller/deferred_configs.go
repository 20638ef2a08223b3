package controller

import (
	"kagami/internal/config"
	"kagami/persistence/metadata"
)

// applyDeferredConfigs gives a topic that is being stopped the source's values of the configs in
// [config.Deferred], except those that the topic already has. They are part of the stop's metadata
// batch, so no node accepts a write without them. Values that are the default anyway are left out, to
// keep a stop of many topics small.
func (p *plan) applyDeferredConfigs(t *metadata.Topic) {
	deferred := config.ParseDeferred(t.Configs[config.MirrorDeferredConfigs])
	for _, key := range config.Deferred() {
		value, known := deferred[key]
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
	p.updateTopicConfig(t.Name, config.MirrorDeferredConfigs, config.FormatDeferred(t.Configs))
	for _, key := range config.Deferred() {
		p.updateTopicConfig(t.Name, key, "")
	}
}
