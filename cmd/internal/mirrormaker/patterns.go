package mirrormaker

import (
	"iter"
	"regexp"
	"slices"
	"strings"

	"kagami/messages"
)

const matchAll = ".*"

// selection holds the RE2 patterns that select topics or groups.
type selection struct{ include, exclude []string }

var (
	// unportable matches what RE2 accepts with another meaning than Java: nested classes, intersections, the flag U,
	// and a count whose comma has become a bar. It also matches quoted text, which [alternatives] may have split, and
	// what suggests a config provider or the next line of the file.
	unportable = regexp.MustCompile(`\[[^\]]*(\[|&&)|\(\?[a-z-]*U|\{[^}]*\||\\Q|\$\{|["'=:]|[^!-~]`)
	flagGroup  = regexp.MustCompile(`^\(\?[a-zA-Z-]+\)`)
	listComma  = regexp.MustCompile(`\s*,\s*`)
	// assignment matches a list that continues into the next setting, whose value must not be split and printed.
	assignment = regexp.MustCompile(`\w\s*=`)
)

// portable reports whether a pattern of Java means the same in a mirror, and may be printed.
func portable(pattern string) bool {
	_, err := messages.CompilePatterns([]string{pattern})
	return err == nil && !unportable.MatchString(strings.NewReplacer("(?:", "(", "(?i:", "(").Replace(pattern))
}

// includeList converts a list of patterns to include. If the result is not exact, it selects more.
func includeList(list string) (s selection, exact bool) {
	exact = true
	patterns := alternatives(list)
	for _, pattern := range patterns {
		rest, excluded := cutLookaheads(strings.TrimSpace(pattern))
		switch {
		case !portable(rest):
			return selection{include: []string{matchAll}}, false
		// An exclusion applies to the whole list, so it could remove what another pattern selects.
		case len(excluded) > 0 && len(patterns) > 1, slices.ContainsFunc(excluded, func(p string) bool {
			return !portable(p)
		}):
			exact = false
		default:
			s.exclude = append(s.exclude, excluded...)
		}
		s.include = append(s.include, rest)
	}
	return s, exact
}

// excludeList converts a list of patterns to exclude. If the result is not exact, it excludes less.
func excludeList(list string) (patterns []string, exact bool) {
	if assignment.MatchString(list) {
		return nil, false
	}
	all := alternatives(list)
	patterns = slices.DeleteFunc(slices.Clone(all), func(p string) bool { return !portable(p) })
	return patterns, len(patterns) == len(all)
}

// cutLookaheads removes the negative lookaheads from the beginning of a pattern, and returns patterns for what they
// reject.
func cutLookaheads(pattern string) (rest string, excluded []string) {
	for {
		after, ok := strings.CutPrefix(strings.TrimPrefix(pattern, "^"), "(?!")
		end := indexOutside(after, ')')
		if !ok || end < 0 {
			return pattern, excluded
		}
		excluded = append(excluded, "("+after[:end]+").*")
		pattern = after[end+1:]
	}
}

// alternatives splits a list into its patterns. MirrorMaker 2 joins the items with bars and compiles them as one
// expression. So a comma within a group is a bar too, and a flag such as (?i) applies to all later items.
func alternatives(list string) (patterns []string) {
	rest := listComma.ReplaceAllString(list, "|")
	flags := ""
	for rest != "" {
		end := indexOutside(rest, '|')
		if end < 0 {
			end = len(rest)
		}
		pattern := rest[:end]
		if pattern != "" {
			patterns = append(patterns, flags+pattern)
		}
		for i := range outside(pattern) {
			flags += flagGroup.FindString(pattern[i:])
		}
		rest = strings.TrimPrefix(rest[end:], "|")
	}
	return patterns
}

// indexOutside returns the first position of c that [outside] yields, or -1.
func indexOutside(pattern string, c byte) int {
	for i := range outside(pattern) {
		if pattern[i] == c {
			return i
		}
	}
	return -1
}

// outside yields the positions in a pattern that are neither escaped nor within a group, a class or a count.
func outside(pattern string) iter.Seq[int] {
	return func(yield func(int) bool) {
		groups := 0
		classes := 0
		for i := 0; i < len(pattern); i++ {
			if groups == 0 && classes == 0 && !yield(i) {
				return
			}
			switch c := pattern[i]; {
			case c == '\\':
				i++
			case c == '[':
				classes++
			case c == ']' && classes > 0:
				classes--
			case classes > 0:
			case c == '(' || c == '{':
				groups++
			case (c == ')' || c == '}') && groups > 0:
				groups--
			}
		}
	}
}
