package config

import (
	"fmt"
	"slices"
	"strings"

	"kagami/messages"
)

// CheckGroup validates a group's configs against the node's minimum and maximum settings.
func CheckGroup(group map[string]string, node Values) error {
	type limited struct{ key, least, most string }
	keys := []limited{
		{GroupSessionTimeout, ConsumerMinSessionTimeout, ConsumerMaxSessionTimeout},
		{GroupHeartbeatInterval, ConsumerMinHeartbeatInterval, ConsumerMaxHeartbeatInterval},
		{GroupAssignmentInterval, ConsumerMinAssignmentInterval, ConsumerMaxAssignmentInterval},
	}
	for _, n := range shareNumbers() {
		_, least, most := shareNodeKeys(n.key)
		keys = append(keys, limited{n.key, least, most})
	}
	for _, k := range keys {
		if _, set := group[k.key]; !set {
			continue
		}
		v := Values{set: groupSet, values: group}.Int64(k.key)
		if low, high := node.Int64(k.least), node.Int64(k.most); v < low || v > high {
			return groupSet.Lookup(k.key).errorf("%d is not between %d and %d; see the node settings %s and %s",
				v, low, high, k.least, k.most)
		}
	}
	return nil
}

var clientMetricsSet = newSet("client metrics", nil, []Def{
	{
		Name: "interval.ms", Type: TypeInt, Default: new("300000"), check: between(100, 3600000),
		Doc: "Interval at which clients push metrics.",
	},
	{
		Name: "match", Type: TypeList, Default: new(""), check: clientMatchList(),
		Doc: "Clients that the subscription applies to, as key=pattern items.",
	},
	{Name: "metrics", Type: TypeList, Default: new(""), Doc: "Name prefixes of the subscribed metrics."},
})

// ClientMetrics returns the configs of a client metrics subscription (KIP-714). They are stored
// for compatibility with Kafka's tools, but nodes do not collect client metrics.
func ClientMetrics() *Set { return clientMetricsSet }

func clientMatchList() check {
	keys := []string{
		"client_instance_id", "client_id", "client_software_name", "client_software_version", "client_source_address",
		"client_source_port",
	}
	return check{text: "key=pattern, ...", fn: func(value string) string {
		items := messages.ParseList(value)
		if err := messages.CheckPatternsSize(items); err != nil {
			return "has too many or too large patterns: " + err.Error()
		}
		for _, item := range items {
			key, pattern, ok := strings.Cut(item, "=")
			if !ok || !slices.Contains(keys, strings.TrimSpace(key)) {
				return fmt.Sprintf("has %q, want key=pattern with one of the keys %s", item, strings.Join(keys, ", "))
			}
			if _, err := messages.CompilePatterns([]string{strings.TrimSpace(pattern)}); err != nil {
				return fmt.Sprintf("has a pattern that doesn't compile: %q", pattern)
			}
		}
		return ""
	}}
}

// RootLogger is the name of a node's only configurable logger.
const RootLogger = "root"

var loggerSet = newSet("broker logger", nil, []Def{
	{
		Name: RootLogger, Type: TypeString, check: oneOf("ERROR", "WARN", "INFO", "DEBUG"),
		Doc: "Minimum level of the messages that the node logs.",
	},
})

// Logger returns the BROKER_LOGGER configs, which map logger names to levels.
func Logger() *Set { return loggerSet }
