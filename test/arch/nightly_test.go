package arch

import (
	"maps"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// outputOf runs a command in the root of the repository.
func outputOf(t *testing.T, args ...string) string {
	t.Helper()
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir, cmd.Stderr = "../..", t.Output()
	out, err := cmd.Output()
	require.NoError(t, err)
	return string(out)
}

// make test-rest runs every integration test that the gate does not. That leaves the tests that skip
// themselves, directly or in a helper, with a message of the form "set VARIABLE".
func TestNightlyRunEnablesEveryOptionalTest(t *testing.T) {
	parts := strings.Fields(outputOf(t, ".ci/nightly", "--list"))
	require.Contains(t, parts, "test-rest")
	recipes := outputOf(t, append([]string{"make", "--dry-run"}, parts...)...)
	commands := strings.Split(strings.ReplaceAll(recipes, "\\\n", " "), "\n")
	selection := regexp.MustCompile(`-run '([^']+)'`)

	optional := optionalTests(t)
	require.NotEmpty(t, optional)
	for test, variable := range optional {
		dir, name := path.Split(test)
		runs := func(command string) bool {
			m := selection.FindStringSubmatch(command)
			return m != nil && strings.Contains(command, variable+"=") &&
				slices.Contains(strings.Fields(command), "./"+path.Clean(dir)) &&
				regexp.MustCompile(m[1]).MatchString(name)
		}
		if !slices.ContainsFunc(commands, runs) {
			t.Errorf("no part of .ci/nightly runs %s with %s; add it to a target in the Makefile, such as test-extra",
				test, variable)
		}
	}
}

// optionalTests returns the variable that enables each optional test, by directory and name.
func optionalTests(t *testing.T) map[string]string {
	t.Helper()
	skip := regexp.MustCompile(`\.Skipf?\("set ([A-Z_]+)`)
	name := regexp.MustCompile(`^(?:\([^)]*\) )?(\w*)`)
	bodies := map[string]string{}
	variables := map[string]string{}
	for file, text := range readFiles(t, "_test.go") {
		for _, body := range strings.Split(text, "\nfunc ")[1:] {
			function := path.Join(path.Dir(file), name.FindStringSubmatch(body)[1])
			bodies[function] += body
			if m := skip.FindStringSubmatch(body); m != nil {
				variables[function] = m[1]
			}
		}
	}
	for pending := slices.Collect(maps.Keys(variables)); len(pending) > 0; pending = pending[1:] {
		dir, helper := path.Split(pending[0])
		for caller, body := range bodies {
			if variables[caller] == "" && strings.HasPrefix(caller, dir) && strings.Contains(body, helper+"(") {
				variables[caller] = variables[pending[0]]
				pending = append(pending, caller)
			}
		}
	}
	maps.DeleteFunc(variables, func(function, _ string) bool { return !strings.HasPrefix(path.Base(function), "Test") })
	return variables
}
