package messages

import "encoding/json"

// TopicStop describes the stop of a mirror topic. It is stored until the topic is started again.
type TopicStop struct {
	At int64 // when the stop was requested, in milliseconds since 1970; 0 if unknown
	// Retired means that the topic is no longer expected to follow the source, so that it does not
	// count against the mirror's protection.
	Retired bool
	// Consistent means that the topic rolls back to the consistent point, if it has one.
	Consistent bool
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
