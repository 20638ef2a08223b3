package diff

import (
	"regexp"
	"slices"
	"strings"
)

// knownDifference describes an intended difference between the responses of Kafka and Kagami. In
// its patterns, * matches any text and an empty pattern matches everything.
type knownDifference struct {
	key  int16
	step string // pattern for the step name
	path string // pattern for the field path
	// kafka and kagami are patterns for the value that each cluster returns.
	kafka, kagami string
	// optional marks a difference that occurs only in some runs.
	optional bool
	reason   string
}

func (k knownDifference) explains(d difference) bool {
	return (k.key == d.key || k.key == anyKey) && matchesPattern(k.step, d.step) && matchesPattern(k.path, d.path) &&
		matchesPattern(k.kafka, d.kafka) && matchesPattern(k.kagami, d.kagami)
}

// anyKey makes a knownDifference apply to every API.
const anyKey = -1

var patterns = map[string]*regexp.Regexp{}

func matchesPattern(pattern, text string) bool {
	if pattern == "" || pattern == "*" {
		return true
	}
	re := patterns[pattern]
	if re == nil {
		re = regexp.MustCompile("(?s)^" + strings.ReplaceAll(regexp.QuoteMeta(pattern), `\*`, ".*") + "$")
		patterns[pattern] = re
	}
	return re.MatchString(text)
}

func knownDifferences() []knownDifference {
	return slices.Concat(generalDifferences(), versionDifferences(), topicDifferences(), configDifferences(),
		produceDifferences(), fetchDifferences(), groupDifferences(), shareDifferences())
}
