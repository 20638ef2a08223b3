package cli

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"
)

func TestMistypedNamesGetOneLineWithASuggestion(t *testing.T) {
	for line, want := range map[string]string{
		"audi --mirror m":            `kagami: unknown command "audi"; did you mean audit?`,
		"cluster drian 1":            `kagami cluster: unknown command "drian"; did you mean drain?`,
		"audit --miror m":            `kagami audit: unknown option "--miror"; did you mean --mirror?`,
		"quarantine list --boot x:1": `kagami quarantine list: unknown option "--boot"; did you mean --bootstrap-server?`,
		"server --frobnicate":        `kagami server: unknown option "--frobnicate"; see kagami server --help`,
	} {
		code, out, errs := runKagami(t, strings.Fields(line)...)
		require.Equal(t, []any{exitFailed, "", want + "\n"}, []any{code, out, errs})
	}
}

func TestOperationsWithoutACommandNameTheirCommands(t *testing.T) {
	for line, want := range map[string]string{
		"failback --mirror m": "kagami reverse",
		"failback --help":     "kagami reverse",
		"rewind --at 20m":     "kagami failover --at TIME",
		"help rewind":         "kagami failover --at TIME",
	} {
		_, out, errs := runKagami(t, strings.Fields(line)...)
		require.Contains(t, out+errs, want, line)
	}
	code, _, _ := runKagami(t, "failback")
	require.Equal(t, exitFailed, code)
}

func TestHelpListsSwitchesWithoutAValue(t *testing.T) {
	for _, line := range []string{"--help", "failover --help", "help target add", "mirror start -h", "target"} {
		_, out, errs := runKagami(t, strings.Fields(line)...)
		require.Regexp(t, `--help +help for`, out+errs, line)
		require.NotContains(t, out+errs, "true|false", line)
	}
}

func TestConnectionComesFromFlagOrEnvironment(t *testing.T) {
	t.Setenv("KAGAMI_BOOTSTRAP_SERVER", "from-environment")
	_, _, errs := runKagami(t, "quarantine", "list")
	require.Contains(t, errs, "from-environment: must be host:port")
	_, _, errs = runKagami(t, "quarantine", "list", "-b", "from-flag")
	require.Contains(t, errs, "from-flag: must be host:port")
	_, _, errs = runKagami(t, "status", "-b", "127.0.0.1:1")
	require.Contains(t, errs, "is a node running at 127.0.0.1:1?")
}

func TestEveryCommandHasAnExampleAndAManPage(t *testing.T) {
	dir := t.TempDir()
	code, _, errs := runKagami(t, "man", dir)
	require.Equal(t, exitOK, code, errs)
	var visit func(*cobra.Command)
	visit = func(c *cobra.Command) {
		if c.Hidden {
			return
		}
		require.True(t, c.Example != "" || c.HasSubCommands(), "%s has no example", c.CommandPath())
		require.FileExists(t, filepath.Join(dir, strings.ReplaceAll(c.CommandPath(), " ", "-")+".1"))
		for _, child := range c.Commands() {
			visit(child)
		}
	}
	visit(rootCommand())
}

func TestLinkNameSelectsTheTool(t *testing.T) {
	self, err := os.Executable()
	require.NoError(t, err)
	for name, want := range map[string]string{
		"kafka-acls": "--allow-principal", "kafka-cluster-mirrors.sh": "--mirror-config",
	} {
		link := filepath.Join(t.TempDir(), name)
		require.NoError(t, os.Symlink(self, link))
		cmd := exec.CommandContext(t.Context(), link, "--help")
		cmd.Env = append(os.Environ(), childEnv+"=1")
		out, _ := cmd.CombinedOutput()
		require.Contains(t, string(out), want)
	}
}

func TestAddressWithoutAPortIsBlamedOnItsOption(t *testing.T) {
	for command, option := range map[string]string{"target promote": "--target", "check": "--source"} {
		_, _, errs := runKagami(t, append(strings.Fields(command), option, "localhost")...)
		require.Contains(t, errs, option+` "localhost" must be host:port`)
	}
}
