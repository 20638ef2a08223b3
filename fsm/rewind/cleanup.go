package rewind

// This file decides what follows from the configs with which a topic has removed records at its restore points.

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"kagami/internal/config"
	"kagami/internal/timefmt"
	"kagami/messages"
)

// Compaction has the lowest values of its configs with which a topic may be compacted. The zero value forbids
// compaction.
type Compaction struct {
	Allowed               bool    `json:",omitempty"`
	MinLagMillis          int64   `json:",omitempty"`
	MaxLagMillis          int64   `json:",omitempty"`
	DeleteRetentionMillis int64   `json:",omitempty"`
	MinDirtyRatio         float64 `json:",omitempty"`
	// AsOf is the time at which the ages of records are measured, or 0 for the present.
	AsOf int64 `json:",omitempty"`
}

// compactionChange says how a topic was compacted from the point with the time at until the next change.
type compactionChange struct {
	at int64
	Compaction
}

// valueAt returns a retention or compaction config at a point, or "" if it was not known yet.
func valueAt(t messages.RestoreTopic, key string) string {
	return strings.TrimSpace(cmp.Or(t.Configs[key], t.Local[key]))
}

func hasPolicy(list, policy string) bool { return slices.Contains(messages.ParseList(list), policy) }

func millisAt(t messages.RestoreTopic, key string) int64 {
	millis, _ := strconv.ParseInt(valueAt(t, key), 10, 64) // the controller has validated it
	return millis
}

// noteCompaction adds a new version of a topic to h.compactions.
func (h *History) noteCompaction(name string, at int64, t messages.RestoreTopic) {
	c := Compaction{
		Allowed:               hasPolicy(valueAt(t, config.CleanupPolicy), "compact"),
		MinLagMillis:          millisAt(t, config.MinCompactionLagMs),
		MaxLagMillis:          millisAt(t, config.MaxCompactionLagMs),
		DeleteRetentionMillis: millisAt(t, config.DeleteRetentionMs),
		MinDirtyRatio:         parseLimit(valueAt(t, config.MinCleanableDirtyRatio)),
	}
	changes := h.compactions[name]
	for len(changes) > 1 && changes[1].at <= h.Oldest() {
		changes = changes[1:]
	}
	if len(changes) == 0 || changes[len(changes)-1].Compaction != c {
		changes = append(changes, compactionChange{at, c})
	}
	h.compactions[name] = changes
}

// notePolicy updates h.compactedAt with a new version of a topic, before that becomes the latest.
func (h *History) notePolicy(name string, at int64, e Entry) {
	before := h.latest[name]
	was := valueAt(before.RestoreTopic, config.CleanupPolicy)
	is := valueAt(e.RestoreTopic, config.CleanupPolicy)
	switch {
	case e.Ended || e.Created != before.Created:
		delete(h.compactedAt, name)
	case was != "" && !hasPolicy(was, "compact") && hasPolicy(is, "compact"):
		h.compactedAt[name] = at
	}
}

// NewlyCompacted returns the topics for which compaction was turned on during the history, even if it is off again.
// Each has the time of the last point before that.
func (h *History) NewlyCompacted() map[string]int64 {
	topics := map[string]int64{}
	for name, at := range h.compactedAt {
		if before := h.Find(at - 1); before != 0 {
			topics[name] = before
		}
	}
	return topics
}

// compactionSince returns a compaction that removes no more than that of any of the topic's points from a time on.
func (h *History) compactionSince(name string, from int64) Compaction {
	all := Compaction{Allowed: true, AsOf: from}
	for _, c := range slices.Backward(h.compactions[name]) {
		if !c.Allowed {
			return Compaction{}
		}
		all.MinLagMillis = max(all.MinLagMillis, c.MinLagMillis)
		all.MaxLagMillis = max(all.MaxLagMillis, c.MaxLagMillis)
		all.DeleteRetentionMillis = max(all.DeleteRetentionMillis, c.DeleteRetentionMillis)
		all.MinDirtyRatio = max(all.MinDirtyRatio, c.MinDirtyRatio)
		if c.at <= from {
			break
		}
	}
	return all
}

// parseLimit parses a valid number. A negative one means no limit.
func parseLimit(value string) float64 {
	limit, _ := strconv.ParseFloat(strings.TrimSpace(value), 64)
	if limit < 0 {
		return math.Inf(1)
	}
	return limit
}

// removesMore extends [config.KeepsLess] to the cleanup configs that only make compaction run sooner.
func removesMore(key, now, then string) bool {
	if config.DecidesRemoval(key) {
		return config.KeepsLess(key, now, then)
	}
	return parseLimit(now) < parseLimit(then)
}

// restoredConfigs returns [messages.RewindTopic].Configs. The copied configs return. A cleanup config that is not
// copied is the operator's choice, so it returns only if it would otherwise remove records that the point has kept.
func restoredConfigs(now Topic, then messages.RestoreTopic) map[string]string {
	changes := map[string]string{}
	for key := range now.Configs {
		if then.Configs != nil && !config.ControlsCleanup(key) { // this cluster's default could remove records
			changes[key] = ""
		}
	}
	maps.Copy(changes, then.Configs)
	maps.Copy(changes, then.Local)
	maps.DeleteFunc(changes, func(key, value string) bool {
		if local, isLocal := now.Local[key]; isLocal {
			return !removesMore(key, local, value)
		}
		return now.Configs[key] == value
	})
	return changes
}

// describeExpiry returns a warning if half or more of a topic's retention time has passed since the point, or "".
// changes is the result of restoredConfigs.
func (p *Planner) describeExpiry(name string, changes map[string]string) string {
	now := p.now.Topics[name]
	after := messages.RestoreTopic{Configs: maps.Collect(maps.All(now.Configs)), Local: now.Local}
	maps.Copy(after.Configs, changes)
	retention := millisAt(after, config.RetentionMs)
	expires := hasPolicy(valueAt(after, config.CleanupPolicy), "delete") && retention >= 0
	hadRecords := slices.ContainsFunc(p.Point.Topics[name].Partitions, func(then messages.RestorePartition) bool {
		return then.Start < then.Until
	})
	if !expires || !hadRecords || p.now.EndedAt-p.Point.At < retention/2 {
		return ""
	}
	return fmt.Sprintf("its retention of %s applies again after the rewind, and deletes the records that are older "+
		"by then; to keep them, first add %s to %s and raise it on this cluster",
		timefmt.Millis(retention), config.RetentionMs, config.MirrorTopicPropertiesExclude)
}
