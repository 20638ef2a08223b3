package diff

import (
	"flag"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "regenerate the reference pages")

const compatibility = "../../docs/reference/compatibility.md"

func TestCompatibilityPage(t *testing.T) {
	have, err := os.ReadFile(compatibility)
	require.NoError(t, err)
	handWritten, _, _ := strings.Cut(string(have), generatedMarker)
	want := handWritten + renderCompatibilityPage(knownDifferences())
	if *update {
		require.NoError(t, os.WriteFile(compatibility, []byte(want), 0o600))
		return
	}
	require.Equal(t, want, string(have),
		"the page is out of date: run go test ./test/diff -run TestCompatibilityPage -update")
}

func TestKnownDifferencesHaveReasons(t *testing.T) {
	for _, k := range knownDifferences() {
		require.NotEmpty(t, k.path, "%s %q", apiName(k.key), k.step)
		require.Greater(t, len(k.reason), 10, "%s %q has no reason", apiName(k.key), k.step)
	}
}

func TestCompareReportsDifferingFields(t *testing.T) {
	a := flatResponse{"response": "received", "Topics[\"t\"]": "present", "Topics[\"t\"].ErrorCode": "0", "X": "1"}
	b := flatResponse{"response": "received", "X": "2"}
	require.Equal(t, []difference{
		{path: "Topics[\"t\"]", kafka: "present", kagami: absent},
		{path: "X", kafka: "1", kagami: "2"},
	}, compare(a, b))
	require.Empty(t, compare(a, a))
	require.True(t, knownDifference{key: 3, path: "Topics[*]", kagami: absent}.explains(compare(a, b)[0].withKey(3)))
	require.False(t,
		knownDifference{key: 3, path: "Topics[*]", kagami: "present"}.explains(compare(a, b)[0].withKey(3)))
	require.False(t, knownDifference{key: 4, path: "Topics[*]"}.explains(compare(a, b)[0].withKey(3)))
}

func (d difference) withKey(key int16) difference { d.key = key; return d }
