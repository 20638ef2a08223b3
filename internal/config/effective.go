package config

import (
	"maps"
	"strconv"
	"strings"

	"kagami/messages"
)

// Source is the origin of a config value. The numbers are those of DescribeConfigs.
type Source int8

// Config sources. Kafka defines none for mirror configs, so they are reported as UNKNOWN.
const (
	SourceMirror        Source = 0
	SourceTopic         Source = 1
	SourceBroker        Source = 2
	SourceBrokerDefault Source = 3
	SourceStatic        Source = 4
	SourceDefault       Source = 5
	SourceLogger        Source = 6
	SourceClientMetrics Source = 7
	SourceGroup         Source = 8
)

// Layer holds the config values of one origin, such as the properties file. In a list of layers,
// earlier ones take precedence.
type Layer struct {
	Source Source
	Values map[string]string
}

// Candidate is one possible value of a config, like a synonym in DescribeConfigs. Name is the key
// under which it was set. Value is converted to the unit of the requested key, and is nil if there
// is no value.
type Candidate struct {
	Name   string
	Value  *string
	Source Source
	// Written is the value before unit conversion, such as "2" for log.retention.hours=2. It is
	// nil if there is no value, or for a default that Kafka's DescribeConfigs would not list.
	Written *string
}

// Candidates returns all values of a key in order of precedence, ending with the default, or nil
// for an unknown key. The key itself is looked up in resourceLayers, and then its synonyms in
// nodeLayers.
func (s *Set) Candidates(name string, resourceLayers, nodeLayers []Layer) []Candidate {
	d := s.defs[name]
	if d == nil {
		return nil
	}
	var out []Candidate
	for _, l := range resourceLayers {
		if v, ok := l.Values[name]; ok {
			out = append(out, Candidate{name, &v, l.Source, &v})
		}
	}
	last := name
	scaled := false
	ofNode := false
	for _, syn := range d.Synonyms {
		last = syn.Name
		scaled = syn.Factor > 1
		for _, l := range nodeLayers {
			if v, ok := l.Values[syn.Name]; ok {
				value := multiply(v, syn.Factor)
				out = append(out, Candidate{syn.Name, &value, l.Source, &v})
				ofNode = true
			}
		}
	}
	written := d.Default
	if scaled {
		// The last synonym has a different unit, as log.retention.hours does. Like Kafka, list its
		// default only if the node's config sets one of the synonyms.
		written = nil
		if ofNode {
			written = Broker().defs[last].Default
		}
	}
	return append(out, Candidate{last, d.Default, SourceDefault, written})
}

// multiply scales a number by factor. Negative values, which mean no limit, and non-numbers are
// returned unchanged.
func multiply(value string, factor int64) string {
	n, err := strconv.ParseInt(strings.TrimSpace(value), 10, 64)
	if factor <= 1 || err != nil || n < 0 {
		return value
	}
	return strconv.FormatInt(n*factor, 10)
}

// BrokerMap merges a node's configs into a new map. Dynamic values override static ones.
func BrokerMap(dynamic, static map[string]string) map[string]string {
	out := maps.Clone(static)
	if out == nil {
		out = make(map[string]string, len(dynamic))
	}
	maps.Copy(out, dynamic)
	return out
}

// Values provides typed access to validated configs. A missing key or an unparsable number yields
// the default.
type Values struct {
	set    *Set
	values map[string]string
	node   map[string]string // has the synonyms of the keys that values lacks
}

// TopicValues returns a topic's effective configs. Topic values override node values (see
// [BrokerMap]), which override the defaults. The result refers to both maps.
func TopicValues(topic, node map[string]string) Values {
	return Values{set: topicSet, values: topic, node: node}
}

// MirrorValues reads the configs of a mirror.
func MirrorValues(configs map[string]string) Values { return Values{set: mirrorSet, values: configs} }

// BrokerValues returns a node's effective configs. Dynamic values override static ones.
func BrokerValues(dynamic, static map[string]string) Values {
	if len(dynamic) == 0 { // the usual case needs no copy
		return Values{set: brokerSet, values: static}
	}
	return Values{set: brokerSet, values: BrokerMap(dynamic, static)}
}

// String returns the named config's value or default, or "" if it has neither.
func (v Values) String(name string) string {
	if s, ok := v.values[name]; ok {
		return s
	}
	if d := v.set.Lookup(name); d != nil {
		for _, syn := range d.Synonyms {
			if s, ok := v.node[syn.Name]; ok {
				return multiply(s, syn.Factor)
			}
		}
	}
	return v.defaultValue(name)
}

// Int64 returns the value of an int, short or long.
func (v Values) Int64(name string) int64 {
	n, err := strconv.ParseInt(strings.TrimSpace(v.String(name)), 10, 64)
	if err != nil {
		n, _ = strconv.ParseInt(v.defaultValue(name), 10, 64)
	}
	return n
}

// Int is Int64 for values that fit an int.
func (v Values) Int(name string) int { return int(v.Int64(name)) }

// Float returns the value of a double.
func (v Values) Float(name string) float64 {
	n, err := strconv.ParseFloat(strings.TrimSpace(v.String(name)), 64)
	if err != nil {
		n, _ = strconv.ParseFloat(v.defaultValue(name), 64)
	}
	return n
}

// Bool returns the value of a boolean.
func (v Values) Bool(name string) bool {
	return strings.EqualFold(strings.TrimSpace(v.String(name)), "true")
}

// List returns the items of a comma-separated list config.
func (v Values) List(name string) []string { return messages.ParseList(v.String(name)) }

func (v Values) defaultValue(name string) string {
	if d := v.set.Lookup(name); d != nil && d.Default != nil {
		return *d.Default
	}
	return ""
}
