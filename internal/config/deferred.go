package config

import (
	"strings"

	"kagami/messages"
)

// Deferred returns the topic configs that decide which timestamps produced records may have, and so
// when retention deletes them. KIP-1279 does not copy them to a mirror topic. They take the source's
// values when the topic is stopped, so that it accepts and keeps the same writes as on the source.
func Deferred() []string {
	return []string{MessageTimestampType, MessageTimestampBefore, MessageTimestampAfter}
}

// FormatDeferred returns the [Deferred] configs among values as a list of key=value items. It returns
// "" if there are none.
func FormatDeferred(values map[string]string) string {
	var items []string
	for _, key := range Deferred() {
		if value, ok := values[key]; ok {
			items = append(items, key+"="+strings.TrimSpace(value))
		}
	}
	return messages.FormatList(items)
}

// ParseDeferred is the inverse of [FormatDeferred]. The map is never nil.
func ParseDeferred(list string) map[string]string {
	values := map[string]string{}
	for _, item := range messages.ParseList(list) {
		key, value, _ := strings.Cut(item, "=")
		values[key] = value
	}
	return values
}
