// Package escape makes text from another cluster safe to show to an operator.
package escape

import (
	"strings"
	"unicode"
)

// OneLine replaces control characters with spaces, so that text from another cluster can neither
// break a table nor send escape sequences to the terminal.
func OneLine(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, text)
}

// Shell quotes text as one word for a POSIX shell.
func Shell(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }
