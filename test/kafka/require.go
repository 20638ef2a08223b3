package kafka

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync/atomic"
	"testing"
	"time"
)

// resolveTimeout bounds the initial download of a release.
const resolveTimeout = 8 * time.Minute

var skipped atomic.Int64

// Require makes sure that the jars of the given Kafka releases, or of [Latest] by default, are
// downloaded. If Java, Maven or the jars are unavailable, it skips the test, or fails it if
// CI=true.
func Require(tb testing.TB, versions ...Version) {
	tb.Helper()
	if len(versions) == 0 {
		versions = []Version{Latest}
	}
	RequireProgram(tb, "java")
	RequireProgram(tb, "mvn")
	ctx, cancel := context.WithTimeout(context.Background(), resolveTimeout)
	defer cancel()
	for _, v := range versions {
		if _, err := ClassPath(ctx, v); err != nil {
			skipOrFail(tb, err.Error())
		}
	}
}

// RequireProgram skips the test if the named executable is not in PATH, or fails it if CI=true.
func RequireProgram(tb testing.TB, name string) {
	tb.Helper()
	if _, err := exec.LookPath(name); err != nil {
		skipOrFail(tb, name+" is not installed")
	}
}

func skipOrFail(tb testing.TB, what string) {
	tb.Helper()
	if os.Getenv("CI") == "true" {
		tb.Fatalf("needed in CI: %s", what)
	}
	tb.Skipf("skip %d for lack of a real Kafka: %s", skipped.Add(1), what)
}

// PrintSkipped reports how many tests Require has skipped. Call it from TestMain.
func PrintSkipped(w io.Writer) {
	if n := skipped.Load(); n > 0 {
		fmt.Fprintf(w, "skipped %d tests that need a JDK 17, Maven and kcat\n", n)
	}
}
