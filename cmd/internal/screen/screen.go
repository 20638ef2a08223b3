// Package screen shortens the tables and lists of a command, so that its output fits one screen however many topics
// there are. Whatever is left out is counted. Each function takes all, the value of [Flag], and shortens nothing if it
// is set.
package screen

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"kagami/fsm/protection"
	"kagami/internal/escape"
	"kagami/internal/plural"
	"kagami/messages"
)

// Flag is the name of the option that asks for everything.
const Flag = "show-all"

const (
	completeMax  = 10 // a table of up to this many rows is not shortened
	rowsShown    = 5  // of a longer table
	similarShown = 2  // of each kind of message in a longer list
)

// First returns the rows to print, and the number of the others.
func First[T any](rows []T, all bool) (shown []T, more int) {
	if all || len(rows) <= completeMax {
		return rows, 0
	}
	return rows[:rowsShown], len(rows) - rowsShown
}

// Worst is like [First], but shortens a table to the rows with the highest severity. Severities are compared
// element by element, and a negative one stands for an unknown amount, which is the worst. It does not modify rows.
func Worst[T any](rows []T, all bool, severity func(T) []int64) (shown []T, more int) {
	if _, more := First(rows, all); more == 0 {
		return rows, 0
	}
	unknownLast := func(a, b int64) int { return cmp.Compare(uint64(a), uint64(b)) }
	worstFirst := func(a, b T) int { return slices.CompareFunc(severity(b), severity(a), unknownLast) }
	return First(slices.SortedStableFunc(slices.Values(rows), worstFirst), all)
}

// If returns the severity of a condition.
func If(bad bool) int64 {
	if bad {
		return 1
	}
	return 0
}

// More returns the line that ends a shortened table. noun is singular.
func More(n int, noun string) string {
	return fmt.Sprintf("and %s; --%s lists all", plural.Count(n, "more "+noun), Flag)
}

// Names joins the first names, and counts the others.
func Names(names []string, all bool) string {
	shown, _ := First(names, all)
	return escape.OneLine(messages.ListAtMost(names, len(shown)))
}

// Fold keeps the first messages of each frequent kind, and replaces the rest with their summary. A message that is
// repeated for every topic then cannot bury another one.
func Fold[T any](items []T, all bool, kind func(T) string, summarize func(rest []T) T) (shown []T) {
	byKind := map[string][]T{}
	for _, item := range items {
		byKind[kind(item)] = append(byKind[kind(item)], item)
	}
	for _, item := range items {
		switch similar := byKind[kind(item)]; {
		case len(similar) == 0: // folded already
		case all || len(similar) <= rowsShown:
			shown = append(shown, item)
		default:
			shown = append(shown, similar[:similarShown]...)
			shown = append(shown, summarize(similar[similarShown:]))
			delete(byKind, kind(item))
		}
	}
	return shown
}

// Findings folds the findings of each kind. The summary has the topics and groups of those that it replaces.
func Findings(findings []protection.Finding, all bool) []protection.Finding {
	kind := func(f protection.Finding) string { return fmt.Sprint(f.Kind, f.Risk) }
	return Fold(findings, all, kind, func(rest []protection.Finding) protection.Finding {
		sum := protection.Finding{Kind: rest[0].Kind, Risk: rest[0].Risk}
		sum.Text = fmt.Sprintf("%d more findings of this kind; --%s lists all", len(rest), Flag)
		for _, f := range rest {
			sum.Topics = append(sum.Topics, f.Topics...)
			sum.Groups = append(sum.Groups, f.Groups...)
			sum.Hidden += f.Hidden
		}
		sum.Topics = slices.Compact(slices.Sorted(slices.Values(sum.Topics)))
		sum.Groups = slices.Compact(slices.Sorted(slices.Values(sum.Groups)))
		return sum
	})
}

// Describe returns a finding as one line without control characters.
func Describe(f protection.Finding, all bool) string {
	if all {
		return escape.OneLine(f.Describe(math.MaxInt))
	}
	return escape.OneLine(f.String())
}

// Tally lists how often each state occurs, such as "2 at risk, 998 protected".
func Tally(states map[string]int) string {
	var parts []string
	for _, state := range slices.Sorted(maps.Keys(states)) {
		parts = append(parts, fmt.Sprintf("%d %s", states[state], state))
	}
	return strings.Join(parts, ", ")
}
