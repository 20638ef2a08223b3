package config

import (
	"fmt"
	"math"
	"net"
	"slices"
	"strconv"
	"strings"

	"kagami/messages"
)

// check is a validation rule for a config value, in addition to its type. text describes the valid
// values in the configuration reference. fn returns what is wrong with a value, or "" if it is
// valid.
type check struct {
	text string
	fn   func(value string) string
}

const maxLong = "9223372036854775807"

func parseNumber(value string) float64 {
	n, err := strconv.ParseFloat(strings.TrimSpace(value), 64)
	if err != nil {
		return math.NaN() // the type check has already rejected the value
	}
	return n
}

func atLeast(least float64) check {
	s := strconv.FormatFloat(least, 'f', -1, 64)
	return check{"at least " + s, func(v string) string {
		if parseNumber(v) < least {
			return "is below " + s
		}
		return ""
	}}
}

func between(least, most float64) check {
	a := strconv.FormatFloat(least, 'f', -1, 64)
	b := strconv.FormatFloat(most, 'f', -1, 64)
	return check{a + " to " + b, func(v string) string {
		if n := parseNumber(v); n < least || n > most {
			return fmt.Sprintf("is not from %s to %s", a, b)
		}
		return ""
	}}
}

// notAbove returns a cross-check that the config low does not exceed the config high.
func notAbove(low, high string) func(Values) error {
	return func(v Values) error {
		if a, b := v.Int64(low), v.Int64(high); a > b {
			return fmt.Errorf("%w: %s (%d) is above %s (%d)", messages.ErrInvalidConfig, low, a, high, b)
		}
		return nil
	}
}

// compressionLevels accepts a compression level in the given range, or -1 for the codec's default.
func compressionLevels(least, most float64) check {
	c := between(least, most)
	return check{c.text + ", or -1", func(v string) string {
		if parseNumber(v) == -1 {
			return ""
		}
		return c.fn(v)
	}}
}

func oneOf(values ...string) check {
	names := slices.Clone(values)
	if i := slices.Index(names, ""); i >= 0 {
		names[i] = `""`
	}
	all := strings.Join(names, ", ")
	return check{"one of " + all, func(v string) string {
		if !slices.Contains(values, v) {
			return "is not one of " + all
		}
		return ""
	}}
}

// someOf accepts a list whose items are all among values.
func someOf(values ...string) check {
	all := strings.Join(values, ", ")
	return check{"any of " + all, func(v string) string {
		for _, item := range messages.ParseList(v) {
			if !slices.Contains(values, item) {
				return fmt.Sprintf("has %q, which is not one of %s", item, all)
			}
		}
		return ""
	}}
}

func (c check) notEmpty() check {
	return check{c.text + ", not empty", func(v string) string {
		if len(messages.ParseList(v)) == 0 {
			return "is empty"
		}
		return c.fn(v)
	}}
}

// unsupportedFeature accepts only the value that disables an unsupported Kafka feature.
func unsupportedFeature(allowed, what string) check {
	return check{"only " + allowed, func(v string) string {
		if !strings.EqualFold(strings.TrimSpace(v), allowed) {
			return "is refused: " + what + " is not supported"
		}
		return ""
	}}
}

// throttledReplicas accepts "*", "none" or a list of partition:broker pairs, optionally in the
// brackets that kafka-configs uses.
func throttledReplicas() check {
	return check{"partition:broker items, or *", func(v string) string {
		v = strings.TrimSpace(v)
		if v == "*" || v == "none" {
			return ""
		}
		for _, item := range messages.ParseList(strings.TrimSuffix(strings.TrimPrefix(v, "["), "]")) {
			p, b, ok := strings.Cut(item, ":")
			_, err1 := strconv.ParseUint(p, 10, 31)
			_, err2 := strconv.ParseUint(b, 10, 31)
			if !ok || err1 != nil || err2 != nil {
				return fmt.Sprintf("has %q, want partition:broker, e.g. 0:4, or *", item)
			}
		}
		return ""
	}}
}

func regexList() check {
	return check{"regular expressions (RE2), comma separated", func(v string) string {
		if _, err := messages.CompilePatterns(messages.ParseList(v)); err != nil {
			return "has a bad pattern: " + err.Error()
		}
		return ""
	}}
}

// hostPortList accepts a non-empty list of host:port addresses.
func hostPortList() check {
	return check{"host:port items, at least one", func(v string) string {
		items := messages.ParseList(v)
		if len(items) == 0 {
			return "is empty, want host:port of at least one source broker"
		}
		for _, item := range items {
			if _, addr, ok := strings.Cut(item, "://"); ok {
				item = addr // Kafka clients also accept PLAINTEXT://host:port
			}
			host, port, err := net.SplitHostPort(item)
			n, err2 := strconv.ParseUint(port, 10, 16)
			if err != nil || err2 != nil || n == 0 || host == "" {
				return fmt.Sprintf("has %q, want host:port", item)
			}
		}
		return ""
	}}
}

func aclRules() check {
	return check{"rules type;name;operation;permission;principal, or *", func(v string) string {
		if _, err := CompileACLRules(messages.ParseList(v)); err != nil {
			return err.Error()
		}
		return ""
	}}
}

func listenerList() check {
	return check{"NAME://host:port items", func(v string) string {
		for _, item := range messages.ParseList(v) {
			name, addr, ok := strings.Cut(item, "://")
			_, port, err := net.SplitHostPort(addr)
			if _, err2 := strconv.ParseUint(port, 10, 16); !ok || name == "" || err != nil || err2 != nil {
				return fmt.Sprintf("has %q, want NAME://host:port", item)
			}
		}
		return ""
	}}
}
