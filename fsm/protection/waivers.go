package protection

import (
	"slices"
	"strings"
)

// Waivers holds the risks that an operator has accepted, as in the mirror config mirror.checks.waived. An entry is a
// [Kind], or a kind, a colon and the name of a topic, a group, a transactional ID or a [Finding.Event]. Except for an
// event, a name that ends with * is a prefix.
type Waivers []string

// Has reports whether the risks of a kind are waived for one name. A waiver of the whole kind does not count.
func (w Waivers) Has(kind Kind, name string) bool { return slices.Contains(w, string(kind)+":"+name) }

// Covers is like [Waivers.Has], but also accepts a prefix of the name.
func (w Waivers) Covers(kind Kind, name string) bool {
	return w.Has(kind, name) || slices.ContainsFunc(w, func(entry string) bool {
		prefix, isPrefix := strings.CutSuffix(entry, "*")
		return isPrefix && strings.HasPrefix(prefix, string(kind)+":") &&
			strings.HasPrefix(string(kind)+":"+name, prefix)
	})
}

// waiversShown is the number of topics or groups up to which a suggested waiver names each.
const waiversShown = 5

// Waivers returns the entries that would waive the finding, or none if that is not possible.
func (f Finding) Waivers() (entries []string) {
	names := slices.Concat(f.Topics, f.Groups, f.TransactionalIDs)
	cannotListNames := len(names) == 0 || len(names) > waiversShown || f.Hidden > 0
	switch {
	case !f.Risk || !f.Kind.info().waivable:
		return nil
	case f.Event != "":
		names = []string{f.Event}
	case cannotListNames || slices.ContainsFunc(names, needsQuotes):
		return []string{string(f.Kind)}
	}
	for _, name := range names {
		entries = append(entries, string(f.Kind)+":"+name)
	}
	return entries
}

// Apply turns the waived risks into notes. It splits a finding of which only some topics or groups are waived.
// Whoever reports transactional IDs must do that for them, because they are part of the text.
func (w Waivers) Apply(findings []Finding) (out []Finding) {
	for _, f := range findings {
		if !f.Risk || !f.Kind.info().waivable {
			out = append(out, f)
			continue
		}
		isWaived := func(name string) bool { return w.Covers(f.Kind, name) }
		isOpen := func(name string) bool { return !isWaived(name) }
		waived := f
		waived.Risk = false
		waived.Waived = true
		names := slices.Concat(f.Topics, f.Groups, f.TransactionalIDs)
		switch {
		case f.Event != "" && w.Has(f.Kind, f.Event):
			out = append(out, waived)
		case f.Event != "" && f.Kind != KindEarlyRemoval: // an application may purge its topic all the time
			out = append(out, f)
		case slices.Contains(w, string(f.Kind)), len(names) > 0 && !slices.ContainsFunc(names, isOpen):
			out = append(out, waived)
		case slices.ContainsFunc(names, isWaived):
			waived.Topics = slices.DeleteFunc(slices.Clone(f.Topics), isOpen)
			waived.Groups = slices.DeleteFunc(slices.Clone(f.Groups), isOpen)
			f.Topics = slices.DeleteFunc(slices.Clone(f.Topics), isWaived)
			f.Groups = slices.DeleteFunc(slices.Clone(f.Groups), isWaived)
			out = append(out, f, waived)
		default:
			out = append(out, f)
		}
	}
	return out
}
