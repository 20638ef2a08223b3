package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// builds maps the path of a binary to a function that compiles it once.
var builds sync.Map

var binDir = sync.OnceValues(func() (string, error) { return os.MkdirTemp("", "kagami-bin-") })

// FaultServer returns the path of a server binary with fault points: named places in the code at
// which a test can crash or block the server (see package invariant). The first call compiles it.
func FaultServer() (string, error) { return build("kagami", "faultpoints") }

// Program returns the path of kagami, or of a link to it such as kafka-configs. The first call
// compiles it. If
// KAGAMI_E2E_RACE is set, it compiles with -race. KAGAMI_E2E_BIN names a directory of
// prebuilt binaries to use instead.
func Program(name string) (string, error) {
	if dir := os.Getenv("KAGAMI_E2E_BIN"); dir != "" {
		return filepath.Join(dir, name), nil
	}
	return build(name, "")
}

func build(name, tags string) (string, error) {
	dir, err := binDir()
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "tags-"+tags, name)
	once, _ := builds.LoadOrStore(path, sync.OnceValue(func() error {
		if name != "kagami" {
			binary, err := build("kagami", tags)
			if err != nil {
				return err
			}
			return os.Symlink(binary, path)
		}
		race := fmt.Sprint("-race=", os.Getenv("KAGAMI_E2E_RACE") != "")
		// Omitting debug information makes linking faster and does not affect stack traces.
		out, err := exec.Command("go", "build", race, "-tags="+tags, "-ldflags=-s -w", "-o", path,
			"kagami/cmd/kagami").CombinedOutput()
		if err != nil {
			return fmt.Errorf("build %s: %w\n%s", name, err, out)
		}
		return nil
	}))
	return path, once.(func() error)()
}

// RemovePrograms deletes the compiled binaries. Call it from TestMain.
func RemovePrograms() error {
	dir, err := binDir()
	if err != nil {
		return err
	}
	return os.RemoveAll(dir)
}

// LimitedServer returns the path of a script that runs the server under a ulimit, such as "-n 1024".
func LimitedServer(tb testing.TB, ulimit string) string {
	tb.Helper()
	server, err := Program("kagami")
	require.NoError(tb, err)
	script := filepath.Join(tb.TempDir(), "limited")
	// Block forks while the script is open for writing. A concurrently forked child would inherit
	// the open file, and executing the script would then fail with ETXTBSY.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	require.NoError(tb,
		os.WriteFile(script, fmt.Appendf(nil, "#!/bin/sh\nulimit %s && exec %q \"$@\"\n", ulimit, server), 0o700))
	return script
}
