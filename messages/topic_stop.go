package messages

import (
	"encoding/json"
	"fmt"
	"strings"
)

// TopicStop describes the stop of a mirror topic. It is stored in a topic config until the topic is
// started again.
type TopicStop struct {
	At int64 // when the stop was requested, in milliseconds since 1970; 0 if unknown
	// Retired means that the topic is no longer expected to follow the source, so that it does not
	// count against the mirror's protection.
	Retired bool
	// Consistent means that the topic rolls back to the consistent point, if it has one.
	Consistent bool
}

const topicStopFormat, consistentSuffix = "%d %t", " consistent"

// String encodes s for [ParseTopicStop].
func (s TopicStop) String() string {
	if s.Consistent {
		return fmt.Sprintf(topicStopFormat+consistentSuffix, s.At, s.Retired)
	}
	return fmt.Sprintf(topicStopFormat, s.At, s.Retired)
}

// ParseTopicStop decodes a config value. An empty or malformed one yields the zero value.
func ParseTopicStop(value string) (s TopicStop) {
	value, s.Consistent = strings.CutSuffix(value, consistentSuffix)
	if _, err := fmt.Sscanf(value, topicStopFormat, &s.At, &s.Retired); err != nil {
		return TopicStop{}
	}
	return s
}

// SourceOutage describes a source that does not respond. It is stored in a mirror config until the
// source is back, so that it appears in the audit trail and outlasts a change of the coordinator.
type SourceOutage struct {
	Since int64 // milliseconds since 1970
	Error string
}

// String encodes o for [ParseSourceOutage].
func (o SourceOutage) String() string {
	encoded, _ := json.Marshal(o) // integers and a string always encode
	return string(encoded)
}

// ParseSourceOutage decodes a config value. ok is false if it is empty or malformed.
func ParseSourceOutage(value string) (o SourceOutage, ok bool) {
	err := json.Unmarshal([]byte(value), &o)
	return o, err == nil
}
