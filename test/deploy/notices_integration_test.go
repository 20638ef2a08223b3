//go:build integration

package deploy

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReleaseHasTheLicenceOfEveryLinkedModule(t *testing.T) {
	t.Parallel()
	run := func(name string, args ...string) string {
		var stderr strings.Builder
		cmd := exec.CommandContext(t.Context(), name, args...)
		cmd.Dir, cmd.Stderr, cmd.Env = "../..", &stderr, append(os.Environ(), "CGO_ENABLED=0")
		out, err := cmd.Output()
		require.NoError(t, err, stderr.String())
		return string(out)
	}
	notices := run("deploy/packaging/notices.sh")
	modules := strings.Fields(run("go", "list",
		"-deps", "-f", "{{with .Module}}{{if not .Main}}{{.Path}}@{{.Version}}{{end}}{{end}}", "./cmd/kagami"))
	require.NotEmpty(t, modules)
	for _, text := range append(modules, "Copyright 2009 The Go Authors", "Apache License", ": NOTICE") {
		require.True(t, strings.Contains(notices, text), "the notices lack %s", text)
	}
	config, err := os.ReadFile("../../.goreleaser.yaml")
	require.NoError(t, err)
	archives, packages, _ := strings.Cut(string(config), "\nnfpms:")
	for _, text := range []string{archives, packages, run("make", "--dry-run", "release-files")} {
		require.Contains(t, text, "bin/release/THIRD-PARTY-NOTICES.txt")
	}
}
