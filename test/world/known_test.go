package world

import "slices"

// knownFailure is a fault of the product that scenarios tolerate until it is fixed.
type knownFailure struct {
	name    string
	rule    rule
	matches func(violation) bool
}

const uncountedRollback = "a truncation that removes a COMMIT marker neither counts nor exports the records before it"

var knownFailures = []knownFailure{
	{uncountedRollback, ruleRemoval, func(v violation) bool {
		return (v.move != nil || v.site.truncatable[v.topic]) && !slices.ContainsFunc(v.records, func(r record) bool { return !r.transactional || !v.site.hasAborted(v.topic, r) })
	}},
	{uncountedRollback, ruleWindow, func(v violation) bool {
		others := slices.DeleteFunc(slices.Clone(v.records), func(r record) bool { return r.transactional && v.site.hasAborted(v.topic, r) })
		return v.counted > 0 && int64(len(others)) <= v.counted
	}},
}

// hasAborted reports whether a record that is not readable is still in the log.
func (s *site) hasAborted(topic string, r record) bool {
	detail, _ := s.topic(topic)
	rest, _, err := s.fetch(detail, r.partition, r.offset, false)
	return err == nil && len(rest) > 0 && string(rest[0].Value) == r.value
}
