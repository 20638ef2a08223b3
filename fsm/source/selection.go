package source

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"kagami/fsm/protection"
	"kagami/internal/suggest"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// suggestionsMax limits the search for similar names, which compares a name with all of the source's.
	suggestionsMax = 20
	// schemasTopic is where Confluent Schema Registry and Karapace keep their schemas by default.
	schemasTopic = "_schemas"
)

// unmatched is an include pattern that matches no topic on either cluster.
type unmatched struct {
	pattern string
	name    string // the topic name, if the pattern is a literal name
	similar string // an unselected source topic with a similar name, or a pattern that matches some
}

// findUnmatched returns the include patterns that select nothing. It leaves out the names that the source denies.
func (l Local) findUnmatched(in Described) (found []unmatched) {
	if in.Listing == nil {
		return nil
	}
	var existing []string
	for _, item := range l.selector.Include.Items() {
		one, _ := messages.CompilePatterns([]string{item}) // compiled before
		u := unmatched{pattern: item, name: strings.Join(one.Names(), "")}
		if u.name != "" && (!l.isUnlisted(in.Listing, u.name) || !in.Topics[u.name].IsUnknown()) {
			continue
		}
		if existing == nil {
			existing = slices.Sorted(maps.Keys(in.Listing.Topics))
		}
		if slices.ContainsFunc(existing, one.Match) ||
			slices.ContainsFunc(l.Image.Topics(), func(t *metadata.Topic) bool { return one.Match(t.Name) }) {
			continue
		}
		if len(found) < suggestionsMax {
			u.similar = l.findSimilar(u, existing)
		}
		found = append(found, u)
	}
	return found
}

func (l Local) findSimilar(u unmatched, existing []string) string {
	if u.name != "" {
		return suggest.Closest(u.name, filter(existing, l.overlooks))
	}
	// A shell's "orders-*" is the most common mistake.
	asGlob := strings.ReplaceAll(strings.ReplaceAll(u.pattern, ".*", "*"), "*", ".*")
	if one, _ := messages.CompilePatterns([]string{asGlob}); slices.ContainsFunc(existing, one.Match) {
		return asGlob
	}
	return ""
}

// describeSelection returns the findings about include patterns that select nothing, and about topics that applications
// probably need although none selects them.
func (l Local) describeSelection(listing *Listing, all []unmatched) (found []protection.Finding) {
	if listing == nil {
		return nil
	}
	const missing = "selected by the mirror, but the source has no such topic"
	var names, patterns []string
	for _, u := range all {
		switch {
		case !slices.Contains(l.selector.Include.Items(), u.pattern), u.name != "" &&
			(!l.isUnlisted(listing, u.name) || l.mayBeAbsent(u.name)):
		case u.name == "" && u.similar != "":
			patterns = append(patterns, fmt.Sprintf("%.100q (did you mean %.100q?)", u.pattern, u.similar))
		case u.name == "":
			patterns = append(patterns, fmt.Sprintf("%.100q", u.pattern))
		case u.similar == "":
			names = append(names, u.name)
		default:
			found = append(found, protection.Finding{
				Kind: protection.KindMissing, Risk: true, Topics: []string{u.name},
				Text:        missing + "; if you meant " + u.similar + ", which has no copy, correct the name",
				GenericText: missing + "; correct the name",
			})
		}
	}
	describe := topicNote // only a note, unless the name could be a typo for an unselected source topic
	if len(names) > 0 && slices.ContainsFunc(slices.Collect(maps.Keys(listing.Topics)), l.overlooks) {
		describe = topicFinding
	}
	found = append(found,
		describe(protection.KindMissing, names, missing+"; correct the name, or create the topic there")...)
	if len(patterns) > 0 {
		found = append(found, protection.Finding{
			Kind: protection.KindUnusedPattern,
			Text: "no topic that the source lists matches the regular expression " +
				strings.Join(patterns[:min(len(patterns), suggestionsMax)], ", or "),
		})
	}
	_, hasRegistry := listing.Topics[schemasTopic]
	if hasRegistry && l.overlooks(schemasTopic) {
		found = append(found, protection.Finding{
			Kind: protection.KindSchemas, Topics: []string{schemasTopic},
			Text: "not mirrored, although a schema registry keeps its schemas there and applications may need them " +
				"to read records; include each topic, or exclude it to end this note",
		})
	}
	return found
}

// excludedByName returns the sorted topics of the source that have no copy because an exclude pattern spells out their
// name. Commands add such patterns for one topic, and they outlast it. listing may be nil.
func (l Local) excludedByName(listing *Listing) []string {
	if listing == nil {
		return nil
	}
	names := slices.Compact(slices.Sorted(slices.Values(l.selector.Exclude.Names())))
	return filter(names, func(name string) bool {
		there, listed := listing.Topics[name]
		local := l.Image.Topic(name)
		hasCopy := local != nil && (local.IsMirrored() || local.IsCopyOf(there.ID))
		return listed && !hasCopy && name != schemasTopic
	})
}

// mayBeAbsent reports whether the operator has accepted that the source deletes a topic.
func (l Local) mayBeAbsent(name string) bool {
	return l.ephemeral.Match(name) || l.Image.HasQuarantined(name)
}

// overlooks reports whether a source topic has no copy, and no pattern of the mirror mentions it.
func (l Local) overlooks(name string) bool {
	lacksCopy := !messages.IsInternalTopic(name) && l.Image.Topic(name) == nil
	return lacksCopy && !l.selector.Include.Match(name) && !l.selector.Exclude.Match(name)
}

// Preview returns the sorted topics that the mirror would copy once they are started, and the findings that it would
// then have. in needs a listing, and reversed holds the result for the names of [Local.MayBeReversed].
func (l Local) Preview(
	in Described, plan Plan, reversed map[string]bool,
) (topics []string, found []protection.Finding) {
	c := l.Check(in, plan, Outcome{Reversed: reversed}, l.Image, nil)
	c.tooSmall = nil
	topics = slices.Clone(plan.Healthy)
	for _, t := range plan.Discovered {
		topics = append(topics, t.Name)
	}
	var copies, loops []string
	for _, name := range slices.Sorted(maps.Keys(in.Listing.Topics)) {
		local := l.Image.Topic(name)
		id := in.Listing.Topics[name].ID
		isInUse := local != nil && local.Mirror != "" && local.Desired != messages.DesiredStopped
		switch {
		case local == nil || !l.selector.Discovers(name) || isInUse:
		case reversed[name]:
			loops = append(loops, name)
		case local.ID == id || (local.SourceID() != local.ID && local.IsCopyOf(id)):
			copies = append(copies, name)
		}
	}
	all, _ := l.Findings(in.Listing, c)
	for _, f := range all {
		if f.Kind == protection.KindConflict {
			f.Topics = filter(f.Topics, func(name string) bool { return !slices.Contains(copies, name) })
		}
		endsWithStart := slices.Contains([]protection.Kind{
			protection.KindStopped, protection.KindReversed, protection.KindNotStarted,
		}, f.Kind)
		if !endsWithStart && (f.Kind != protection.KindConflict || len(f.Topics) > 0) {
			found = append(found, f)
		}
	}
	found = slices.Concat(found,
		topicFinding(protection.KindWritable, copies,
			"this cluster has a writable copy, as after a failover; to see what mirroring it would remove, "+
				"run kagami mirror start --dry-run --topics TOPICS"),
		topicFinding(protection.KindReversed, loops,
			"the source mirrors each such topic from this cluster, so it cannot be mirrored here"))
	return slices.Sorted(slices.Values(append(topics, copies...))), found
}
