package arch

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
)

// Nodes identify a sentinel error to each other by its text, so errors.Is confuses two that share one.
func TestSentinelTextsAreUnique(t *testing.T) {
	sentinel := regexp.MustCompile(`(?m)^(?:var |\t)([eE]rr[A-Z]\w*) += errors\.New\((".*")\)`)
	owners := map[string]string{}
	for _, p := range packages(t) {
		if isTestSupport(p.path()) || within(p.path(), "cmd client") {
			continue
		}
		for _, name := range p.GoFiles {
			source, err := os.ReadFile(filepath.Join(p.Dir, name))
			require.NoError(t, err)
			for _, m := range sentinel.FindAllStringSubmatch(string(source), -1) {
				owner := p.path() + "." + m[1]
				if other, taken := owners[m[2]]; taken {
					t.Errorf("%s and %s both have the text %s; change one", other, owner, m[2])
				}
				owners[m[2]] = owner
			}
		}
	}
	require.Equal(t, "messages.ErrNotLeader", owners[`"not the leader"`], "the pattern must find sentinels")
}
