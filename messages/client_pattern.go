package messages

import (
	"fmt"
	"regexp"
	"regexp/syntax"
)

// Limits on a regular expression from a client. RE2's matching time is proportional to the input
// length times the size of the compiled pattern. Without the limits, a 1 KB pattern such as
// (a?){500}(a?){500}... takes a second to match one name, and parsing an 8 MB pattern takes 2 GB of
// memory.
const (
	clientPatternBytesMax = 4096
	clientPatternSizeMax  = 8192 // maximum number of instructions in the compiled pattern, as estimated by patternSize
)

// CompileClientPattern compiles an RE2 expression from an untrusted client, anchored at both ends.
// The error wraps [ErrInvalidRegex] if the pattern is invalid or too expensive.
func CompileClientPattern(pattern string) (*regexp.Regexp, error) {
	if len(pattern) > clientPatternBytesMax {
		return nil, fmt.Errorf("%w: it has %d bytes, at most %d are allowed",
			ErrInvalidRegex, len(pattern), clientPatternBytesMax)
	}
	tree, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		return nil, fmt.Errorf("%w: %q: %w", ErrInvalidRegex, pattern, err)
	}
	if patternSize(tree, clientPatternSizeMax) > clientPatternSizeMax {
		return nil, fmt.Errorf("%w: %q: counted repetitions make it too large", ErrInvalidRegex, pattern)
	}
	re, err := regexp.Compile("^(?:" + pattern + ")$")
	if err != nil {
		return nil, fmt.Errorf("%w: %q: %w", ErrInvalidRegex, pattern, err)
	}
	return re, nil
}

// Limits on the total size of a mirror's pattern list.
const (
	patternListItemsMax = 10_000
	patternListBytesMax = 32 << 10
	patternListSizeMax  = 64 << 10
)

// CheckPatternsSize rejects a pattern list that has too many items or bytes ([ErrInvalidConfig]) or
// would compile to too many instructions ([ErrInvalidRegex]). It leaves syntax errors to the caller.
func CheckPatternsSize(items []string) error {
	if len(items) > patternListItemsMax {
		return fmt.Errorf("%w: there are more than %d patterns", ErrInvalidConfig, patternListItemsMax)
	}
	bytes := 0
	size := 0
	for _, item := range items {
		if bytes += len(item); bytes > patternListBytesMax {
			return fmt.Errorf("%w: the patterns have more than %d bytes", ErrInvalidConfig, patternListBytesMax)
		}
		if tree, err := syntax.Parse(item, syntax.Perl); err == nil {
			size += patternSize(tree, patternListSizeMax)
		}
		if size > patternListSizeMax {
			return fmt.Errorf("%w: pattern %.100q: counted repetitions make it, or the whole list, too large",
				ErrInvalidRegex, item)
		}
	}
	return nil
}

// patternSize estimates the number of instructions that a pattern compiles to. The result is
// capped at limit+1.
func patternSize(re *syntax.Regexp, limit int) int {
	size := 1 // a character class is one instruction, whatever its size
	if re.Op == syntax.OpLiteral {
		size = len(re.Rune)
	}
	for _, sub := range re.Sub {
		size = min(size+patternSize(sub, limit), limit+1)
	}
	if re.Op == syntax.OpRepeat {
		size *= max(re.Min+1, re.Max)
	}
	return min(size, limit+1)
}
