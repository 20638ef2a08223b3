package kafka

import (
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

// childEnv is the environment variable that enables TestRequireInChildProcess.
const childEnv = "KAGAMI_REQUIRE_PROBE"

func TestRequireInChildProcess(t *testing.T) {
	if os.Getenv(childEnv) == "" {
		return
	}
	t.Run("one", func(t *testing.T) { RequireJava(t); t.Error("not reached without Java") })
	t.Run("two", func(t *testing.T) { RequireProgram(t, "javac"); t.Error("not reached without Java") })
}

func TestRequireSkipsLocallyAndFailsInCI(t *testing.T) {
	self, err := os.Executable()
	require.NoError(t, err)
	run := func(ci string) (string, error) {
		cmd := exec.CommandContext(t.Context(), self, "-test.run=^TestRequireInChildProcess$", "-test.v")
		// An empty directory as PATH hides all installed tools.
		cmd.Env = []string{"PATH=" + t.TempDir(), "HOME=" + t.TempDir(), childEnv + "=1", "CI=" + ci}
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	out, err := run("")
	require.NoError(t, err, out)
	require.Contains(t, out, "--- SKIP: TestRequireInChildProcess/one", out)
	require.Contains(t, out, "skip 2 for lack of a real Kafka: javac is not installed", out)
	require.Contains(t, out, "skipped 2 tests that need a JDK 17, Maven and kcat", out)
	require.NotContains(t, out, "not reached")

	out, err = run("true")
	require.Error(t, err, out)
	require.Contains(t, out, "--- FAIL: TestRequireInChildProcess/one", out)
	require.Contains(t, out, "needed in CI: java is not installed", out)
	require.NotContains(t, out, "not reached")
}

func TestMain(m *testing.M) {
	code := m.Run()
	PrintSkipped(os.Stderr)
	os.Exit(code)
}

func TestClassPathRejectsUnknownRelease(t *testing.T) {
	_, err := ClassPath(t.Context(), "1.0.0")
	require.ErrorContains(t, err, "find Kafka 1.0.0")
}
