package messages

import (
	"fmt"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
)

// The mirror configs that select topics, and the default exclude list.
const (
	MirrorTopicsIncludeConfig  = "mirror.topics.include"
	MirrorTopicsExcludeConfig  = "mirror.topics.exclude"
	MirrorTopicsExcludeDefault = "__.*"
)

// DefaultExcludeAdvice explains a topic that [TopicSelector.ExcludesOnlyByDefault] reports.
const DefaultExcludeAdvice = MirrorTopicsExcludeConfig + " has the default pattern " + MirrorTopicsExcludeDefault +
	"; narrow that pattern if an application keeps its state there"

// ParseList splits a comma-separated config value. It trims the items and drops empty and
// duplicate ones.
func ParseList(value string) []string {
	var out []string
	seen := map[string]bool{}
	for item := range strings.SplitSeq(value, ",") {
		if item = strings.TrimSpace(item); item != "" && !seen[item] {
			out = append(out, item)
			seen[item] = true
		}
	}
	return out
}

// FormatList is the inverse of [ParseList].
func FormatList(items []string) string { return strings.Join(items, ",") }

// Patterns is a list of RE2 expressions, each anchored at both ends. A dot also matches a line break,
// which a group ID may contain. The zero value and nil match nothing.
type Patterns struct {
	items []string
	res   []*regexp.Regexp
	all   *regexp.Regexp
}

// CompilePatterns compiles items. The error wraps [ErrInvalidRegex] and names
// the first bad one.
func CompilePatterns(items []string) (*Patterns, error) {
	p := &Patterns{items: items}
	if len(items) == 0 {
		return p, nil
	}
	if err := CheckPatternsSize(items); err != nil {
		return nil, err
	}
	for _, item := range items {
		re, err := compilePattern(item)
		if err != nil {
			return nil, err
		}
		p.res = append(p.res, re)
	}
	if len(items) == 1 {
		p.all = p.res[0]
		return p, nil
	}
	re, err := regexp.Compile(`\A(?s:(?:` + strings.Join(items, `)|(?:`) + `))\z`)
	if err != nil {
		return nil, fmt.Errorf("%w: the list %q is too large or too complex: %w",
			ErrInvalidRegex, FormatList(items), err)
	}
	p.all = re
	return p, nil
}

func compilePattern(item string) (*regexp.Regexp, error) {
	switch {
	case item == "" || item != strings.TrimSpace(item):
		return nil, fmt.Errorf("%w: pattern %q is empty or has blanks around it", ErrInvalidRegex, item)
	case strings.Contains(item, ","):
		return nil, fmt.Errorf("%w: pattern %q has a comma, which separates patterns", ErrInvalidRegex, item)
	}
	// Parse the pattern on its own first. An invalid pattern such as "a)(b" would be accepted
	// once it is wrapped in the parentheses below.
	if _, err := syntax.Parse(item, syntax.Perl); err != nil {
		return nil, fmt.Errorf("%w: pattern %q: %w%s", ErrInvalidRegex, item, err, javaAdvice(item))
	}
	re, err := regexp.Compile(`\A(?s:` + item + `)\z`)
	if err != nil {
		return nil, fmt.Errorf("%w: pattern %q: %w", ErrInvalidRegex, item, err)
	}
	return re, nil
}

var (
	lookaround   = regexp.MustCompile(`\(\?<?[!=]`)
	backtracking = regexp.MustCompile(`[*+?}]\+|\(\?>|\\[1-9]`)
)

// javaAdvice returns the end of the error for an invalid pattern that Java would accept, or "".
func javaAdvice(item string) string {
	switch {
	case lookaround.MatchString(item):
		return "; RE2 has no lookahead or lookbehind, so select more and leave out the rest with --exclude or the " +
			"matching exclude setting"
	case backtracking.MatchString(item):
		return "; RE2 has no possessive quantifiers, atomic groups or backreferences, " +
			"so use plain quantifiers and groups"
	}
	return ""
}

// Match reports whether some pattern matches the whole name.
func (p *Patterns) Match(name string) bool {
	return p != nil && p.all != nil && p.all.MatchString(name)
}

// MatchedBy returns the first pattern that matches the whole name.
func (p *Patterns) MatchedBy(name string) (item string, ok bool) {
	if !p.Match(name) {
		return "", false
	}
	for i, re := range p.res {
		if re.MatchString(name) {
			return p.items[i], true
		}
	}
	return "", false
}

// Items lists the patterns in order.
func (p *Patterns) Items() []string {
	if p == nil {
		return nil
	}
	return p.items
}

// Names returns the patterns that spell out a topic name, in which a dot may or may not be escaped.
func (p *Patterns) Names() (names []string) {
	for _, item := range p.Items() {
		if name := strings.ReplaceAll(item, `\.`, "."); CheckTopicName(name) == nil {
			names = append(names, name)
		}
	}
	return names
}

// TopicPatterns holds the include and exclude lists of regular expressions that select the topics
// of a mirror.
type TopicPatterns struct {
	Include []string
	Exclude []string
	// History lists, oldest first, the patterns of stop requests and of the start requests that
	// followed them. Topic discovery, the periodic search for new source topics, skips a topic if the
	// newest entry that matches it comes from a stop request. An explicit start request can still start
	// that topic.
	History []PatternRequest
}

// PatternRequest is a pattern that a start or stop request has added to a mirror.
type PatternRequest struct {
	Pattern     string
	Stop        bool
	WasIncluded bool // the stop took the pattern from the include list
}

// EffectiveTopicPatterns combines the include and exclude lists in a mirror's configs with its history,
// which is nil for a mirror that does not exist yet. If mirror.topics.exclude is unset, the default
// exclude list applies. If it is set but empty, nothing is excluded.
func EffectiveTopicPatterns(configs map[string]string, history []PatternRequest) TopicPatterns {
	exclude, ok := configs[MirrorTopicsExcludeConfig]
	if !ok {
		exclude = MirrorTopicsExcludeDefault
	}
	return TopicPatterns{
		Include: ParseList(configs[MirrorTopicsIncludeConfig]),
		Exclude: ParseList(exclude),
		History: history,
	}.withPrunedHistory()
}

// Start returns t as updated by a start request. Each pattern in the include argument is added to
// t.Include and removed from t.Exclude. Each pattern in the exclude argument is then moved the
// other way.
func (t TopicPatterns) Start(include, exclude []string) TopicPatterns {
	out := t.movePatterns(include, true).movePatterns(exclude, false)
	for _, p := range include {
		out.History = append(out.History, PatternRequest{Pattern: p})
	}
	return out.withPrunedHistory()
}

// StartSelector returns a selector for the topics that a start request should start. A topic is
// selected if it matches the include argument and no exclude pattern. The exclude patterns are the
// exclude argument and t.Exclude, except for patterns that the include argument repeats or that
// stop requests added.
func (t TopicPatterns) StartSelector(include, exclude []string) (TopicSelector, error) {
	if err := CheckPatternsSize(slices.Concat(include, exclude)); err != nil {
		return TopicSelector{}, err
	}
	return TopicPatterns{Include: include, Exclude: t.Start(include, exclude).configuredExcludes()}.Compile()
}

// Stop returns t as updated by a stop request. It moves the given patterns from Include to Exclude,
// so that the periodic search for new source topics does not start the matching topics again.
func (t TopicPatterns) Stop(patterns []string) TopicPatterns {
	out := t.movePatterns(patterns, false)
	configured := t.configuredExcludes()
	for _, p := range patterns {
		if !slices.Contains(configured, p) {
			included := slices.Contains(t.Include, p) ||
				slices.Contains(t.History, PatternRequest{Pattern: p, Stop: true, WasIncluded: true})
			out.History = append(out.History, PatternRequest{Pattern: p, Stop: true, WasIncluded: included})
		}
	}
	return out.withPrunedHistory()
}

// Retire returns t with the given patterns excluded for good. Unlike after [TopicPatterns.Stop], only a
// start request that repeats a pattern lifts it.
func (t TopicPatterns) Retire(patterns []string) TopicPatterns {
	return t.movePatterns(patterns, false).withPrunedHistory()
}

// Restart returns t as updated when the given stopped topics are mirrored again. It undoes the stop
// patterns that match any of them, so that new source topics are discovered as before the stop. Other
// stopped topics are not affected, because discovery never starts a topic that exists.
func (t TopicPatterns) Restart(topics []string) TopicPatterns {
	for _, entry := range t.History {
		p := entry.Pattern
		if re, err := compilePattern(p); err != nil || !entry.Stop || !slices.ContainsFunc(topics, re.MatchString) {
			continue
		}
		t.Exclude = slices.DeleteFunc(slices.Clone(t.Exclude), func(o string) bool { return o == p })
		if entry.WasIncluded && !slices.Contains(t.Include, p) {
			t.Include = append(slices.Clip(t.Include), p)
		}
	}
	return t.withPrunedHistory()
}

// Declare returns t with the lists of a declaration, and the exclude patterns that it kept although
// they are not declared. lastExclude is the exclude list of the previous declaration.
//
// An exclude pattern is removed only if it was declared and no stop request added it. Declare thus
// lifts no stop or retirement. It does not include a pattern that was moved to the exclude list.
func (t TopicPatterns) Declare(declared TopicPatterns, lastExclude []string) (out TopicPatterns, kept []string) {
	configured := t.configuredExcludes()
	kept = slices.DeleteFunc(slices.Clone(t.Exclude), func(p string) bool {
		return slices.Contains(configured, p) &&
			(slices.Contains(declared.Exclude, p) || slices.Contains(lastExclude, p))
	})
	out.Exclude = reorderLike(t.Exclude, slices.Concat(declared.Exclude, kept))
	out.Include = reorderLike(t.Include, slices.DeleteFunc(slices.Clone(declared.Include), func(p string) bool {
		return slices.Contains(kept, p) && !slices.Contains(t.Include, p)
	}))
	// A restart of the stopped topics restores the include patterns that are declared now.
	for _, entry := range t.History {
		stopsDeclared := entry.Stop && slices.Contains(declared.Include, entry.Pattern)
		entry.WasIncluded = stopsDeclared && (entry.WasIncluded || !slices.Contains(out.Include, entry.Pattern))
		out.History = append(out.History, entry)
	}
	return out.withPrunedHistory(), kept
}

// reorderLike returns the distinct items, beginning with those of old in their old order.
func reorderLike(old, items []string) []string {
	retained := slices.DeleteFunc(slices.Clone(old), func(p string) bool { return !slices.Contains(items, p) })
	return ParseList(FormatList(append(retained, items...)))
}

// Declared returns the include and exclude lists without the effects of stop requests.
func (t TopicPatterns) Declared() TopicPatterns {
	out := TopicPatterns{Include: slices.Clone(t.Include), Exclude: t.configuredExcludes()}
	for _, entry := range t.History {
		if entry.WasIncluded && !slices.Contains(out.Include, entry.Pattern) {
			out.Include = append(out.Include, entry.Pattern)
		}
	}
	return out
}

// configuredExcludes returns the exclude patterns other than those added by stop requests.
func (t TopicPatterns) configuredExcludes() []string {
	return slices.DeleteFunc(slices.Clone(t.Exclude), func(p string) bool {
		return slices.ContainsFunc(t.History, func(entry PatternRequest) bool {
			return entry.Stop && entry.Pattern == p
		})
	})
}

// withPrunedHistory returns t without the History entries that have no effect: repeated ones, those whose
// pattern is no longer in Include or Exclude, and start entries that no stop entry precedes.
func (t TopicPatterns) withPrunedHistory() TopicPatterns {
	history := t.History
	t.History = nil
	for _, entry := range history {
		stops := entry.Stop && slices.Contains(t.Exclude, entry.Pattern)
		restarts := !entry.Stop && len(t.History) > 0 && slices.Contains(t.Include, entry.Pattern)
		effective := stops || restarts
		if effective && !slices.Contains(t.History, entry) {
			t.History = append(t.History, entry)
		}
	}
	return t
}

func (t TopicPatterns) movePatterns(patterns []string, toInclude bool) TopicPatterns {
	out := TopicPatterns{Include: slices.Clone(t.Include), Exclude: slices.Clone(t.Exclude)}
	out.History = slices.DeleteFunc(slices.Clone(t.History), func(entry PatternRequest) bool {
		return slices.Contains(patterns, entry.Pattern)
	})
	to := &out.Exclude
	from := &out.Include
	if toInclude {
		to, from = from, to
	}
	for _, p := range patterns {
		*from = slices.DeleteFunc(*from, func(o string) bool { return o == p })
		if !slices.Contains(*to, p) {
			*to = append(*to, p)
		}
	}
	return out
}

// Compile turns the include and exclude lists into a selector that can match topic names.
func (t TopicPatterns) Compile() (TopicSelector, error) {
	include, err := CompilePatterns(t.Include)
	if err != nil {
		return TopicSelector{}, fmt.Errorf("%s: %w", MirrorTopicsIncludeConfig, err)
	}
	exclude, err := CompilePatterns(t.configuredExcludes())
	if err != nil {
		return TopicSelector{}, fmt.Errorf("%s: %w", MirrorTopicsExcludeConfig, err)
	}
	s := TopicSelector{Include: include, Exclude: exclude}
	for _, entry := range slices.Backward(t.History) {
		re, err := compilePattern(entry.Pattern)
		if err != nil {
			return TopicSelector{}, err
		}
		s.history = append(s.history, requestPattern{entry, re})
	}
	return s, nil
}

// TopicSelector decides which source topics are mirrored. Exclude takes precedence over Include,
// and internal topics are never selected.
type TopicSelector struct {
	Include *Patterns
	Exclude *Patterns        // omits the patterns added by stop requests
	history []requestPattern // patterns of earlier start and stop requests, newest first
}

type requestPattern struct {
	PatternRequest
	re *regexp.Regexp
}

// Excludes reports whether topic matches both an include and an exclude pattern. It returns false
// for internal topics.
func (s TopicSelector) Excludes(topic string) bool {
	return s.Include.Match(topic) && s.Exclude.Match(topic) && !IsInternalTopic(topic)
}

// Discovers reports whether the periodic search for new source topics should start mirroring topic.
// The topic must match Include, must not match Exclude, and must not be internal. In addition, the
// newest start or stop request whose pattern matches it must not be a stop.
func (s TopicSelector) Discovers(topic string) bool {
	if !s.Include.Match(topic) || s.Exclude.Match(topic) || IsInternalTopic(topic) {
		return false
	}
	for _, p := range s.history {
		if p.re.MatchString(topic) {
			return !p.Stop
		}
	}
	return true
}

// SkipsAfterStop reports whether only the pattern of an earlier stop request keeps the search for new
// source topics from starting topic.
func (s TopicSelector) SkipsAfterStop(topic string) bool {
	included := s.Include.Match(topic) || slices.ContainsFunc(s.history, func(p requestPattern) bool {
		return p.WasIncluded && p.re.MatchString(topic)
	})
	return included && !s.Exclude.Match(topic) && !IsInternalTopic(topic) && !s.Discovers(topic)
}

// ExcludesOnlyByDefault reports whether topic is included, and [MirrorTopicsExcludeDefault] is the only
// exclude pattern that matches it. It returns false for internal topics.
func (s TopicSelector) ExcludesOnlyByDefault(topic string) bool {
	if !s.Excludes(topic) {
		return false
	}
	for i, re := range s.Exclude.res {
		if s.Exclude.items[i] != MirrorTopicsExcludeDefault && re.MatchString(topic) {
			return false
		}
	}
	return true
}

// ShortList joins the first few names.
func ShortList(names []string) string { return ListAtMost(names, 5) }

// ListAtMost joins the first names, and counts the others.
func ListAtMost(names []string, shown int) string {
	if len(names) > shown {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:shown], ", "), len(names)-shown)
	}
	return strings.Join(names, ", ")
}
