package protection

import "slices"

// Waivers holds the risks that an operator has accepted, as in the mirror config mirror.checks.waived. An entry is a
// [Kind], or a kind, a colon and the name of a topic, a group or a [Finding.Event].
type Waivers []string

// Has reports whether the risks of a kind are waived for one name. A waiver of the whole kind does not count.
func (w Waivers) Has(kind Kind, name string) bool { return slices.Contains(w, string(kind)+":"+name) }

// waivable is false for the kinds that mean that the source cannot be read as selected. A waiver would make the window a lie.
func (k Kind) waivable() bool {
	return !k.NotCopied() && !k.isCause() && !slices.Contains([]Kind{"", KindOffsetsAge, KindGroupsDenied, KindLoginFails, KindUnchecked, KindTargetStalled, KindTargetPromoted, KindTargetPending}, k)
}

// waiversShown is the number of topics or groups up to which a suggested waiver names each.
const waiversShown = 5

// Waivers returns the entries that would waive the finding, or none if that is not possible.
func (f Finding) Waivers() (entries []string) {
	names := slices.Concat(f.Topics, f.Groups)
	switch {
	case !f.Risk || !f.Kind.waivable():
		return nil
	case f.Event != "":
		names = []string{f.Event}
	case len(names) == 0 || len(names) > waiversShown || f.Hidden > 0 || slices.ContainsFunc(names, needsQuotes):
		return []string{string(f.Kind)}
	}
	for _, name := range names {
		entries = append(entries, string(f.Kind)+":"+name)
	}
	return entries
}

// Apply turns the waived risks into notes. It splits a finding of which only some topics or groups are waived.
func (w Waivers) Apply(findings []Finding) (out []Finding) {
	for _, f := range findings {
		if !f.Risk || !f.Kind.waivable() {
			out = append(out, f)
			continue
		}
		isWaived := func(name string) bool { return w.Has(f.Kind, name) }
		isOpen := func(name string) bool { return !isWaived(name) }
		note := f
		note.Risk, note.Waived = false, true
		names := slices.Concat(f.Topics, f.Groups)
		switch {
		case f.Event != "" && isOpen(f.Event):
			out = append(out, f)
		case f.Event != "", slices.Contains(w, string(f.Kind)), len(names) > 0 && !slices.ContainsFunc(names, isOpen):
			out = append(out, note)
		case slices.ContainsFunc(names, isWaived):
			note.Topics, note.Groups = slices.DeleteFunc(slices.Clone(f.Topics), isOpen), slices.DeleteFunc(slices.Clone(f.Groups), isOpen)
			f.Topics, f.Groups = slices.DeleteFunc(slices.Clone(f.Topics), isWaived), slices.DeleteFunc(slices.Clone(f.Groups), isWaived)
			out = append(out, f, note)
		default:
			out = append(out, f)
		}
	}
	return out
}
