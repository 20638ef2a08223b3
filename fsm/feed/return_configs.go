package feed

// A topic that a return adopts gets the local configs only with its release. Until then the target removes none of its
// older records, and an abort has only the lock to undo.

import (
	"fmt"
	"maps"
	"slices"
	"strconv"

	"kagami/internal/config"
	"kagami/messages"
)

// FollowedConfigs has the local configs that replace those of a topic which a return adopts.
type FollowedConfigs struct {
	values   map[string]*string // nil deletes the target's override
	defaults config.Values      // the target's
}

// FollowConfigs selects among a local topic's config overrides. The target keeps its value of a config that the mirror
// does not copy, or for which this cluster has only its default. After a rewind, it loses its other overrides, which
// may be the mistake that the rewind has undone. mirror has the mirror's configs, and defaults the target's defaults.
func FollowConfigs(overrides, mirror map[string]string, defaults config.Values, rewound bool) FollowedConfigs {
	f := FollowedConfigs{values: map[string]*string{}, defaults: defaults}
	for _, key := range config.Topic().Names() {
		switch value, set := overrides[key]; {
		case config.StandbyDecides(mirror, key), !isLockKey(key) && !isFollowedKey(key):
		case set:
			f.values[key] = &value
		case rewound:
			f.values[key] = nil
		}
	}
	return f
}

// Apply returns the overrides that a topic has after the return, given its own. A value that the topic inherits from
// the target's brokers anyway does not become an override.
func (f FollowedConfigs) Apply(own map[string]string) map[string]string {
	configs := maps.Collect(maps.All(own))
	for key, value := range f.values {
		switch {
		case value == nil:
			delete(configs, key)
		case isSameValue(f.effective(own, key), *value):
		case key == config.SegmentBytes:
			configs[key] = strconv.FormatInt(max(config.ParseLimit(*value), config.SegmentBytesMin), 10)
		default:
			configs[key] = *value
		}
	}
	return configs
}

// effective returns the value that a config has on the target, given a topic's overrides.
func (f FollowedConfigs) effective(own map[string]string, key string) string {
	if value, set := own[key]; set {
		return value
	}
	return f.defaults.String(key)
}

// isSameValue ignores the order of a list.
func isSameValue(a, b string) bool {
	sorted := func(value string) []string { return slices.Sorted(slices.Values(messages.ParseList(value))) }
	return a == b || slices.Equal(sorted(a), sorted(b))
}

// keepsOwnConfigs reports whether only the lock of a topic changes before its release.
func (t topic) keepsOwnConfigs() bool { return t.adopted != nil && t.adopted.ByReturn }

// ownConfigs returns the overrides that an adopted topic has without its lock.
func (t topic) ownConfigs() map[string]string {
	own := maps.Collect(maps.All(t.there.Configs))
	maps.DeleteFunc(own, func(key, _ string) bool { return t.isTemporaryKey(key) })
	for _, saved := range []map[string]string{t.adopted.Retention, t.adopted.Replaced} {
		for key, value := range saved {
			if t.isTemporaryKey(key) {
				own[key] = value
			}
		}
	}
	return own
}

// isTemporaryKey reports whether a config of an adopted topic was set with its lock.
func (t topic) isTemporaryKey(key string) bool {
	return isLockKey(key) || isHoldKey(key) || t.adopted.Interim[key] != ""
}

// followedChanges returns what the release would change, for the adopted topics that then get other configs than their
// own. The target must accept that before writes are paused.
func (p *returnPass) followedChanges() ConfigChanges {
	changes := ConfigChanges{}
	for t := range p.topicsThat(func(t topic) bool { return t.keepsOwnConfigs() && t.isFollowed() }) {
		if configs := p.configs(t); !maps.Equal(configs, t.ownConfigs()) {
			changes[t.Name] = ReleasingChanges(configs, t.there)
		}
	}
	return changes
}

// checkOnlyCopy fails if a config has changed here since the plan, so that the target could remove the older records
// that only it has. No operator has accepted that loss.
func (t topic) checkOnlyCopy() error {
	if !t.keepsOwnConfigs() || !t.adopted.SourceLacks {
		return nil
	}
	own := t.ownConfigs()
	for _, key := range slices.Sorted(maps.Keys(t.Followed.values)) {
		value := t.Followed.values[key]
		if value != nil && config.KeepsLess(key, *value, t.Followed.effective(own, key)) {
			return fmt.Errorf("with Kagami's new %s, the target could remove the only copy of older records; "+
				"change it back, or run kagami target remove, and then kagami reverse", key)
		}
	}
	return nil
}
