package config

import (
	"slices"
	"strings"

	"kagami/messages"
)

// unlimitedRetentionMs is five years. Some programs ask for a very long retention instead of -1.
const unlimitedRetentionMs = 5 * 365 * 24 * 60 * 60 * 1000

// JumpRules is the parsed value of [MirrorOffsetJumpTopics].
type JumpRules []jumpRule

type jumpRule struct {
	topics *messages.Patterns
	jump   bool
}

// ParseJumpRules parses a value of [MirrorOffsetJumpTopics].
func ParseJumpRules(value string) (rules JumpRules, _ error) {
	items := messages.ParseList(value)
	if err := messages.CheckPatternsSize(items); err != nil {
		return nil, err
	}
	for _, item := range items {
		pattern, exempt := strings.CutPrefix(item, "!")
		topics, err := messages.CompilePatterns([]string{pattern})
		if err != nil {
			return nil, err
		}
		rules = append(rules, jumpRule{topics, !exempt})
	}
	return rules, nil
}

// Applies reports whether a failover gives a topic an offset jump. Without a rule, it exempts the kinds of
// topics that programs read up to the end offset when they start, because they would wait for a record there.
func (rules JumpRules) Applies(topic string, partitions int, configs map[string]string) bool {
	for _, r := range rules {
		if r.topics.Match(topic) {
			return r.jump
		}
	}
	v := Values{set: topicSet, values: configs}
	millis := v.Int64(RetentionMs)
	keepsAll := (millis < 0 || millis >= unlimitedRetentionMs) && v.Int64(RetentionBytes) < 0
	return !slices.Contains(v.List(CleanupPolicy), "compact") && (partitions > 1 || !keepsAll)
}

func jumpRuleList() check {
	return check{"regular expressions (RE2), each optionally after !, comma separated", func(v string) string {
		if _, err := ParseJumpRules(v); err != nil {
			return "has a bad pattern: " + err.Error()
		}
		return ""
	}}
}
