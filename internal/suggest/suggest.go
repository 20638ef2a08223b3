// Package suggest finds the name that a user probably meant to type.
package suggest

import "github.com/agnivade/levenshtein"

// Closest returns the candidate with the smallest edit distance to word. It returns "" if even that
// candidate needs more than two edits, or for a long word, more than one edit per four characters.
// Ties go to the candidate that sorts first.
func Closest(word string, candidates []string) string {
	best := ""
	limit := max(2, len(word)/4)
	for _, c := range candidates {
		if len(word) > len(c)+limit {
			continue // too different, and a very long word would be slow to compare
		}
		d := levenshtein.ComputeDistance(word, c)
		winsTie := d == limit && (best == "" || c < best)
		if d < limit || winsTie {
			best = c
			limit = d
		}
	}
	return best
}
