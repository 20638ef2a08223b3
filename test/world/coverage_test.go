package world

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"
	"text/tabwriter"

	"github.com/stretchr/testify/require"
)

// coverageVariable names the directory in which the process of each seed leaves its counts.
const coverageVariable = "WORLD_COVERAGE_DIR"

// coverageSeedsMin is the number of seeds that must take every step and give every rule something to check.
const coverageSeedsMin = 50

// coverage counts, by name, how often a scenario has taken each step and has had something to check for each rule.
type coverage struct{ Steps, Rules map[string]int }

func newCoverage() coverage { return coverage{map[string]int{}, map[string]int{}} }

// checked records that a rule had something to check: the product could have broken it at this moment.
func (w *world) checked(r rule) { w.coverage.Rules[string(r)]++ }

func (c coverage) save(t *testing.T, seed uint64) {
	t.Helper()
	encoded, err := json.Marshal(c)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(os.Getenv(coverageVariable), fmt.Sprint(seed)), encoded, 0o600))
}

// reportCoverage prints the sums of all seeds when the test ends. It does nothing in the process of a seed.
func reportCoverage(t *testing.T) {
	t.Helper()
	if os.Getenv(coverageVariable) != "" {
		return
	}
	dir := t.TempDir()
	require.NoError(t, os.Setenv(coverageVariable, dir)) //nolint:usetesting // a parallel test cannot call t.Setenv
	t.Cleanup(func() {
		require.NoError(t, os.Unsetenv(coverageVariable))
		files, err := filepath.Glob(filepath.Join(dir, "*"))
		require.NoError(t, err)
		seeds := make([]coverage, len(files))
		for i, file := range files {
			encoded, err := os.ReadFile(file)
			require.NoError(t, err)
			require.NoError(t, json.Unmarshal(encoded, &seeds[i]))
		}
		require.Empty(t, printCoverage(os.Stdout, seeds), "none of %d seeds has reached these steps and rules",
			len(seeds))
	})
}

// printCoverage returns the steps and rules that were never reached, if there were enough seeds to expect that.
func printCoverage(out io.Writer, seeds []coverage) (missed []string) {
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	defer table.Flush()
	addRow := func(name string, count func(coverage) int) {
		var times, reached int
		for _, c := range seeds {
			times += count(c)
			reached += min(1, count(c))
		}
		fmt.Fprintf(table, "%s\t%d\t%d\n", name, times, reached)
		if times == 0 && len(seeds) >= coverageSeedsMin {
			missed = append(missed, name)
		}
	}
	fmt.Fprintf(table, "STEP\tTAKEN\tSEEDS OF %d\n", len(seeds))
	for _, s := range steps() {
		addRow(s.name, func(c coverage) int { return c.Steps[s.name] })
	}
	fmt.Fprintf(table, "\nRULE\tCHECKED\tSEEDS OF %d\n", len(seeds))
	for _, r := range rules() {
		addRow(string(r), func(c coverage) int { return c.Rules[string(r)] })
	}
	return missed
}

func TestManySeedsMustReachEveryStepAndRule(t *testing.T) {
	seeds := make([]coverage, coverageSeedsMin)
	seeds[7] = newCoverage()
	for _, s := range steps()[1:] {
		seeds[7].Steps[s.name]++
	}
	for _, r := range rules()[1:] {
		seeds[7].Rules[string(r)]++
	}
	require.Equal(t, []string{steps()[0].name, string(rules()[0])}, printCoverage(io.Discard, seeds))
	require.Empty(t, printCoverage(io.Discard, seeds[1:]))
}
