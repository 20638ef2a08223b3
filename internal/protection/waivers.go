package protection

import (
	"slices"
)

// Waivers holds the risks that an operator has accepted, as in the mirror config mirror.checks.waived. An entry is a
// [Kind], or a kind, a colon and the name of a topic, a group or an [Finding.Event].
type Waivers []string

// Has reports whether the risks of a kind are waived for one name. A waiver of the whole kind does not count.
func (w Waivers) Has(kind Kind, name string) bool { return slices.Contains(w, string(kind)+":"+name) }
