package target

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"kagami/actors/guest"
	"kagami/fetch"
	"kagami/internal/config"
	"kagami/messages"
)

// withoutLock returns the configs that an adopted topic has on the target without the changes of its lock.
func withoutLock(now fetch.TopicConfigs, t messages.AdoptedTopic, policy guest.Policy) fetch.TopicConfigs {
	out := fetch.TopicConfigs{
		Overrides: maps.Collect(maps.All(now.Overrides)),
		Defaults:  maps.Collect(maps.All(now.Defaults)),
	}
	for key := range t.Lock() {
		out.Defaults[key] = policy.Defaults.String(key)
		delete(out.Overrides, key)
		if own := cmp.Or(t.Replaced[key], t.Retention[key]); own != "" {
			out.Overrides[key] = own
		}
	}
	return out
}

// compareConfigs returns the configs of a topic whose effective values differ between the clusters, and
// sets t.Decided. overrides holds the local topic's own configs.
func compareConfigs(
	t *messages.AdoptedTopic, local config.Values, overrides map[string]string, theirs fetch.TopicConfigs,
	decisions messages.Decisions,
) (differences []messages.Difference) {
	t.Decided = nil
	dec := newDecider(decisions)
	for _, key := range slices.Sorted(slices.Values(config.Topic().Names())) {
		value, set := theirs.Overrides[key]
		known := set
		if !set {
			value, known = theirs.Defaults[key]
		}
		switch {
		case !known, sameValue(key, local.String(key), value), strings.HasPrefix(key, "mirror."):
			continue
		case key == config.FlushMs && !set && overrides[key] == "": // the defaults always differ
			continue
		}
		d := messages.Difference{
			Name:   t.Name + "/" + key,
			Kagami: local.String(key),
			Target: value,
			Harm:   guest.ConfigHarm(key, local, value),
		}
		// The target's own value may be the mistake that a rewind has undone.
		usual := messages.KeepTarget
		isOverridden := set || overrides[key] != ""
		if t.Rewound && !config.NeverCopied(key) && isOverridden {
			usual = messages.KeepKagami
		}
		d.Keep = dec.decide(d, usual, "")
		if usual == messages.KeepKagami {
			d.Keep = cmp.Or(d.Keep, usual)
		}
		if d.Keep == messages.KeepKagami {
			if t.Decided == nil {
				t.Decided = map[string]string{}
			}
			t.Decided[key] = d.Kagami
		}
		differences = append(differences, d)
	}
	return differences
}

func sameValue(key, a, b string) bool {
	if key == config.MinCleanableDirtyRatio { // Kafka reports 0 as 0.0
		x, _ := strconv.ParseFloat(a, 64)
		y, _ := strconv.ParseFloat(b, 64)
		return x == y
	}
	return slices.Equal(slices.Sorted(slices.Values(messages.ParseList(a))),
		slices.Sorted(slices.Values(messages.ParseList(b))))
}

// prepareCopy sets t.Interim and t.Refills, so that the target gets all records that the decided configs keep.
func prepareCopy(t *messages.AdoptedTopic, differences []messages.Difference) {
	deletes := func(policy string) bool { return slices.Contains(messages.ParseList(policy), "delete") }
	for _, d := range differences {
		if d.Keep != messages.KeepKagami || d.Harm == "" {
			continue
		}
		switch _, key, _ := strings.Cut(d.Name, "/"); key {
		case config.SegmentBytes:
			t.Interim = map[string]string{key: d.Kagami}
		case config.RetentionMs, config.RetentionBytes:
			t.Refills = true
		case config.CleanupPolicy:
			t.Refills = t.Refills || (deletes(d.Target) && !deletes(d.Kagami))
		}
	}
}
