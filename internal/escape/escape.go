// Package escape makes text from another cluster safe to show to an operator.
package escape

import (
	"strings"
	"unicode"
)

// OneLine replaces control characters with spaces, so that text from another cluster can neither
// break a table, reverse the direction of a line nor send escape sequences to the terminal.
func OneLine(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.In(r, unicode.Cc, unicode.Bidi_Control, unicode.Zl, unicode.Zp) {
			return ' '
		}
		return r
	}, text)
}

// Shell quotes text as one word for a POSIX shell.
func Shell(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }
