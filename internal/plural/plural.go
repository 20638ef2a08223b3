// Package plural makes the words of a message agree with a number.
package plural

import (
	"fmt"

	"github.com/dustin/go-humanize/english"
)

// Integer is any type in which things are counted.
type Integer interface {
	~int | ~int8 | ~int16 | ~int32 | ~int64 | ~uint | ~uint8 | ~uint16 | ~uint32 | ~uint64
}

// Count returns n and a noun, such as "1 record" or "0 quarantine entries". The noun is given in the singular, and
// its last word must have a regular plural.
func Count[N Integer](n N, noun string) string {
	return Phrase(n, noun, english.PluralWord(2, noun, ""))
}

// Phrase returns n and the words that agree with it, such as "1 topic is" or "2 topics are".
func Phrase[N Integer](n N, one, many string) string {
	return fmt.Sprintf("%d %s", n, Word(n, one, many))
}

// Word returns one if n is 1, and otherwise many.
func Word[N Integer](n N, one, many string) string {
	if n == 1 {
		return one
	}
	return many
}
