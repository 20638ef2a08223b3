package plural

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWordsAgreeWithTheNumber(t *testing.T) {
	for want, got := range map[string]string{
		"0 records":            Count(0, "record"),
		"1 record":             Count(int64(1), "record"),
		"4294967297 records":   Count(uint64(1<<32+1), "record"),
		"2 ACLs":               Count(2, "ACL"),
		"2 quarantine entries": Count(2, "quarantine entry"),
		"1 topic is":           Phrase(1, "topic is", "topics are"),
		"2 topics are":         Phrase(2, "topic is", "topics are"),
	} {
		require.Equal(t, want, got)
	}
}
