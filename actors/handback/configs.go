package handback

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"kagami/actors/guest"
	"kagami/fetch"
	"kagami/internal/config"
	"kagami/messages"
)

// tooLate replaces the harm of a config under which the target has been free to delete copied records.
const tooLate = "the target may have deleted copied records already; to keep Kagami's value, abort the handback and start a new one"

// originalConfigs returns the configs that a topic of the target has without the handback's changes.
// restore is [messages.HandbackTopic.Restore].
func originalConfigs(now fetch.TopicConfigs, restore map[string]*string, policy guest.Policy) fetch.TopicConfigs {
	out := fetch.TopicConfigs{Overrides: maps.Collect(maps.All(now.Overrides)), Defaults: maps.Collect(maps.All(now.Defaults))}
	for key := range messages.TargetLock() {
		out.Defaults[key] = policy.Defaults.String(key)
	}
	for key, value := range restore {
		delete(out.Overrides, key)
		if value != nil {
			out.Overrides[key] = *value
		} else if _, known := out.Defaults[key]; !known {
			out.Defaults[key] = policy.Defaults.String(key)
		}
	}
	return out
}

// compareConfigs returns the configs of a topic whose effective values differ between the clusters, and
// sets t.Adopt. overrides holds the local topic's own configs.
func compareConfigs(t *messages.HandbackTopic, local config.Values, overrides map[string]string, theirs fetch.TopicConfigs, decisions messages.HandbackDecisions) (differences []messages.HandbackDifference) {
	t.Adopt = nil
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
		d := messages.HandbackDifference{Name: t.Name + "/" + key, Kagami: local.String(key), Target: value, Harm: guest.ConfigHarm(key, local, value)}
		// The target's own value may be the mistake that a rewind has undone.
		usual := messages.KeepTarget
		if t.Rewound && !config.NeverCopied(key) && (set || overrides[key] != "") {
			usual = messages.KeepKagami
		}
		d.Keep = dec.decide(d, usual, "")
		if usual == messages.KeepKagami {
			d.Keep = cmp.Or(d.Keep, usual)
		}
		if d.Keep == messages.KeepKagami {
			if t.Adopt == nil {
				t.Adopt = map[string]string{}
			}
			t.Adopt[key] = d.Kagami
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
	return slices.Equal(slices.Sorted(slices.Values(messages.ParseList(a))), slices.Sorted(slices.Values(messages.ParseList(b))))
}

// interimFor returns the configs that keep the target from deleting or rejecting copied records until
// it adopts this cluster's configs. None of them deletes a record that the target would have kept, so
// an abort can still restore the topic.
func interimFor(differences []messages.HandbackDifference) map[string]string {
	unlimited := strconv.FormatInt(math.MaxInt64, 10)
	noCompaction := map[string]string{config.MinCompactionLagMs: unlimited, config.MaxCompactionLagMs: unlimited}
	interim := map[string]string{}
	for _, d := range differences {
		if d.Keep != messages.KeepKagami || d.Harm == "" {
			continue
		}
		switch _, key, _ := strings.Cut(d.Name, "/"); key {
		case config.RetentionMs, config.RetentionBytes, config.SegmentBytes:
			if interim[key] == "" {
				interim[key] = d.Kagami
			}
		case config.CleanupPolicy:
			maps.Copy(interim, noCompaction)
			if slices.Contains(messages.ParseList(d.Target), "delete") && !slices.Contains(messages.ParseList(d.Kagami), "delete") {
				interim[config.RetentionMs], interim[config.RetentionBytes] = "-1", "-1"
			}
		case config.DeleteRetentionMs, config.MinCompactionLagMs:
			maps.Copy(interim, noCompaction)
		}
	}
	return interim
}

// withoutLateDecisions reopens the differences that the operator has decided in favor of records that
// the target's topic t has been free to delete during the copy.
func withoutLateDecisions(t messages.HandbackTopic, differences []messages.HandbackDifference) []messages.HandbackDifference {
	for i, d := range differences {
		_, key, _ := strings.Cut(d.Name, "/")
		if protected := t.Adopt[key] == d.Kagami && len(t.Interim) > 0; d.Harm != guest.DeletesRecords || protected {
			continue
		}
		differences[i].Harm = tooLate
		if d.Keep == messages.KeepKagami {
			differences[i].Keep = ""
		}
	}
	return differences
}

func interimConfigs(t messages.HandbackTopic) map[string]*string { return withValues(nil, t.Interim) }

// finalConfigs returns the changes with which a topic of the target becomes writable.
func finalConfigs(t messages.HandbackTopic) map[string]*string { return withValues(t.Restore, t.Adopt) }

func withValues(changes map[string]*string, values map[string]string) map[string]*string {
	out := maps.Collect(maps.All(changes))
	for key, value := range values {
		out[key] = &value
	}
	return out
}

// configChanges returns the changes of the topics that have any, by topic name.
func configChanges(topics []messages.HandbackTopic, of func(messages.HandbackTopic) map[string]*string) map[string]map[string]*string {
	out := map[string]map[string]*string{}
	for _, t := range topics {
		if changes := of(t); len(changes) > 0 {
			out[t.Name] = changes
		}
	}
	return out
}
